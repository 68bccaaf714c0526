CREATE OR REPLACE PROCEDURE mysql.scp_allow_database(schema_name TEXT CHARSET utf8mb3 COLLATE utf8mb3_bin)
SQL SECURITY DEFINER
body: BEGIN
    -- Lets the calling owner create a logical database. A grant for all names would cover the engine's own databases too.
    DECLARE caller TEXT CHARSET utf8mb3 COLLATE utf8mb3_bin DEFAULT SUBSTRING_INDEX(USER(), '@', 1);
    DECLARE name_pattern TEXT CHARSET utf8mb3 COLLATE utf8mb3_bin DEFAULT REPLACE(schema_name, '_', '\\_');

    -- The engine then decides about the caller's statement.
    IF @@read_only
        OR NOT EXISTS (SELECT 1 FROM mysql.db WHERE User = caller AND Db = 'mysql')
        OR EXISTS (SELECT 1 FROM mysql.db WHERE User = caller AND Db = name_pattern)
    THEN
        LEAVE body;
    END IF;

    -- A grant has room for 64 characters.
    IF schema_name IS NULL OR CHAR_LENGTH(name_pattern) > 63 OR schema_name NOT RLIKE '\\A[A-Za-z0-9]([A-Za-z0-9._-]*[A-Za-z0-9])?\\z'
        OR LOWER(schema_name) RLIKE
            '^(scp_|pg_)|^(scp|postgres|public|none|template[01]|mysql|mariadb\\.sys|root|sys|information_schema|performance_schema)$'
    THEN
        SIGNAL SQLSTATE '42000' SET MYSQL_ERRNO = 1102, MESSAGE_TEXT = 'this name of a database is reserved or not valid';
    END IF;

    EXECUTE IMMEDIATE CONCAT('GRANT ALL ON `', name_pattern, '`.* TO ', QUOTE(caller), '@''%''');
END
