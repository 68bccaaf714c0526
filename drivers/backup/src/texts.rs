//! The sentences of this crate that reach users.

scp_model::catalogue! {
    not_installed_on_server_install(program) = "{program} is not installed on the server. Install it";
    target_does_not_answer_check(detail) = "the target does not answer ({detail}). Check that it is running, and that the server can reach it";
    target_refused_login_check_account(detail) = "the target refused the login ({detail}). Check the account, and its password or key";
    target_ssh_host_key_not(command) = "the target's SSH host key is not the pinned one: the host was reinstalled, or another host answers at its address. Before you accept a new key, print its fingerprint on the host: {command}";
    target_tls_certificate_not_trusted(detail) = "the target's TLS certificate is not trusted ({detail}). Check its name, its expiry and the target's CA";
    target_denied_access_check_account(detail) = "the target denied access ({detail}). Check the account's permissions and the path. An SFTP account that is confined to a directory sees that directory as /";
    target_full_add_space_or(detail) = "the target is full ({detail}). Add space or quota there, or shorten the retention";
    target_refuses_writes_restores_work(detail) = "the target refuses writes ({detail}). Restores work, but no backup is made. Check its mount, the account's permissions and its quota";
    listed_in_etc_fstab_but(detail) = "{detail} is listed in /etc/fstab, but is not mounted. Mount it: mount --all";
    backups_not_at_target_location() = "the backups are not at the target's location. Check the path, and that its disk or share is mounted: findmnt";
    location_holds_other_backups_than() = "the location holds other backups than when the target was added. Check which disk or share is mounted: findmnt";
    repository_was_deleted_in_bucket() = "the repository was deleted in the bucket, and exists only as earlier versions. Recover it before their locks end";
    location_holds_backups_another_city() = "the location holds the backups of another city. Choose an empty folder or prefix";
    password_does_not_open_repository() = "the password does not open the repository. Check that the backups belong to this city";
    repository_in_use_try_again(detail) = "the repository is in use ({detail}). Try again later; the lock of a lost server expires after 30 minutes";
    repository_damaged_check_target_disks(detail) = "the repository is damaged ({detail}). Check the target's disks";
    download_from_target_failed(detail) = "a download from the target failed ({detail}). Check the connection, and the provider's download limits";
    cannot_be_read_from_backup(path, why) = "{path} cannot be read from the backup ({why}). For other backups, see";

    not_folder_on_server_mount(folder, why) = "{folder} is not a folder on the server ({why}). Mount or create it";

    sftp_target_needs_password_or() = "an SFTP target needs a password or a private key";
    no_ssh_server_was_found() = "no SSH server was found through the outbound proxy. See why";
    no_ssh_server_was_found_at(host, port) = "no SSH server was found at {host}, port {port}";

    s3_target_needs_bucket_access() = "an S3 target needs a bucket, an access key and a secret key";
    not_valid_bucket_prefix(path) = "{path} is not a valid bucket and prefix";
    s3_failed_in_bucket(value, other, detail) = "s3:{value} failed in the bucket {other} ({detail})";
    check_access_key_secret_key() = "Check the access key and the secret key";
    grant_permission_access_key_check() = "Grant that permission to the access key, and check this server's clock";
    check_server_clock() = "Check this server's clock";
    use_bucket_region_region_endpoint() = "Use the bucket's region and that region's endpoint";
    choose_another_name_for_bucket() = "Choose another name for the bucket";
    check_endpoint_bucket_settings() = "Check the endpoint and the bucket's settings";
    connection_s3_server_failed(error) = "the connection to the S3 server failed: {error}";

    bucket_has_no_object_lock() = "the bucket has no object lock, so anybody with the city's access key can destroy the backups. Enable versioning and object lock, or name a bucket that does not exist: it is then created with both";
    bucket_default_retention_has_mode() = "the bucket's default retention has the mode GOVERNANCE, which privileged users can bypass. Remove the default retention, or change its mode to COMPLIANCE";
    bucket_does_not_exist_check(value) = "the bucket {value} does not exist. Check its name and the endpoint";
}
