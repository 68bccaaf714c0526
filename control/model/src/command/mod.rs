//! Commands: the only way to change the state. Everything that is not deterministic (time, ids, keys,
//! hardware addresses, hashes) has been filled in before a command is proposed.

pub mod amend;
pub mod api_token;
pub mod audit;
pub mod city;
pub mod compute;
pub mod disk;
pub mod identity;
pub mod image;
pub mod node;
pub mod residency;
pub mod resource;

use std::net::IpAddr;

use serde::{Deserialize, Serialize};

pub use self::{
    amend::*, api_token::*, audit::*, city::*, compute::*, disk::*, identity::*, image::*, node::*,
    residency::*, resource::*,
};
use crate::{ApiTokenId, Level, NodeId, Report, RequestId, Timestamp, UserId, fact::ReportBatch};

/// One entry of the log.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Proposal {
    pub request: RequestId,
    pub actor: Actor,
    /// The proposer's clock.
    pub time: Timestamp,
    pub command: Command,
}

/// Who asked.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum Actor {
    User(UserId),
    /// A node, of its own accord: reports, its profile.
    Node(NodeId),
    /// The leader's scheduler and failure detection.
    Leader(NodeId),
    /// Root on a node, over the local socket.
    Local(NodeId),
    /// A user, and the address that they ask from. Entries of the first level have [`Actor::User`] instead.
    UserAt(UserId, IpAddr),
    /// A program with an API token of a user, and the address that it asks from.
    Program {
        user: UserId,
        token: ApiTokenId,
        address: Option<IpAddr>,
    },
}

impl Actor {
    /// Who it is, whatever they ask with and from where.
    pub fn without_address(self) -> Self {
        match self {
            Self::UserAt(user, _) | Self::Program { user, .. } => Self::User(user),
            Self::User(_) | Self::Node(_) | Self::Leader(_) | Self::Local(_) => self,
        }
    }
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Command {
    InitCity(Box<InitCity>),
    SetOvercommit(SetOvercommit),

    CreateJoinToken(CreateJoinToken),
    RevokeJoinToken(RevokeJoinToken),
    AdmitNode(Box<AdmitNode>),
    UpdateNode(Box<UpdateNode>),
    SetNodeSchedulable(SetNodeSchedulable),
    DrainNode(DrainNode),
    MarkNodeDown(MarkNodeDown),
    MarkNodeUp(MarkNodeUp),
    RemoveNode(RemoveNode),

    CreateDepartment(CreateDepartment),
    DeleteDepartment(DeleteDepartment),
    CreateProject(CreateProject),
    SetQuota(SetQuota),
    DeleteProject(DeleteProject),
    CreateUser(CreateUser),
    UpdateUser(UpdateUser),
    DeleteUser(DeleteUser),
    CreateKeypair(CreateKeypair),
    DeleteKeypair(DeleteKeypair),

    CreateFlavor(CreateFlavor),
    DeleteFlavor(DeleteFlavor),

    CreateImage(Box<CreateImage>),
    AssignImage(AssignImage),
    DeleteImage(DeleteImage),

    CreateVm(Box<CreateVm>),
    BindVm(BindVm),
    EvacuateVm(EvacuateVm),
    SetVmPower(SetVmPower),
    RebootVm(RebootVm),
    DeleteVm(DeleteVm),

    Report(ReportBatch),

    CreateResource(Box<CreateResource>),
    ChangeResource(Box<ChangeResource>),
    DeleteResource(DeleteResource),
    SetResourceQuota(SetResourceQuota),
    CreateConnectedVm(Box<CreateConnectedVm>),
    AssignReplica(AssignReplica),
    AssignMember(AssignMember),
    ReplacePrimary(ReplacePrimary),
    CreateNestingFlavor(CreateNestingFlavor),
    CorrectTime(CorrectTime),
    SetDataRules(Box<SetDataRules>),
    SetDataClass(SetDataClass),
    SetLegalBasis(SetLegalBasis),
    AddImage(Box<AddImage>),
    RecordAccess(Box<RecordAccess>),
    AddDisk(Box<AddDisk>),
    RemoveDisk(RemoveDisk),
    ChangeVm(Box<ChangeVm>),
    Amend(Box<Amend>),
    CreateApiToken(Box<CreateApiToken>),
    RevokeApiToken(RevokeApiToken),
    RecordApiTokenUse(RecordApiTokenUse),
}

impl Command {
    /// From which level of the city on there is this command. At a lower one, a server that is not upgraded yet could not
    /// read it, so it is refused before it becomes an entry of the log. The first release knew all of the first level.
    pub fn level(&self) -> Level {
        match self {
            Self::InitCity(_)
            | Self::SetOvercommit(_)
            | Self::CreateJoinToken(_)
            | Self::RevokeJoinToken(_)
            | Self::AdmitNode(_)
            | Self::UpdateNode(_)
            | Self::SetNodeSchedulable(_)
            | Self::DrainNode(_)
            | Self::MarkNodeDown(_)
            | Self::MarkNodeUp(_)
            | Self::RemoveNode(_)
            | Self::CreateDepartment(_)
            | Self::DeleteDepartment(_)
            | Self::CreateProject(_)
            | Self::SetQuota(_)
            | Self::DeleteProject(_)
            | Self::CreateUser(_)
            | Self::UpdateUser(_)
            | Self::DeleteUser(_)
            | Self::CreateKeypair(_)
            | Self::DeleteKeypair(_)
            | Self::CreateFlavor(_)
            | Self::DeleteFlavor(_)
            | Self::CreateImage(_)
            | Self::AssignImage(_)
            | Self::DeleteImage(_)
            | Self::CreateVm(_)
            | Self::BindVm(_)
            | Self::EvacuateVm(_)
            | Self::SetVmPower(_)
            | Self::RebootVm(_)
            | Self::DeleteVm(_) => Level::FIRST,
            Self::Report(batch) => batch.reports.iter().map(Report::level).max().unwrap_or(Level::FIRST),
            Self::CreateResource(_)
            | Self::ChangeResource(_)
            | Self::DeleteResource(_)
            | Self::SetResourceQuota(_)
            | Self::CreateConnectedVm(_)
            | Self::AssignReplica(_)
            | Self::AssignMember(_)
            | Self::ReplacePrimary(_)
            | Self::CreateNestingFlavor(_)
            | Self::CorrectTime(_)
            | Self::SetDataRules(_)
            | Self::SetDataClass(_)
            | Self::SetLegalBasis(_)
            | Self::AddImage(_)
            | Self::RecordAccess(_)
            | Self::AddDisk(_)
            | Self::RemoveDisk(_)
            | Self::ChangeVm(_)
            | Self::Amend(_)
            | Self::CreateApiToken(_)
            | Self::RevokeApiToken(_)
            | Self::RecordApiTokenUse(_) => Level::RESOURCES,
        }
    }
}
