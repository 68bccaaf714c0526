CREATE OR REPLACE PROCEDURE mysql.scp_end_application_sessions(schema_name VARCHAR(64) CHARSET utf8mb3 COLLATE utf8mb3_bin)
SQL SECURITY DEFINER
BEGIN
    -- Ends the sessions that applications opened as owners, because their logins may be restricted by now.
    -- A session may have ended by itself.
    DECLARE CONTINUE HANDLER FOR 1094 BEGIN END;

    CALL mysql.scp_check_grantor(schema_name);
    FOR opened IN (
        SELECT ID AS id FROM information_schema.PROCESSLIST
        WHERE DB = schema_name AND USER RLIKE '-app[-0-9]*$' AND USER <> SUBSTRING_INDEX(USER(), '@', 1)
    ) DO
        EXECUTE IMMEDIATE CONCAT('KILL CONNECTION ', opened.id);
    END FOR;
END
