//! The tables of the [`State`], by area.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use imbl::{OrdMap, OrdSet, Vector};
use scp_model::{
    ApiTokenId, CityId, Country, DepartmentId, DiskId, FlavorId, ImageId, KeypairId, Kind, Name, NodeId,
    ProjectId, ResourceId, Resources, Subject, Timestamp, UserId, VmId,
    annotation::Annotations,
    app::status::AppStatus,
    approval::Approval,
    database::{DatabaseStatus, Engine},
    directory::{EntryKey, Registered},
    disk::Disk,
    erasure::ProjectErasure,
    flavor::Flavor,
    holding::{Held, Holding, PastHolding},
    image::{Image, Origin},
    label::Labels,
    outside::OutsideCopy,
    residency::{DataClass, LegalBasis, Residency},
    root::{BuiltRoot, RootSpec},
    tenancy::{ApiToken, Department, Keypair, Project, User},
    vault::{HostedVault, Vault},
    vm::Vm,
    volume::VolumeStatus,
};

use crate::State;

/// Who uses the city, and what each may have.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct TenancyTables {
    pub departments: OrdMap<DepartmentId, Department>,
    pub projects: OrdMap<ProjectId, Project>,
    pub users: OrdMap<UserId, User>,
    /// With what programs ask in the name of users.
    pub api_tokens: OrdMap<ApiTokenId, ApiToken>,
    pub keypairs: OrdMap<KeypairId, Keypair>,
    /// Where a project may have another number of a kind than all.
    pub resource_quotas: OrdMap<(ProjectId, Kind), u64>,
    /// By what users sort their things: whatever has a name can have some.
    pub labels: OrdMap<Subject, Arc<Labels>>,
    pub annotations: OrdMap<Subject, Arc<Annotations>>,
    pub directory: OrdMap<EntryKey, Arc<Registered>>,
    /// The two-person rules of projects, and of the city (none).
    pub approvers: OrdMap<Option<ProjectId>, BTreeSet<UserId>>,
    /// Requests, approvals and emergency accesses, by their numbers.
    pub approvals: OrdMap<u64, Approval>,
    /// Deleted objects, each with the index of its deletion. No new object gets such an id.
    pub retired_ids: OrdMap<Subject, u64>,
}

impl TenancyTables {
    /// Removes the labels and annotations of a deleted object.
    pub(crate) fn forget(&mut self, subject: Subject) {
        self.labels.remove(&subject);
        self.annotations.remove(&subject);
    }
}

/// VMs, and what they are made of.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct ComputeTables {
    pub flavors: OrdMap<FlavorId, Flavor>,
    pub images: OrdMap<ImageId, Image>,
    pub vms: OrdMap<VmId, Vm>,
    /// What VMs that were resized have where they are placed, until they start again.
    pub sizes: OrdMap<VmId, Resources>,
    /// VMs of the first level whose disk is still a file of their server: it becomes a volume when they start again.
    pub file_disks: OrdSet<VmId>,
    /// Flavors whose VMs get nested virtualisation, and the VMs that were made with one.
    pub nesting: OrdSet<Subject>,
    /// Of images that are copies of other cities'.
    pub origins: OrdMap<ImageId, Origin>,
    /// Those that start by UEFI; all others start by BIOS.
    pub uefi_images: OrdSet<ImageId>,
}

/// Where volumes and databases are, and what nodes have for them.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct StorageTables {
    /// Where each volume is.
    pub volumes: OrdMap<ResourceId, VolumeStatus>,
    /// Where each database is, and who takes its writes.
    pub databases: OrdMap<ResourceId, DatabaseStatus>,
    /// Which engines each node has, with their versions.
    pub engines: OrdMap<NodeId, BTreeMap<Engine, String>>,
    /// Disks that were added to nodes for volumes.
    pub disks: OrdMap<(NodeId, DiskId), Disk>,
}

/// The releases and instances of applications, and their router.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct AppTables {
    pub statuses: OrdMap<ResourceId, Arc<AppStatus>>,
    /// The node that answers at the router's floating IP. It may have been removed since.
    pub router_node: Option<NodeId>,
    /// The roots that the city builds, for applications and databases.
    pub roots: OrdMap<RootSpec, BuiltRoot>,
}

/// Where data may be, is, and was.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct ResidencyTables {
    /// What projects say of their data; no entry: what [`DataRules`](scp_model::residency::DataRules) says by itself, which
    /// forbids nothing.
    pub projects: OrdMap<ProjectId, Residency>,
    /// VMs, images, volumes and databases that declare a class of their own.
    pub data_classes: OrdMap<Subject, DataClass>,
    /// Where an administrator knows the law better than the platform.
    pub legal_bases: OrdMap<Country, LegalBasis>,
    /// What holds bytes on each node. See [`crate::residency`].
    pub holdings: OrdMap<(NodeId, Holding), Held>,
    /// What did, the oldest first.
    pub past_holdings: Vector<PastHolding>,
    /// What ended before is forgotten.
    pub holdings_known_from: Timestamp,
    /// Copies that the city no longer manages, by their numbers.
    pub outside: OrdMap<u64, OutsideCopy>,
    /// For each city whose treaty was left: when that treaty was offered, as its text has it.
    pub left_treaties: OrdMap<CityId, String>,
    /// Who answers for the personal data in this city.
    pub controller: Option<String>,
    /// Projects that are being erased, or were.
    pub erasures: OrdMap<ProjectId, ProjectErasure>,
    /// This city's backups in partner cities, by their names.
    pub vaults: OrdMap<Name, Vault>,
    /// The backups of partner cities here. An entry outlasts its treaty.
    pub hosted_vaults: OrdMap<Name, HostedVault>,
}

// Each comparison names all fields, so that a new table does not compile until it is compared or left out on purpose.

impl State {
    /// Whether the scheduler and the agents would see no difference from `before`, an earlier state of the same copy. A
    /// comparison of pointers; it may miss that they are the same.
    pub fn has_machines_of(&self, before: &Self) -> bool {
        let Self {
            level,
            overcommit,
            settings,
            nodes,
            evictions,
            resources,
            compute,
            storage,
            apps,
            residency,
            index: _,
            time: _,
            audit_head: _,
            audit: _,
            city: _,
            join_tokens: _,
            tenancy: _,
            keys: _,
            operations: _,
            backups: _,
            derived: _,
            requests: _,
            events: _,
            next_event: _,
        } = self;
        (*level, *overcommit, *settings) == (before.level, before.overcommit, before.settings)
            && nodes.ptr_eq(&before.nodes)
            && evictions.ptr_eq(&before.evictions)
            && resources.ptr_eq(&before.resources)
            && compute.is_unchanged(&before.compute)
            && storage.is_unchanged(&before.storage)
            && apps.statuses.ptr_eq(&before.apps.statuses)
            && apps.router_node == before.apps.router_node
            && apps.roots.ptr_eq(&before.apps.roots)
            && residency.is_unchanged(&before.residency)
    }
}

impl ComputeTables {
    fn is_unchanged(&self, before: &Self) -> bool {
        let Self { images, vms, sizes, file_disks, nesting, uefi_images, flavors: _, origins: _ } = self;
        images.ptr_eq(&before.images)
            && vms.ptr_eq(&before.vms)
            && sizes.ptr_eq(&before.sizes)
            && file_disks.ptr_eq(&before.file_disks)
            && nesting.ptr_eq(&before.nesting)
            && uefi_images.ptr_eq(&before.uefi_images)
    }
}

impl StorageTables {
    fn is_unchanged(&self, before: &Self) -> bool {
        let Self { volumes, databases, engines, disks } = self;
        volumes.ptr_eq(&before.volumes)
            && databases.ptr_eq(&before.databases)
            && engines.ptr_eq(&before.engines)
            && disks.ptr_eq(&before.disks)
    }
}

impl ResidencyTables {
    fn is_unchanged(&self, before: &Self) -> bool {
        let Self {
            projects,
            data_classes,
            legal_bases,
            holdings,
            outside,
            past_holdings: _,
            holdings_known_from: _,
            left_treaties: _,
            controller: _,
            erasures: _,
            vaults: _,
            hosted_vaults: _,
        } = self;
        projects.ptr_eq(&before.projects)
            && data_classes.ptr_eq(&before.data_classes)
            && legal_bases.ptr_eq(&before.legal_bases)
            && holdings.ptr_eq(&before.holdings)
            && outside.ptr_eq(&before.outside)
    }
}
