//! Snapshots of VMs, and reverts to them.

use std::collections::BTreeSet;

use scp_model::{
    EventKind, ImageId, Name, ProjectId, Rejection, ResourceId, Subject, VmId,
    command::{RecordVmSnapshot, RevertVm},
    image::Image,
    resource::Spec,
    vm::snapshot::SnapshotPart,
    volume::Volume,
};

use crate::{
    State,
    apply::{Change, Effect, Verdict, check::invalid},
    resources::{self, Draft},
};

fn project_of(state: &State, id: VmId) -> Result<ProjectId, Rejection> {
    let vm = state.compute.vms.get(&id).filter(|vm| !vm.is_deleting());
    vm.map(|vm| vm.spec.project).ok_or(Rejection::NotFound { subject: Subject::Vm(id) })
}

impl Effect for RecordVmSnapshot {
    fn apply(&self, change: &mut Change<'_>) -> Verdict {
        let project = project_of(change.state, self.vm)?;
        if !change.state.vm_snapshot(self.vm, &self.name).is_empty() {
            return Err(Rejection::NameTaken { kind: "snapshot".into(), name: self.name.to_string() });
        }

        let sources: BTreeSet<ResourceId> = self.images.values().map(|source| source.id).collect();
        if sources.is_empty() || sources.len() != self.images.len() {
            return Err(invalid("images", "a snapshot has one image for each volume, and at least one"));
        }

        self.images.keys().try_for_each(|image| is_free_image(change.state, project, *image))?;
        for (id, source) in &self.images {
            let image = change.state.compute.images.get_mut(id).expect("the image was found above");
            image.snapshot = Some(SnapshotPart {
                vm: self.vm,
                name: self.name.clone(),
                taken_at: self.taken_at,
                consistency: self.consistency,
                disks: self.images.len() as u64,
                source: source.clone(),
            });
            change.state.inherit_class(*id, source.id);
        }

        let taken = EventKind::VmSnapshotTaken { name: self.name.clone() };
        change.event(Subject::Vm(self.vm), Some(project), taken);
        Ok(())
    }
}

fn is_free_image(state: &State, project: ProjectId, id: ImageId) -> Verdict {
    let subject = Subject::Image(id);
    let has_data = |image: &Image| image.pending.is_none() || image.is_in_replicas();
    let image = state.compute.images.get(&id).filter(|image| image.project == project && has_data(image));
    let image = image.ok_or(Rejection::NotFound { subject })?;
    match &image.snapshot {
        Some(part) => Err(Rejection::InUse { subject, by: format!("snapshot {}", part.name) }),
        None => Ok(()),
    }
}

impl Effect for RevertVm {
    fn apply(&self, change: &mut Change<'_>) -> Verdict {
        let project = project_of(change.state, self.vm)?;
        let state = change.state.clone();
        state.is_unlocked(self.vm)?;

        let vm = state.name_of(Subject::Vm(self.vm)).expect("the VM was found above");
        let name = &self.snapshot;
        let parts = state.vm_snapshot(self.vm, &self.snapshot);
        let is_complete = parts.first().is_some_and(|(_, part)| part.disks == parts.len() as u64);
        if !is_complete {
            let fault = if parts.is_empty() { "does not exist" } else { "lacks an image that was deleted" };
            return Err(invalid("snapshot", format!("{name} {fault}; see: scpctl vm snapshots {vm}")));
        }

        change.whole(|change| {
            let mut reverted = BTreeSet::new();
            for (image, part) in parts {
                let target = state.volume_to_revert(self.vm, &part.source);
                let (resource, volume) = target.ok_or_else(|| missing_volume(vm, image, part))?;
                // Each disk of the snapshot needs a volume of its own.
                let is_first_use = reverted.insert(resource.id);
                if !is_first_use {
                    return Err(missing_volume(vm, image, part));
                }

                if state.has_snapshot(resource.id, image.id) {
                    change.begin_revert(resource, image.id)?;
                    continue;
                }

                is_reachable(&state, image)?;
                // A revert to the same image leaves `image` unchanged, so the counter signals it.
                let reverts = volume.reverts + u64::from(volume.image == Some(image.id));
                let spec = Spec::Volume(Volume { image: Some(image.id), reverts, ..*volume });

                let draft = Draft {
                    id: resource.id,
                    name: &resource.name,
                    project: resource.project,
                    before: Some(&resource.spec),
                };
                let spec = resources::complete(change.state, &draft, spec)?;
                change.respec(resource.key(), spec);
            }

            change.join_reverts(&reverted);
            change.event(Subject::Vm(self.vm), Some(project), EventKind::VmReverted { name: name.clone() });
            Ok(())
        })
    }
}

fn missing_volume(vm: &Name, image: &Image, part: &SnapshotPart) -> Rejection {
    let snapshot = &part.name;
    let volume = &part.source.name;
    let image = &image.name;
    let why = format!(
        "{snapshot} includes volume {volume}, which vm {vm} no longer has; attach it again, or if it is deleted: \
         scpctl volume create {volume} --from-image {image} --vm {vm}"
    );
    invalid("snapshot", why)
}

/// Checks that the image is readable, which is required because a revert discards the replicas first.
fn is_reachable(state: &State, image: &Image) -> Verdict {
    if state.is_image_reachable(image) {
        return Ok(());
    }
    let name = &image.name;
    Err(invalid("snapshot", format!("no server that is up has image {name}; see: scpctl image show {name}")))
}
