-- What a session has, in the order in which it is set again. $1 and $2 are OWN_SETTING and LOCAL_SETTING.
SELECT kind, name, text, types FROM (
    SELECT 0, 'pinned', '', '', '' WHERE
        EXISTS (SELECT FROM pg_catalog.pg_listening_channels())
        OR EXISTS (SELECT FROM pg_catalog.pg_cursors WHERE is_holdable)
        OR EXISTS (SELECT FROM pg_catalog.pg_locks WHERE locktype = 'advisory' AND pid = pg_catalog.pg_backend_pid())
        OR EXISTS (SELECT FROM pg_catalog.pg_depend
            WHERE refclassid = 'pg_catalog.pg_namespace'::regclass AND refobjid = pg_catalog.pg_my_temp_schema())
        -- Of a PREPARE the engine keeps the whole request, whose other statements must not run again.
        OR EXISTS (SELECT FROM pg_catalog.pg_prepared_statements
            WHERE from_sql AND statement !~* '^[[:space:]]*prepare[^;]*[;[:space:]]*$')
        -- Role 10 owns the functions of the engine and of extensions.
        OR EXISTS (SELECT FROM pg_catalog.pg_proc
            WHERE proowner <> 10 AND regexp_replace(coalesce(pg_get_function_sqlbody(oid), prosrc), $2, '', 'gi') ~* $1)
    UNION ALL
    SELECT CASE name WHEN 'client_encoding' THEN 1 ELSE 2 END, 'setting', name, setting, ''
        FROM pg_catalog.pg_settings WHERE source = 'session' AND name NOT LIKE 'transaction%'
    UNION ALL
    SELECT 3, 'setting', 'role', pg_catalog.current_setting('role'), ''
    UNION ALL
    SELECT 4, CASE WHEN from_sql THEN 'sql' ELSE 'parse' END, name, statement, pg_catalog.array_to_string(parameter_types::oid[], ' ')
        FROM pg_catalog.pg_prepared_statements WHERE name <> 'scp:proxy'
) AS state (turn, kind, name, text, types) ORDER BY turn
