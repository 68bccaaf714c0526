//! Object lock for a backup target in S3. restic reads and writes the bucket itself.
//!
//! ```text
//! target add:  prepare ─▶ require_lock            each run:  needs_revival? ─▶ restic backup ─▶ protect
//! recovery:    revive ─▶ restic rebuild-index     pruning:   restic prune ─▶ protect ─▶ remove_expired
//! ```
//! # Guarantees
//! - After [`Bucket::protect`], nobody can destroy a current file for the retention, by the S3 server's clock.
//! - restic never changes a file, so the oldest version of an object is the original.
//! - All objects are locked until the same date. A locked index therefore never outlasts the packs that it names.
//!
//! # Failure paths
//! - An intruder deletes or overwrites objects: [`Bucket::revive`] makes the originals current again. The intruder may have destroyed
//!   unlocked packs and left an index that names them; `restic rebuild-index` then drops those entries.
//! - An intruder adds forged files: [`Bucket::history`] with an earlier time excludes them.

mod client;
mod listing;
mod protection;
mod recovery;
mod setup;
#[cfg(test)]
mod tests;

pub use client::Bucket;
pub use protection::{LOCK_EXTRA_S, Protection};
pub use setup::{BucketStatus, DefaultRetention};

const DAY_S: u64 = 24 * 3600;
/// Number of concurrent requests. Requests about single objects are small, so latency limits their rate.
const REQUESTS_IN_FLIGHT: usize = 16;
const XML_NAMESPACE: &str = "http://s3.amazonaws.com/doc/2006-03-01/";
