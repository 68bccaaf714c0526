//! The tables of the [`State`], by area.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use imbl::{OrdMap, OrdSet, Vector};
use scp_model::{
    ApiTokenId, CityId, Country, DepartmentId, DiskId, FlavorId, ImageId, KeypairId, Kind, Name, NodeId,
    ProjectId, ResourceId, Resources, Subject, Timestamp, UserId, VmId,
    app::status::AppStatus,
    backup::vault::{HostedVault, Vault},
    compliance::{
        approval::Approval,
        erasure::ProjectErasure,
        holding::{Held, Holding, PastHolding},
        outside::OutsideCopy,
        residency::{DataClass, LegalBasis, Residency},
    },
    database::{DatabaseStatus, Engine},
    image::{Image, Origin},
    message::Codes,
    node::disk::Disk,
    resource::{annotation::Annotations, label::Labels},
    tenancy::{
        ApiToken, Department, Keypair, Project, User,
        directory::{EntryKey, Registered},
    },
    unit::root::{BuiltRoot, RootSpec},
    vm::{Vm, flavor::Flavor},
    volume::VolumeStatus,
};

use crate::State;

/// Tables of the city's tenants and their entitlements.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct TenancyTables {
    pub departments: OrdMap<DepartmentId, Department>,
    pub projects: OrdMap<ProjectId, Project>,
    pub users: OrdMap<UserId, User>,
    /// Credentials with which API clients act for users.
    pub api_tokens: OrdMap<ApiTokenId, ApiToken>,
    pub keypairs: OrdMap<KeypairId, Keypair>,
    /// Per-project overrides of the default quota of a resource kind.
    pub resource_quotas: OrdMap<(ProjectId, Kind), u64>,
    /// User-defined labels. Any object that has a name can have labels.
    pub labels: OrdMap<Subject, Arc<Labels>>,
    pub annotations: OrdMap<Subject, Arc<Annotations>>,
    pub directory: OrdMap<EntryKey, Arc<Registered>>,
    /// The two-person rules of projects, and of the city under the key `None`.
    pub approvers: OrdMap<Option<ProjectId>, BTreeSet<UserId>>,
    /// Requests, approvals and emergency accesses, by their numbers.
    pub approvals: OrdMap<u64, Approval>,
    /// Deleted objects, each with the index of its deletion. No new object gets such an id.
    pub retired_ids: OrdMap<Subject, u64>,
    /// Recent failed logins, by the subjects of accounts that exist in an LDAP directory.
    pub failed_logins: OrdMap<String, scp_model::tenancy::provider::FailedLogins>,
}

impl TenancyTables {
    /// Removes the labels and annotations of a deleted object.
    pub(crate) fn forget(&mut self, subject: Subject) {
        self.labels.remove(&subject);
        self.annotations.remove(&subject);
    }
}

/// Tables of VMs, and of the objects that VMs are created from.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct ComputeTables {
    pub flavors: OrdMap<FlavorId, Flavor>,
    pub images: OrdMap<ImageId, Image>,
    pub vms: OrdMap<VmId, Vm>,
    /// The old sizes of resized VMs, which they keep on their current node until they start again.
    pub sizes: OrdMap<VmId, Resources>,
    /// VMs from the first format level whose disk is still a local file on their server. The file becomes a
    /// volume when the VM next starts.
    pub file_disks: OrdSet<VmId>,
    /// Flavors whose VMs get nested virtualisation, and the VMs that were made with one.
    pub nesting: OrdSet<Subject>,
    /// Origins of the images that are copies from other cities.
    pub origins: OrdMap<ImageId, Origin>,
    /// Images that boot with UEFI; all others boot with BIOS.
    pub uefi_images: OrdSet<ImageId>,
}

/// Placement of volumes and databases, and the nodes' support for them.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct StorageTables {
    /// Placement and status of each volume.
    pub volumes: OrdMap<ResourceId, VolumeStatus>,
    /// Placement and status of each database, including its primary.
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
    /// The codes of each status's [causes](AppStatus::causes). They are a table of their own, because a status can fill a frame
    /// of a snapshot.
    pub codes: OrdMap<ResourceId, Codes>,
    /// The node that answers at the router's floating IP. It may have been removed since.
    pub router_node: Option<NodeId>,
    /// The root file systems that the city builds for applications and databases.
    pub roots: OrdMap<RootSpec, BuiltRoot>,
}

/// Tables of where data may be, where it is, and where it was.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct ResidencyTables {
    /// The data rules of projects. Without an entry, the default
    /// [`DataRules`](scp_model::compliance::residency::DataRules) apply, which forbid nothing.
    pub projects: OrdMap<ProjectId, Residency>,
    /// The data classes of the VMs, images, volumes and databases that declare their own.
    pub data_classes: OrdMap<Subject, DataClass>,
    /// Administrators' overrides of the platform's legal basis for a country.
    pub legal_bases: OrdMap<Country, LegalBasis>,
    /// The objects that store data on each node. See [`crate::residency`].
    pub holdings: OrdMap<(NodeId, Holding), Held>,
    /// Holdings that have ended, oldest first.
    pub past_holdings: Vector<PastHolding>,
    /// Holdings that ended before this time are forgotten.
    pub holdings_known_from: Timestamp,
    /// Copies that the city no longer manages, by their numbers.
    pub outside: OrdMap<u64, OutsideCopy>,
    /// For each city whose treaty was ended: the time at which that treaty was offered, as written in its
    /// text.
    pub left_treaties: OrdMap<CityId, String>,
    /// The city's data controller, who is responsible for its personal data.
    pub controller: Option<String>,
    /// Projects that are being erased, or were.
    pub erasures: OrdMap<ProjectId, ProjectErasure>,
    /// This city's backups in partner cities, by their names.
    pub vaults: OrdMap<Name, Vault>,
    /// The backups of partner cities here. An entry outlasts its treaty.
    pub hosted_vaults: OrdMap<Name, HostedVault>,
}

// The comparisons below destructure all fields, so that adding a table is a compile error until it is
// compared or deliberately ignored.

impl State {
    /// Whether nothing that the scheduler and the agents read has changed since `before`, an earlier clone of
    /// this state. It compares pointers, so it may report equal states as different.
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
