//! Resources: whatever exists under a name and came after the first release. One record and one life for all kinds; only
//! what is asked for differs.
//!
//! ```text
//!   CreateResource ─▶ there ─ChangeResource▶ there, one generation on ─DeleteResource▶ gone
//!                       └── refused while another resource uses it
//! ```
//! What a request leaves open (an address, a number) is decided in `apply`, so that it is never given twice.

use std::{collections::BTreeSet, fmt};

use serde::{Deserialize, Serialize};

use crate::{
    Name, ProjectId, ResourceId, Since, Timestamp, VmId,
    alert::Alert,
    backup::BackupSchedule,
    database::Database,
    network::spec::{ExternalNetwork, FloatingIp, Network, Port, Router, SecurityGroup, Subnet},
    trash::Trashed,
    treaty::Treaty,
    volume::Volume,
};

/// A resource as it is.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Resource {
    pub id: ResourceId,
    pub name: Name,
    /// Its owner; none: the city.
    pub project: Option<ProjectId>,
    /// Made for this VM alone, and deleted with it.
    pub made_for: Option<VmId>,
    /// Raised by every change.
    pub generation: u64,
    pub spec: Spec,
    pub created_at: Timestamp,
    /// It cannot be deleted.
    #[serde(default, with = "Since::<3>")]
    pub is_protected: bool,
    /// It is deleted, and only its data is kept.
    #[serde(default, with = "Since::<3>")]
    pub trashed: Option<Box<Trashed>>,
}

impl Resource {
    pub fn key(&self) -> ResourceKey {
        ResourceKey { kind: self.spec.kind(), id: self.id }
    }
}

/// Which resource: ids are made by clients, and two kinds may have the same.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct ResourceKey {
    pub kind: Kind,
    pub id: ResourceId,
}

impl fmt::Display for ResourceKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} {}", self.kind.word().replace('_', " "), self.id)
    }
}

/// The kinds of resources. New ones at the end: their order is the format.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum Kind {
    ExternalNetwork,
    Network,
    Subnet,
    Router,
    SecurityGroup,
    Port,
    FloatingIp,
    Volume,
    Database,
    Treaty,
    Alert,
    BackupSchedule,
}

/// What is the same for all resources of a kind.
pub struct About {
    /// As in events and problems.
    pub word: &'static str,
    /// Its owner is the city, and operators manage it; else a project's members do.
    pub is_of_city: bool,
    /// How many a project may have unless its quota says otherwise.
    pub quota: u64,
}

const fn of_project(word: &'static str, quota: u64) -> About {
    About { word, is_of_city: false, quota }
}

impl Kind {
    pub const ALL: [Self; 12] = [
        Self::ExternalNetwork,
        Self::Network,
        Self::Subnet,
        Self::Router,
        Self::SecurityGroup,
        Self::Port,
        Self::FloatingIp,
        Self::Volume,
        Self::Database,
        Self::Treaty,
        Self::Alert,
        Self::BackupSchedule,
    ];

    pub const fn about(self) -> About {
        match self {
            Self::ExternalNetwork => About { word: "external_network", is_of_city: true, quota: 0 },
            Self::Network => of_project("network", 20),
            Self::Subnet => of_project("subnet", 40),
            Self::Router => of_project("router", 10),
            Self::SecurityGroup => of_project("security_group", 100),
            Self::Port => of_project("port", 500),
            Self::FloatingIp => of_project("floating_ip", 50),
            Self::Volume => of_project("volume", 200),
            Self::Database => of_project("database", 20),
            Self::Treaty => About { word: "treaty", is_of_city: true, quota: 0 },
            Self::Alert => About { word: "alert", is_of_city: true, quota: 0 },
            Self::BackupSchedule => of_project("backup_schedule", 50),
        }
    }

    pub const fn word(self) -> &'static str {
        self.about().word
    }

    pub fn from_word(word: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|kind| kind.word() == word)
    }
}

/// What is asked for. In the order of [`Kind`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Spec {
    ExternalNetwork(ExternalNetwork),
    Network(Network),
    Subnet(Subnet),
    Router(Router),
    SecurityGroup(SecurityGroup),
    Port(Port),
    FloatingIp(FloatingIp),
    Volume(Volume),
    Database(Database),
    Treaty(Treaty),
    Alert(Alert),
    BackupSchedule(BackupSchedule),
}

impl Spec {
    pub fn kind(&self) -> Kind {
        match self {
            Self::ExternalNetwork(_) => Kind::ExternalNetwork,
            Self::Network(_) => Kind::Network,
            Self::Subnet(_) => Kind::Subnet,
            Self::Router(_) => Kind::Router,
            Self::SecurityGroup(_) => Kind::SecurityGroup,
            Self::Port(_) => Kind::Port,
            Self::FloatingIp(_) => Kind::FloatingIp,
            Self::Volume(_) => Kind::Volume,
            Self::Database(_) => Kind::Database,
            Self::Treaty(_) => Kind::Treaty,
            Self::Alert(_) => Kind::Alert,
            Self::BackupSchedule(_) => Kind::BackupSchedule,
        }
    }

    /// The resources that it cannot be without: they are not deleted while it is there.
    pub fn uses(&self) -> BTreeSet<ResourceKey> {
        let key = |kind: Kind| move |id: &ResourceId| ResourceKey { kind, id: *id };
        match self {
            Self::ExternalNetwork(_)
            | Self::Network(_)
            | Self::Volume(_)
            | Self::Treaty(_)
            | Self::Alert(_)
            // Backups outlive their volume.
            | Self::BackupSchedule(_) => BTreeSet::new(),
            Self::Subnet(subnet) => [key(Kind::Network)(&subnet.network)].into(),
            Self::Router(router) => router.networks.iter().map(key(Kind::Network)).collect(),
            Self::SecurityGroup(group) => group.groups().map(|id| key(Kind::SecurityGroup)(&id)).collect(),
            Self::Port(port) => {
                let groups = port.groups.iter().map(key(Kind::SecurityGroup));
                groups.chain([key(Kind::Network)(&port.network)]).collect()
            }
            Self::FloatingIp(floating) => [key(Kind::ExternalNetwork)(&floating.external)].into(),
            Self::Database(database) => {
                let external = database.outside.iter().filter_map(|outside| outside.external.as_ref());
                let external = external.map(key(Kind::ExternalNetwork));
                database.network.iter().map(key(Kind::Network)).chain(external).collect()
            }
        }
    }
}

/// What is asked for, by its own type.
pub trait Of: Sized + 'static {
    const KIND: Kind;
    fn of(spec: &Spec) -> Option<&Self>;
}

macro_rules! of {
    ($($kind:ident)*) => {$(
        impl Of for $kind {
            const KIND: Kind = Kind::$kind;

            fn of(spec: &Spec) -> Option<&Self> {
                if let Spec::$kind(it) = spec { Some(it) } else { None }
            }
        }
    )*};
}

of! { ExternalNetwork Network Subnet Router SecurityGroup Port FloatingIp Volume Database Treaty Alert BackupSchedule }

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_kind_has_a_word_of_its_own() {
        let words: BTreeSet<_> = Kind::ALL.iter().map(|kind| kind.word()).collect();
        assert_eq!(words.len(), Kind::ALL.len());
        assert!(Kind::ALL.into_iter().all(|kind| Kind::from_word(kind.word()) == Some(kind)));
        assert!(Kind::ALL.is_sorted(), "their order is that of the enum");
    }
}
