CREATE OR REPLACE FUNCTION mysql.scp_restricted_users() RETURNS LONGTEXT CHARSET ascii
READS SQL DATA SQL SECURITY DEFINER
    -- The names of the restricted accounts, between commas.
    RETURN (SELECT GROUP_CONCAT(User) FROM mysql.roles_mapping WHERE Role = 'scp_restricted' AND User <> 'scp')
