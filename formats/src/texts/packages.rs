//! The errors and warnings of reading and pushing a package.

scp_model::catalogue! {
    runs_beside_web_process(name) = "{name} runs beside the web process";
    process_type_not_started_because(name) = "the process type {name} is not started, because workers need a persistent web application with one instance. Push it as an application of its own, with its command and the health check \"process\"";
    these_settings_do_not_apply(detail) = "these settings do not apply to a Compose file: {detail}. Remove them from the options, scp.toml or manifest.yml";
    last_push_had_repeat_or(detail) = "the last push had {detail}. Repeat that, or add --reset compose";
    image_changes_from(name, from, to) = "the image of {name} changes from {from} to {to}";
    no_longer_has_present_files(name, target) = "{name} no longer has its present files at {target}";

    host_name_leads_to_database(host) = "the host name {host} leads to the bound database";

    not_time_zone(name) = "{name} is not a time zone such as Europe/Lisbon; list them with";
    too_many_closed_paths(limit) = "at most {limit} paths can be closed. Combine the rules that restrict them";
    not_regular_expression(pattern) = "{pattern} is not a regular expression";

    application_cannot_change_between_compose() = "an application cannot change between a Compose file and another kind of package, because its files would stay behind. Push under another --name";
    not_started_because_workers_need(name) = "{name} is not started, because workers need persistence";
    stays_persistent() = "it stays persistent. To change that";

    kept_from_earlier_push_drop(detail, first) = "kept from an earlier push: {detail}. To drop one, add for example --reset {first}";

    database_exists_instead(name, value, engine) = "the database {name} exists, and is {value} instead of {engine}";

    requires_version_stays_change_runtime(detail, kept) = "it requires version {detail}, and {kept} stays. To change that: --runtime NAME";
    requires_version_so_runtime(detail, name) = "it requires version {detail}, so the runtime is {name}";
    requires_city_has(value, language, detail, more) = "{value} requires {language} {detail}, and the city has {more}";
    run_on_another_version_all(newest) = "to run it on another version all the same, add --runtime {newest}. An administrator can add a version from an image";
    city_has_no_runtime(root) = "the city has no runtime {root}";

    package_directory_zip_tar_archive() = "A package is a directory, a ZIP, a tar archive (plain, gzip or zstd), a WAR, a JAR or an OCI image archive";
    file_empty_copy_or_create() = "the file is empty. Copy or create it again";
    format_not_supported_unpack_file(format) = "the {format} format is not supported. Unpack the file and push the directory";
    push_single_file_push_directory() = "to push a single file, push its directory";

    encrypted_unpack_archive_with_password(name) = "{name} is encrypted. Unpack the archive with its password, and push the directory";

    rule_restricts_path_closed(shown) = "this rule restricts {shown}, so that path is closed";
    open_remove_rule() = "To open it, remove the rule";
    rule_restricts_whole_site() = "this rule restricts the whole site";
    push_with_staff_or_remove_rule() = "Push with --staff-group or --staff-network, or remove the rule";
    rule_paths_cannot_be_determined() = "the paths that this rule restricts cannot be determined";
    included_file_missing(file) = "the included file {file} is not in the package, and may restrict access";
    add_included_file_or_remove_line() = "Add it to the package, or remove the line";
    name_them_in_simpler_rule() = "Name them in a simpler rule, or remove it";
}
