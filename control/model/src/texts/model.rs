//! The model's own explanations and validation errors.

crate::catalogue! {
    archive_with_code() = "an archive with code or private files";
    archive_cannot_be_checked() = "an archive that cannot be checked";
    settings_file_with_password() = "a settings file with a password";
    script_nothing_runs() = "a script that nothing runs";
    database_dump() = "a database dump";
    backup_copy() = "a backup copy";
    dot_file() = "a dot file";
    database_term() = "a database";
    private_key() = "a private key";
    log_term() = "a log";
    object_in_project(object, project) = "{object} in project {project}";

    write_days_weeks_months_each() = "write days, weeks and months, each at most once: for example 30d or 14d,8w,12m";

    write_folder_sftp_user_host() = "write /FOLDER, sftp://USER@HOST/PATH, s3://HOST/BUCKET/PREFIX or partner:CITY";
    must_not_contain_password_or() = "must not contain a password or key; use --password-file or --credentials-file";
    mount_share_on_servers_name() = "mount this share on the servers and name the folder, or use sftp://USER@HOST/PATH";
    must_be_one_line_at() = "must be one line of at most 512 bytes";
    must_be_folder_below() = "must be a folder below /";
    write_partner_city() = "write partner:CITY";
    write_sftp_user_host_path() = "write sftp://USER@HOST/PATH, or sftp://USER@HOST/~/PATH below the user's home";
    must_not_contain() = "must not contain ..";
    write_host_as_name_name() = "write the host as NAME, NAME:PORT or [IPV6]:PORT, and a slash before the path";
    needs_user_folder() = "needs a user and a folder";
    needs_host_bucket() = "needs a host and a bucket";

    unknown_write_pt_pt_or(detail) = "is unknown. Write pt-PT or pt, with one of: {detail}";

    no_other_node_takes(detail) = "no other node takes it: {detail}";

    partly_down(name) = "{name} is partly down";

    code_united_kingdom_gb() = "the code of the United Kingdom is GB";
    code_greece_gr() = "the code of Greece is GR";
    eu_no_country_name_member() = "EU is no country; name the member state, or in a policy the place eea";

    event_protected_against_deletion(subject) = "{subject} is protected against deletion";
    name_taken_by_another(name, kind) = "the name {name} is taken by another {kind}";
    project_may_have_has_asked(limit, resource, used, asked) = "the project may have {limit} {resource}, has {used} and asked for {asked} more";
    plan_stale(why) = "the plan is stale: {why}";
    which_does_not_allow(subject, state) = "{subject} is {state}, which does not allow this";
    may_not_be_on_node(what, node, country, forbidden) = "{what} may not be on node {node} in {country}: {forbidden}";
    has_room_nowhere_with_size(what, why) = "{what} has room nowhere with that size: {why}";
    two_approvers_must_agree_before(what) = "two approvers must agree before you {what}";
    not_permitted_why(why) = "not permitted: {why}";
    data_would_be_where_may() = "data would be where it may not be";

    runs_release_cannot_probe_services(value) = "{value} runs a release that cannot probe services";
    file_system_full() = "its file system is full";
    file_system_has_no_free() = "its file system has no free inode";
    has_no_healthy_instance() = "it has no healthy instance";

    database_disk_full(percent) = "its disk is {percent} % full and takes no writes";
    database_disk_was_full() = "its disk was full within the last minute, so large writes fail";
    database_connections_taken(max) = "all {max} of its connections are taken";
    database_password_changed(user) = "the password of its user {user} was changed inside the engine";
    database_user_disabled(user) = "its user {user} was disabled inside the engine";
    database_user_limit(user) = "its user {user} has reached a connection limit that was set inside the engine";
    database_inner_dropped(schema) = "its inner database {schema} was dropped";
    database_inner_closed(schema) = "its inner database {schema} was closed to connections inside the engine";
    database_inner_limit(schema) = "its inner database {schema} has reached its own connection limit";
    database_inner_read_only(schema) = "its inner database {schema} was made read-only";
    database_user_read_only(user) = "its user {user} was made read-only";
}
