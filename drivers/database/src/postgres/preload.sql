-- The libraries that each login loads, and the statement that removes that setting. See preload.rs.
SELECT DISTINCT ON (rolname, datname, split_part(setting, '=', 1))
    rolname, datname, setdatabase = 0 AND setrole <> 0, setting,
    format('ALTER ROLE %s %s RESET %I',
        CASE WHEN setrole = 0 THEN 'ALL' ELSE quote_ident(rolname) END,
        CASE WHEN setdatabase <> 0 THEN 'IN DATABASE ' || quote_ident(datname) END,
        split_part(setting, '=', 1))
    FROM pg_db_role_setting, unnest(setconfig) setting, pg_roles, pg_database
    WHERE setting ~ '^(local|session)_preload_libraries='
        AND setrole IN (0, pg_roles.oid) AND setdatabase IN (0, pg_database.oid) AND rolcanlogin AND NOT rolsuper
    ORDER BY rolname, datname, split_part(setting, '=', 1), setrole DESC, setdatabase DESC
