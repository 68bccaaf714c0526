//! The consequences of a dry run.

scp_model::catalogue! {
    hidden_object() = "an object that you may not see";
    titled_file(name) = "file {name}";
    titled_snapshot(name) = "snapshot {name}";
    titled_login_directory(name) = "login directory {name}";
    titled_backup_target(name) = "backup target {name}";
    titled_approval(number) = "approval {number}";
    titled_on_node(object, node) = "{object} of {node}";
    would_do_more(count) = "further consequences of this kind: {count}";
    would_delete_hidden(count) = "deleted objects that you may not see: {count}";
    would_interrupt_hidden(count) = "interrupted objects that you may not see: {count}";
    would_affect_hidden(count) = "affected objects that you may not see: {count}";

    would_create(object) = "{object} is created";
    would_change(object) = "{object} is changed";
    would_rename(object, name) = "{object} is renamed to {name}";
    would_delete(object) = "{object} is deleted for good";
    would_trash(object, duration) = "{object} goes to the trash for {duration}";
    would_trash_with(object, vm) = "{object} goes to the trash with {vm}";
    would_return(object) = "{object} returns from the trash";
    would_keep(object) = "{object} stays, with its data";
    would_close(object) = "{object} is closed";
    would_start(object) = "{object} starts";
    would_stop(object) = "{object} stops";
    would_pause(object) = "{object} pauses";
    would_restart(object) = "{object} restarts";
    would_lose_access(object, data) = "{object} loses its access to {data}";

    would_delete_you() = "you delete your own account, and cannot log in again";
    would_disable_you() = "you disable your own account, and only another administrator can enable it again";
    would_disable(object) = "{object} can no longer log in or use API tokens";
    would_log_you_out() = "all your logins end, in browsers and in scpctl";
    would_log_out(object) = "all logins of {object} end";
    would_drop_second_factor(object) = "the password alone is then enough to log in as {object}";
    would_make_you_enrol() = "you have no second factor, and can do nothing else until you set one up";
    would_make_enrol(object) = "{object} has no second factor, and has to set one up first";
    would_revoke_your_city_role(role) = "you lose your own role {role} in the city";
    would_revoke_city_role(object, role) = "{object} loses the role {role} in the city";
    would_revoke_your_role(role, project) = "you lose your own role {role} in {project}";
    would_revoke_role(object, role, project) = "{object} loses the role {role} in {project}";
    would_demote_you(role, project) = "you demote yourself to {role} in {project}";
    would_demote(object, role, project) = "{object} is demoted to {role} in {project}";
    would_grant(object, role, project) = "{object} gets the role {role} in {project}";
    would_lock_out_programs(object) = "programs that use {object} lose their access";

    would_change_city() = "the city's settings change";
    would_silence(object) = "{object} stops sending warnings";
    would_end_app_mail() = "applications can no longer send mail";
    would_end_encryption() = "the traffic of VMs between servers is no longer encrypted";
    would_end_renewals() = "certificates from ACME are no longer renewed";
    would_use_own_ca(host) = "the certificate for {host} is no longer used. Where the city's own CA takes over, browsers show a warning";
    would_end_queries(object) = "neither city can query the other under {object}";
    would_erase(object) = "all workloads, data and backups of {object}, its trash and its key are destroyed";
    would_change_outside_record(name) = "the record of a copy of {name} outside the city changes";
    would_drain(object) = "{object} hands its services over to other servers";
    would_lose_quorum(object) = "without {object}, the city has no quorum";
    would_empty_disk(object) = "{object} no longer offers its capacity, and its replicas move to other disks";

    would_cut_power(object) = "{object} stops as in a power cut, and loses what it has not written to its disks";
    would_migrate(object) = "{object} moves to another server, and pauses for a moment";
    would_lose_tpm(object) = "{object} loses its TPM, and the keys in it";
    would_resize_at_start(object) = "{object} gets its new processors and memory at its next start";
    would_grow(object, size) = "{object} grows to {size} immediately, and can never shrink again";
    would_replace_contents(object) = "the contents of {object} are replaced for good";
    would_replace_and_keep(object, snapshot, time) = "the contents of {object} are replaced. The present ones stay in {snapshot} until {time}";
    would_accept_loss(object) = "the damaged or missing data of {object} is lost for good. Restoring a backup may lose less";
    would_open_share(object) = "every VM and application in its network can then read and write all files of {object}";

    would_restart_members(object) = "the members of {object} restart one at a time";
    would_switch_primary(object) = "{object} gets another primary, and its connections end";
    would_convert_database(object) = "{object} is unavailable while its version is changed";
    would_discard_writes(object, time) = "everything written to {object} after {time} is discarded, and remains only in the backups";
    would_lose_connections(object, database) = "{object} loses its connections to {database} meanwhile";
    would_open_to_outside(object) = "{object} becomes reachable from outside its network";
    would_close_to_outside(object) = "{object} is no longer reachable from outside its network";
    would_remove_database_user(object, user) = "programs that log in to {object} as {user} lose their access. The user's tables stay";
    would_end_writes_of_user(object, user) = "programs that log in to {object} as {user} lose their sessions, and can then only read";
    would_change_database_password(object, user) = "programs that log in to {object} with the present password of {user} lose their access";
    would_import_dump(object) = "the dump can replace existing tables of {object}";

    would_release(object) = "{object} gets a new release";
    would_replace_package(object) = "{object} exists already. Another package replaces its code, and gets its variables and data";
    would_lose_release(object, number) = "{object} can no longer be rolled back to release {number}";
    would_roll_back_data(object) = "{object} returns to its earlier files and databases. The newer data stays in a snapshot and in the former databases";
    would_return_without_data(object) = "{object} returns without a database or share that was deleted for good";
    would_connect(object, data) = "{object} gets access to the existing data in {data}";
    would_end_cron_job(object, job) = "the job {job} of {object} no longer runs";
    would_become_public(object) = "{object} becomes open to every visitor";

    would_lose_address(object, address) = "{object} is no longer reachable at {address}";
    would_gain_address(object, address) = "{object} becomes reachable at {address}";
    would_stay_reachable_at(object, address) = "{object} stays reachable at {address}";
    would_stay_reachable_through(object, balancer) = "{object} stays reachable through {balancer}";
    would_keep_way_out(object) = "{object} can still open connections to the outside";
    would_lose_router(object) = "{object} loses its connection to the router";
    would_close_way_out(object) = "the router no longer connects {object} to the outside";
    would_lose_port(object, port) = "{object} loses {port}, with its addresses and connections";
    would_admit(object, traffic, source) = "{object} admits {traffic} from {source}";
    would_lose_rule(object, traffic, source) = "{object} loses the rule that admits {traffic} from {source}";
    would_lose_member(object, vm) = "{object} sends no more connections to {vm}";
    would_lose_all_members(object) = "{object} has no running VM left";

    would_end_backups(object) = "no more backups are sent to {object}";
    would_delete_backups(object, target, count) = "backups of {object} in target {target} that are deleted for good: {count}";
    would_keep_backups(object, target) = "the backups of {object} stay in target {target} until they expire";
    would_restore(name) = "a backup is restored as {name}";
    would_restore_older(object) = "older data takes the name of {object}, whose newer data can be restored from the trash";
    would_test_restore(name) = "a backup of {name} is restored into a temporary copy, and tested";
    would_recover_city() = "the lost objects return to the data in their backups";
    would_upgrade_city() = "each server in turn installs updates, and restarts if needed. Services that cannot move are interrupted";
    would_import_project(name) = "the exported objects are created in project {name}";
    would_copy(object) = "the data of {object} is copied";
    would_cancel_operation(object) = "an operation on {object} stops. Data that it has already imported may remain";
}
