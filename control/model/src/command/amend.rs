//! What goes with the commands of all kinds: labels, and a condition.

use serde::{Deserialize, Serialize};

use super::{
    ChangeResource, ChangeVm, Command, CreateApiToken, CreateConnectedVm, CreateDepartment, CreateKeypair,
    CreateProject, CreateResource, CreateVm, DeleteDepartment, DeleteFlavor, DeleteImage, DeleteKeypair,
    DeleteProject, DeleteResource, DeleteUser, DeleteVm, DrainNode, RebootVm, RemoveNode, RevokeApiToken,
    SetDataRules, SetNodeSchedulable, SetOvercommit, SetQuota, SetResourceQuota, SetVmPower, UpdateUser,
};
use crate::{Subject, label::LabelChanges};

/// Labels something, changes it on a condition, or makes it with labels. All of it or nothing.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Amend {
    /// On what the command works.
    pub subject: Subject,
    /// What it was like when whoever asks read it. Refused when it is not so any more.
    pub tag: Option<u64>,
    pub labels: LabelChanges,
    /// None: nothing but its labels changes.
    pub command: Option<Amended>,
}

macro_rules! amended {
    ($($name:ident($kind:ty),)*) => {
        /// What people ask for. New ones at the end: their order is the format.
        #[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
        pub enum Amended { $($name($kind),)* }

        impl From<Amended> for Command {
            fn from(amended: Amended) -> Self {
                match amended { $(Amended::$name(command) => Self::$name(command),)* }
            }
        }

        impl TryFrom<Command> for Amended {
            type Error = Command;

            /// An error: nobody reads what that changes.
            fn try_from(command: Command) -> Result<Self, Command> {
                match command {
                    $(Command::$name(command) => Ok(Self::$name(command)),)*
                    other => Err(other),
                }
            }
        }
    };
}

amended! {
    CreateDepartment(CreateDepartment),
    DeleteDepartment(DeleteDepartment),
    CreateProject(CreateProject),
    SetQuota(SetQuota),
    SetResourceQuota(SetResourceQuota),
    SetDataRules(Box<SetDataRules>),
    DeleteProject(DeleteProject),
    UpdateUser(UpdateUser),
    DeleteUser(DeleteUser),
    CreateKeypair(CreateKeypair),
    DeleteKeypair(DeleteKeypair),
    DeleteFlavor(DeleteFlavor),
    DeleteImage(DeleteImage),
    SetOvercommit(SetOvercommit),
    SetNodeSchedulable(SetNodeSchedulable),
    DrainNode(DrainNode),
    RemoveNode(RemoveNode),
    CreateVm(Box<CreateVm>),
    CreateConnectedVm(Box<CreateConnectedVm>),
    ChangeVm(Box<ChangeVm>),
    SetVmPower(SetVmPower),
    RebootVm(RebootVm),
    DeleteVm(DeleteVm),
    CreateResource(Box<CreateResource>),
    ChangeResource(Box<ChangeResource>),
    DeleteResource(DeleteResource),
    CreateApiToken(Box<CreateApiToken>),
    RevokeApiToken(RevokeApiToken),
}
