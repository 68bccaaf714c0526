//! The life cycle of a [fill](scp_model::volume::fill).
//!
//! # Guarantees
//! - A fill overwrites no data: its volume is new or lost.
//! - Only `Finish` makes the contents usable. Every other end of a fill discards the replicas, and leaves the volume lost.
//! - The replicas hold zeros and the bytes of one source. Each `Begin` and each end fences the earlier head.
//! - The volume's spec does not change.

use scp_model::{
    Digest, Epoch, EventKind, Kind, OperationId, Rejection, ResourceId, ResourceKey, Subject, Unit,
    compliance::holding::Holding,
    message,
    operation::Operation,
    resource::Resource,
    volume::{
        Contents, Volume,
        fill::{Fill, FillStep},
    },
};

use crate::{
    State,
    apply::{Change, Verdict, check::unfit, root_volume_id},
    derived, feasibility,
};

impl State {
    /// Checks that the volume's VM is not placed, because the VM would use the volume's head during the
    /// restore.
    fn has_no_placed_vm(&self, volume: &Resource) -> Verdict {
        let vm = self.spec_of::<Volume>(volume.id).and_then(|volume| self.compute.vms.get(&volume.vm?));
        match vm.filter(|vm| vm.placement.is_some()) {
            Some(vm) => Err(message::restored_volume_in_use(&volume.name, &vm.spec.name).invalid("volume")),
            None => Ok(()),
        }
    }

    /// Returns the restore in progress on the volume. Refused as stale unless `head` is the epoch of the
    /// volume's current head.
    fn fill_at(&self, id: ResourceId, head: Epoch) -> Result<Fill, Rejection> {
        let status =
            self.storage.volumes.get(&id).filter(|volume| volume.head.is_some() && volume.epoch == head);
        status.and_then(|status| status.fill).ok_or_else(|| message::fill_head_replaced().stale())
    }

    fn fills_where(&self, is_meant: impl Fn(&Fill) -> bool) -> Vec<(ResourceId, Fill)> {
        let fills = self.storage.volumes.iter().filter_map(|(id, status)| Some((*id, status.fill?)));
        fills.filter(|(_, fill)| is_meant(fill)).collect()
    }
}

impl Change<'_> {
    /// Reserves a volume that this command has created, alone or with a VM, for the operation to write a
    /// backup into.
    pub(in crate::apply) fn reserve_for_fill(&mut self, operation: OperationId, created: Subject) -> Verdict {
        let id = match created {
            Subject::Resource(ResourceKey { kind: Kind::Volume, id }) => id,
            Subject::Vm(vm) if self.state.root_of(vm) == Some(root_volume_id(vm)) => root_volume_id(vm),
            _ => return Ok(()),
        };
        let volume = self.state.known_resource(ResourceKey { kind: Kind::Volume, id })?;
        self.state.has_no_placed_vm(&volume)?;

        // The volume may not be new, because a VM can also be given an existing volume with that id. Never
        // overwrite its data.
        if self.state.storage.volumes[&id].contents != Contents::Untouched {
            return Err(message::volume_not_lost(&volume.name).invalid("volume"));
        }

        if self.state.is_reverting(id) {
            // The volume was to start from a snapshot, but the backup provides its contents instead.
            self.begin_anew(id);
        }
        self.set_fill(id, Some(Fill { operation, is_new: true, node: None, source: None, cursor: 0 }));
        Ok(())
    }

    pub(in crate::apply) fn step_fill(
        &mut self,
        operation: &Operation,
        id: ResourceId,
        step: FillStep,
    ) -> Verdict {
        let key = ResourceKey { kind: Kind::Volume, id };
        let volume = self.state.known_resource(key)?;
        // A move creates its volumes in another project than its own.
        let is_foreign = operation.work.project().is_some_and(|project| Some(project) != volume.project);
        if is_foreign && !operation.created.contains(&Subject::Resource(key)) {
            return Err(Rejection::NotFound { subject: Subject::Resource(key) });
        }
        if self.state.fill_of(id).is_some_and(|fill| fill.operation != operation.id) {
            return self.state.is_not_filling(id);
        }

        match step {
            FillStep::Begin { source, data_bytes } => {
                self.begin_fill(operation, &volume, source, data_bytes)?
            }
            FillStep::Advance { head, cursor } => {
                let fill = Fill { cursor, ..self.state.fill_at(id, head)? };
                // Do not start a new revision, because the head's configuration is unchanged.
                self.state.storage.volumes.get_mut(&id).expect("the volume was found above").fill =
                    Some(fill);
                return Ok(());
            }
            FillStep::Finish { head } => {
                self.state.fill_at(id, head)?;
                self.set_fill(id, None);
            }
            FillStep::Abandon if self.state.fill_of(id).is_none() => return Ok(()),
            FillStep::Abandon => self.abandon_fill(id),
        }

        // Without an event, this step would count as routine and be left out of the audit log.
        self.event(Subject::Resource(key), volume.project, EventKind::ResourceChanged);
        Ok(())
    }

    fn begin_fill(
        &mut self,
        operation: &Operation,
        volume: &Resource,
        source: Digest,
        data_bytes: u64,
    ) -> Verdict {
        let id = volume.id;
        let state = &*self.state;
        let status = &state.storage.volumes[&id];
        let runner = state.known_node(operation.runner)?;

        if status.fill.is_none() && !status.is_lost() {
            return Err(message::volume_not_lost(&volume.name).invalid("volume"));
        }

        state.has_no_placed_vm(volume)?;
        if let Some(obstacle) = feasibility::ban(state, Holding::Unit(Unit::Head(id)), runner) {
            return Err(unfit(state.title(Subject::Resource(volume.key())), runner, obstacle));
        }

        let has_replica = state.openable(status).any(|node| status.is_current(node));
        let resumed = status.fill.filter(|fill| fill.source == Some(source) && has_replica);
        let fill = Fill {
            operation: operation.id,
            is_new: status.fill.is_some_and(|fill| fill.is_new),
            node: Some(operation.runner),
            source: Some(source),
            cursor: resumed.map_or(0, |fill| fill.cursor),
        };

        if resumed.is_none() {
            let size_mib = state.spec_of::<Volume>(id).expect("the resource is a volume").size_mib;
            let data_bytes = data_bytes.min(size_mib << 20);
            state.check_space_for_fill(id, &volume.name, size_mib, data_bytes, |_, _| None)?;
            self.begin_anew(id);
            self.status(id, |status| status.restored_mib = Some(data_bytes.div_ceil(1 << 20)));
        }

        self.set_fill(id, Some(fill));
        Ok(())
    }

    /// Sets or clears the restore in progress on a volume, and replaces the volume's head.
    fn set_fill(&mut self, id: ResourceId, fill: Option<Fill>) {
        self.status(id, |status| status.fill = fill);
        derived::settle_replicas(self.state, id);
        self.end_server(id);
    }

    /// Abandons the restore in progress on a volume, if there is one, and discards what it has written.
    pub(in crate::apply) fn abandon_fill(&mut self, id: ResourceId) {
        if self.state.fill_of(id).is_some() {
            self.begin_anew(id);
            self.status(id, |status| status.contents = Contents::Equal);
            self.set_fill(id, None);
        }
    }

    pub(in crate::apply) fn abandon_fills_of(&mut self, operation: OperationId) {
        for (id, _) in self.state.fills_where(|fill| fill.operation == operation) {
            self.abandon_fill(id);
        }
    }

    /// Stops the volume heads of the matching restores, until a runner starts a new attempt.
    pub(in crate::apply) fn pause_fills(&mut self, is_meant: impl Fn(&Fill) -> bool) {
        for (id, fill) in self.state.fills_where(is_meant) {
            self.set_fill(id, Some(Fill { node: None, ..fill }));
        }
    }
}
