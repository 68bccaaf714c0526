CREATE OR REPLACE PROCEDURE mysql.scp_check_grantor(schema_name VARCHAR(64) CHARSET utf8mb3 COLLATE utf8mb3_bin)
SQL SECURITY DEFINER
BEGIN
    -- The definer may write where its caller may not: on a replica, and in the engine's own databases.
    IF @@read_only THEN
        SIGNAL SQLSTATE '45000' SET MESSAGE_TEXT = 'the database is read-only';
    END IF;
    IF schema_name = 'mysql' OR NOT EXISTS (
        SELECT 1 FROM mysql.db WHERE User = SUBSTRING_INDEX(USER(), '@', 1) AND Db = REPLACE(schema_name, '_', '\\_')
    ) THEN
        SIGNAL SQLSTATE '42000' SET MESSAGE_TEXT = 'only an owner of this database can change its grants';
    END IF;
END
