-- What decides whether PostgreSQL admits a client. See admission.rs.
WITH sessions AS (SELECT usesysid, datid FROM pg_stat_activity WHERE backend_type = 'client backend')
SELECT 'full', '', '', current_setting('max_connections') FROM sessions
    HAVING count(*) >= current_setting('max_connections')::int - current_setting('superuser_reserved_connections')::int
UNION ALL
SELECT 'user', rolname::text, CASE
        WHEN NOT rolcanlogin OR rolvaliduntil < now() THEN 'disabled'
        WHEN rolconnlimit >= 0 AND rolconnlimit <= (SELECT count(*) FROM sessions WHERE usesysid = pg_authid.oid) THEN 'limit'
    END, rolpassword
    FROM pg_authid
UNION ALL
SELECT 'schema', datname::text, CASE
        WHEN NOT datallowconn OR datconnlimit = 0 OR NOT has_database_privilege('scp_owners', oid, 'CONNECT') THEN 'closed'
        WHEN datconnlimit > 0 AND datconnlimit <= (SELECT count(*) FROM sessions WHERE datid = pg_database.oid) THEN 'limit'
    END, ''
    FROM pg_database
UNION ALL
-- A user's default overrides that of its database. A restricted role may be meant to be read-only.
SELECT 'read-only', pg_get_userbyid(member)::text, CASE WHEN setrole <> 0 THEN 'user' END, datname::text
    FROM pg_auth_members, pg_database, LATERAL (
        SELECT setrole, setting FROM pg_db_role_setting, unnest(setconfig) setting
        WHERE setrole IN (0, member) AND setdatabase IN (0, pg_database.oid) AND setting ^@ 'default_transaction_read_only='
        ORDER BY setrole DESC, setdatabase DESC LIMIT 1
    ) effective
    WHERE roleid = 'scp_owners'::regrole AND split_part(setting, '=', 2)::boolean
