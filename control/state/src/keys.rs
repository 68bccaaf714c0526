//! Queries about the keys of encryption at rest.

use std::collections::BTreeSet;

use scp_model::{
    Kind, Level, NodeId, ProjectId, Rejection, ResourceId, ResourceKey,
    encryption::{keys::KeyName, secret},
    image::Firmware,
    resource::{Resource, Spec},
    texts,
    vm::Vm,
};

use crate::{State, vaults::fetched_id};

fn is_encrypted(resource: &Resource) -> bool {
    match &resource.spec {
        Spec::Volume(volume) => volume.is_encrypted,
        Spec::Database(database) => database.encryption.is_on(),
        // A backup schedule needs its project's key, which wraps the schedule's own key.
        Spec::BackupSchedule(_) => true,
        _ => false,
    }
}

impl State {
    /// Names a volume's encryption key; `None` if the volume is not encrypted.
    pub fn key_of_volume(&self, id: ResourceId) -> Option<KeyName> {
        let volume = self.resources.get(&ResourceKey { kind: Kind::Volume, id })?;
        let project = volume.project?;
        if is_encrypted(volume) { Some(KeyName { project, resource: id }) } else { None }
    }

    /// Whether UEFI variables are encrypted before they are stored in the state.
    pub fn encrypts_variables(&self) -> bool {
        self.level >= Level::FIFTH && self.keys.is_enabled()
    }

    /// Names the key of a VM's UEFI variables; `None` if it has none, or they are not encrypted. It is the key of the
    /// project's secrets, because the variables can pass to another VM with their boot volume.
    pub fn key_of_variables(&self, vm: &Vm) -> Option<KeyName> {
        let is_encrypted = self.encrypts_variables() && self.firmware_of(&vm.spec) == Firmware::Uefi;
        is_encrypted.then(|| secret::key_of(Some(vm.spec.project)))
    }

    /// Projects that have something to encrypt, and no key yet.
    pub fn projects_without_key(&self) -> BTreeSet<ProjectId> {
        let stored = [Kind::Volume, Kind::Database, Kind::BackupSchedule]
            .into_iter()
            .flat_map(|kind| self.resources_and_trash_of(kind));
        let of_stored =
            stored.filter(|resource| is_encrypted(resource)).filter_map(|resource| resource.project);

        // An iSCSI export also needs its project's key, from which its password is derived.
        let of_exports = self.resources_of(Kind::IscsiExport).filter_map(|export| export.project);

        let has_encrypted_firmware =
            |vm: &Vm| vm.control.stores.tpm.is_encrypted || self.key_of_variables(vm).is_some();
        let of_vms =
            self.compute.vms.values().filter(|vm| has_encrypted_firmware(vm)).map(|vm| vm.spec.project);

        let projects = of_stored.chain(of_exports).chain(of_vms);
        projects.filter(|project| !self.keys.projects.contains_key(project)).collect()
    }

    /// The ids of all objects that may use a derived key, and so must keep it across a key rotation. **A
    /// rotation makes an object's data unreadable if its id is missing here.** Unencrypted volumes and
    /// databases are omitted, so that they get a new key when they are encrypted.
    pub(crate) fn objects_with_derived_keys(&self) -> Vec<ResourceId> {
        let mut ids: Vec<ResourceId> = self.compute.vms.keys().map(|vm| ResourceId(vm.0)).collect();
        let of_vms = self.compute.vms.values().map(|vm| &vm.control.stores);
        let of_trash =
            self.resources_and_trash_of(Kind::Volume).filter_map(|volume| Some(&volume.deleted_vm()?.stores));
        let of_volumes =
            self.storage.volumes.values().filter_map(|status| Some(&status.kept_firmware.as_ref()?.stores));
        let former_vms =
            of_vms.chain(of_trash).chain(of_volumes).filter_map(|stores| stores.tpm.inherited_from);
        ids.extend(former_vms.map(|vm| ResourceId(vm.0)));

        ids.extend(self.operations.all().flat_map(|operation| operation.fetched.iter().copied()));
        for kind in [Kind::Volume, Kind::Database, Kind::App, Kind::IscsiExport] {
            for resource in self.resources_and_trash_of(kind) {
                if is_encrypted(resource) || matches!(kind, Kind::App | Kind::IscsiExport) {
                    ids.push(resource.id);
                }
                ids.extend(
                    resource.trashed.iter().flat_map(|trashed| &trashed.vm).map(|vm| ResourceId(vm.id.0)),
                );

                if let Spec::Database(database) = &resource.spec {
                    ids.extend(database.from.as_ref().map(|from| from.of));
                    ids.push(fetched_id(resource.id));
                }
            }
        }
        ids
    }

    /// Whether too few members would hold a share of the city's secret without this node.
    pub fn needs_share_of(&self, node: NodeId) -> bool {
        let Some(dealing) = self.keys.dealing.as_ref() else { return false };
        let others =
            dealing.holders.keys().filter(|holder| **holder != node && self.nodes.contains_key(*holder));
        dealing.holders.contains_key(&node) && others.count() < usize::from(dealing.threshold)
    }

    /// Checks that the city can encrypt new data.
    pub(crate) fn can_encrypt(&self) -> Result<(), Rejection> {
        if self.keys.is_enabled() {
            return Ok(());
        }
        let why = texts::city_has_no_recovery_code().colon(&"scpctl encryption enable");
        Err(Rejection::Invalid { field: "encrypted".into(), why: why.into() })
    }
}
