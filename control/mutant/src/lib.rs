//! Seeded bugs for mutation testing: the simulator must find them (docs/mutations.md). Each is a plausible
//! mistake, placed where a developer would make it.
//!
//! Only the `mutations` features of the simulator and of `scpd` enable the feature `seeded`. Without it, [`on`] is the constant
//! `false` and the bugs are compiled out. With it, at most one bug is active per process.

/// A seeded bug.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Mutation {
    pub name: &'static str,
    /// Path of the file that contains the bug.
    pub place: &'static str,
    /// One sentence that describes the bug.
    pub bug: &'static str,
}

const fn m(name: &'static str, place: &'static str, bug: &'static str) -> Mutation {
    Mutation { name, place, bug }
}

/// The seeded bugs that the simulator must find, ordered by crate.
pub const ALL: &[Mutation] = &[
    m("vote-not-persisted", "raft/src/log/store.rs", "A vote is given before it is on disk."),
    m("append-not-synced", "raft/src/log/writer.rs", "Entries are acknowledged before they are synced."),
    m("torn-group-believed", "raft/src/log/format.rs", "A group of records counts whatever its checksum."),
    m("truncation-not-logged", "raft/src/log/store.rs", "A truncation is remembered, and not written."),
    m("segment-dropped-early", "raft/src/log/writer.rs", "A purge drops segments that still hold entries."),
    m("snapshot-not-synced", "raft/src/snapshot.rs", "A snapshot replaces the old one unsynced."),
    m("snapshot-name-not-synced", "raft/src/snapshot.rs", "The name of a new snapshot is not synced."),
    m("snapshot-without-membership", "raft/src/applier.rs", "A snapshot is taken without the membership."),
    m("install-without-membership", "raft/src/applier.rs", "A snapshot is installed without the membership."),
    m("snapshot-claims-too-much", "raft/src/applier.rs", "A snapshot says that it covers one entry more."),
    m(
        "apply-skips-an-entry",
        "raft/src/applier.rs",
        "The last but one of a batch of entries is not applied.",
    ),
    m("read-without-asking", "raft/src/raft.rs", "A read is answered from what is here."),
    m("read-before-applied", "raft/src/raft.rs", "A confirmed read does not wait for the log to be applied."),
    m("lease-without-margin", "raft/src/core.rs", "A leader trusts its clock instead of asking a quorum."),
    m(
        "snapshot-without-retry-table",
        "node/src/consensus/machine.rs",
        "A snapshot is restored without known requests.",
    ),
    m(
        "snapshot-without-evictions",
        "node/src/consensus/machine.rs",
        "A snapshot is restored without the evictions.",
    ),
    m("retry-makes-a-new-id", "node/src/consensus/proposer.rs", "A repeated write gets a new request id."),
    m(
        "own-clock-trusted",
        "node/src/consensus/city_clock.rs",
        "A clock that is days off takes the city's time along.",
    ),
    m(
        "rejection-hidden",
        "node/src/consensus/proposer.rs",
        "A forwarded write that was rejected is answered as done.",
    ),
    m(
        "unknown-is-success",
        "node/src/consensus/proposer.rs",
        "A write of unknown outcome is answered as done.",
    ),
    m(
        "silence-taken-for-life",
        "node/src/consensus/leader.rs",
        "Who is not known to be silent counts as heard.",
    ),
    m("old-copy-votes", "raft/src/returning/mod.rs", "A node whose disk was put back takes part at once."),
    m(
        "last-instance-unguarded",
        "control/scheduler/src/apps/rollout.rs",
        "A rollout switches to new instances before they are healthy.",
    ),
    m(
        "grace-missing",
        "control/scheduler/src/departure.rs",
        "VMs leave a server whose scpd is being restarted.",
    ),
    m(
        "second-server-takes-part",
        "node/src/identity/second_server.rs",
        "A server takes part beside another with its identity.",
    ),
    m("lagging-agent", "node/src/workloads/agent_loop.rs", "The agent acts on a state that may be old."),
    m(
        "eviction-forgotten",
        "control/agent/src/round.rs",
        "A node that comes back keeps what it no longer owns.",
    ),
    m("gone-before-removed", "control/agent/src/round.rs", "A removal is reported before it happened."),
    m("stop-forgotten", "control/agent/src/vms.rs", "A guest that is to stop runs on."),
    m("restart-policy-ignored", "control/agent/src/vms.rs", "A guest that crashed is never started again."),
    m(
        "only-copy-dropped",
        "control/scheduler/src/images.rs",
        "Idle copies of an image are dropped, the only one too.",
    ),
    m("copy-claimed-early", "control/agent/src/images.rs", "A copy is reported before it was fetched."),
    m("dedupe-missing", "control/state/src/apply/mod.rs", "A repeated request is applied again."),
    m("watch-ring-skips", "control/state/src/apply/mod.rs", "Of several events the last is not kept."),
    m(
        "clock-not-monotonic",
        "control/state/src/apply/mod.rs",
        "The city's time is the last proposer's clock.",
    ),
    m(
        "report-of-old-epoch",
        "control/state/src/apply/report.rs",
        "A report counts whatever its node and epoch.",
    ),
    m("report-order", "control/state/src/apply/report.rs", "Reports are applied in the order of a hash map."),
    m("eviction-not-left", "control/state/src/apply/placement.rs", "A placement ends without an eviction."),
    m(
        "usage-not-released",
        "control/state/src/apply/placement.rs",
        "A deleted VM goes on counting in its quota.",
    ),
    m(
        "level-raised-early",
        "control/state/src/level.rs",
        "Who is down for a moment does not hold the level back.",
    ),
    m("holdout-ignored", "control/state/src/units.rs", "A VM is bound while its old node may still run it."),
    m("capacity-ignored", "control/state/src/feasibility.rs", "More is promised on a node than it has."),
    m("anti-affinity-ignored", "control/state/src/feasibility.rs", "VMs that are to be apart share a node."),
    m("quota-ignored", "control/state/src/apply/vm/create.rs", "A VM is created beyond its project's quota."),
    m("token-reusable", "control/state/src/apply/node/admit.rs", "A used join token admits another server."),
    m(
        "token-never-expires",
        "control/state/src/apply/node/admit.rs",
        "An expired join token admits a server.",
    ),
    m(
        "token-secret-ignored",
        "control/state/src/apply/node/admit.rs",
        "A token's id is enough, without its secret.",
    ),
    m(
        "evidence-not-required",
        "control/scheduler/src/health.rs",
        "Any silence is enough to declare a node down.",
    ),
    m(
        "brake-removed",
        "control/scheduler/src/health.rs",
        "Everything is evacuated when many nodes vanish at once.",
    ),
    m(
        "member-of-old-revision",
        "control/state/src/apply/database/mod.rs",
        "A member's word counts although it was overtaken.",
    ),
    m(
        "first-standby-wins",
        "control/state/src/apply/database/mod.rs",
        "A primary is chosen before all have said how far they are.",
    ),
    m(
        "laggard-confirmed",
        "control/state/src/apply/database/mod.rs",
        "Who lacks something counts as having everything.",
    ),
    m(
        "revision-ignored",
        "control/state/src/apply/volume/mod.rs",
        "A head's word counts although it was overtaken.",
    ),
    m("data-rules-ignored", "control/state/src/residency.rs", "Data goes where its rules forbid it."),
    m(
        "replicas-taken-for-equal",
        "control/state/src/apply/volume/mod.rs",
        "Copies count as equal after a head was lost.",
    ),
    m("older-replica-admitted", "drivers/volume/src/core/proof.rs", "A replica counts whatever its mark."),
    m(
        "restored-replica-trusted",
        "drivers/volume/src/core/proof.rs",
        "A restored replica counts while its peer is unreachable.",
    ),
    m(
        "peers-not-awaited",
        "drivers/volume/src/core/proof.rs",
        "A head selects the first replica that answers.",
    ),
    m(
        "lost-blocks-not-resynced",
        "drivers/volume/src/core/admission.rs",
        "A stale replica that lost data gets only the writes that it missed.",
    ),
    m(
        "demotion-ignored",
        "drivers/volume/src/core/mod.rs",
        "A head goes on with a copy that the city calls stale.",
    ),
    m(
        "missing-forgotten",
        "drivers/volume/src/core/replica.rs",
        "A copy that comes back is taken for level.",
    ),
    m(
        "replay-missing",
        "drivers/volume/src/core/replica.rs",
        "A copy that comes back is not told what it may have forgotten.",
    ),
    m(
        "overlaps-allowed",
        "drivers/volume/src/core/requests.rs",
        "Writes to the same bytes are in progress at once.",
    ),
    m(
        "one-replica-suffices",
        "drivers/volume/src/core/requests.rs",
        "A write is acknowledged when one copy has it.",
    ),
    m(
        "stopped-taken-for-busy",
        "drivers/host/src/watchdog.rs",
        "A process that has ever used the CPU counts as busy.",
    ),
    m("busy-taken-for-hung", "drivers/host/src/watchdog.rs", "A process that waits for its disk is killed."),
    m(
        "proxy-silence-forgotten",
        "drivers/database/src/silence.rs",
        "The silence of a proxy is forgotten when a request times out.",
    ),
    m(
        "failing-primary-kept",
        "control/scheduler/src/databases.rs",
        "A primary that hangs or has lost its data stays while its node is up.",
    ),
    m(
        "older-member-trusted",
        "drivers/database/src/proof.rs",
        "A member counts whatever its sequence number.",
    ),
    m(
        "witnesses-ignored",
        "drivers/database/src/proof.rs",
        "A member compares its number only with the one in the state.",
    ),
    m(
        "witnesses-not-awaited",
        "drivers/database/src/proof.rs",
        "A member starts without the answers of members that are up.",
    ),
    m(
        "sequence-raised-once",
        "drivers/database/src/proof.rs",
        "A member raises its number only when it starts.",
    ),
    m(
        "lost-member-starts-empty",
        "drivers/database/src/proof.rs",
        "A primary whose data is gone creates an empty database.",
    ),
    m("suspended-city-asks", "api/core/src/cities.rs", "A city that has suspended a treaty goes on asking."),
    m(
        "suspended-city-answers",
        "api/core/src/cities.rs",
        "Links that are still open are answered after a suspension.",
    ),
    m(
        "old-treaty-believed",
        "api/core/src/cities.rs",
        "A server that lags answers by the treaty that it knows.",
    ),
    m("any-question-answered", "api/core/src/cities.rs", "What a treaty does not name is answered."),
    m("any-project-shown", "api/core/src/cities.rs", "Projects are shown whatever their class."),
    m("any-class-copied", "api/core/src/cities.rs", "Images are given away whatever their class."),
    m(
        "policy-ends-at-border",
        "api/core/src/cities.rs",
        "An image goes to a country that its policy forbids.",
    ),
    m(
        "links-not-shared",
        "node/src/federation/cities.rs",
        "A node that cannot dial does not use another's link.",
    ),
    m(
        "lost-server-is-lost-city",
        "node/src/federation/cities.rs",
        "A question fails with the link that it was asked on.",
    ),
    m("one-address-dialed", "node/src/federation/cities.rs", "Only the first server of a city is dialed."),
    m(
        "link-never-renewed",
        "node/src/federation/cities.rs",
        "The leader does not dial again when its link has ended.",
    ),
    m(
        "migration-epoch-ignored",
        "control/state/src/apply/vm/migration.rs",
        "A late report about an earlier migration counts for the present one.",
    ),
    m(
        "later-head-overlooked",
        "control/state/src/apply/vm/migration.rs",
        "A migration goes on although the source has got a newer head.",
    ),
    m(
        "killed-head-taken-for-closed",
        "control/state/src/apply/vm/migration.rs",
        "At a hand-over, replicas count as equal however their head ended.",
    ),
    m(
        "arrival-holds-failover-up",
        "control/state/src/units.rs",
        "A failover waits until a migration's destination has cleaned up.",
    ),
    m(
        "migration-retried-forever",
        "control/scheduler/src/migrate.rs",
        "A drain never gives up moving a VM live.",
    ),
    m(
        "migration-never-overdue",
        "control/scheduler/src/migrate.rs",
        "Nothing cancels a migration whose destination hangs.",
    ),
    m(
        "departing-guest-restarted",
        "control/agent/src/migrations.rs",
        "The source resumes or restarts a guest that it is sending.",
    ),
    m(
        "handed-over-while-copying",
        "control/agent/src/migrations.rs",
        "The source hands a guest over before it is sent.",
    ),
];

/// Bugs that show only on real networks: they change the output of `cargo xtask demo network` (docs/mutations.md).
pub const OF_NETWORKS: &[Mutation] = &[
    m("groups-admit-everybody", "control/agent/src/network/mod.rs", "Security groups let everything in."),
    m("groups-admit-nobody", "control/agent/src/network/mod.rs", "Security groups let nothing in."),
    m(
        "floating-needs-every-server",
        "control/agent/src/network/mod.rs",
        "Floating addresses are answered for only while every server is up.",
    ),
];

/// Bugs that show with real disks and engines; `cargo xtask mutants demo` runs them (docs/mutations.md).
pub const OF_DATA: &[Mutation] = &[
    m("old-head-served", "drivers/volume/src/copy.rs", "A copy takes writes of any head."),
    m(
        "silent-server-awaited",
        "drivers/volume/src/head/pending.rs",
        "A head does not ask whether a silent server lives.",
    ),
    m("lost-copy-awaited", "control/agent/src/volumes.rs", "The city is not told of a copy that is lost."),
    m("death-noticed-late", "control/scheduler/src/health.rs", "A node is declared down after ten seconds."),
    m(
        "primary-never-replaced",
        "control/scheduler/src/databases.rs",
        "A database waits for its lost primary.",
    ),
    m(
        "replicas-not-awaited",
        "drivers/database/src/member/lead.rs",
        "Commits do not wait for replicas, which lag.",
    ),
    m(
        "copy-begins-late",
        "drivers/database/src/member/replica.rs",
        "A new member waits half a minute before it copies.",
    ),
    m(
        "row-repeated",
        "tools/acceptance/src/demo/writer.sh",
        "After a broken connection the client repeats its last row.",
    ),
    m(
        "share-is-local",
        "node/src/workloads/apps/driver.rs",
        "Instances get a directory of their server for a share.",
    ),
    m("lease-never-ends", "drivers/database/src/lease.rs", "A primary that is cut off goes on answering."),
];

/// Whether this bug is the one that is active.
#[cfg(not(feature = "seeded"))]
#[inline(always)]
pub const fn on(_name: &str) -> bool {
    false
}

#[cfg(feature = "seeded")]
static SELECTED: std::sync::OnceLock<&'static str> = std::sync::OnceLock::new();

/// Whether this bug is the one that is active.
#[cfg(feature = "seeded")]
pub fn on(name: &str) -> bool {
    SELECTED.get().is_some_and(|selected| *selected == name)
}

/// Activates a bug for the rest of the process. Returns false if no bug has that name.
#[cfg(feature = "seeded")]
pub fn select(name: &str) -> bool {
    let known = ALL.iter().chain(OF_NETWORKS).chain(OF_DATA).find(|mutation| mutation.name == name);
    known.is_some_and(|mutation| SELECTED.set(mutation.name).is_ok())
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn every_bug_has_a_name_of_its_own_and_is_where_it_says() {
        let root = std::path::Path::new(env!("CARGO_MANIFEST_DIR")).join("../..");
        let all = || ALL.iter().chain(OF_NETWORKS).chain(OF_DATA);
        let names: BTreeSet<_> = all().map(|mutation| mutation.name).collect();
        assert_eq!(names.len(), all().count());

        for mutation in all() {
            let text = std::fs::read_to_string(root.join(mutation.place)).expect("the file is there");
            let name = mutation.name;
            let switches = [format!("scp_mutant::on(\"{name}\")"), format!("\"$SCPD_SEEDED_BUG\" = {name} ")];
            assert!(switches.iter().any(|switch| text.contains(switch)), "{name}");
        }
    }

    #[test]
    #[cfg(not(feature = "seeded"))]
    fn no_bug_is_active_in_a_build_that_did_not_ask_for_them() {
        assert!(ALL.iter().chain(OF_NETWORKS).chain(OF_DATA).all(|mutation| !on(mutation.name)));
    }
}
