//! What a push detects in a package.

scp_model::catalogue! {
    write_rules_above_all_those() = "Write its rules, above all those that restrict access, into .htaccess";
    run_in_command_or_set() = "Run it in --command, or set its variables with --env";
    set_build_in_scp_toml() = "Set build in scp.toml to run it";
    list_debian_packages_needs_under() = "List the Debian packages that it needs under packages in scp.toml";
    put_what_application_needs_into() = "Put what the application needs of it into scp.toml";
    use_addtype_in_htaccess() = "Use AddType in .htaccess";
    list_python_dependencies_in_requirements() = "List Python's dependencies in requirements.txt";
    unpack_archive_push_directory() = "Unpack the archive, and push its directory";
    asks_for_login_which_only(login_file) = "{login_file} asks for a login, which only the web server of the runtimes static and php can require. Push with --runtime static and no command, or remove the file if the application checks logins itself";
    every_request_needs_one_logins() = "every request needs one of its logins";
    has_no_effect_here(name) = "{name} has no effect here";
    set_document_root_in_scp() = "Set document_root in scp.toml";
    pushstate_index_html_answers_for() = "pushstate: index.html answers for paths that are no files";
    name_files_with_allow_private() = "Name the files with --allow-private";
    write_options_indexes_into_htaccess() = "Write Options +Indexes into .htaccess";
    key_ignored(key) = "the key {key} is ignored";
    not_json_object_ignored_correct() = "it is not a JSON object, and is ignored. Correct it";
    web_server_none_so_command(command) = "WEB_SERVER is none, so the command is `{command}`. If it serves nothing, it needs --health-check process";
    web_server_none_but_there() = "WEB_SERVER is none, but there is no app.php to run. State the script with --command";
    lists_which_runtime_lacks_if(key, detail) = "{key} lists {detail}, which the runtime lacks. If the code needs that, name its Debian package with --package";
    read_only_for_restrictions(name) = "{name} is read only for its restrictions";
    write_other_rules_into_htaccess() = "Write its other rules into .htaccess";

    rule_tests_for_https_without_x() = "this rule tests for HTTPS without X-Forwarded-Proto, so the instance uses TLS itself";
    rewritebase_shows_served_below(prefix) = "RewriteBase shows that it is served below {prefix}";

    image_declares_volume_whose_files(volume) = "the image declares the VOLUME /{volume}, whose files are kept";

    jar_cannot_be_started_meta() = "the JAR cannot be started: META-INF/MANIFEST.MF has no Main-Class. Push the executable JAR, or state the command with --command 'java -cp app.jar CLASS'";

    package_holds_sources_browser_application(file, bundler) = "the package holds the sources of a browser application ({file} uses {bundler}), but not the built files. Run `npm install && npm run build`, and push again";
    site_built_and_served(command, directory) = "the site is built with `{command}`, and {directory}/ is served";
    package_has_no_node_modules() = "the package has no node_modules/, so it is built with npm";
    is_program_must_listen_at_port(file) = "{file} is a program, which must be told to listen at $PORT";
    program_needs_no_language() = "the program needs no language, so it runs in the smallest runtime, static";
    no_command_was_detected() = "no command was detected";
    there_neither_start_script_in(file) = "there is neither a start script in {file} nor a main file";
    state_for_example_with_command(command) = "State it, for example with --command {command}";
    command_command(command) = "the command is `{command}`";

    so_runtime_is_php_7_4(reason) = "{reason}, so the runtime is php7.4, which gets no security updates. To choose another: --runtime NAME";
    empty_id_so_sql_mode_lenient() = "it inserts '' as an id, which strict mode refuses, so the database gets an empty sql_mode";
    former_server_so_sql_mode_lenient() = "the former database had an empty sql_mode, so the new one gets it too";
    needs_postgis_so_database_gets() = "it needs PostGIS, so the database gets the extension postgis";
    requires_extension_so_runtime_gets(package) = "it requires a PHP extension, so the runtime gets the package {package}";
    requires_extension_runtime_lacks() = "it requires a PHP extension that the runtime lacks";
    if_application_fails_push_with() = "If the application fails, push it with --runtime php7.4";
    no_runtime_has_version_php() = "No runtime has its version of PHP; `scpctl app analyse` shows the options";
    package_has_no_so_composer(vendor) = "the package has no {vendor}/, so Composer installs its dependencies";
    stores_uploads_there(product) = "{product} stores uploads there";
    line_writes() = "this line writes to it";
    code_writes_files_line_names() = "the code writes files, and this line names it";

    php_does_not_call_constructor(value) = "PHP 8 does not call the constructor of {value}, which is named like its class";
    does_not_exist_in_php(function, version) = "{function}() does not exist in PHP {version}";
    new_syntax_error_in_php() = "`=& new` is a syntax error in PHP 7.4 and 8";
    offset_in_braces_as_in(detail) = "an offset in braces, as in $text{detail}, is a syntax error in PHP 8";
    php_refuses_autoload() = "PHP 8 refuses __autoload()";

    put_settings_under_php_in() = "Put its settings under [php] in scp.toml";

    serve_such_file_push_with() = "To serve such a file, push with --allow-private PATH";
    more_than_dumps_databases_or(denied_max, last) = "more than {denied_max} dumps, archives or keys with ordinary names would be served, such as {last}. Remove them from the package, or allow their directory with --allow-private";

    no_django_flask_or_fastapi() = "no Django, Flask or FastAPI application was found";
    builds_do_not_read_run() = "builds do not read it. Run `pipenv requirements > requirements.txt`, and push again";
    dependencies_installed_with_pip() = "its dependencies are installed with pip";
    missing_so_application_dependencies_not() = "it is missing, so the application's dependencies are not installed";
    command_python_which_must_listen(file) = "the command is `python {file}`, which must listen on $PORT";

    own_view_answers_for_media() = "its own view answers for the files of MEDIA_ROOT";
    each_release_runs_migrate_first() = "each release runs `migrate` first";
    build_runs_collectstatic() = "the build runs `collectstatic`";
    django_media_root() = "it is Django's MEDIA_ROOT";
    served_from(prefix, directory) = "{prefix}/ is served from {directory}/";
    root_not_set_plain_path(family, prefix) = "{family}_ROOT is not set to a plain path, so {prefix}/ is not served. Set it, or name the directory under [static] in scp.toml";

    package_has_no_config_ru() = "the package has no config.ru";
    gems_installed_with_bundler() = "its gems are installed with Bundler";

    container_image() = "a container image";
    package_not_image_archive_has() = "the package is not an image archive: it has neither oci-layout nor the manifest.json of `docker save`. Save the image with `docker save -o image.tar IMAGE`, and push that file";
    java_web_application_war() = "a Java web application (WAR)";
    java_archive_jar() = "a Java archive (JAR)";
    oci_image() = "an OCI image";
    package_what(what) = "the package is {what}";
    package_as_shows_cannot_run(nature, file, wanted, runtime) = "the package is {nature}, as {file} shows, and cannot run on the runtime {wanted}. Use --runtime {runtime}";
    runtime_runtime(runtime) = "the runtime is {runtime}";
    runtime_ambiguous_could_be_choose(detail, more) = "the runtime is ambiguous: it could be {detail}. Choose with {more}";
    has_index_page_document_root() = "it has the index page, and is the document root";
    no_index_page_was_found() = "no index page was found, so the whole package is served";
    package_has_no_war_or() = "the package has no WAR or JAR, and Java sources are not compiled here. Build the project, for example with `mvn package`, and push the WAR or JAR";
    package_not_war_or_jar(archives) = "the package is not a WAR or JAR itself. Push the one to run by its own path: {archives}";
    no_runtime_fits_package_shows(file, language) = "no runtime fits the package: {file} shows that it is the source of {language}. Push it with a Dockerfile, whose command and database belong in a Compose file, or push the archive of `docker save`";
    there_push_application_own_directory(file) = "There is {file}: push the application's own directory";
    no_runtime_was_detected_package() = "no runtime was detected: the package's root has no index.php, requirements.txt, package.json, WEB-INF or index.html";
    choose_one_use_runtime_with() = "To choose one, use --runtime with php, python, node, java, ruby or static";

    not_shared_because_file_code(directory) = "{directory}/ is not shared, because this file is code. If the application stores uploads there, list it under shared in scp.toml";
    shared_between_instances(directory, evidence) = "{directory}/ is shared between instances: {evidence}";
    name_suggests_application_writes() = "its name suggests that the application writes to it";
    line_sets_as_directory_for() = "this line sets it as the directory for uploads";
}
