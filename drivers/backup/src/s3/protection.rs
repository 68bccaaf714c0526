//! Locks a target's objects, and removes deleted ones after their retention.

use futures::{StreamExt, TryStreamExt};
use rusty_s3::Method;
use scp_model::Timestamp;
use serde::Deserialize;

use super::{
    Bucket, DAY_S, REQUESTS_IN_FLIGHT, XML_NAMESPACE,
    client::{Request, xml},
    listing::{Object, Scope, Version, timestamp},
    setup::COMPLIANCE,
};
use crate::{
    rest::{FileKind, RepositoryFile, RepositoryName, Result},
    vault::{VaultError, failed},
};

/// S3 object locks are set for this much longer than the retention period, so that they rarely need an extension.
pub const LOCK_EXTRA_S: u64 = 10 * DAY_S;
/// S3 object locks are extended when their remaining time exceeds the retention period by less than this.
const EXTEND_BELOW_S: u64 = DAY_S;
/// Maximum duration of an upload. S3 may date an object at the start of its upload, so it can appear older
/// than a listing that did not include it.
const UPLOAD_MS_MAX: u64 = 30 * 60 * 1000;

/// The result of [`Bucket::protect`], by the S3 server's clock. The default means that nothing is known to be locked.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Protection {
    pub listed_at: Timestamp,
    /// Every object that was current at `listed_at` is locked at least until this time.
    pub until: Timestamp,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Retention {
    mode: String,
    #[serde(deserialize_with = "timestamp")]
    retain_until_date: Timestamp,
}

impl Bucket {
    /// Ensures that all current files, except restic's lock files, have an S3 object lock for at least
    /// `keep_s`. It lists the target, and sends one request for each object that is new since `previous`.
    /// Every nine days it extends the locks of all objects.
    pub async fn protect(&self, keep_s: u64, previous: Protection) -> Result<Protection> {
        let status = self.status().await?;
        status.require_lock()?;

        let kept_until = status.now.plus_ms(keep_s.saturating_mul(1000));
        let extended = kept_until.plus_ms(LOCK_EXTRA_S * 1000);
        let is_due = previous.until.since_ms(kept_until) < EXTEND_BELOW_S * 1000
            || previous.listed_at > status.now.plus_ms(UPLOAD_MS_MAX);
        let (scope, since, until) = match is_due {
            true => (Scope::AllVersions, Timestamp(0), extended),
            false => (Scope::Current, previous.listed_at, previous.until.min(extended)),
        };

        let objects = self.objects("", scope);
        objects.try_for_each_concurrent(REQUESTS_IN_FLIGHT, |object| self.lock(object, since, until)).await?;
        Ok(Protection { listed_at: status.now, until })
    }

    async fn lock(&self, object: Object, since: Timestamp, until: Timestamp) -> Result<()> {
        let Some(original) = object.original() else { return Ok(()) };
        let is_locked = since.since_ms(original.last_modified) > UPLOAD_MS_MAX;
        if is_locked || object.file.kind == FileKind::Lock || object.deleted_at().is_some() {
            return Ok(());
        }

        let date = jiff::Timestamp::from_second((until.0 / 1000) as i64).map_err(failed)?;
        let body = format!(
            "<Retention xmlns=\"{XML_NAMESPACE}\"><Mode>{COMPLIANCE}</Mode><RetainUntilDate>{date}</RetainUntilDate></Retention>"
        );

        let request =
            Request::new(Method::Put, "PutObjectRetention").object(object.file, &original.version_id);

        // These codes mean that restic has deleted the object since the listing.
        let deleted = ["NoSuchKey", "MethodNotAllowed"];
        let result = self.send_unless(request.query("retention", "").body(body), &deleted).await.map(drop);
        // S3 refuses to shorten a lock, so check whether the existing lock is already long enough.
        if matches!(result, Err(VaultError::Failed(_)))
            && let Ok(lock) = self.retention(object.file, original).await
            && lock.mode == COMPLIANCE
            && lock.retain_until_date >= until
        {
            return Ok(());
        }

        result
    }

    async fn retention(&self, file: RepositoryFile, version: &Version) -> Result<Retention> {
        let request = Request::new(Method::Get, "GetObjectRetention").object(file, &version.version_id);
        xml(self.send(request.query("retention", "")).await?).await
    }

    /// Destroys the files that were deleted more than `keep_s` and ten days ago, and restic's deleted locks. Returns the number of
    /// deleted files that remain.
    ///
    /// Call it only after `restic prune` or `restic check` has shown that no snapshot needs a deleted file, or for a repository that the
    /// city deleted itself. A rebuilt city must call [`Self::revive`] first.
    pub async fn remove_expired(&self, repository: RepositoryName, keep_s: u64) -> Result<u64> {
        let status = self.status().await?;
        let default_s = status.default_retention.map_or(0, |retention| retention.seconds());
        let wait_s = default_s.max(keep_s.saturating_add(LOCK_EXTRA_S));
        let mut remaining = self.remove_deleted(repository, FileKind::Lock, status.now, default_s).await?;

        // Remove a file before those that it refers to, so that the history stays valid after an
        // interruption.
        for kind in [FileKind::Snapshot, FileKind::Index, FileKind::Pack, FileKind::Key, FileKind::Config] {
            remaining += self.remove_deleted(repository, kind, status.now, wait_s).await?;
        }
        Ok(remaining)
    }

    pub(super) async fn remove_deleted(
        &self,
        repository: RepositoryName,
        kind: FileKind,
        now: Timestamp,
        wait_s: u64,
    ) -> Result<u64> {
        let objects = self.objects(&format!("{repository}/{}", kind.path()), Scope::AllVersions);
        let removals = objects.map_ok(|object| self.remove_object(object, now, wait_s));
        let mut removals = removals.try_buffer_unordered(REQUESTS_IN_FLIGHT).boxed();
        let mut remaining = 0;
        while let Some(remains) = removals.try_next().await? {
            remaining += u64::from(remains);
        }

        Ok(remaining)
    }

    /// Destroys a deleted object if it has expired. Returns whether a deleted object still remains.
    async fn remove_object(&self, object: Object, now: Timestamp, wait_s: u64) -> Result<bool> {
        let Some(deleted_at) = object.deleted_at() else { return Ok(false) };
        if now.since_ms(deleted_at) / 1000 < wait_s {
            return Ok(true);
        }

        // Remove the versions from newest to oldest, and the delete markers last, so that an interruption
        // does not make the object reappear.
        for version in object.versions.iter().chain(&object.markers) {
            if let Err(error) = self.delete_version(object.file, version).await {
                // The deletion may have failed because a lock from an earlier, longer retention period still
                // applies.
                let lock = self.retention(object.file, version).await;
                return if lock.is_ok_and(|lock| lock.retain_until_date >= now) {
                    Ok(true)
                } else {
                    Err(error)
                };
            }
        }

        Ok(false)
    }

    /// Adds a delete marker. The versions stay.
    pub(crate) async fn hide(&self, file: RepositoryFile) -> Result<()> {
        self.send(Request::new(Method::Delete, "DeleteObject").object(file, "")).await.map(drop)
    }

    pub(super) async fn delete_version(&self, file: RepositoryFile, version: &Version) -> Result<()> {
        let request = Request::new(Method::Delete, "DeleteObjectVersion").object(file, &version.version_id);
        self.send_unless(request, &["NoSuchKey", "NoSuchVersion"]).await.map(drop)
    }
}
