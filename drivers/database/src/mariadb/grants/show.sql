CREATE OR REPLACE PROCEDURE mysql.scp_show_grants(schema_name VARCHAR(64) CHARSET utf8mb3 COLLATE utf8mb3_bin)
SQL SECURITY DEFINER
BEGIN
    -- Lists the restricted accounts and their privileges in a logical database, as statements that do not name that database.
    SELECT CONCAT('GRANT ', granted.what, ' TO `', User, '`@`%`;') AS statement
    FROM mysql.roles_mapping JOIN (
        SELECT CONCAT(QUOTE(User), '@''%''') AS grantee, Role AS what FROM mysql.roles_mapping WHERE Role = 'scp_restricted'
        UNION ALL SELECT GRANTEE, CONCAT(PRIVILEGE_TYPE, ' ON *') FROM information_schema.SCHEMA_PRIVILEGES
            WHERE TABLE_SCHEMA = REPLACE(schema_name, '_', '\\_')
        UNION ALL SELECT GRANTEE, CONCAT(PRIVILEGE_TYPE, ' ON TABLE `', REPLACE(TABLE_NAME, '`', '``'), '`')
            FROM information_schema.TABLE_PRIVILEGES WHERE TABLE_SCHEMA = schema_name
        UNION ALL SELECT GRANTEE,
                CONCAT(PRIVILEGE_TYPE, ' (`', REPLACE(COLUMN_NAME, '`', '``'), '`) ON TABLE `', REPLACE(TABLE_NAME, '`', '``'), '`')
            FROM information_schema.COLUMN_PRIVILEGES WHERE TABLE_SCHEMA = schema_name
        UNION ALL SELECT CONCAT(QUOTE(User), '@''%'''),
                CONCAT(UPPER(CONVERT(Proc_priv USING utf8mb3)), ' ON ', Routine_type, ' `', REPLACE(Routine_name, '`', '``'), '`')
            FROM mysql.procs_priv WHERE Db = schema_name
    ) granted ON granted.grantee = CONCAT(QUOTE(User), '@''%''')
    WHERE Role = 'scp_restricted' AND User <> 'scp'
    ORDER BY User, statement;
END
