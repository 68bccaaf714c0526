//! The sentences of this crate that reach users.

scp_model::catalogue! {
    program_ended_with_error(program) = "{program} ended with an error";

    dump_needs_extension_so_gets(extension, name) = "The dump needs the extension {extension}, so {name} gets it";
    database_on_two_servers(name) = "the database {name} is on two servers, so it takes no writes while either of them is off";
    third_server_prevents_that() = "A third server prevents that";
    before_you_switch_one_off() = "Otherwise, before you switch one off";

    confirm_or_roll_back_first() = "cannot change while only its administrator sees the application. Roll that release back, or confirm it";

    server_cannot_start_program(program) = "this server cannot start {program}";
    install_on_each_server() = "As root on each server";
    git_url_forms() = "write https://HOST/PATH, ssh://USER@HOST/PATH or USER@HOST:PATH, without a token or password";
    repository_cannot_be_read(url) = "the repository {url} cannot be read";
    repository_has_no_branch(url, branch) = "the repository {url} has no branch {branch}";
    commit_has_no_directory(path) = "the commit has no directory {path}";
    name_branch_or_path() = "Name one that exists";
    path_is_outside_repository(path) = "{path} is a submodule or a file of Git LFS, which the city does not fetch";
    push_working_tree() = "Commit its files to the repository itself, or push a complete working tree from your computer";
    host_key_has_changed() = "The server's key is not the pinned one. If its administrator confirms the new key, give that";
    give_deploy_key() = "Give a private key without a passphrase that may read the repository";
    give_git_token() = "Give a token that may read the repository";
    give_git_authority() = "If a private CA has signed the server's certificate, give that CA";
    check_git_url() = "Check the URL, and whether the login may read the repository";
    image_cannot_be_checked(image) = "the registry does not tell which version {image} has";

    only_servers_rehearse() = "only the servers can rehearse a push, and they cannot run this one";
    push_without_rehearsal() = "push without --rehearse";
    rehearsal_has_failed(name) = "the rehearsal on a copy has failed, and {name} is unchanged";
    correct_and_rehearse_again() = "correct that, and repeat the push";
    import_keep_or_replace() = "To keep the present data, try again without --import. To drop it and import the dump, add --replace-data";
    import_again_replacing() = "To drop all its tables and import the dump, try again with --replace-data";
    correct_try_again_see_log() = "Correct that, and try again. The whole log";
    correct_try_again_see_state() = "Correct that, and try again. See its state";

    application_exists_already(name) = "the application {name} exists already";
    application_is_not_expected_one(name) = "the application that was to get this release was deleted, or is not called {name}";
    namesake_of_other_app(kind, name, app) = "the {kind} {name} exists, with the data of an earlier or other application {app}";
    namesake_not_created_for_app(kind, name) = "the {kind} {name} exists, and was not created for this application";
    app_inherits_staff_rule(name) = "{name} is staff-only, because it has the data of a staff-only application. To open it to everybody";

    event_did_not_shut_down_switched(subject) = "{subject} did not shut down, and was switched off by force";
    release_waits_for_check() = "The release waits for that check. If the check itself is wrong, a Compose file turns it off with";
    push_again_to_accept() = "to let it go live with such pages, push again with this option";

    release(number, state) = "release {number} is {state}";

    release_waits_for_backup(number, database) = "release {number} waits for the first full backup of the database {database}, so that a failed update can return";
    update_data_returns() = "the update has failed, and the data returns to its restore point";
    update_data_returned(time, release) = "the files and databases have returned to {time}. What release {release} wrote is set aside";
    update_data_kept(name, release) = "{name} shows its maintenance page, because the failed release {release} may have changed data that the city could not return safely";
    to_return_to_earlier_data() = "To return to the data from before the update";
    to_replace_failed_release() = "To push a corrected release from its directory, or the same one with --accept";
    to_accept_kept_data() = "To start the old release on the data as it is";
    older_release_may_need_its_data() = "An older release may not run on newer data. To return to its data too";
    correct_failed_migration() = "Correct the migration, or the data on which it has failed, and push again";
    state_forgotten_migration() = "If this version needs a migration, push with --release COMMAND";
    build_ran_out_of_disk(server) = "The build ran out of disk space on {server}. Make it write less, or free space there, and push again";
    administrator_sees_what_fills_disk() = "An administrator can see what fills the disk";
    see_whole_release_log() = "The whole log";
}
