//! Why a route refuses a request, and the remedies.

scp_model::catalogue! {
    too_long_text() = "is too long";

    at_most_forms(domains_max) = "are at most {domains_max}";

    there_no_backup(what) = "there is no backup of {what}";
    there_no_complete_backup(what) = "there is no complete backup of {what}";
    from_or_earlier(what, time) = "{what} from {time} or earlier";
    see_restore_points() = "See its restore points";
    recovery_with_other_choices_running() = "a recovery with another time, target or state of the databases is running";
    several_objects_with_backups_or(what) = "several objects with backups are or were called {what}";
    use_one_their_ids(detail) = "Use one of their ids: {detail}";

    project_deleted(detail) = "the project of {detail} is deleted";
    restore_first() = "Restore it first";
    backup_has_no_share_or(name) = "the backup of {name} has no share or volume";
    restore_copy_instead() = "Restore a copy of it instead";
    not_in_backup_which_has(detail) = "is not in the backup, which has {detail}";
    no_permitted_server_reaches_target(value) = "no permitted server reaches the target {value}";
    choose_another_target_with_from() = "Choose another target with --from, or see why";

    server_would_restart(name) = "The server {name} restarts";
    server_would_shut_down(name) = "The server {name} stops its services and powers off";
    server_would_format_device(name) = "The server {name} formats the device, unless it holds volumes already";
    server_would_connect_lun(name) = "The server {name} connects the LUN, and formats it only if it is empty";
    server_would_extend_lvm(name) = "The server {name} creates or grows its logical volume in the free space of the volume group";
    server_would_leave_with_surplus(name) = "The server {name} deletes its copies of data that the other servers have too, and leaves the city";
    blocks_would_be_zeroed(name) = "The blocks of the volume {name} that are damaged on every replica are overwritten with zeros";
    authority_would_be_replaced() = "The city gets a new CA, which clients must then trust";

    backup_target_still_needed(name) = "the backup target {name} is still needed";
    backups_still_being_deleted_stay() = "backups that are still being deleted stay in the target";
    after_removal(detail) = "after its removal, {detail}";
    accept_term() = "To accept that";

    city_has_no_backup_target() = "the city has no backup target to restore from";

    trash_has_newer_data(name) = "the trash has {name} with newer data than its backup";
    rebuilt_city_still_listing() = "the rebuilt city is still listing its backups";
    repeat_restore_few_minutes() = "Repeat the restore in a few minutes";
    see_what_listed_so_far() = "See what is listed so far";
    exists_restore_never_overwrites_data(what) = "{what} exists, and a restore never overwrites data";
    service_deleted_project_cannot_be() = "a service of a deleted project cannot be tested";
    restore_project_instead() = "Restore the project instead";
    no_server_may_see_data(target) = "no server that may see the data reaches {target}";
    restore_copy_beside() = "Restore a copy beside it";
    go_back_with_to_and_yes() = "To go back in place and keep the present state in the trash, pass --to and --yes";
    replace_needs_one_source() = "needs either a time or a trash entry, and no new name";
    from_trash_needs_replace() = "needs the field replace";
    former_state_is_live(name) = "that state of {name} is live already, so nothing was changed";
    restore_newer_or_backup(trash, backup) = "For the newer data, run `{trash}`. For the backup, run `{backup}`.";
    trash_lacks_former_state(name) = "the trash has no complete former state of {name} with that id";

    backup_target_exists_at(name, url) = "the backup target {name} exists, at {url}";
    cannot_be_used_as_backup(what) = "{what} cannot be used as a backup target";
    fix_try_again_city_settings() = "Fix that, and try again. The city's settings are unchanged";
    disconnect_stolen_try_again(name) = "Disconnect {name} or switch it off, wait ten seconds, and try again";
    create_one() = "Create one";
    choose_another_name_if_has() = "Choose another name. If it has moved";
    has_no_backups_paused_target() = "has no backups, and a paused target is only read";
    set_by_treaty() = "is set by the treaty";
    needed_because_project_policy_restricts() = "is needed, because a project's policy restricts where its data may be";
    location_does_not_hold_target() = "the location does not hold this target's backups";

    at_least_mib(size_mib_min) = "is at least {size_mib_min} MiB";

    see_them() = "See them";
    release_or_operation_needs_file() = "a current release, the trash or a running operation needs this file";

    remove_the_protection_first() = "Remove the protection first";
    protected_contents_not_replaced(name) = "{name} is protected, so its contents cannot be replaced";
    remove_cause_or_add_purge() = "Remove the cause, or add --purge to give them up";
    present_contents_cannot_be_kept() = "the present contents cannot be kept, so nothing was changed";

    delete_snapshot_with_all_disks() = "Delete the snapshot with all of its disks";
    image_is_disk_of_snapshot(image, snapshot, vm) = "image {image} is a disk of snapshot {snapshot} of VM {vm}";
    file_does_not_match_checksum() = "the file does not match its checksum";
    copy_or_export_again() = "Copy or export it again";

    has_undelivered_mail_in_queue(name, total) = "{name} has undelivered mail: {total} in its queue";
    repair_delivery() = "Repair the delivery";
    does_not_respond_may_have(name) = "{name} does not respond, and may have undelivered mail";
    wait_until_scpctl_mail_queue(first) = "{first}, and wait until `scpctl mail queue` is empty. To rely on its replicas, switch the server off, then";

    release_has_gone_live(number) = "release {number} has already gone live";
    choose_release_for_rollback() = "Choose an earlier release for a rollback";
    operation_can_no_longer_be() = "the operation can no longer be undone";

    must_be_http_host_port() = "must be http://HOST:PORT, which also serves HTTPS; PAC files and SOCKS are not supported";
    contains_private_key_give_only() = "contains a private key; give only the certificate";
    must_be_certificates_in_pem() = "must be certificates in PEM";
    must_begin_with_https_http() = "must begin with https://, http:// or sftp://";
    must_be_user_password() = "must be USER:PASSWORD";
    cannot_contain_login_give_user() = "cannot contain a login; give the user and the password separately";
    not_domain_address_or_cidr(text) = "{text} is not a domain, an address, or a CIDR block such as 10.0.0.0/8";
    needs_client_id_secret() = "needs a client id and its secret";
    needs_https_url_token_endpoint() = "needs the https:// URL of the token endpoint, without a login";

    project_trash_would_be_lost() = "the project's trash has entries that would be lost";

    see() = "See it";
    give_up_to_three_ldaps() = "give up to three ldaps:// or ldap:// servers, or one https:// issuer";
    groups_groups(groups) = "groups: {groups}";
    role_role(role) = "role: {role}";
    give_group_name_without_domain() = "give the group's name without its domain";
    project_under_city_rule() = "the project has no two-person rule of its own, and the city's rule stays on for it";
    administrator_switches_city_rule_off() = "An administrator can switch the rule off for the whole city";
    user_has_no_role_in_project(user, project) = "{user} has no role in project {project}, so there is nothing to revoke";
    role_admin_operator_or_auditor() = "a role is admin, operator or auditor; or with a project reader, member or manager";
    needs_group_name() = "needs a group's name";
    must_be_one_line() = "must be one line";
    group_has_no_role(group) = "the group {group} has no role";
    needed_service_account_or_client() = "is needed: the service account, or the client id";
    must_not_contain_private_key() = "must not contain a private key";
    ldap_filter_in_parentheses_for() = "is an LDAP filter in parentheses, for LDAP only";
    applies_only_openid_providers() = "applies only to OpenID providers";
    needed_for_example(example) = "is needed, for example {example}";
    needed_for_new_url_or() = "is needed for a new URL or CA";
    nothing_was_changed_correct_settings() = "Nothing was changed. Correct the settings, or add --skip-test";
    nothing_was_changed_check_servers() = "Nothing was changed. Check the servers, and try again";
    read_metadata(url) = "read the metadata of {url}";
    read_signing_keys() = "read the signing keys";
    token_endpoint_does_not_refuse(value) = "the token endpoint does not refuse the client {value}";
    openid_provider_describes_people_only() = "an OpenID provider describes people only when they log in";
    nobody_or_more_than_one(user) = "nobody, or more than one person, has the name {user}. Check --base and --user-filter";
    account_disabled_or_has_expired() = "the account is disabled or has expired";
    no_group_has_role_person() = "no group has a role: this person can log in only to staff-only applications";

    in_future() = "is in the future";

    for_mail_webhook_called_directly() = "is for mail; a webhook is called directly";

    platform_sets_port() = "the platform sets PORT";
    shell_sets_variable(name) = "the shell that starts the process sets {name}; choose another name";
    schedule_never_runs() = "never runs, because none of its months has such a day";
    application_has_no_job(name) = "the application has no cron job {name}";
    job_has_own_command() = "cannot be combined with a command, a terminal or a service";
    wait_for_returned_data() = "cannot change until the data of a failed update has returned";
    would_start_on_kept_data() = "would start the old release on the data of a failed update. Roll back with data, push a corrected release, or accept that data first";
    needs_new_package() = "needs a new package";
    not_commit_of_package() = "must be the whole id of a commit, and needs a package";
    nothing_to_watch() = "the application has neither a git repository nor an image from a registry";
    not_an_image_name() = "is not the name of an image";
    no_release_awaits_confirmation(name) = "no live release of {name} waits for a confirmation";
    app_has_no_address(name) = "{name} has no address that a browser could open";
    admin_link_was_lost() = "the request was repeated, and its link cannot be shown again";
    unconfirmed_app_does_not_work(name) = "{name} does not work yet, so it stays closed to its visitors";
    finish_upgrade_or_accept() = "Finish its upgrade in the browser. To open it as it is";
    balancer_is_idle() = "it has no listener, or none of its members is meant to be running";
    paused_by_user() = "a user has paused it";
    not_one_own_routes(route) = "{route} is not one of its own routes";
    ports_need_compose_file() = "only an application from a Compose file has services with ports of their own";
    not_service_and_port(text) = "{text} is not a service and a port inside its container, such as git:22 or video:10000/udp";
    no_such_container(service, known) = "{service} is not one of the application's containers: {known}";
    route_leads_to_one_port() = "a route leads to one TCP port";
    port_not_published(port) = "{port} is not one of its published ports";
    ports_are_ipv4() = "ports are published over IPv4 only";
    no_free_router_port() = "the router has too few free ports from 20000 to 29999";

    application_not_deployed_too_few(what) = "the application was not deployed: too few servers have the capacity for {what}";
    database() = "its database";
    share() = "its share";
    have_administrator_add_server() = "Have an administrator add a server";

    needed_for_dump() = "is needed for a dump";
    database_would_not_be_new(name) = "the application would get the existing database {name}; choose that one, or create another database first";
    new_database_needs_engine() = "needs mysql or postgres as the database";
    expects_new_and_existing() = "cannot be combined with create_only";

    data_admits_different_staff(source) = "it would get the data of {source}, which admits other staff";
    state_staff_rule() = "State the rule with --staff-group, --staff-network or --no-staff-only";

    mail_address_such_as_noreply() = "is a mail address such as noreply@example.org";
    url_begins_with(what) = "is a URL that begins with {what}";
    excludes_certificate_files() = "cannot be combined with a certificate's files";
    would_let_every_client_choose() = "would let every client choose its address: name only the proxies";
    not_ipv4_address_auto_or(text) = "{text} is not an IPv4 address, auto or none";
    in_no_external_network(address) = "{address} is in no external network";
    needed_for_other_settings_mail() = "is needed for the other settings of mail";
    needed_for_sender() = "is needed for a sender";
    needed_with_relay() = "is needed with a relay";
    needed_for_syslog() = "is needed for a syslog receiver";
    needed_with_new_syslog_host() = "is needed with a new syslog receiver, because projects' data policies apply to it";
    syslog_test_failed_on(node) = "failed its test on {node}, so nothing was changed";
    debian_mirror_cannot_have_login() = "a Debian mirror cannot have a login";
    fingerprint_has_digits(count) = "a fingerprint has {count} hexadecimal digits";
    mirrors_are_for() = "a mirror is for pypi, npm, composer, debian, images, or the host of an image registry";
    image_mirror_is_url() = "a mirror of images is a URL without a login, such as https://mirror.town.example/cache";
    no_trusted_ca_has_name(name) = "no trusted CA has the name {name}";

    needed_for_other_settings_acme() = "is needed for the other settings of ACME";
    not_assigned(name) = "{name} is not assigned";
    needed_for_wildcard_certificate_by() = "is needed for a wildcard certificate by ACME";
    not_a_former_domain() = "is not one of the city's former domains";
    wildcard_covers_no_route() = "covers none of the project's host names. Add the route first";
    ca_hmac_key_in_base64() = "is the CA's HMAC key, in Base64";
    needed_with_key_identifier() = "is needed with a key identifier";
    needed_with_key() = "is needed with a key";
    host_name_or_address_with() = "is a host name or an address, with an optional port";
    output_tsig_keygen_or_hmac() = "is the output of tsig-keygen, or hmac-sha256:NAME:SECRET";
    needed_with_dns_server() = "is needed with a DNS server";

    archive_has_at_most_bytes(staged_bytes_max) = "an archive has at most {staged_bytes_max} bytes";
    package_not_staged(value) = "the package {value} is not staged";
    package_waits_for_hour_for() = "a package waits for an hour, for the user who uploaded it";

    certificate_for_not_for(what, host) = "the certificate is for {what}, and not for {host}";
    certificate_expired_at_time(time) = "the certificate expired at {time}";
    needed_because_city_has_no() = "are needed, because the city has no ACME; an administrator sets it";

    no_file_has_private_key() = "no file has the private key: add the key's file, or export a PFX file with the key";
    pfx_file_needs_password_pfx() = "the PFX file needs its password (--pfx-password-file)";
    password_pfx_file_wrong() = "the password of the PFX file is wrong";
    at_most_files_can_be(files_max) = "at most {files_max} files can be uploaded";
    pfx_file_has_own_key() = "a PFX file has its own key: upload no other";
    pfx_file_cannot_be_read(other) = "the PFX file cannot be read ({other}): convert it with `openssl pkcs12 -legacy -nodes -in FILE -out site.pem`";
    file_not_certificate_or_key() = "a file is not a certificate or key in PEM, DER or PFX: convert a .p7b file with `openssl pkcs7 -inform der -print_certs -in FILE`, and an encrypted key with `openssl pkey -in FILE`";

    replica_does_not_follow_yet(node) = "the replica on {node} does not follow yet";

    password_user_in_wrong(user, name) = "the password of user {user} in {name} is wrong";
    try_again_with_right_password() = "Try again with the right password, or set a new one";

    point_in_time_past_end(time) = "that point in time is past the end of the backups, which reach until {time}. Restore all there is";
    point_in_time_before_created(value, time) = "that point in time is before {value} was created, at {time}. Choose a later one";
    has_no_backup_yet_one(text) = "{text} has no backup yet. One is made now by";
    point_in_time_before_was(text, value) = "that point in time is before {text} was restored, at {value}. Earlier moments are in the backup targets";

    engine_comes_from_image(name) = "{name} comes from an image, which an administrator adds first";
    offered_in_versions(value, detail) = "{value} is offered in the versions {detail}";

    login_user_of_app(user, app) = "{user} is the login of the application {app}, which would lose its database";
    login_choose_other_user() = "Choose another user, or unbind the database first";
    login_let_user_write() = "Let the user write first";
    login_user_is_read_only(user) = "{user} is read-only, and an application needs a user who can write";
    at_least_characters_needed(password_characters_min) = "at least {password_characters_min} characters are needed";
    has_two_passwords_already_finish(value) = "{value} has two passwords already; finish or cancel that rotation first";

    port_already_leads_to_vm(port, vm) = "{port} already leads to VM {vm}; remove that forward first";

    group_has_rule_for_already(detail) = "the group has this rule for {detail} already";

    close_that_entrance_first() = "Close that entrance first";
    network_would_stay_open(network, name) = "network {network} would stay open to the outside through {name}";

    unmount_in_each_guest() = "Unmount it in each guest, or stop the VM";
    share_mounted_in_vms(name, vms) = "share {name} is mounted in these VMs: {vms}";

    has_passed() = "has passed";

    snapshot_another_volume_than(name, volume) = "{name} is a snapshot of another volume than {volume}";
    needed_without_image_nothing_says() = "is needed: without an image nothing says how large it is to be";

    not_current_code_secret_check() = "is not the current code of this secret; check the authenticator's clock";
    wrong() = "is wrong";

    restore_under_another_name() = "Restore it under another name";

    not_mail_address() = "is not a mail address";
    current_password_wrong() = "the current password is wrong";
    needed_change_your_own() = "is needed to change your own";

    there_no_answer_within_s(value) = "there was no answer within {value} s";
    change_may_have_happened_repeat() = "A change may have happened: repeat it with the same Idempotency-Key";
}
