CREATE OR REPLACE PROCEDURE mysql.scp_restrict_user(
    schema_name VARCHAR(64) CHARSET utf8mb3 COLLATE utf8mb3_bin,
    user_name VARCHAR(128) CHARSET utf8mb3 COLLATE utf8mb3_bin
) SQL SECURITY DEFINER
body: BEGIN
    -- Makes sure that an account exists, is restricted, and has no privilege in the logical database.
    -- It has no valid password until a user of its name is added. The proxy logs applications in from an address of its own, at a
    -- second account. That has no grants, because those for any host apply to it.
    DECLARE account TEXT CHARSET utf8mb3 COLLATE utf8mb3_bin DEFAULT CONCAT(QUOTE(user_name), '@''%''');

    CALL mysql.scp_check_grantor(schema_name);
    IF user_name IS NULL OR user_name RLIKE '^(scp$|scp_|root$|mariadb\\.sys$|$)|[^A-Za-z0-9._-]' THEN
        SIGNAL SQLSTATE '42000' SET MESSAGE_TEXT = 'this is not the name of a user';
    END IF;

    -- A read-only user stays one.
    IF EXISTS (SELECT 1 FROM mysql.roles_mapping WHERE User = user_name AND Role = 'scp_reader') THEN
        LEAVE body;
    END IF;

    IF NOT EXISTS (SELECT 1 FROM mysql.roles_mapping WHERE User = user_name AND Role = 'scp_restricted') THEN
        -- The calling user stays an owner. Its name is the result.
        IF user_name = SUBSTRING_INDEX(USER(), '@', 1) THEN
            SELECT user_name;
            LEAVE body;
        END IF;
        EXECUTE IMMEDIATE CONCAT('CREATE USER IF NOT EXISTS ', account, ' IDENTIFIED VIA mysql_native_password USING ''invalid''');
        EXECUTE IMMEDIATE CONCAT('REVOKE ALL PRIVILEGES, GRANT OPTION FROM ', account);
        EXECUTE IMMEDIATE CONCAT('GRANT scp_restricted TO ', account);
        -- A session keeps the privileges that it had in its database.
        EXECUTE IMMEDIATE CONCAT('KILL USER ', account);
    END IF;

    EXECUTE IMMEDIATE CONCAT('CREATE USER IF NOT EXISTS ', QUOTE(user_name), '@''127.0.0.2''');

    FOR granted IN (
        SELECT CONCAT('`', Db, '`.*') AS object FROM mysql.db
            WHERE User = user_name AND Db = REPLACE(schema_name, '_', '\\_')
        UNION ALL SELECT CONCAT('TABLE `', Db, '`.`', REPLACE(Table_name, '`', '``'), '`') FROM mysql.tables_priv
            WHERE User = user_name AND Db = schema_name
        UNION ALL SELECT CONCAT(Routine_type, ' `', Db, '`.`', REPLACE(Routine_name, '`', '``'), '`') FROM mysql.procs_priv
            WHERE User = user_name AND Host = '%' AND Db = schema_name
    ) DO
        EXECUTE IMMEDIATE CONCAT('REVOKE ALL ON ', granted.object, ' FROM ', account);
    END FOR;
END
