-- Functions of one session, which convert unlogged tables. See unlogged.rs.

-- A relation, and the unlogged tables that it references directly or indirectly. Those must be logged no later than it is.
CREATE FUNCTION pg_temp.referenced(relation oid) RETURNS SETOF oid LANGUAGE sql AS $$
    WITH RECURSIVE reached (id) AS (
        SELECT relation
        UNION SELECT confrelid FROM reached JOIN pg_constraint ON contype = 'f' AND conrelid = id
            JOIN pg_class ON pg_class.oid = confrelid AND relpersistence = 'u'
    )
    SELECT id FROM reached
$$;

-- The relations that must be converted in one transaction with this one: those of its cycle of foreign keys.
CREATE FUNCTION pg_temp.cycle_of(relation oid) RETURNS oid[] LANGUAGE sql AS $$
    SELECT array_agg(other) FROM pg_temp.referenced(relation) other WHERE relation IN (SELECT pg_temp.referenced(other))
$$;

CREATE FUNCTION pg_temp.set_logged(relations oid[]) RETURNS void LANGUAGE plpgsql
-- The event trigger would convert a table when the first of its keys is dropped.
SET session_replication_role = replica AS $$
DECLARE
    relation regclass;
    foreign_key record;
    additions text[] := '{}';
    addition text;
BEGIN
    FOR relation IN SELECT oid FROM pg_class WHERE oid = ANY (relations) AND relkind = 'r' LOOP
        EXECUTE format('LOCK TABLE ONLY %s', relation);
    END LOOP;

    FOR foreign_key IN
        SELECT *, conrelid::regclass AS owner FROM pg_constraint
        WHERE contype = 'f' AND conrelid <> confrelid AND conrelid = ANY (relations) AND confrelid = ANY (relations)
    LOOP
        -- The superuser validates the key again, and must not run a tenant's cast for that.
        IF EXISTS (
            SELECT FROM unnest(foreign_key.conkey, foreign_key.confkey) pair (own, other)
            JOIN pg_attribute own ON own.attrelid = foreign_key.conrelid AND own.attnum = pair.own
            JOIN pg_attribute other ON other.attrelid = foreign_key.confrelid AND other.attnum = pair.other
            JOIN pg_type ON pg_type.oid IN (own.atttypid, other.atttypid)
            WHERE own.atttypid <> other.atttypid AND typnamespace <> 'pg_catalog'::regnamespace
        ) THEN
            RAISE 'the foreign key % compares different types, of which one is not built in', foreign_key.conname;
        END IF;

        additions := additions || format(
            'ALTER TABLE %1$s ADD CONSTRAINT %2$I %3$s; COMMENT ON CONSTRAINT %2$I ON %1$s IS %4$L',
            foreign_key.owner, foreign_key.conname, pg_get_constraintdef(foreign_key.oid),
            obj_description(foreign_key.oid, 'pg_constraint')
        );
        EXECUTE format('ALTER TABLE %s DROP CONSTRAINT %I', foreign_key.owner, foreign_key.conname);
    END LOOP;

    FOREACH relation IN ARRAY relations LOOP
        EXECUTE format('ALTER TABLE %s SET LOGGED', relation);
    END LOOP;
    FOREACH addition IN ARRAY additions LOOP
        EXECUTE addition;
    END LOOP;
END $$;
