CREATE OR REPLACE PROCEDURE mysql.scp_grant(
    schema_name VARCHAR(64) CHARSET utf8mb3 COLLATE utf8mb3_bin,
    user_name VARCHAR(128) CHARSET utf8mb3 COLLATE utf8mb3_bin,
    privilege_names TEXT CHARSET utf8mb3 COLLATE utf8mb3_bin,
    object_kind ENUM('DATABASE', 'TABLE', 'FUNCTION', 'PROCEDURE'),
    object_name TEXT CHARSET utf8mb3 COLLATE utf8mb3_bin,
    column_name TEXT CHARSET utf8mb3 COLLATE utf8mb3_bin
) SQL SECURITY DEFINER
BEGIN
    -- Gives a restricted account privileges within one logical database. An owner has them already.
    DECLARE object TEXT CHARSET utf8mb3 COLLATE utf8mb3_bin DEFAULT IF(
        object_kind = 'DATABASE',
        CONCAT('`', REPLACE(schema_name, '_', '\\_'), '`.*'),
        CONCAT(object_kind, ' `', schema_name, '`.`', REPLACE(object_name, '`', '``'), '`')
    );
    DECLARE column_list TEXT CHARSET utf8mb3 COLLATE utf8mb3_bin
        DEFAULT IFNULL(CONCAT(' (`', REPLACE(column_name, '`', '``'), '`)'), '');
    -- The old server keeps the grants on tables, columns and routines that were dropped.
    DECLARE CONTINUE HANDLER FOR 1146, 1054, 1305 BEGIN END;

    CALL mysql.scp_check_grantor(schema_name);
    IF CONCAT(privilege_names, ',') NOT RLIKE CONCAT(
        '\\A((SELECT|INSERT|UPDATE|DELETE( HISTORY)?|CREATE( TEMPORARY TABLES| VIEW| ROUTINE)?|DROP|REFERENCES|INDEX',
        '|ALTER( ROUTINE)?|LOCK TABLES|EXECUTE|SHOW VIEW|EVENT|TRIGGER),)+\\z'
    ) THEN
        SIGNAL SQLSTATE '42000' SET MESSAGE_TEXT = 'these are not privileges within a database';
    END IF;

    IF EXISTS (SELECT 1 FROM mysql.roles_mapping WHERE User = user_name AND Role = 'scp_restricted')
        AND user_name <> 'scp'
        AND NOT EXISTS (SELECT 1 FROM mysql.roles_mapping WHERE User = user_name AND Role = 'scp_reader')
    THEN
        EXECUTE IMMEDIATE CONCAT(
            'GRANT ', REPLACE(privilege_names, ',', CONCAT(column_list, ',')), column_list,
            ' ON ', object, ' TO ', QUOTE(user_name), '@''%'''
        );
    END IF;
END
