//! The routes of backups: targets, schedules, vaults and restores.

routes! {
    tag: "resources";

    /// The last backup and the last proven restore of each service, also of deleted ones.
    list_service_backups(): get "/v1/backups", query: ServiceBackupsQuery
        => 200: ServiceBackupsList, fn service_backups(&query);

    /// Every point from which an object can return: in targets, schedules' folders, a database's own backups, snapshots and the trash.
    list_saved_points(): get "/v1/backups/points", query: SavedPointsQuery
        => 200: SavedPointList, fn saved_points(&query);

    /// Delete all backups of a deleted object, or of a project that a target no longer takes.
    forget_backups(): post "/v1/backups/forget", body: BackupsForget
        => 200: BackupsForgotten, fn forget_backups(&body);

    /// A file or a directory from a backup: lines of JSON, with the files' data between them. The last line is `end` or `error`.
    read_backup_files(): get "/v1/backups/files", query: BackupFilesQuery
        => 200: Vec<u8> as "application/octet-stream";

    /// The places that receive backups of the whole city.
    list_backup_targets(): get "/v1/backup-targets" => 200: BackupTargetList, fn list_backup_targets();

    /// One backup target, with the progress of its backups.
    show_backup_target(name: &str = "the target's name"): get "/v1/backup-targets/{name}"
        => 200: BackupTarget, fn get_backup_target();

    /// Test a location, make it a backup target, and start a run. A repeat with the same URL changes the settings.
    add_backup_target(name: &str = "the target's name"):
        put "/v1/backup-targets/{name}", body: BackupTargetSet
        => 200: BackupTargetResult
        | 202: BackupTargetResult ("The location is being tested"), fn add_backup_target(&body);

    /// Change a backup target. A new address must lead to the same backups.
    change_backup_target(name: &str = "the target's name"):
        patch "/v1/backup-targets/{name}", body: BackupTargetSet
        => 200: BackupTargetResult
        | 202: BackupTargetResult ("The location is being tested"), fn change_backup_target(&body);

    /// Stop using a backup target. Its backups stay where they are.
    remove_backup_target(name: &str = "the target's name"):
        delete "/v1/backup-targets/{name}", query: BackupTargetRemoveQuery
        => 204, fn remove_backup_target(&query);

    /// Back up everything to a target now.
    run_backup_target(name: &str = "the target's name"): post "/v1/backup-targets/{name}/run"
        => 200: BackupTarget, fn run_backup_target();

    /// Recover the deleted backups that a locked bucket or a partner city still retains, and start a run.
    undelete_backups(name: &str = "the target's name"): post "/v1/backup-targets/{name}/undelete"
        => 200: BackupTarget, fn undelete_backups();

    /// Resume backups in a city that was rebuilt from this target. Objects that are still lost keep their backups.
    end_recovery(name: &str = "the target's name"): post "/v1/backup-targets/{name}/end-recovery"
        => 200: BackupTarget, fn end_recovery();

    /// Declare dead the original of a rebuilt city, and any other city that has written to a target. Backups and their expiry resume in all targets.
    take_over_targets(): post "/v1/backups/take-over" => 200: BackupTargetList, fn take_over_targets();

    /// The password with which restic reads a target. Each request is an entry of the audit log.
    reveal_backup_password(name: &str = "the target's name"): post "/v1/backup-targets/{name}/password"
        => 200: BackupPassword, fn backup_password();

    /// Restore all lost objects in place, and check that their services work. Returns the running recovery, if there is one.
    start_recovery(): post "/v1/recovery", body: RecoveryStart => 202: Operation, fn start_recovery(&body);

    /// Report that the answering server has added its disks. In a rebuilt city, the last server that is needed starts the recovery.
    report_ready(): post "/v1/recovery/ready" => 200: RecoveryReadiness, fn report_ready();

    /// Restore a lost or deleted object from a backup target, or create a copy of one. The response does not wait for the operation.
    restore_backup(): post "/v1/backups/restore", body: BackupRestore
        => 202: Operation, fn restore_backup(&body);

    /// Restore a service's newest backup into an isolated network, test it, and remove it. The response does not wait for the operation.
    prove_backup(): post "/v1/backups/prove", body: BackupProve => 202: Operation, fn prove_backup(&body);

    /// Make backups now, regardless of when the next ones are due.
    run_backups(name: &str = ID_OR_NAME): post "/v1/backup-schedules/{name}/run", query: OneQuery
        => 200: Resource<BackupSchedule>, fn run_backups(project);

    /// List the backups in the schedule's folder.
    list_backups(name: &str = ID_OR_NAME): get "/v1/backup-schedules/{name}/backups", query: OneQuery
        => 200: BackupList, fn backups();

    /// Restore a backup into a new volume of the schedule's project. The response does not wait for the operation.
    restore_scheduled_backup(name: &str = ID_OR_NAME):
        post "/v1/backup-schedules/{name}/restore", query: OneQuery, body: BackupScheduleRestore
        => 202: Operation, fn restore_scheduled_backup(&body);

    /// This city's backups in partner cities, and theirs here.
    list_vaults(): get "/v1/vaults" => 200: VaultList, fn list_vaults();

    /// Start backups in a partner city, or change their settings. A backup starts immediately.
    set_vault(city: &str = "the partner's name"): put "/v1/vaults/{city}", body: VaultSet
        => 200: Vault, fn set_vault(&body);

    /// Stop the backups in a partner city. The stored ones stay for the partner's longest retention.
    remove_vault(city: &str = "the partner's name"): delete "/v1/vaults/{city}" => 204, fn remove_vault();

    /// Make a backup in a partner city now.
    run_vault(city: &str = "the partner's name"): post "/v1/vaults/{city}/run" => 200: Vault, fn run_vault();

    /// Restore every lost volume, share and database from a partner city. Others are not touched.
    restore_from_vault(city: &str = "the partner's name"): post "/v1/vaults/{city}/restore", body: VaultMoment
        => 200: Vault, fn restore_from_vault(body);

    /// This city's backups in a partner city: the newest backup of each object.
    list_vault_backups(city: &str = "the partner's name"): get "/v1/vaults/{city}/backups", query: VaultMoment
        => 200: VaultContents, fn vault_contents(query);

    /// Accept the backups of a partner city, or change their limits. A city that was restored gets access to the old one's this way.
    host_vault(city: &str = "the partner's name"): put "/v1/hosted-vaults/{city}", body: HostedVaultSet
        => 200: HostedVault, fn host_vault(&body);

    /// A partner city's backups in this city: the newest backup of each object.
    list_hosted_backups(city: &str = "the partner's name"):
        get "/v1/hosted-vaults/{city}/backups", query: VaultMoment
        => 200: VaultContents, fn hosted_vault_contents(query);

    /// The backup of a partner city's state, which only its recovery code opens. It needs no treaty.
    ///
    /// For a backup target, it is the line `scp-backup-repositories 1`, then a tar of the repositories `recovery` and `city`.
    export_hosted_state(city: &str = "the partner's name"):
        get "/v1/hosted-vaults/{city}/state", query: VaultMoment
        => 200: Vec<u8> as "application/octet-stream", fn hosted_vault_state(query);
}
