//! Operations: long work that one server runs, and that another server continues if the first one is lost.
//!
//! ```text
//!  Start ─▶ Claim ─▶ fenced commands ─▶ the last one ─▶ Succeeded
//!             ▲            ├─ Fail ───▶ undo ─▶ Failed
//!             │            ├─ Cancel ─▶ undo ─▶ Cancelled
//!           Assign ◀───────┘ the runner is lost
//! ```
//! A record holds no secret. [`Work`] only gains variants at its end.

use serde::{Deserialize, Serialize};

use crate::{
    Actor, Command, Epoch, ImageId, Kind, Name, NodeId, OperationId, ProjectId, ResourceId, ResourceKey,
    Subject, Timestamp, VmId,
    image::{Firmware, Origin, Visibility},
};

/// An operation fails at its next claim after this many, so that work that crashes its runner ends.
pub const ATTEMPTS_MAX: u32 = 10;

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Operation {
    pub id: OperationId,
    /// The runner acts with this actor's current permissions.
    pub actor: Actor,
    pub work: Work,
    pub runner: NodeId,
    /// Index of the last start, assignment or claim. Commands with another epoch are refused.
    pub epoch: Epoch,
    /// Number of claims so far.
    pub attempts: u32,
    pub progress: OperationProgress,
    /// Objects that the operation has created, in order. After an undo: those that were in use, and remain.
    pub created: Vec<Subject>,
    pub phase: OperationPhase,
    pub started_at: Timestamp,
    /// Time of the last change. A runner reports at least once a minute.
    pub changed_at: Timestamp,
    pub ended_at: Option<Timestamp>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum OperationPhase {
    Running,
    Succeeded,
    Failed(OperationError),
    Cancelled,
}

/// The API words these errors.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum OperationError {
    /// The error of a step, as the JSON of the API's problem.
    Step(String),
    TooManyAttempts,
    /// The runner is lost, and no server that is up may see the data.
    NoRunner,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct OperationProgress {
    pub done_bytes: u64,
    /// 0 until the source is open.
    pub total_bytes: u64,
}

/// The parameters of an operation.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Work {
    CopyImage(CopyImage),
    SnapshotVm(SnapshotVm),
}

/// Creates an image from data that the servers can read by themselves.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct CopyImage {
    pub image: ImageId,
    pub project: ProjectId,
    pub name: Name,
    pub visibility: Visibility,
    /// None: detected from the data.
    pub firmware: Option<Firmware>,
    pub source: CopySource,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum CopySource {
    Volume(ResourceId),
    Backup(BackupReference),
    City(Origin),
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct BackupReference {
    pub schedule: ResourceId,
    pub backup: crate::Digest,
}

/// Creates a snapshot of all disks of a VM.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SnapshotVm {
    pub vm: VmId,
    pub project: ProjectId,
    pub name: Name,
    /// One of a set of backups, which supplies the data instead of the VM.
    pub backup: Option<BackupReference>,
}

impl Work {
    pub fn project(&self) -> ProjectId {
        match self {
            Self::CopyImage(it) => it.project,
            Self::SnapshotVm(it) => it.project,
        }
    }

    /// The object that receives the result.
    pub fn subject(&self) -> Subject {
        match self {
            Self::CopyImage(it) => Subject::Project(it.project),
            Self::SnapshotVm(it) => Subject::Vm(it.vm),
        }
    }

    /// The name of the result.
    pub fn name(&self) -> &Name {
        match self {
            Self::CopyImage(it) => &it.name,
            Self::SnapshotVm(it) => &it.name,
        }
    }

    /// The object of this city whose data passes through the runner.
    pub fn source(&self) -> Option<Subject> {
        let resource = |kind, id| Some(Subject::Resource(ResourceKey { kind, id }));
        match self {
            Self::CopyImage(CopyImage { source: CopySource::Volume(id), .. }) => resource(Kind::Volume, *id),
            Self::CopyImage(CopyImage { source: CopySource::Backup(it), .. })
            | Self::SnapshotVm(SnapshotVm { backup: Some(it), .. }) => {
                resource(Kind::BackupSchedule, it.schedule)
            }
            Self::CopyImage(CopyImage { source: CopySource::City(_), .. }) => None,
            Self::SnapshotVm(it) => Some(Subject::Vm(it.vm)),
        }
    }

    /// Whether a new attempt undoes the earlier one. The disks of a snapshot must be from one instant.
    pub fn starts_over(&self) -> bool {
        match self {
            Self::CopyImage(_) => false,
            Self::SnapshotVm(_) => true,
        }
    }
}

/// Marks a command as a step of an operation.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct OperationFence {
    pub operation: OperationId,
    pub epoch: Epoch,
    /// The operation succeeds in the same commit.
    pub is_last: bool,
}

/// Changes an operation's record.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ChangeOperation {
    pub id: OperationId,
    /// [`Work::subject`], by which API tokens are checked and the audit entry is filed.
    pub subject: Subject,
    pub change: OperationChange,
}

/// A change with an epoch is refused unless the operation runs at that epoch.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum OperationChange {
    /// A repeat changes nothing, except that a failed operation starts again.
    Start {
        work: Work,
        runner: NodeId,
    },
    /// The scheduler replaces a lost runner.
    Assign {
        epoch: Epoch,
        runner: NodeId,
    },
    /// The runner starts an attempt. The new epoch fences all earlier attempts, also those of its own server.
    Claim {
        epoch: Epoch,
        runner: NodeId,
    },
    Progress {
        epoch: Epoch,
        runner: NodeId,
        progress: OperationProgress,
    },
    Fail {
        epoch: Epoch,
        runner: NodeId,
        error: OperationError,
    },
    Cancel,
}

impl Operation {
    /// An id for one of the operation's images. It shares its first 96 bits with the operation's id.
    pub fn image_id(&self, random: u32) -> ImageId {
        ImageId::from_u128(self.id.0.as_u128() ^ u128::from(random))
    }

    /// Whether the runner may have stored data under this id. A [`CopyImage`] has the id of its image.
    pub fn may_store(&self, image: ImageId) -> bool {
        u32::try_from(self.id.0.as_u128() ^ image.0.as_u128()).is_ok()
    }

    pub fn command(&self, change: OperationChange) -> Command {
        Command::ChangeOperation(Box::new(ChangeOperation {
            id: self.id,
            subject: self.work.subject(),
            change,
        }))
    }
}
