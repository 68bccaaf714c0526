-- The platform's routines in a logical database. See routines.rs.

CREATE FUNCTION pg_catalog.scp_keep_tables_logged() RETURNS event_trigger
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    relation regclass;
BEGIN
    FOR relation IN
        SELECT DISTINCT c.oid FROM pg_event_trigger_ddl_commands() command JOIN pg_class c ON c.oid = command.objid
        WHERE command.classid = 'pg_class'::regclass AND c.relpersistence = 'u' AND c.relkind IN ('r', 'S')
    LOOP
        EXECUTE format('ALTER TABLE %s SET LOGGED', relation);
        RAISE NOTICE '% is logged, because an unlogged relation is empty after a switchover', relation;
    END LOOP;
END $$;

CREATE EVENT TRIGGER scp_keep_tables_logged ON ddl_command_end
    WHEN TAG IN ('CREATE TABLE', 'CREATE TABLE AS', 'SELECT INTO', 'ALTER TABLE', 'CREATE SEQUENCE', 'ALTER SEQUENCE', 'CREATE SCHEMA')
    EXECUTE FUNCTION pg_catalog.scp_keep_tables_logged();

ALTER EXTENSION plpgsql ADD FUNCTION pg_catalog.scp_keep_tables_logged();
ALTER EXTENSION plpgsql ADD EVENT TRIGGER scp_keep_tables_logged;
