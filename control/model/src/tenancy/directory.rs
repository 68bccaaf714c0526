//! The directory: OpenStack Keystone objects that an administrator registers, with no counterpart in the platform.
//!
//! No entry grants a permission in the city. The names of variants and fields are Keystone's, so JSON needs no translation.

use std::fmt;

use serde::{Deserialize, Serialize};

use crate::{ProjectId, Since, UserId};

/// The id of the Keystone domain that every city has. It is built in, and not stored as a directory entry.
pub const DEFAULT_DOMAIN: &str = "default";
/// The id of the city's own OpenStack region. It is built in, and not stored as a directory entry.
pub const HOME_REGION: &str = "RegionOne";

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum EntryKind {
    Domain,
    Region,
    Service,
    Endpoint,
    Role,
    Group,
    Membership,
    Assignment,
    Policy,
    Credential,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Entry {
    Domain(Domain),
    Region(Region),
    Service(CatalogService),
    Endpoint(CatalogEndpoint),
    Role(ExtraRole),
    Group(Group),
    Membership(GroupMember),
    Assignment(Assignment),
    Policy(StoredPolicy),
    Credential(Credential),
}

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct EntryKey {
    pub kind: EntryKind,
    pub id: String,
}

impl EntryKind {
    pub fn word(self) -> &'static str {
        match self {
            Self::Domain => "domain",
            Self::Region => "region",
            Self::Service => "service",
            Self::Endpoint => "endpoint",
            Self::Role => "role",
            Self::Group => "group",
            Self::Membership => "membership",
            Self::Assignment => "assignment",
            Self::Policy => "policy",
            Self::Credential => "credential",
        }
    }

    pub fn key(self, id: &str) -> EntryKey {
        EntryKey { kind: self, id: id.to_owned() }
    }
}

impl fmt::Display for EntryKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} {}", self.kind.word(), self.id.escape_debug())
    }
}

/// A directory entry with its version, as the state stores it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Registered {
    pub entry: Entry,
    /// Starts at 1 and is incremented by each change.
    pub version: u64,
    /// Set for a credential whose user's password was reset, or whose user's tokens were revoked, since its last change.
    #[serde(default, with = "Since::<5>")]
    pub is_suspended: bool,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Domain {
    pub name: String,
    pub description: Option<String>,
    pub enabled: bool,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Region {
    pub description: Option<String>,
    pub parent_region_id: Option<String>,
}

/// An external service in the OpenStack service catalog, which accepts the city's tokens.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct CatalogService {
    pub r#type: String,
    pub name: Option<String>,
    pub description: Option<String>,
    pub enabled: bool,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct CatalogEndpoint {
    pub service_id: String,
    pub interface: String,
    pub url: String,
    pub region_id: Option<String>,
    pub enabled: bool,
}

/// A Keystone role that grants nothing in the city. Only external services in the OpenStack catalog interpret it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ExtraRole {
    pub name: String,
    pub description: Option<String>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Group {
    pub name: String,
    pub description: Option<String>,
    pub domain_id: String,
    /// A project id that is stored as opaque text, as OpenStack's Keystone does.
    pub project_id: Option<String>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct GroupMember {
    pub group_id: String,
    pub user_id: UserId,
}

impl GroupMember {
    pub fn key(&self) -> EntryKey {
        EntryKind::Membership.key(&format!("{}/{}", self.group_id, self.user_id))
    }
}

/// Grants an [`ExtraRole`] in a project.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Assignment {
    pub project_id: ProjectId,
    pub holder: Holder,
    pub role_id: String,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Holder {
    User(UserId),
    Group(String),
}

impl Assignment {
    pub fn key(&self) -> EntryKey {
        let holder = match &self.holder {
            Holder::User(user) => user.to_string(),
            Holder::Group(group) => group.clone(),
        };
        EntryKind::Assignment.key(&format!("{}/{holder}/{}", self.project_id, self.role_id))
    }
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct StoredPolicy {
    pub r#type: String,
    pub blob: Blob,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Credential {
    pub r#type: String,
    pub user_id: UserId,
    pub project_id: Option<ProjectId>,
    pub blob: Blob,
}

/// Text that may be secret, so it is left out of the audit log and of `Debug` output.
#[derive(Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Blob(pub String);

impl fmt::Debug for Blob {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Blob")
    }
}

/// An object that a directory entry refers to, and that must exist for as long as the entry does.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Target {
    Entry(EntryKey),
    User(UserId),
    Project(ProjectId),
}

impl Entry {
    pub fn kind(&self) -> EntryKind {
        match self {
            Self::Domain(_) => EntryKind::Domain,
            Self::Region(_) => EntryKind::Region,
            Self::Service(_) => EntryKind::Service,
            Self::Endpoint(_) => EntryKind::Endpoint,
            Self::Role(_) => EntryKind::Role,
            Self::Group(_) => EntryKind::Group,
            Self::Membership(_) => EntryKind::Membership,
            Self::Assignment(_) => EntryKind::Assignment,
            Self::Policy(_) => EntryKind::Policy,
            Self::Credential(_) => EntryKind::Credential,
        }
    }

    /// The name of a domain, role or group. It is unique within the kind, regardless of case.
    pub fn unique_name(&self) -> Option<&str> {
        match self {
            Self::Domain(Domain { name, .. })
            | Self::Role(ExtraRole { name, .. })
            | Self::Group(Group { name, .. }) => Some(name),
            _ => None,
        }
    }

    pub fn blob(&self) -> Option<&Blob> {
        match self {
            Self::Policy(StoredPolicy { blob, .. }) | Self::Credential(Credential { blob, .. }) => Some(blob),
            Self::Domain(_)
            | Self::Region(_)
            | Self::Service(_)
            | Self::Endpoint(_)
            | Self::Role(_)
            | Self::Group(_)
            | Self::Membership(_)
            | Self::Assignment(_) => None,
        }
    }

    /// A copy of the entry with its secret `Blob` emptied.
    pub fn redacted(&self) -> Self {
        let mut entry = self.clone();
        if let Self::Policy(StoredPolicy { blob, .. }) | Self::Credential(Credential { blob, .. }) =
            &mut entry
        {
            *blob = Blob::default();
        }
        entry
    }

    pub fn targets(&self) -> Vec<Target> {
        let entry = |kind: EntryKind, id: &str| Target::Entry(kind.key(id));
        let region = |id: &Option<String>| {
            id.as_deref().filter(|id| *id != HOME_REGION).map(|id| entry(EntryKind::Region, id))
        };
        match self {
            Self::Domain(_) | Self::Service(_) | Self::Role(_) | Self::Policy(_) => Vec::new(),
            Self::Region(child) => region(&child.parent_region_id).into_iter().collect(),
            Self::Endpoint(endpoint) => {
                let service = entry(EntryKind::Service, &endpoint.service_id);
                region(&endpoint.region_id).into_iter().chain([service]).collect()
            }
            Self::Group(group) if group.domain_id == DEFAULT_DOMAIN => Vec::new(),
            Self::Group(group) => vec![entry(EntryKind::Domain, &group.domain_id)],
            Self::Membership(membership) => {
                vec![entry(EntryKind::Group, &membership.group_id), Target::User(membership.user_id)]
            }
            Self::Assignment(assignment) => {
                let holder = match &assignment.holder {
                    Holder::User(user) => Target::User(*user),
                    Holder::Group(group) => entry(EntryKind::Group, group),
                };
                vec![
                    Target::Project(assignment.project_id),
                    holder,
                    entry(EntryKind::Role, &assignment.role_id),
                ]
            }
            Self::Credential(credential) => {
                let user = Target::User(credential.user_id);
                match credential.project_id {
                    Some(project) => vec![Target::Project(project), user],
                    None => vec![user],
                }
            }
        }
    }
}
