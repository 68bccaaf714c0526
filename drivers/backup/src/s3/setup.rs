//! Inspects a bucket's settings, and creates a missing bucket.

use std::time::UNIX_EPOCH;

use reqwest::{Response, header};
use rusty_s3::Method;
use scp_model::Timestamp;
use serde::Deserialize;

use super::{
    Bucket, DAY_S, XML_NAMESPACE,
    client::{Request, xml},
};
use crate::{rest::Result, texts, vault::failed};

const ENABLED: &str = "Enabled";
pub(super) const COMPLIANCE: &str = "COMPLIANCE";

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct BucketStatus {
    pub is_versioned: bool,
    pub has_object_lock: bool,
    pub default_retention: Option<DefaultRetention>,
    /// The S3 server's current time, in whole seconds.
    pub now: Timestamp,
}

/// The object lock that the bucket gives every new object by default. A backup target does not need such a default.
#[derive(Debug, Clone, Default, PartialEq, Eq, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct DefaultRetention {
    /// `COMPLIANCE` or `GOVERNANCE`.
    pub mode: String,
    days: u32,
    years: u32,
}

impl DefaultRetention {
    /// Returns the period in seconds, counting every year as a leap year.
    pub fn seconds(&self) -> u64 {
        (u64::from(self.days) + u64::from(self.years) * 366) * DAY_S
    }
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
struct Versioning {
    status: String,
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
struct LockConfiguration {
    object_lock_enabled: String,
    rule: Rule,
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
struct Rule {
    default_retention: Option<DefaultRetention>,
}

impl BucketStatus {
    /// Fails unless the bucket can protect backups from an intruder.
    pub fn require_lock(&self) -> Result<()> {
        if !self.has_object_lock || !self.is_versioned {
            return Err(failed(texts::bucket_has_no_object_lock()));
        }

        if self.default_retention.as_ref().is_some_and(|retention| retention.mode != COMPLIANCE) {
            return Err(failed(texts::bucket_default_retention_has_mode()));
        }

        Ok(())
    }
}

impl Bucket {
    /// Reads the bucket's settings. Returns `None` if the bucket does not exist.
    pub async fn inspect(&self) -> Result<Option<BucketStatus>> {
        let request = Request::new(Method::Get, "GetBucketVersioning").query("versioning", "");
        let Some(response) = self.send_unless(request, &["NoSuchBucket"]).await? else { return Ok(None) };
        let now = date(&response)
            .ok_or_else(|| failed("the S3 server's response has no date. Check the endpoint"))?;
        let versioning: Versioning = xml(response).await?;

        let request = Request::new(Method::Get, "GetBucketObjectLockConfiguration").query("object-lock", "");
        let absent = ["ObjectLockConfigurationNotFoundError", "NotImplemented"];
        let lock: LockConfiguration = match self.send_unless(request, &absent).await? {
            Some(response) => xml(response).await?,
            None => LockConfiguration::default(),
        };

        Ok(Some(BucketStatus {
            is_versioned: versioning.status == ENABLED,
            has_object_lock: lock.object_lock_enabled == ENABLED,
            default_retention: lock.rule.default_retention.filter(|retention| retention.seconds() > 0),
            now,
        }))
    }

    /// Creates a missing bucket with object lock. This must precede `restic init`, which would create it without.
    pub async fn prepare(&self) -> Result<BucketStatus> {
        if let Some(status) = self.inspect().await? {
            return Ok(status);
        }

        let mut request =
            Request::new(Method::Put, "CreateBucket").header("x-amz-bucket-object-lock-enabled", "true");
        // Omit the region if it is the default, because AWS rejects that name here.
        if self.address.region() != "us-east-1" {
            request = request.body(format!(
                "<CreateBucketConfiguration xmlns=\"{XML_NAMESPACE}\"><LocationConstraint>{}</LocationConstraint>\
                 </CreateBucketConfiguration>",
                quick_xml::escape::escape(self.address.region())
            ));
        }

        self.send_unless(request, &["BucketAlreadyOwnedByYou"]).await?;
        self.status().await
    }

    pub(super) async fn status(&self) -> Result<BucketStatus> {
        let status = self.inspect().await?;
        status.ok_or_else(|| failed(texts::bucket_does_not_exist_check(&self.address.name())))
    }
}

fn date(response: &Response) -> Option<Timestamp> {
    let date = httpdate::parse_http_date(response.headers().get(header::DATE)?.to_str().ok()?).ok()?;
    Some(Timestamp(date.duration_since(UNIX_EPOCH).ok()?.as_secs() * 1000))
}
