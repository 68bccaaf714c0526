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

-- Makes sure that a role exists and has only the privileges that it is granted. It has no password until a user of its name is added.
-- The calling user stays an owner.
CREATE FUNCTION pg_catalog.scp_restrict_role(role_name name, member_of name DEFAULT NULL) RETURNS void
LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    login name;
BEGIN
    IF NOT pg_has_role(session_user, 'scp_owners', 'MEMBER') OR role_name ~ '^(scp$|scp_|pg_|postgres$)' OR member_of ~ '^(scp$|scp_|pg_)' THEN
        RAISE insufficient_privilege;
    END IF;
    IF NOT EXISTS (SELECT FROM pg_roles WHERE rolname = role_name) THEN
        EXECUTE format('CREATE ROLE %I LOGIN IN ROLE scp_restricted', role_name);
    ELSIF pg_has_role(role_name, 'scp_readers', 'MEMBER') THEN
        -- A read-only user stays one.
        RETURN;
    ELSIF NOT pg_has_role(role_name, 'scp_owners', 'MEMBER') THEN
        NULL;
    ELSIF role_name = session_user THEN
        RAISE WARNING 'user % stays an owner of all tables, so grants and policies do not restrict it', role_name;
        RETURN;
    ELSE
        -- During a password rotation, the user has a second role.
        FOR login IN SELECT rolname FROM pg_roles WHERE rolname = role_name
            OR rolname ^@ 'scp_former_' AND oid IN (SELECT member FROM pg_auth_members WHERE roleid = quote_ident(role_name)::regrole)
        LOOP
            EXECUTE format('REVOKE scp_owners FROM %1$I; GRANT scp_restricted TO %1$I', login);
            -- The user acted as the owner through a setting, which no statement may change in this kind of function.
            DELETE FROM pg_db_role_setting WHERE setrole = quote_ident(login)::regrole AND 'role=scp_owners' = ANY (setconfig);
            PERFORM pg_terminate_backend(pid) FROM pg_stat_activity WHERE usename = login;
        END LOOP;
    END IF;

    EXECUTE format('GRANT CONNECT, TEMPORARY ON DATABASE %I TO %I', current_database(), role_name);
    IF NOT pg_has_role(member_of, 'scp_owners', 'MEMBER') AND NOT pg_has_role(member_of, 'scp_readers', 'MEMBER') THEN
        EXECUTE format('GRANT %I TO %I', member_of, role_name);
    END IF;
END $$;

ALTER EXTENSION plpgsql ADD FUNCTION pg_catalog.scp_restrict_role(name, name);

-- Ends the sessions that applications opened as owners, because their logins may be restricted by now.
CREATE FUNCTION pg_catalog.scp_end_application_sessions() RETURNS void
LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    IF NOT pg_has_role(session_user, 'scp_owners', 'MEMBER') THEN
        RAISE insufficient_privilege;
    END IF;
    PERFORM pg_terminate_backend(pid) FROM pg_stat_activity
        WHERE datname = current_database() AND usename ~ '-app[-0-9]*$' AND usename <> session_user;
END $$;

ALTER EXTENSION plpgsql ADD FUNCTION pg_catalog.scp_end_application_sessions();

-- Gives a restricted role the attributes of its dump, and ends its memberships, so that it has only those of the dump.
CREATE FUNCTION pg_catalog.scp_define_role(role_name name, inherits boolean, bypasses_row_security boolean) RETURNS void
LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    former regrole;
BEGIN
    IF NOT scp_is_restricted(role_name) THEN
        RETURN;
    END IF;

    FOR former IN SELECT roleid FROM pg_auth_members WHERE member = quote_ident(role_name)::regrole AND pg_get_userbyid(roleid) !~ '^scp(_|$)' LOOP
        EXECUTE format('REVOKE %s FROM %I', former, role_name);
    END LOOP;
    EXECUTE format(
        'ALTER ROLE %I %sINHERIT %sBYPASSRLS', role_name,
        CASE WHEN NOT inherits THEN 'NO' END, CASE WHEN NOT bypasses_row_security THEN 'NO' END
    );
END $$;

ALTER EXTENSION plpgsql ADD FUNCTION pg_catalog.scp_define_role(name, boolean, boolean);

-- Whether a role has only a dump's grants. Only an owner may ask.
CREATE FUNCTION pg_catalog.scp_is_restricted(role_name name) RETURNS boolean
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    IF NOT pg_has_role(session_user, 'scp_owners', 'MEMBER') OR role_name ~ '^scp(_|$)' THEN
        RAISE insufficient_privilege;
    END IF;
    RETURN EXISTS (SELECT FROM pg_auth_members WHERE member = quote_ident(role_name)::regrole AND roleid = 'scp_restricted'::regrole)
        AND NOT pg_has_role(role_name, 'scp_readers', 'MEMBER');
END $$;

ALTER EXTENSION plpgsql ADD FUNCTION pg_catalog.scp_is_restricted(name);

-- Whether a setting is an application's own, such as app.tenant. PostgreSQL reserves the defaults of those for superusers, because the
-- name might belong to a library that is not loaded yet, so the names of all libraries are excluded.
CREATE FUNCTION pg_catalog.scp_is_own_setting(setting_name text) RETURNS boolean
LANGUAGE sql SET search_path = pg_catalog, pg_temp AS $$
    SELECT prefix IS NOT NULL AND prefix !~ '^(scp|pg)(_|$)'
        AND NOT EXISTS (SELECT FROM pg_settings WHERE lower(name) ^@ (prefix || '.'))
        AND NOT EXISTS (
            SELECT FROM pg_config, pg_ls_dir(setting) file, substring(lower(file) FROM '^([a-z0-9_]+).*\.so$') library
            WHERE name = 'PKGLIBDIR' AND (prefix ^@ library OR library ^@ (prefix || '_'))
        )
    FROM substring(lower(setting_name) FROM '^([a-z0-9_]+)\.') prefix
$$;

ALTER EXTENSION plpgsql ADD FUNCTION pg_catalog.scp_is_own_setting(text);

-- Makes the session's value of an application's own setting the database's default.
CREATE FUNCTION pg_catalog.scp_keep_setting(setting_name text) RETURNS void
LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    IF NOT pg_has_role(session_user, 'scp_owners', 'MEMBER') OR NOT scp_is_own_setting(setting_name) THEN
        RAISE insufficient_privilege;
    END IF;
    EXECUTE format('ALTER DATABASE %I SET %I FROM CURRENT', current_database(), setting_name);
END $$;

ALTER EXTENSION plpgsql ADD FUNCTION pg_catalog.scp_keep_setting(text);

-- Gives a restricted role a default in this database, if every user may change that setting, or if it is an application's own.
CREATE FUNCTION pg_catalog.scp_keep_role_setting(role_name name, setting_name text, items text[]) RETURNS void
LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    IF NOT scp_is_restricted(role_name) THEN
        RETURN;
    END IF;
    IF NOT scp_is_own_setting(setting_name) AND NOT EXISTS (SELECT FROM pg_settings WHERE lower(name) = setting_name AND context = 'user') THEN
        RAISE WARNING 'role % cannot take the setting %', role_name, setting_name;
        RETURN;
    END IF;

    EXECUTE format(
        'ALTER ROLE %I IN DATABASE %I SET %I TO %s', role_name, current_database(), setting_name,
        (SELECT string_agg(quote_literal(item), ', ') FROM unnest(items) item)
    );
EXCEPTION WHEN invalid_parameter_value THEN
    RAISE WARNING 'role % cannot take the setting %: %', role_name, setting_name, SQLERRM;
END $$;

ALTER EXTENSION plpgsql ADD FUNCTION pg_catalog.scp_keep_role_setting(name, text, text[]);
