//! Restores a city from a backup, onto servers that were never its members.
//!
//! The restore is not a command: it runs before a log exists. User-defined objects remain: users, projects, VMs,
//! networks. Data on the old servers is reported as lost: a volume or database without any replica never
//! restarts empty by itself, and a VM whose disk was a local file is powered off.
//!
//! # Guarantees
//! - No old server is a member, and none of their join tokens is valid.
//! - New epochs are above all epochs that the old servers ever granted ([`INDICES_SKIPPED`]).
//! - The audit chain continues at the backup's head, so the old servers' entries can still be verified.
//! - An operation that was running is undone, unless it was published.
//! - The backup targets are only read, because the old servers may still use them.

use std::sync::Arc;

use scp_model::{
    Actor, EventKind, Level, NodeId, PublicKey, Rejection, ResourceKey, Subject, Timestamp, VmId,
    database::DatabaseStatus,
    image::Image,
    node::NodeProfile,
    resource::{Resource, trash::PurgeReason},
    tenancy::City,
    unit::sandbox::Power,
    vm::{Vm, VmPhase, VmStatus},
    volume::{Contents, VolumeStatus},
};

use crate::{
    ComputeTables, State, StorageTables,
    apply::{Change, node::admit},
    derived,
};

/// Number of Raft indexes that a rebuilt city skips, to exceed any index used after the backup. A server that
/// still has old VM disks refuses epochs lower than theirs.
pub const INDICES_SKIPPED: u64 = 1 << 40;

const DISK_IS_LOST: &str = "its disk was on a server that is lost";

/// The first node and the new identity of a city that is rebuilt from a backup.
#[derive(Debug, Clone)]
pub struct NewBeginning {
    /// The city gets a new CA, because anyone who has one of the old servers has the old CA's key.
    pub city: City,
    pub node: NodeId,
    pub public_key: PublicKey,
    pub profile: NodeProfile,
    pub now: Timestamp,
}

impl State {
    /// Returns the same city with one server, which has none of the city's data.
    pub fn begin_again(&self, beginning: &NewBeginning) -> Result<Self, Rejection> {
        let NewBeginning { city, node, public_key, profile, now } = beginning;
        let index = self.index + INDICES_SKIPPED;
        let before = self.after_loss_of_servers(index, *node, *now);

        let mut state = Self {
            index,
            city: Some(city.clone()),
            nodes: Default::default(),
            join_tokens: Default::default(),
            evictions: Default::default(),
            operations: Default::default(),
            compute: ComputeTables { sizes: Default::default(), ..before.compute },
            storage: StorageTables {
                engines: Default::default(),
                disks: Default::default(),
                ..before.storage
            },
            ..before
        };
        if state.level >= Level::THIRD {
            // The earlier audit entries were on the lost servers, so the log is complete only from here on.
            Arc::make_mut(&mut state.audit).complete_after = Some(index);
        }

        state.lose_disks();
        state.inherit_backups(self);
        state.forget_lost_subjects();
        let inconsistent = |why: String| Rejection::Invalid { field: "backup".into(), why };
        derived::rebuild(&mut state).map_err(inconsistent)?;

        let mut change = Change::new(&mut state, index, Actor::Local(*node));
        // The backup can be several releases old, and enrolment refuses a protocol that far ahead. With no other server
        // that limit is pointless, so enrol with an accepted protocol, and then set the real one.
        let protocol = profile.protocol.min(change.state.protocol_max());
        admit::enrol(&mut change, *node, *public_key, &NodeProfile { protocol, ..profile.clone() })?;
        change.state.nodes.get_mut(node).expect("the node was just enrolled").profile.protocol =
            profile.protocol;

        // Complete the pending VM deletions: the nodes that they waited for are gone.
        let deleted: Vec<VmId> =
            change.state.compute.vms.values().filter(|vm| vm.is_deleting()).map(|vm| vm.id).collect();
        for vm in deleted {
            change.settle_deletion(vm);
        }
        let trash: Vec<ResourceKey> = change.state.trash().map(Resource::key).collect();
        for key in trash {
            change.purge(key, PurgeReason::StorageRemoved);
        }
        change.lose_snapshots();
        change.advance_erasures();
        change.event(Subject::City, None, EventKind::CityBegunAgain { backup_of: self.time });

        let events = change.events;
        // Raise the format level immediately, because no server of an older release has to read the state.
        if let Some(level) = state.level_within_reach(*now) {
            state.rise_to(level);
        }
        let is_other_city = self.city.as_ref().is_some_and(|former| former.id != city.id);
        if is_other_city && state.level >= Level::FIFTH {
            state.borrow_targets();
        }
        state.publish(&events);
        crate::invariants::check(&state).map_err(inconsistent)?;
        Ok(state)
    }

    /// A copy of the state in which nothing runs or is stored on the old servers.
    fn after_loss_of_servers(&self, index: u64, new_node: NodeId, now: Timestamp) -> Self {
        let mut state = self.clone();
        state.time = self.time.max(now);
        for node in self.nodes.keys() {
            state.leave_server(*node);
        }

        // The events of this change are dropped; `CityBegunAgain` replaces them.
        let mut loss = Change::new(&mut state, index, Actor::Local(new_node));
        loss.lose_instances();
        loss.cancel_operations();

        state.apps.router_node = None;
        for (node, holding) in state.residency.holdings.clone().keys() {
            state.end_holding(*holding, *node);
        }
        state
    }

    /// Removes the labels and annotations of the objects that no longer exist.
    fn forget_lost_subjects(&mut self) {
        let described = self.tenancy.labels.keys().chain(self.tenancy.annotations.keys());
        let lost: Vec<_> = described.copied().filter(|subject| self.name_of(*subject).is_none()).collect();
        for subject in lost {
            self.tenancy.forget(subject);
        }
    }

    fn lose_disks(&mut self) {
        let index = self.index;
        let since = self.time;
        let without_replicas = |image: &Image| Image { replicas: Default::default(), ..image.clone() };
        self.compute.images =
            self.compute.images.iter().map(|(id, image)| (*id, without_replicas(image))).collect();

        // Volumes that were never written to are lost too: they may have been written after the backup.
        let lost_volume = |status: &VolumeStatus| VolumeStatus {
            epoch: status.epoch,
            kept_firmware: status.kept_firmware.clone(),
            revision: index,
            contents: Contents::Equal,
            ..VolumeStatus::default()
        };
        self.storage.volumes =
            self.storage.volumes.iter().map(|(id, status)| (*id, lost_volume(status))).collect();

        let lost_database = |status: &DatabaseStatus| DatabaseStatus {
            term: status.term,
            since,
            revision: index,
            generation: status.generation.max(1),
            ..DatabaseStatus::default()
        };
        self.storage.databases =
            self.storage.databases.iter().map(|(id, status)| (*id, lost_database(status))).collect();

        self.compute.vms = self.compute.vms.iter().map(|(id, vm)| (*id, self.without_disk(vm))).collect();
    }

    fn without_disk(&self, vm: &Vm) -> Vm {
        if vm.is_deleting() {
            return Vm { placement: None, ..vm.clone() };
        }

        let phase = VmPhase::Pending;
        let since = self.time;
        let message = Some(DISK_IS_LOST.into());
        let status = VmStatus { phase, since, observed_generation: 0, message, failures: 0 };
        let mut vm = Vm { placement: None, status, ..vm.clone() };
        vm.control.migration = None;
        vm.control.cpu = None;

        // Stop a VM whose ephemeral disk is lost, or it would restart from its image.
        if self.root_of(vm.id).is_none() {
            Arc::make_mut(&mut vm.spec).power = Power::Stopped;
            vm.generation += 1;
        }

        vm
    }
}
