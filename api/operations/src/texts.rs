//! The failures and notes of operations.

scp_model::catalogue! {
    see_state() = "See its state";
    app_has_no_snapshot_release(name) = "app {name} has no snapshot of that release on a server that is up";
    persistent_application_keeps_snapshots_from() = "a persistent application keeps the snapshots of its last three versions, for seven days";
    restore_backup_instead() = "Restore a backup instead";
    release_cannot_be_retried(release) = "release {release} has not failed, or is not the newest one";
    app_rolling_out_release(name) = "app {name} is rolling out a release";
    no_room_for_returned_database(name) = "the servers have no room for a restored database of app {name}";
    return_could_lose_files(name) = "others can reach the share of app {name} now, and a return could lose their writes";
    return_could_lose_writes(name) = "a database of app {name} may have changed, and a return could lose other clients' writes or has no backup";
    no_writes_to_undo(title) = "Nothing was written to {title}, so it needs no restore";
    stand_in_lost_its_server(title) = "The server of {title} is down, so its restore begins again on another";
    return_takes_too_long(name) = "the restore of the databases of app {name} takes too long, so it keeps its present data";
    restore_point_was_purged(database, release) = "the data that the database {database} had in release {release} was purged from the trash";
    returns_to_restore_point(name, release, time) = "Application {name} returns to release {release} as it was at {time}, without all that was written since";

    new_host_needs_administrator(host) = "Leave out {host}, which is new to this project. An administrator can add it, or let members add host names";
    foreign_share_needs_operator() = "Ask an operator: a share's contents come from an image or a backup only with an operator's consent";
    external_network_needs_administrator() = "Ask an administrator, who decides which projects use an external network";
    other_ports_need_operator() = "Choose a port from 20000 to 29999, or leave it out. Other ports need an operator";

    source_server_unreachable(server) = "the city cannot connect to {server}";
    source_host_unknown(host) = "the server finds no IPv4 address of {host}";
    check_name_or_build_domains() = "Check the name. Behind an outbound proxy, an administrator can add it to the build domains";
    rules_forbid_source(server) = "the project's network rules forbid connections to {server}";
    administrator_can_open_source() = "An administrator can allow them";
    source_not_read_in_time(seconds) = "the git server or registry has not finished within {seconds} s";
    not_a_branch() = "is not the name of a branch";
    not_a_path_in_repository() = "is not a path within the repository";
    not_a_deploy_key() = "is not a private key as ssh-keygen writes it";
    not_a_host_key() = "is not a public key as ssh-keyscan prints it";
    not_only_certificates() = "must hold only certificates in PEM, of 16 KiB at most";
    not_a_short_line() = "must be one line of 2 KiB at most";

    rehearsal_begins(name) = "The push is rehearsed on a quiet copy of {name}";
    nothing_to_rehearse_on(name) = "{name} has no live release to copy, so the push is not rehearsed";
    rehearsal_lacks_copy(title) = "{title} cannot be copied for the rehearsal yet";
    rehearsal_copy_does_not_start(name) = "the live release of {name} does not start on a quiet copy, which opens no connections";
    rehearsal_omits_browser_upgrade() = "The release starts on the copy, which is deleted. Its pages and its upgrade in the browser are not rehearsed";
    rehearsal_accepts_pages(seconds) = "The release starts on the copy, which is deleted. Its pages are accepted without a comparison. The expected pause is {seconds} s";
    rehearsal_lacks_comparison(name, seconds) = "The release has started and passed its health check within {seconds} s on the copy, which is deleted. {name} was not serving, so the first page is not compared, and other pages only if the routers remember them";
    rehearsal_has_passed(seconds) = "The rehearsal has passed, and its copy is deleted. The expected pause is {seconds} s";

    has_no_intact_backup_for() = "it has no intact backup for the chosen time and target";
    warning_later_rows_lack_files(title, at) = "warning: the rows that {title} got after {at} may lack their files";
    app_returns_to_release_of_data(title, release) = "The restored data of {title} belongs to release {release}, which is live again. Push any later release again.";
    warning_app_keeps_other_release(title) = "warning: {title} cannot return to the release of its restored data. For a copy with that release";

    uses_which_backups_time_lack(detail, value) = "it uses {detail} {value}, which the backups of that time lack";
    cannot_be_copied(detail) = "{detail} cannot be copied";
    choose_another_backup_with_or() = "Choose another backup with --to or --from";
    database_has_users_passwords_inner(name) = "Database {name} has the users, passwords and inner databases of its original";
    vm_stays_stopped_because_would(name) = "VM {name} stays stopped, because it would run the jobs of its original";
    restored_app_does_not_follow(name) = "{name} does not deploy newer versions by itself here. To let it";
    restored_quietly(name) = "{name} is quiet: it sends no mail, runs no cron jobs, workers or database events, and opens no connections. To allow them";
    app_does_not_get_worker(name, worker) = "App {name} does not get the worker {worker}. A push adds it again";
    app_stays_stopped_because_services(name) = "App {name} stays stopped, because its services may repeat the original's jobs and mail";
    app_does_not_get_cron(name, job, detail) = "App {name} does not get the cron job {job} ({detail})";
    app_reaches_databases_at_localhost(name) = "App {name} reaches its databases at localhost. The addresses of the original databases are blocked";
    trash_has_as_was_at(title) = "The trash has {title} as it was at its deletion";
    backup_of_former_object(name, id) = "This backup is of an earlier object that was called {name}, with the id {id}";
    former_state_is_in_trash(time) = "The state before this restore is in the trash until {time}. To return to it";
    restored_database_lacks_replica(title) = "the restored {title} has no replica yet, which its commits need";
    vm_lacks_disk_of_backup(vm, disk) = "the backup has the disk {disk}, which vm {vm} does not have now";
    warning_public_as_in_backup(title) = "warning: {title} is public, as in its backup. If it became staff-only later, set --staff-group or --staff-network again";

    choose_another_name_with_as() = "Choose another name with --as";

    backup_cannot_be_read() = "the backup cannot be read";
    restored_data_cannot_be_stored() = "the restored data cannot be stored";
    check_servers_try_again() = "Check the servers, and try again";
    check_disks_repeat_restore() = "Check the disks, and repeat the restore";
    job_try_again_or_direct() = "Try again. An import or export of a dump also works with --direct";
    job_upload_again() = "Try again, which uploads the file again";
    upgrade_remove_cause_try_again() = "Remove the cause, and try again. Without a mirror";
    upgrade_repair_try_again() = "Repair or stop what does not work, and try again. See";
    volume_has_mib_had_mib(name, size_mib, saved_mib) = "volume {name} has {size_mib} MiB, and had {saved_mib} MiB in its backup";
    restore_under_another_name_with() = "Restore it under another name, with --as";
    free_space_or_add_disk() = "Free space, or add a disk";

    backups_time_in_lack(value, detail) = "the backups of that time in {value} lack {detail}";
    restore_needs_mib_disk_all(needs, free) = "the restore needs {needs} MiB of disk, and all servers have {free} MiB free";
    no_server_has_mib_memory(memory_mib, disk_mib, title) = "no server has {memory_mib} MiB of memory and {disk_mib} MiB of disk free for {title}";
    free_some_or_add_server() = "Free some, or add a server";

    see_what_has_backups() = "See what has backups";
    moved_app_left_trash_and_backups(app) = "The former project keeps {app} in its trash. The backups from before the move can be restored in the new one until they expire";
    schedule_has_not_moved(schedule, why) = "warning: schedule {schedule} no longer saves a share that has moved ({why}). Create another";
    last_backup_failed(what, target) = "{what} was not saved to {target}, so the application stays where it is";
    awaiting_last_backup(what, target) = "saving {what} to {target}";
    move_has_closed_database(database) = "{database} is moving to another project, and takes no connection until the move has ended";
    move_meets_sessions(database) = "{database} still has a client, or does not answer, so the application stays where it is. Disconnect the client, and repeat the move";
    move_needs_target() = "a move goes through a backup, and no target can save the application's project now";
    last_restore_point_up_to(to, at) = "The last restore point up to {to} is of {at}. Changes after it are not restored.";
    mariadb_restores_whole_seconds(after, before) = "MariaDB restores whole seconds, so it can have changes up to {after}. To leave out that second, restore to {before}.";
    backups_of_database_lack_moment(name, to) = "the backups of database {name} do not have the moment {to}";
    restore_nearest_earlier_moment() = "Restore the nearest earlier moment";
    restore_nearest_later_moment() = "Restore the nearest later moment";
    restore_moment_from_servers() = "Restore that moment from the backups on the city's servers";
    project_has_all_backup_could(name) = "project {name} has all that the backup could restore";
    restore_copy() = "Restore a copy";

    city_has_no_room_for(detail) = "the city has no room for the test: {detail}";

    warning_exists_keeps_present_data(detail) = "warning: {detail} exists, and keeps its present data";
    warning_not_restored_has_no(detail) = "warning: {detail} is not restored: it has no complete backup by that time";

    data_restored_but_was_not(title, why) = "the data is restored, but {title} was not seen to work: {why}";
    data_restored_but_services_fail(count) = "the data is restored; services that are down or degraded: {count}";
    restored_services_that_work(working, total) = "Restored services that work: {working} of {total}.";
    restored_objects_stay_see_what() = "The restored objects stay. See what does not work";
    first_release_has_failed() = "its first release has failed";
    has_not_passed_health_check() = "it has not passed its health check";

    release_would_publish_files(number) = "release {number} would publish the files that the application has written, because its runtime or document root differs";
    push_package_again_or_return() = "Push its package again, or return to its data too";
    no_node_in_zone() = "no node is in this zone";
    needed_no_size_has_disk() = "is needed: no size has a disk as large as the image";
    has_at_most_bytes_before(user_data_bytes_max) = "has at most {user_data_bytes_max} bytes before base64";
    upload_again() = "Upload it again";
    operation_cancelled() = "the operation was cancelled";
    rollout_was_cancelled(number) = "release {number} was cancelled, replaced by a later change, or deleted with its application";
    outcome_of_push_is_unknown() = "the outcome of this push is unknown, because its release is no longer kept or this server cannot decrypt its record";
    rollout_was_stopped(number) = "the application was stopped or deleted before release {number} went live";
    see_by_whom() = "See by whom";
}
