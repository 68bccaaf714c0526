//! The primary's lease: proof that no other member has taken over. A primary answers clients only while it holds one; otherwise
//! a partitioned or stalled primary would serve stale reads. Writes need no lease: no confirmed member would acknowledge them.
//!
//! ```text
//!   the city   scpd is up to date, and the state names this member     a node is declared down only after the lease ends
//!   a witness  a confirmed member still follows; the proxy asks it     the witness joins no failover until the lease ends
//! ```
//! Either source suffices, so a primary keeps serving without `scpd` or quorum. Leases are files beside the member, because
//! `scpd`, proxy and gateway are separate processes. Lease times count from the server's boot and never leave the server.

use std::{
    fs, io,
    path::{Path, PathBuf},
    time::Duration,
};

use rustix::time::{ClockId, clock_gettime};
use scp_model::{NodeId, ResourceId, database::endpoint::NodeAddress};

use crate::{paths::running, reach::Way};

/// Duration of a lease. It is shorter than the silence after which the leader declares a node down.
const LASTS: Duration = Duration::from_secs(2);
/// When less than this is left of its lease, a primary requests a renewal from its witnesses (the confirmed
/// replicas). That is rare, because `scpd` renews the lease each second.
const RENEW_BELOW: Duration = Duration::from_millis(700);

const BY_CITY: &str = "lease-by-city";
const BY_WITNESS: &str = "lease-by-witness";
/// Files in which a replica records when the last lease that it granted ends, and to which primary it grants leases.
const GRANTED: &str = "lease-granted";
const GRANTED_TO: &str = "lease-granted-to";

/// Replaces a file atomically, without syncing: no lease outlives a boot, and a slow disk must not delay one.
fn replace(path: &Path, content: &[u8]) -> io::Result<()> {
    let temporary = path.with_extension("new");
    scp_host::file::write_private(&temporary, content)?;
    fs::rename(temporary, path)
}

pub(crate) fn since_boot() -> Duration {
    Duration::try_from(clock_gettime(ClockId::Boottime)).expect("the server booted in the past")
}

/// The leases that the member on this node holds and grants.
pub(crate) struct Lease {
    database: ResourceId,
    dir: PathBuf,
}

impl Lease {
    pub(crate) fn of(run: &Path, database: ResourceId) -> Self {
        Self { database, dir: running(run, database) }
    }

    fn read(&self, name: &str) -> Duration {
        let text = fs::read_to_string(self.dir.join(name)).unwrap_or_default();
        Duration::from_millis(text.parse().unwrap_or(0))
    }

    fn write(&self, name: &str, begins: Duration) -> io::Result<()> {
        replace(&self.dir.join(name), (begins + LASTS).as_millis().to_string().as_bytes())
    }

    /// When the currently held lease ends.
    pub(crate) fn end(&self) -> Duration {
        if scp_mutant::on("lease-never-ends") {
            return Duration::MAX;
        }
        self.read(BY_CITY).max(self.read(BY_WITNESS))
    }

    /// Renews the lease, given that the city had appointed no newer primary at the instant `at`.
    pub(crate) fn renew_by_city(&self, at: tokio::time::Instant) -> io::Result<()> {
        self.write(BY_CITY, since_boot().saturating_sub(at.elapsed()))
    }

    /// Time until [`Self::renew_by_witnesses`] has work to do.
    pub(crate) fn renewal_due_in(&self) -> Duration {
        self.end().saturating_sub(since_boot() + RENEW_BELOW).min(LASTS)
    }

    /// If the lease expires soon, requests a renewal from the witnesses: the confirmed replicas, which could
    /// take over. Without witnesses the lease is simply renewed, because either no member can take over, or
    /// the owner accepts data loss in a failover.
    pub(crate) async fn renew_by_witnesses(&self, way: &Way, witnesses: &[NodeAddress]) -> io::Result<()> {
        let asked_at = since_boot();
        if self.end() > asked_at + RENEW_BELOW {
            return Ok(());
        }

        if !witnesses.is_empty() {
            let request = format!("lease {} {}", self.database, way.me);
            let answers = witnesses.iter().map(|witness| Box::pin(way.ask(*witness, &request)));
            // A late response is safe, because the lease's duration counts from when the request was sent.
            tokio::time::timeout(LASTS, futures::future::select_ok(answers)).await??;
        }

        self.write(BY_WITNESS, asked_at)
    }

    fn grantee(&self) -> Option<NodeId> {
        fs::read_to_string(self.dir.join(GRANTED_TO)).ok()?.parse().ok()
    }

    /// Sets the primary to which this replica grants leases.
    pub(crate) fn set_grantee(&self, primary: Option<NodeId>) -> io::Result<()> {
        if self.grantee() == primary {
            return Ok(());
        }
        let text = primary.map(|node| node.to_string()).unwrap_or_default();
        replace(&self.dir.join(GRANTED_TO), text.as_bytes())
    }

    /// Grants a lease to `primary`, if this replica still follows it.
    pub(crate) fn grant(&self, primary: NodeId) -> io::Result<()> {
        let check = || {
            if self.grantee() != Some(primary) {
                return Err(io::Error::other("the member here does not follow that primary"));
            }
            Ok(())
        };
        check()?;
        self.write(GRANTED, since_boot())?;

        // Check again, because the member may have halted for a failover since the first check, without
        // seeing this grant.
        check()
    }

    /// Whether a primary may still hold a lease that this member granted.
    pub(crate) fn is_granted(&self) -> bool {
        self.read(GRANTED) > since_boot()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn lease(dir: &tempfile::TempDir) -> Lease {
        Lease { database: ResourceId::from_u128(1), dir: dir.path().into() }
    }

    #[test]
    fn a_witness_grants_leases_to_its_primary_alone_and_stays_bound_by_them() {
        let dir = tempfile::tempdir().unwrap();
        let lease = lease(&dir);
        lease.set_grantee(Some(NodeId(1))).unwrap();
        assert!(lease.grant(NodeId(2)).is_err() && !lease.is_granted());

        let asked_at = since_boot();
        lease.grant(NodeId(1)).unwrap();
        lease.set_grantee(None).unwrap();
        assert!(lease.grant(NodeId(1)).is_err());
        assert!(lease.read(GRANTED).as_millis() >= (asked_at + LASTS).as_millis());
    }

    #[test]
    fn a_lease_counts_from_the_confirmation_and_not_from_its_arrival() {
        let dir = tempfile::tempdir().unwrap();
        let (lease, before) = (lease(&dir), since_boot());
        lease.renew_by_city(tokio::time::Instant::now() - LASTS).unwrap();
        assert!(lease.end() <= since_boot());
        lease.renew_by_city(tokio::time::Instant::now()).unwrap();
        assert!(lease.end() > before);
    }
}
