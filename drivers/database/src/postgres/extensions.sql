-- Installs untrusted extensions, and keeps a tenant's objects from hijacking their scripts. See extensions.rs.

-- An extension, and all extensions that it requires.
CREATE FUNCTION pg_catalog.scp_needed_extensions(extension name)
RETURNS TABLE (name name, version text, trusted boolean, schema name, installed boolean)
LANGUAGE sql SET search_path = pg_catalog, pg_temp AS $$
    WITH RECURSIVE available AS (
        SELECT v.name, v.version, v.trusted, v.schema, v.requires, e.installed_version IS NOT NULL AS installed
        FROM pg_available_extension_versions v JOIN pg_available_extensions e ON e.name = v.name AND e.default_version = v.version
    ), needed AS (
        SELECT * FROM available WHERE name = extension
        UNION SELECT available.* FROM available JOIN needed ON available.name = ANY (needed.requires)
    )
    SELECT name, version, trusted, schema, installed FROM needed
$$;

-- The tenants' objects that a name in an extension's script can resolve to, and whether using each can run a tenant's code.
-- Types are included, because a call with one argument can resolve to a cast to the type of that name, unless it is a row type.
-- A row type or its array type can run code through casts and through column types such as domains; both list the row type.
CREATE FUNCTION pg_catalog.scp_objects_beside_extension(extension name, target name) RETURNS TABLE (name name, runs_code boolean)
LANGUAGE sql SET search_path = pg_catalog, pg_temp SET jit = off AS $$
    WITH casts AS (SELECT unnest(ARRAY[castsource, casttarget]) FROM pg_cast),
        needed AS (SELECT * FROM scp_needed_extensions(extension))
    SELECT object.name, object.runs_code FROM (
        SELECT proname, pronamespace, proowner, true FROM pg_proc
        UNION SELECT oprname, oprnamespace, oprowner, true FROM pg_operator
        UNION SELECT typname, typnamespace, typowner, typelem = 0 FROM pg_type WHERE typtype <> 'c'
        UNION SELECT typname, typnamespace, typowner, true FROM pg_type t WHERE typtype = 'c' AND (
            t.oid IN (TABLE casts) OR t.typarray IN (TABLE casts) OR t.typrelid IN (
                SELECT attrelid FROM pg_attribute JOIN pg_type c ON c.oid = atttypid
                JOIN pg_roles r ON r.oid = c.typowner AND NOT rolsuper
                WHERE c.typtype <> 'e' OR c.oid IN (TABLE casts)))
    ) object (name, namespace, owner, runs_code)
    JOIN pg_roles ON pg_roles.oid = owner AND NOT rolsuper JOIN pg_namespace n ON n.oid = namespace
    WHERE nspname = target OR nspname IN (SELECT schema FROM needed)
        OR n.oid IN (SELECT extnamespace FROM pg_extension JOIN needed ON extname = needed.name)
$$;

-- Fails if one of an extension's scripts could call a tenant's object instead of the intended one. The step is 'install' or 'update'.
CREATE FUNCTION pg_catalog.scp_check_extension(extension name, target name, step text) RETURNS void
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp SET standard_conforming_strings = on AS $$
DECLARE
    directory text := (SELECT setting || '/extension/' FROM pg_config WHERE name = 'SHAREDIR');
    rewritten regprocedure;
    names name[];
    composable name[];
    script_file text;
    script text COLLATE "C";
    checked text[] := '{}';
    is_dynamic boolean;
    used name[];
BEGIN
    -- PostGIS's update scripts find such functions in any schema, and paste their schemas and definitions into statements.
    SELECT p.oid INTO rewritten FROM pg_proc p JOIN pg_roles r ON r.oid = proowner AND NOT rolsuper
        WHERE extension ^@ 'postgis' AND proname ~ 'deprecated.by.postgis' LIMIT 1;
    IF FOUND THEN
        RAISE 'its updates would rewrite the function % as the superuser. Rename that function', rewritten;
    END IF;

    SELECT array_agg(DISTINCT name), array_agg(name) FILTER (WHERE runs_code) INTO names, composable
        FROM scp_objects_beside_extension(extension, target);
    IF names IS NULL THEN
        RETURN;
    END IF;

    -- An update can run any script. So can the installation of a version without its own, which goes through earlier ones.
    FOR script_file IN
        WITH files AS (SELECT pg_ls_dir(directory) AS file)
        SELECT file FROM files, scp_needed_extensions(extension), format('%s--%s.sql', name, version) own
        WHERE CASE WHEN step = 'install' AND own IN (TABLE files) THEN file = own ELSE file ^@ (name || '--') END
    LOOP
        script := lower(encode(pg_read_binary_file(directory || script_file), 'escape') COLLATE "C");
        CONTINUE WHEN encode(sha256(textsend(script)), 'hex') = ANY (checked);
        checked := checked || encode(sha256(textsend(script)), 'hex');

        -- Dynamic SQL can compose any name. Grants and triggers have the keyword too.
        is_dynamic := composable IS NOT NULL AND script ~ 'execute(?!\s*(on|function|procedure)\s)';
        SELECT array_agg(name ORDER BY name) INTO used
        FROM unnest(names) name, lower(encode(convert_to(name, 'UTF8'), 'escape') COLLATE "C") word
        WHERE CASE
            -- IN, CASE and others use an operator without naming it.
            WHEN is_dynamic AND name = ANY (composable) OR name ~ '^[[:punct:]]+$' THEN true
            WHEN strpos(script, word) = 0 THEN false
            WHEN word ~ '^\w+$' THEN script ~ ('\m' || word || '\M')
            ELSE true
        END;

        -- Only ten are named, so that the advice is not cut off.
        IF used IS NOT NULL THEN
            RAISE 'its script runs as the superuser, and could use these functions, operators, types or tables of the database''s users: %. '
                'Move them to another schema until the script has run', array_to_string(used[:10], ', ');
        END IF;
    END LOOP;
END $$;

-- Makes an extension's installation safe until the end of the transaction, or fails.
CREATE FUNCTION pg_catalog.scp_guard_extension(extension name, target name) RETURNS void
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp SET lock_timeout = '1s' AS $$
DECLARE
    deadline timestamptz;
    writers text[];
BEGIN
    -- Tenants can install trusted extensions themselves.
    IF NOT EXISTS (SELECT FROM scp_needed_extensions(extension) WHERE NOT trusted AND NOT installed) THEN
        RETURN;
    END IF;
    IF current_setting('transaction_isolation') <> 'read committed' THEN
        RAISE 'its transaction must have the isolation level READ COMMITTED';
    END IF;
    IF EXISTS (SELECT FROM pg_depend WHERE refclassid = 'pg_namespace'::regclass AND refobjid = pg_my_temp_schema()) THEN
        RAISE 'its script could use the temporary objects of this session. Use a new session';
    END IF;

    -- Check before locking, because a refused installation is retried until the tenant acts, and must not take the locks each time.
    PERFORM scp_check_extension(extension, target, 'install');

    -- Revoking CREATE would not suffice, because the schema's owner can grant it again.
    LOCK pg_namespace, pg_proc, pg_operator, pg_type, pg_attribute, pg_cast IN SHARE ROW EXCLUSIVE MODE;

    -- Open transactions may have created objects that are not visible yet, and they release a catalog's lock before their commit.
    deadline := clock_timestamp() + '1s';
    LOOP
        PERFORM pg_stat_clear_snapshot();
        SELECT array_agg(transactionid::text) INTO writers FROM pg_locks JOIN pg_stat_activity USING (pid)
            WHERE locktype = 'transactionid' AND granted AND datname = current_database() AND pid <> pg_backend_pid()
                AND (writers IS NULL OR transactionid::text = ANY (writers));
        EXIT WHEN writers IS NULL;
        IF clock_timestamp() > deadline THEN
            RAISE 'a transaction that has written is still open. End it';
        END IF;
        PERFORM pg_sleep(0.05);
    END LOOP;

    PERFORM scp_check_extension(extension, target, 'install');
END $$;

-- Installs the first missing extension of an owner's query, if it is allowed by default and needs the superuser. The owner's own
-- statement then finds it installed. A trigger sees only the query's text, so whatever that names must be safe to install.
CREATE FUNCTION pg_catalog.scp_install_requested_extension(default_schema name) RETURNS void
LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp SET standard_conforming_strings = on
-- The installation must not fire the event trigger again.
SET session_replication_role = replica AS $$
DECLARE
    extension name;
    target name;
    may_exist boolean;
BEGIN
    IF session_user = 'scp' OR NOT pg_has_role(session_user, 'scp_owners', 'MEMBER') THEN
        RETURN;
    END IF;

    SELECT lower(part[2]), part[1] IS NOT NULL, coalesce(stated[1], lower(stated[2]), default_schema) INTO extension, may_exist, target
    FROM regexp_matches(
        regexp_replace(current_query(), '--[^\n]*', '', 'g'), 'create\s+extension\s+(if\s+not\s+exists\s+)?"?([\w-]+)([^;]*)', 'gi'
    ) WITH ORDINALITY AS statements (part, place), regexp_match(part[3], '\mschema\s+(?:"([^"]+)"|(\w+))', 'i') stated
    WHERE lower(part[2]) NOT IN (SELECT extname FROM pg_extension) ORDER BY place LIMIT 1;

    IF NOT FOUND OR extension <> ALL (string_to_array('@untrusted', ' '))
        OR NOT EXISTS (SELECT FROM scp_needed_extensions(extension) WHERE name = extension AND NOT trusted)
        OR NOT EXISTS (SELECT FROM pg_namespace WHERE nspname = target AND nspname !~ '^pg_' AND has_schema_privilege('scp_owners', oid, 'CREATE'))
    THEN
        RETURN;
    END IF;
    IF NOT may_exist THEN
        RAISE insufficient_privilege USING MESSAGE = format('extension %1$s needs this form: CREATE EXTENSION IF NOT EXISTS %1$s', extension);
    END IF;

    BEGIN
        PERFORM scp_guard_extension(extension, target);
    EXCEPTION WHEN raise_exception THEN
        RAISE insufficient_privilege USING MESSAGE = format('extension %s is not installed: %s', extension, SQLERRM);
    END;
    EXECUTE format('CREATE EXTENSION IF NOT EXISTS %I SCHEMA %I CASCADE', extension, target);
END $$;

-- It keeps the session's search path, which decides the default schema.
CREATE FUNCTION pg_catalog.scp_install_extensions() RETURNS event_trigger LANGUAGE plpgsql AS $$
BEGIN
    PERFORM pg_catalog.scp_install_requested_extension(pg_catalog.current_schema());
END $$;

CREATE EVENT TRIGGER scp_install_extensions ON ddl_command_start WHEN TAG IN ('CREATE EXTENSION')
    EXECUTE FUNCTION pg_catalog.scp_install_extensions();

ALTER EXTENSION plpgsql ADD FUNCTION pg_catalog.scp_needed_extensions(name);
ALTER EXTENSION plpgsql ADD FUNCTION pg_catalog.scp_objects_beside_extension(name, name);
ALTER EXTENSION plpgsql ADD FUNCTION pg_catalog.scp_check_extension(name, name, text);
ALTER EXTENSION plpgsql ADD FUNCTION pg_catalog.scp_guard_extension(name, name);
ALTER EXTENSION plpgsql ADD FUNCTION pg_catalog.scp_install_requested_extension(name);
ALTER EXTENSION plpgsql ADD FUNCTION pg_catalog.scp_install_extensions();
ALTER EXTENSION plpgsql ADD EVENT TRIGGER scp_install_extensions;
