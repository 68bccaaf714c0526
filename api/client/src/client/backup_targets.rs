//! Client methods for backup targets.

use futures::TryStreamExt;
use reqwest::Method;
use tokio::io::AsyncBufRead;
use tokio_util::io::StreamReader;

use super::{
    Client, Result,
    send::{Call, pairs},
};
use crate::v1::{
    BackupFilesQuery, BackupPassword, BackupProve, BackupRestore, BackupScheduleRestore, BackupTarget,
    BackupTargetList, BackupTargetRemoveQuery, BackupTargetResult, BackupTargetSet, BackupsForget,
    BackupsForgotten, Operation, RecoveryReadiness, RecoveryStart, ServiceBackupsList, ServiceBackupsQuery,
};

const TARGETS: &str = "backup-targets";

impl Client {
    pub async fn list_backup_targets(&self) -> Result<BackupTargetList> {
        self.get(&["v1", TARGETS]).await
    }

    pub async fn get_backup_target(&self, name: &str) -> Result<BackupTarget> {
        self.get(&["v1", TARGETS, name]).await
    }

    pub async fn add_backup_target(&self, name: &str, set: &BackupTargetSet) -> Result<BackupTargetResult> {
        self.json(Call::new(Method::PUT, &["v1", TARGETS, name]).body(set)).await
    }

    pub async fn change_backup_target(
        &self,
        name: &str,
        set: &BackupTargetSet,
    ) -> Result<BackupTargetResult> {
        self.json(Call::new(Method::PATCH, &["v1", TARGETS, name]).body(set)).await
    }

    pub async fn remove_backup_target(&self, name: &str, query: &BackupTargetRemoveQuery) -> Result<()> {
        self.bytes(Call::new(Method::DELETE, &["v1", TARGETS, name]).query(query)).await.map(drop)
    }

    pub async fn run_backup_target(&self, name: &str) -> Result<BackupTarget> {
        self.json(Call::new(Method::POST, &["v1", TARGETS, name, "run"])).await
    }

    pub async fn undelete_backups(&self, target: &str) -> Result<BackupTarget> {
        self.json(Call::new(Method::POST, &["v1", TARGETS, target, "undelete"])).await
    }

    /// Starts the operation that restores all lost objects from backups, or returns that operation if it is already running.
    pub async fn start_recovery(&self, start: &RecoveryStart) -> Result<Operation> {
        self.json(Call::new(Method::POST, &["v1", "recovery"]).body(start)).await
    }

    /// Reports that the server which receives this request has added its disks. In a rebuilt city, the
    /// recovery starts once enough servers have reported that.
    pub async fn report_ready(&self) -> Result<RecoveryReadiness> {
        self.json(Call::new(Method::POST, &["v1", "recovery", "ready"])).await
    }

    pub async fn end_recovery(&self, target: &str) -> Result<BackupTarget> {
        self.json(Call::new(Method::POST, &["v1", TARGETS, target, "end-recovery"])).await
    }

    pub async fn backup_password(&self, target: &str) -> Result<BackupPassword> {
        self.json(Call::new(Method::POST, &["v1", TARGETS, target, "password"])).await
    }

    pub async fn service_backups(&self, query: &ServiceBackupsQuery) -> Result<ServiceBackupsList> {
        self.json(Call::new(Method::GET, &["v1", "backups"]).query(query)).await
    }

    /// Starts a restore, and returns its operation without waiting for it.
    pub async fn restore_backup(&self, request: &BackupRestore) -> Result<Operation> {
        self.json(Call::new(Method::POST, &["v1", "backups", "restore"]).body(request)).await
    }

    /// Starts a restore of a schedule's backup without waiting for it. `schedule` is an id.
    pub async fn restore_scheduled_backup(
        &self,
        schedule: &str,
        request: &BackupScheduleRestore,
    ) -> Result<Operation> {
        self.json(Call::new(Method::POST, &["v1", "backup-schedules", schedule, "restore"]).body(request))
            .await
    }

    /// Starts a test restore, and returns its operation without waiting for it.
    pub async fn prove_backup(&self, request: &BackupProve) -> Result<Operation> {
        self.json(Call::new(Method::POST, &["v1", "backups", "prove"]).body(request)).await
    }

    /// Returns a stream of [records](crate::v1::FileRecord).
    pub async fn backup_files(&self, query: &BackupFilesQuery) -> Result<impl AsyncBufRead + Unpin + use<>> {
        let (_, bytes) = self.download(&["v1", "backups", "files"], pairs(query)).await?;
        Ok(StreamReader::new(Box::pin(bytes.map_err(std::io::Error::other))))
    }

    pub async fn forget_backups(&self, request: &BackupsForget) -> Result<BackupsForgotten> {
        self.json(Call::new(Method::POST, &["v1", "backups", "forget"]).body(request)).await
    }
}
