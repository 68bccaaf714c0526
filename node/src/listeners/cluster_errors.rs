//! Converts driver, mesh and Raft failures to API errors.

use scp_backend::ClusterError;
use scp_backup::repository::FolderError;
use scp_mesh::{MeshError, Refusal, RefusalKind};
use scp_model::{Name, NodeId, ResourceId, Text};
use scp_raft::ReadError;
use scp_vm::{DriverError, console::ConsoleError, images::TakeError};

/// A replica has failed while it was read for a snapshot, a clone, an export or a backup.
#[derive(Debug, thiserror::Error)]
#[error(
    "the volume's replica on {node} cannot be read: {cause}; check and repair the replicas, then try again: scpctl volume \
     check {volume}"
)]
pub(crate) struct ReplicaReadError {
    pub(crate) volume: ResourceId,
    pub(crate) node: Name,
    pub(crate) cause: std::io::Error,
}

pub(crate) fn not_taken(error: TakeError) -> ClusterError {
    match error {
        TakeError::BadContent { code, why } => ClusterError::BadContent { code, why: why.into() },
        TakeError::Broken(error) if error.get_ref().is_some_and(|cause| cause.is::<FolderError>()) => {
            ClusterError::BadContent { code: "broken_off", why: Text::of(&error) }
        }
        TakeError::Broken(error) if error.get_ref().is_some_and(|cause| cause.is::<ReplicaReadError>()) => {
            ClusterError::refused(Text::of(&error))
        }
        broken @ TakeError::Broken(_) => ClusterError::BadContent {
            code: "broken_off",
            why: Text::of(&broken).semicolon(&"repeat the upload"),
        },
        TakeError::Failed(full @ DriverError::DiskFull { .. }) => {
            ClusterError::DiskFull { why: Text::of(&full) }
        }
        TakeError::Failed(error) => ClusterError::Internal { why: error.to_string() },
    }
}

pub(crate) fn internal(error: impl std::fmt::Display) -> ClusterError {
    ClusterError::Internal { why: error.to_string() }
}

pub(crate) fn no_quorum(error: ReadError) -> ClusterError {
    ClusterError::NoQuorum { why: Text::of(&error) }
}

pub(crate) fn console_error(error: ConsoleError) -> ClusterError {
    match error {
        ConsoleError::NotHere { .. } | ConsoleError::NotRunning { .. } => {
            ClusterError::NotFound { why: Text::of(&error) }
        }
        ConsoleError::NoScreen { .. } => ClusterError::refused(Text::of(&error)),
        ConsoleError::TooManyViewers { .. } => ClusterError::Overloaded,
        ConsoleError::Failed { .. } => internal(error),
    }
}

/// Converts the error of opening a VM's screen. A node answers "forbidden" when the VM has no screen.
pub(crate) fn screen_error(node: NodeId, error: MeshError) -> ClusterError {
    match error {
        MeshError::Refused { refusal, .. } if refusal.kind == RefusalKind::Forbidden => {
            ClusterError::refused(refusal.why)
        }
        other => unreachable(node, other),
    }
}

pub(crate) fn refused(refusal: Refusal) -> ClusterError {
    match refusal.kind {
        RefusalKind::Busy => ClusterError::Overloaded,
        RefusalKind::NotFound | RefusalKind::NotHere => ClusterError::NotFound { why: refusal.why.into() },
        RefusalKind::Invalid | RefusalKind::Forbidden | RefusalKind::Failed => internal(refusal.why),
    }
}

pub(crate) fn unreachable(node: NodeId, error: MeshError) -> ClusterError {
    match error {
        MeshError::Refused { refusal, .. } => refused(refusal),
        MeshError::Busy { .. } => ClusterError::Overloaded,
        other => ClusterError::NodeUnreachable { node, why: Text::of(&other) },
    }
}

#[cfg(test)]
mod tests {
    use std::io;

    use super::*;

    #[test]
    fn a_replica_that_cannot_be_read_is_no_failed_upload() {
        let (volume, node) = (ResourceId::from_u128(7), "n1".parse().expect("a name"));
        let error = ReplicaReadError { volume, node, cause: io::Error::other("a block is damaged") };
        let error = not_taken(TakeError::Broken(io::Error::other(error)));
        let ClusterError::Refused { why } = error else { panic!("{error:?}") };
        assert!(why.ends_with(&format!("scpctl volume check {volume}")) && !why.contains("upload"), "{why}");
    }
}
