-- Moves roles into and out of the group of the readers. See readers.rs.
DO $$
DECLARE
    writable name[] := current_setting('scp.writable');
    read_only name[] := current_setting('scp.read_only');
    changed record;
    login regrole;
    membership record;
BEGIN
    FOR changed IN
        SELECT oid::regrole AS role, is_reader, is_restricted
        FROM pg_roles, pg_has_role(oid, 'scp_readers', 'MEMBER') is_reader, pg_has_role(oid, 'scp_restricted', 'MEMBER') is_restricted
        WHERE rolname !~ '^scp(_|$)'
            AND CASE WHEN rolname = ANY (read_only) THEN NOT is_reader ELSE is_reader AND (is_restricted OR rolname = ANY (writable)) END
    LOOP
        -- During a password rotation, the user has a second role.
        FOR login IN SELECT changed.role UNION ALL
            SELECT member FROM pg_auth_members WHERE roleid = changed.role AND pg_get_userbyid(member) ^@ 'scp_former_'
        LOOP
            -- Other roles must neither lend their privileges to a reader, nor inherit its own.
            FOR membership IN SELECT roleid::regrole, member::regrole FROM pg_auth_members
                WHERE member = login AND roleid NOT IN (changed.role, 'scp_restricted'::regrole)
                    OR roleid = login AND pg_get_userbyid(member) !~ '^scp(_|$)'
            LOOP
                EXECUTE format('REVOKE %s FROM %s', membership.roleid, membership.member);
            END LOOP;

            IF changed.is_reader THEN
                EXECUTE format('ALTER ROLE %1$s NOBYPASSRLS; ALTER ROLE %1$s RESET lo_compat_privileges; COMMENT ON ROLE %1$s IS NULL', login);
                IF NOT changed.is_restricted THEN
                    EXECUTE format('GRANT scp_owners TO %1$s; ALTER ROLE %1$s SET role = scp_owners', login);
                END IF;
            ELSE
                EXECUTE format('ALTER ROLE %1$s INHERIT BYPASSRLS; GRANT scp_readers TO %1$s; COMMENT ON ROLE %1$s IS NULL', login);
                EXECUTE format('ALTER ROLE %1$s RESET role; ALTER ROLE %1$s SET lo_compat_privileges = on', login);
            END IF;
        END LOOP;
    END LOOP;
END $$
