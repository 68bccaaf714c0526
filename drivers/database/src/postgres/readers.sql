-- Keeps the privileges of read-only users in a logical database. See readers.rs.

-- The roles that get what PUBLIC loses.
CREATE FUNCTION pg_catalog.scp_writing_roles() RETURNS SETOF regrole
LANGUAGE sql SET search_path = pg_catalog, pg_temp AS $$
    SELECT 'scp_owners'::regrole
    UNION ALL SELECT member::regrole FROM pg_auth_members
        WHERE roleid = 'scp_restricted'::regrole AND pg_get_userbyid(member) !~ '^scp(_|$)' AND NOT pg_has_role(member, 'scp_readers', 'MEMBER')
$$;

-- Lets the readers read, and takes from them and from PUBLIC whatever can write. After a command, only the objects that its
-- transaction has changed are inspected. Without a command, all are.
CREATE FUNCTION pg_catalog.scp_confine_readers(command text) RETURNS void
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp SET jit = off
-- The grants must not fire the event trigger again.
SET session_replication_role = replica AS $$
DECLARE
    writers text := (SELECT string_agg(writer::text, ', ') FROM scp_writing_roles() writer);
    -- The next reader can connect only after all objects are inspected, so PUBLIC keeps its new grants until then.
    has_readers boolean := EXISTS (SELECT FROM pg_auth_members WHERE roleid = 'scp_readers'::regrole)
        OR has_database_privilege('scp_readers', current_database(), 'CONNECT');
    object text;
    held record;
    routine regprocedure;
BEGIN
    FOR object IN
        SELECT format('USAGE ON SCHEMA %I', nspname) FROM pg_namespace
        WHERE nspname !~ '^pg_' AND NOT has_schema_privilege('scp_readers', oid, 'USAGE')
        UNION ALL SELECT format('SELECT ON TABLE %s', oid::regclass) FROM pg_class
        WHERE CASE WHEN (command IS NULL OR age(xmin) <= 0) AND relkind IN ('r', 'p', 'v', 'm', 'f', 'S') AND relpersistence <> 't' THEN
            NOT has_table_privilege('scp_readers', oid, 'SELECT')
            -- Role 10 owns the catalog and the extensions, which hide some tables from the owners too.
            AND (relowner <> 10 OR has_table_privilege('scp_owners', oid, 'SELECT'))
        END
    LOOP
        EXECUTE format('GRANT %s TO scp_readers', object);
    END LOOP;

    FOR held IN
        SELECT objects.*, privilege_type, grantee, grantor FROM (
            SELECT format('ON TABLE %s', oid::regclass), relowner, relacl FROM pg_class
            WHERE (command IS NULL OR age(xmin) <= 0) AND relacl IS NOT NULL AND relnamespace <> 'pg_catalog'::regnamespace
            UNION ALL SELECT format('(%I) ON TABLE %s', attname, attrelid::regclass), relowner, attacl
            FROM pg_attribute JOIN pg_class ON pg_class.oid = attrelid
            WHERE coalesce(command, 'GRANT') IN ('GRANT', 'CREATE SCHEMA') AND attacl IS NOT NULL AND NOT attisdropped
            -- An aggregate calls its functions with its owner's permission.
            UNION ALL SELECT format('ON ROUTINE %s', oid::regprocedure), proowner, coalesce(proacl, acldefault('f', proowner)) FROM pg_proc
            WHERE pronamespace <> 'pg_catalog'::regnamespace AND prorettype <> 'trigger'::regtype AND (prosecdef OR prokind = 'a' AND EXISTS (
                SELECT FROM pg_depend JOIN pg_proc called ON called.oid = refobjid AND refclassid = 'pg_proc'::regclass
                WHERE classid = 'pg_proc'::regclass AND objid = pg_proc.oid AND called.prosecdef
            ))
        ) objects (target, owner, acl), aclexplode(acl)
        WHERE has_readers AND privilege_type <> 'SELECT' AND (grantee = 0 OR grantee <> 10 AND pg_has_role(grantee, 'scp_readers', 'MEMBER'))
    LOOP
        IF held.grantor <> held.owner THEN
            RAISE 'only the owner can grant % % while the database has read-only users', held.privilege_type, held.target;
        END IF;
        IF held.grantee = 0 THEN
            EXECUTE format('REVOKE %1$s %2$s FROM PUBLIC; GRANT %1$s %2$s TO %3$s', held.privilege_type, held.target, writers);
        ELSE
            EXECUTE format('REVOKE %s %s FROM %s CASCADE', held.privilege_type, held.target, held.grantee::regrole);
        END IF;
    END LOOP;

    FOR routine IN
        SELECT oid FROM pg_proc
        WHERE pronamespace = 'pg_catalog'::regnamespace AND proname IN (
            'lo_creat', 'lo_create', 'lo_from_bytea', 'lo_put', 'lo_truncate', 'lo_truncate64', 'lo_unlink', 'lowrite', 'pg_logical_emit_message'
        ) AND (command IS NULL OR EXISTS (SELECT FROM scp_writing_roles() writer WHERE NOT has_function_privilege(writer, pg_proc.oid, 'EXECUTE')))
    LOOP
        EXECUTE format(
            'REVOKE ALL ON FUNCTION %1$s FROM %2$s; GRANT EXECUTE ON FUNCTION %1$s TO %3$s', routine,
            (SELECT concat_ws(', ', 'PUBLIC', string_agg(member::regrole::text, ', ')) FROM pg_auth_members
                WHERE roleid = 'scp_readers'::regrole),
            writers
        );
        -- Dumps omit an object's initial privileges. No tenant could restore these.
        DELETE FROM pg_init_privs WHERE classoid = 'pg_proc'::regclass AND objoid = routine;
        INSERT INTO pg_init_privs SELECT oid, tableoid, 0, 'i', proacl FROM pg_proc WHERE oid = routine;
    END LOOP;
END $$;

CREATE FUNCTION pg_catalog.scp_guard_readers() RETURNS event_trigger
LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    IF tg_event = 'ddl_command_end' THEN
        PERFORM scp_confine_readers(tg_tag);
    ELSIF session_user <> 'scp' AND pg_has_role(session_user, 'scp_readers', 'MEMBER') THEN
        RAISE insufficient_privilege USING MESSAGE = format('permission denied: user %s is read-only', session_user);
    END IF;
END $$;

CREATE EVENT TRIGGER scp_refuse_readers ON ddl_command_start EXECUTE FUNCTION pg_catalog.scp_guard_readers();
CREATE EVENT TRIGGER scp_confine_readers ON ddl_command_end EXECUTE FUNCTION pg_catalog.scp_guard_readers();

ALTER EXTENSION plpgsql ADD FUNCTION pg_catalog.scp_writing_roles();
ALTER EXTENSION plpgsql ADD FUNCTION pg_catalog.scp_confine_readers(text);
ALTER EXTENSION plpgsql ADD FUNCTION pg_catalog.scp_guard_readers();
ALTER EXTENSION plpgsql ADD EVENT TRIGGER scp_refuse_readers;
ALTER EXTENSION plpgsql ADD EVENT TRIGGER scp_confine_readers;
