//! Seeds a new Raft group with the state of another group.

use std::{collections::BTreeSet, sync::Arc};

use openraft::storage::RaftLogStorage;

use crate::{
    config::Config,
    disk::Disk,
    error::StartError,
    log::{
        Log,
        record::{Members, PlacedMembers, Position},
    },
    machine::MachineSnapshot,
    raft::check_identity,
    snapshot::Snapshots,
    types::SnapshotMeta,
};

/// Prepares an empty directory so that a node that [starts](crate::Raft::start) on it leads a group of only
/// itself, whose machine has `state` and whose next entry comes after `index`. A partly prepared directory is
/// useless: start again with an empty one.
pub async fn seed(
    config: &Config,
    disk: Arc<dyn Disk>,
    index: u64,
    state: Box<dyn MachineSnapshot>,
) -> Result<(), StartError> {
    let node = config.node;
    let failed = |error: std::io::Error| StartError::Core(error.to_string());
    check_identity(&*disk, node)?;

    let at = Position { term: 1, leader: node, index };
    let all = BTreeSet::from([node]);
    let members = PlacedMembers { at: Some(at), members: Members { voters: vec![all.clone()], all } };
    let meta = SnapshotMeta { last_log_id: Some(at.into()), last_membership: members.into() };
    Snapshots::open(disk.clone())?.save(&meta, &*state).map_err(failed)?;

    let (mut log, _) = Log::open(disk, config.segment_bytes, None)?;
    log.purge(at.into()).await.map_err(failed)?;
    log.go_on_alone(node).await.map_err(failed)?;
    log.close().await;
    Ok(())
}
