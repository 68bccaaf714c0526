//! Members store each other's sequence numbers (see `member::sequence`), so that a restored one learns how far it had been.
//!
//! ```text
//!   member ──"sequence DATABASE NODE NUMBER"──▶ gateway of another member ──▶ stores the highest number, and returns it
//! ```
//! This does not go through Raft, because every Raft entry stays in the audit log.

use std::{
    collections::BTreeMap,
    fs, io,
    path::{Path, PathBuf},
    sync::Mutex,
    time::Duration,
};

use futures::future::join_all;
use scp_host::file::replace;
use scp_model::{NodeId, ResourceId, database::endpoint::NodeAddress};
use tokio::io::{AsyncReadExt, AsyncWriteExt};

use crate::reach::Way;

const ANSWER_TIMEOUT: Duration = Duration::from_secs(2);

/// The other members of a database, which act as witnesses: they store this member's sequence number.
#[derive(Clone)]
pub(crate) struct Witnesses {
    pub(crate) way: Way,
    pub(crate) database: ResourceId,
    pub(crate) places: Vec<NodeAddress>,
}

impl Witnesses {
    /// Sends this member's sequence number to all witnesses. Returns the highest number that each has stored
    /// for it, or `None` for a witness that does not respond.
    pub(crate) async fn exchange(&self, number: u64) -> Vec<(NodeId, Option<u64>)> {
        let exchanges = self.places.iter().map(|place| async move {
            let answer =
                scp_host::patience::timeout(ANSWER_TIMEOUT, self.exchange_with(*place, number)).await;
            (place.node, answer.ok().and_then(Result::ok))
        });
        join_all(exchanges.collect::<Vec<_>>()).await
    }

    async fn exchange_with(&self, place: NodeAddress, number: u64) -> io::Result<u64> {
        let request = format!("sequence {} {} {number}", self.database, self.way.me);
        let mut stream = self.way.ask(place, &request).await?;
        let stored = stream.read_u64().await?;

        // The gateway logs a warning for a connection that is not closed from both ends.
        stream.shutdown().await?;
        stream.read_to_end(&mut Vec::new()).await?;
        Ok(stored)
    }
}

/// Stores another member's sequence number on this node. `database` is this node's directory for the
/// database; if it does not exist, nothing is stored.
pub(crate) async fn record(database: PathBuf, member: NodeId, number: u64) -> io::Result<u64> {
    tokio::task::spawn_blocking(move || store(&database, member, number)).await?
}

/// Stores a member's sequence number. While a write is in progress, later requests only raise the number to
/// write next, so that they do not queue behind a slow disk.
fn store(database: &Path, member: NodeId, number: u64) -> io::Result<u64> {
    static WRITING: Mutex<BTreeMap<PathBuf, u64>> = Mutex::new(BTreeMap::new());

    let lock = || scp_host::lock(&WRITING);
    let file = database.join(format!("sequence-of-{member}"));
    let mut writing = lock();
    if let Some(next) = writing.get_mut(&file) {
        *next = number.max(*next);
        return Ok(*next);
    }

    let mut stored = fs::read_to_string(&file).ok().and_then(|text| text.parse().ok()).unwrap_or(0);
    let mut next = number.max(stored);
    while next > stored && database.exists() {
        writing.insert(file.clone(), next);
        drop(writing);
        let written = replace(&file, next.to_string().as_bytes());
        writing = lock();
        stored = next;
        next = writing.remove(&file).unwrap_or(next);
        written?;
    }

    Ok(next)
}
