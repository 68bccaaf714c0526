//! Events: records of changes, named in the past tense. The state's watch ring stores them; a watcher resumes by
//! sequence number.

use std::fmt;

use serde::{Deserialize, Serialize};

use crate::{
    Actor, ApiTokenId, Country, DepartmentId, Epoch, FlavorId, ImageId, JoinTokenId, KeypairId, Level, Name,
    NodeId, ProjectId, ResourceKey, Timestamp, UserId, VmId, disk::DiskChange, node::Evidence,
    residency::DataClass, sandbox::Power, trash::TrashEvent, vm::VmPhase,
};

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Event {
    /// Counts up by one from the city's first event.
    pub sequence: u64,
    /// Raft index of the command that caused it.
    pub index: u64,
    pub time: Timestamp,
    pub actor: Actor,
    pub subject: Subject,
    /// Whose tenants may see it; none: the city's operators and auditors.
    pub project: Option<ProjectId>,
    pub kind: EventKind,
}

/// What something is about.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum Subject {
    City,
    Node(NodeId),
    JoinToken(JoinTokenId),
    Department(DepartmentId),
    Project(ProjectId),
    User(UserId),
    Keypair(KeypairId),
    Flavor(FlavorId),
    Image(ImageId),
    Vm(VmId),
    Resource(ResourceKey),
    ApiToken(ApiTokenId),
}

impl Subject {
    /// The field's word for it.
    pub fn kind(&self) -> &'static str {
        match self {
            Self::City => "city",
            Self::Node(_) => "node",
            Self::JoinToken(_) => "join_token",
            Self::Department(_) => "department",
            Self::Project(_) => "project",
            Self::User(_) => "user",
            Self::Keypair(_) => "keypair",
            Self::Flavor(_) => "flavor",
            Self::Image(_) => "image",
            Self::Vm(_) => "vm",
            Self::Resource(key) => key.kind.word(),
            Self::ApiToken(_) => "api_token",
        }
    }

    /// The id as text; empty for the city.
    pub fn id(&self) -> String {
        match self {
            Self::City => String::new(),
            Self::Node(id) => id.to_string(),
            Self::JoinToken(id) => id.to_string(),
            Self::Department(id) => id.to_string(),
            Self::Project(id) => id.to_string(),
            Self::User(id) => id.to_string(),
            Self::Keypair(id) => id.to_string(),
            Self::Flavor(id) => id.to_string(),
            Self::Image(id) => id.to_string(),
            Self::Vm(id) => id.to_string(),
            Self::Resource(key) => key.id.to_string(),
            Self::ApiToken(id) => id.to_string(),
        }
    }
}

impl fmt::Display for Subject {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::City => f.write_str("the city"),
            other => write!(f, "{} {}", other.kind(), other.id()),
        }
    }
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum EventKind {
    CityInitialised {
        name: Name,
    },
    SettingsChanged,
    NodeAdmitted {
        name: Name,
    },
    NodeChanged,
    NodeSchedulableSet {
        schedulable: bool,
    },
    NodeDrainStarted,
    NodeDown {
        evidence: Evidence,
    },
    NodeUp,
    NodeRemoved {
        name: Name,
    },
    JoinTokenCreated,
    JoinTokenUsed {
        node: NodeId,
    },
    JoinTokenRevoked,
    DepartmentCreated {
        name: Name,
    },
    DepartmentDeleted,
    ProjectCreated {
        name: Name,
    },
    ProjectQuotaSet,
    ProjectDeleted,
    UserCreated {
        name: Name,
    },
    UserChanged,
    UserDeleted,
    KeypairCreated {
        name: Name,
    },
    KeypairDeleted,
    FlavorCreated {
        name: Name,
    },
    FlavorDeleted,
    ImageCreated {
        name: Name,
    },
    ImageAssigned {
        node: NodeId,
    },
    ImageReplicated {
        node: NodeId,
    },
    ImageReplicaFailed {
        node: NodeId,
        message: String,
    },
    /// The scheduler no longer wants a copy there.
    ImageUnassigned {
        node: NodeId,
    },
    /// The node no longer has its copy.
    ImageReplicaGone {
        node: NodeId,
    },
    ImageDeleted,
    VmCreated {
        name: Name,
    },
    VmBound {
        node: NodeId,
        epoch: Epoch,
    },
    VmEvacuated {
        node: NodeId,
        epoch: Epoch,
    },
    VmPowerSet {
        power: Power,
    },
    VmRebootAsked,
    VmPhaseChanged {
        from: VmPhase,
        to: VmPhase,
        message: Option<String>,
    },
    VmDeletionStarted,
    VmDeleted,
    /// The node confirmed that it removed what it no longer owned.
    EvictionFulfilled {
        node: NodeId,
    },
    /// Every server can read more than before, and from now on it is written.
    LevelRaised {
        level: Level,
    },
    ResourceCreated {
        name: Name,
    },
    ResourceChanged,
    ResourceDeleted {
        name: Name,
    },
    /// Something of a node's networks had been changed by hand or had died.
    NetworkRepaired {
        what: String,
    },
    VolumeOpened {
        node: NodeId,
        epoch: Epoch,
    },
    ReplicaAssigned {
        node: NodeId,
    },
    /// It has every write that was acknowledged.
    ReplicaInSync {
        node: NodeId,
    },
    /// It lacks something, and does not count until it is level again.
    ReplicaStale {
        node: NodeId,
    },
    ReplicaUnassigned {
        node: NodeId,
    },
    /// A member of a database comes to a node.
    MemberAssigned {
        node: NodeId,
    },
    /// Transactions are safe when it has them.
    MemberConfirmed {
        node: NodeId,
    },
    /// It is away, or lacks something: what it has does not count until it is level again.
    MemberUnconfirmed {
        node: NodeId,
    },
    MemberUnassigned {
        node: NodeId,
    },
    /// Another primary is being chosen.
    PrimaryHalted {
        node: NodeId,
        is_planned: bool,
    },
    PrimaryChosen {
        node: NodeId,
    },
    /// The city's time was ahead of its clocks.
    TimeCorrected {
        from: Timestamp,
    },
    /// What a project says of its data is in force, or follows when that was moved.
    DataRulesSet {
        is_in_force: bool,
    },
    DataClassSet {
        class: Option<DataClass>,
    },
    LegalBasisSet {
        country: Country,
    },
    /// All its servers were lost, and it goes on with what a backup of that time had.
    CityBegunAgain {
        backup_of: Timestamp,
    },
    /// Something became of a disk that the node has for volumes.
    DiskChanged {
        disk: String,
        to: DiskChange,
    },
    VmRenamed {
        name: Name,
    },
    /// It has another size from its next start on.
    VmResized {
        flavor: Name,
    },
    /// It has other labels.
    Labelled,
    ApiTokenCreated {
        name: Name,
    },
    ApiTokenRevoked,
    /// It had to leave the node, and did not shut down in time.
    VmForcedOff {
        node: NodeId,
    },
    /// The same as an event of the node, for operators.
    GuestForcedOff {
        vm: VmId,
    },
    /// A server presented an operator's join token, and waits for an administrator.
    JoinRequested {
        name: Name,
    },
    JoinApproved {
        name: Name,
    },
    VmSnapshotTaken {
        name: Name,
    },
    /// `name` is the snapshot's.
    VmReverted {
        name: Name,
    },
    /// An administrator accepted a damaged replica.
    ReplicaAccepted {
        node: NodeId,
    },
    Trash(TrashEvent),
    App(crate::app::status::AppEvent),
    RouterAddressMoved {
        node: NodeId,
    },
    /// Its display name, description, metadata, tags or attributes changed.
    Annotated,
    Vm(crate::vm_control::VmEvent),
    ImageChanged,
    Approval(crate::approval::ApprovalEvent),
    ProjectErasureStarted,
    /// The city's mail relay, mirrors or runtimes were changed. Every project gets this event.
    Rerouted {
        changes: Vec<crate::message::Message>,
    },
    AuthorityReplaced,
    RecoveryCodeUsed,
}
