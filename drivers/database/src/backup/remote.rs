//! The vaults of all nodes, as a member of a database reaches them.

use std::{
    collections::{BTreeMap, BTreeSet},
    io,
    path::{Path, PathBuf},
    process::Stdio,
    sync::Arc,
};

use scp_model::{
    Digest, NodeId, ResourceId, Timestamp,
    database::{ASIDE_MAX, Aside},
    endpoint::Place,
};
use sha2::{Digest as _, Sha256};
use tokio::{
    io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt},
    process::Command,
    sync::{Mutex, watch},
};

use super::{sealed, vault};
use crate::reach::{Stream, Way};

/// So many servers keep each backup.
const HOLDERS: usize = 2;

/// How names begin of what a former primary had alone.
pub(super) const ASIDE: &str = "aside-";

/// Who may keep backups.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct BackupNodes {
    /// All nodes that are up.
    pub(crate) up: Vec<Place>,
    /// Those that may not have a database's.
    pub(crate) barred: BTreeMap<ResourceId, BTreeSet<NodeId>>,
}

impl BackupNodes {
    fn is_barred(&self, id: ResourceId, node: NodeId) -> bool {
        self.barred.get(&id).is_some_and(|barred| barred.contains(&node))
    }
}

#[derive(Clone)]
pub(crate) struct Vaults {
    pub(crate) way: Way,
    /// That of this node.
    pub(crate) vault: PathBuf,
    pub(crate) nodes: watch::Receiver<Arc<BackupNodes>>,
    /// Held while a backup is restored on trial here.
    pub(crate) trials: Arc<Mutex<()>>,
}

/// Names that a node keeps of a database, and where that is.
#[derive(Debug, Clone)]
pub(super) struct Kept {
    pub(super) place: Place,
    pub(super) names: BTreeSet<String>,
}

/// When a backup was made, by its name.
pub(super) fn made_at(name: &str) -> Timestamp {
    let ms = name.split('-').nth(1).and_then(|ms| ms.parse().ok());
    Timestamp(ms.unwrap_or_default())
}

/// The number that a backup reaches to, by its name: see [`Log`](crate::engine::Log).
pub(super) fn reaches(name: &str) -> u64 {
    name.split('-').nth(2).and_then(|number| number.parse().ok()).unwrap_or_default()
}

impl Kept {
    /// Backups of everything, the oldest first.
    pub(super) fn fulls(&self) -> impl DoubleEndedIterator<Item = &str> {
        self.names.iter().map(String::as_str).filter(|name| name.starts_with("full-"))
    }

    /// When one of them was restored on trial last.
    pub(super) fn checked_at(&self) -> Timestamp {
        let marks = self.names.iter().filter(|name| name.starts_with("good-"));
        marks.map(|name| made_at(name)).max().unwrap_or_default()
    }

    /// When a backup of everything was complete: it has what was written until then.
    pub(super) fn done_at(&self, full: &str) -> Option<Timestamp> {
        let mut marks = self.names.iter().filter(|name| name.starts_with("done-"));
        marks.find(|name| reaches(name) == made_at(full).0).map(|name| made_at(name))
    }

    /// What was set aside last, the oldest first. Each may have several files.
    pub(super) fn aside(&self) -> Vec<Aside> {
        let names = self.names.iter().filter(|name| name.starts_with(ASIDE));
        let mut all: Vec<Aside> =
            names.map(|name| Aside { at: made_at(name), transactions: reaches(name) }).collect();
        all.dedup();
        all.split_off(all.len().saturating_sub(ASIDE_MAX))
    }

    /// What was set aside at a time, with the names of its files.
    pub(super) fn aside_at(&self, at: Timestamp) -> impl Iterator<Item = (&str, &str)> {
        let names = self.names.iter().filter(move |name| name.starts_with(ASIDE) && made_at(name) == at);
        names.filter_map(|name| Some((name.as_str(), name.splitn(4, '-').nth(3)?)))
    }

    /// Logs with the names of their files, the oldest first.
    pub(super) fn logs(&self) -> impl DoubleEndedIterator<Item = (&str, &str)> {
        let log = |name: &'_ String| name.starts_with("log-");
        self.names
            .iter()
            .filter(move |name| log(name))
            .filter_map(|name| Some((name.as_str(), name.splitn(4, '-').nth(3)?)))
    }
}

impl Vaults {
    /// Who keeps the backups: servers without a member first, as what befalls a member's server befalls its disk.
    fn holders(&self, id: ResourceId, members: &BTreeMap<NodeId, bool>) -> Vec<Place> {
        let known = self.nodes.borrow().clone();
        let mut nodes = known.up.clone();
        nodes.retain(|place| !known.is_barred(id, place.node));
        nodes.sort_by_key(|place| {
            let draw =
                Sha256::new().chain_update(id.to_string()).chain_update(place.node.to_string()).finalize();
            // With one server alone it keeps them itself: they help against mistakes.
            let role = members.get(&place.node).map_or(0, |is_primary| 1 + u8::from(*is_primary));
            (role, draw)
        });
        nodes.truncate(HOLDERS);
        nodes
    }

    async fn ask(&self, place: Place, id: ResourceId, words: &[&str]) -> io::Result<Box<dyn Stream>> {
        if place.node == self.way.me {
            return Ok(Box::new(vault::open(&self.vault, id, words)?));
        }
        self.way.ask(place, &format!("vault {id} {}", words.join(" "))).await
    }

    async fn list(&self, place: Place, id: ResourceId) -> io::Result<Kept> {
        let mut text = String::new();
        self.ask(place, id, &["list"]).await?.read_to_string(&mut text).await?;
        // The empty line at the end says that this was all.
        let list = text.strip_suffix("\n\n").or_else(|| text.strip_suffix('\n').filter(|it| it.is_empty()));
        let list = list.ok_or_else(|| io::Error::from(io::ErrorKind::UnexpectedEof))?;
        Ok(Kept { place, names: list.lines().map(str::to_owned).collect() })
    }

    /// What those keep who are to; an error if none of them answers.
    pub(super) async fn kept(
        &self,
        id: ResourceId,
        members: &BTreeMap<NodeId, bool>,
    ) -> io::Result<Vec<Kept>> {
        let (mut kept, mut trouble) = (Vec::new(), None);
        for place in self.holders(id, members) {
            match self.list(place, id).await {
                Ok(list) => kept.push(list),
                Err(error) => trouble = Some(error),
            }
        }
        match (kept.is_empty(), trouble) {
            (true, trouble) => Err(trouble.unwrap_or_else(|| io::Error::other("no server is up"))),
            (false, _) => Ok(kept),
        }
    }

    /// What those still keep who may not have it any more.
    pub(super) async fn barred(&self, id: ResourceId) -> io::Result<Vec<Kept>> {
        let nodes = self.nodes.borrow().clone();
        let mut kept = Vec::new();
        for place in nodes.up.iter().filter(|place| nodes.is_barred(id, place.node)) {
            kept.push(self.list(*place, id).await?);
        }
        kept.retain(|kept| !kept.names.is_empty());
        Ok(kept)
    }

    /// What any node keeps.
    pub(super) async fn found(&self, id: ResourceId) -> Vec<Kept> {
        let nodes = self.nodes.borrow().clone();
        let mut found = Vec::new();
        for place in &nodes.up {
            match self.list(*place, id).await {
                Ok(kept) => found.push(kept),
                Err(error) => tracing::warn!(node = %place.node, %error, "a server's backups are not seen"),
            }
        }
        found
    }

    pub(super) async fn put(
        &self,
        (place, id): (Place, ResourceId),
        (secret, name): (&Digest, &str),
        (from, ended): (&mut (impl AsyncRead + Unpin), impl Future<Output = io::Result<()>>),
    ) -> io::Result<()> {
        let mut to = self.ask(place, id, &["put", name]).await?;
        sealed::seal((secret, name), from, &mut to, ended).await?;
        is_kept(to).await
    }

    /// Keeps a file, compressed.
    pub(super) async fn put_log(
        &self,
        to: (Place, ResourceId),
        name: (&Digest, &str),
        path: &Path,
    ) -> io::Result<()> {
        let mut zstd = Command::new("zstd");
        zstd.args(["-qc", "--"]).arg(path).stdout(Stdio::piped()).stdin(Stdio::null()).kill_on_drop(true);
        let mut zstd = zstd.spawn()?;
        let mut from = zstd.stdout.take().ok_or_else(|| io::Error::other("zstd writes nothing"))?;
        let ended = async {
            if zstd.wait().await?.success() { Ok(()) } else { Err(io::Error::other("zstd failed")) }
        };
        self.put(to, name, (&mut from, ended)).await
    }

    pub(super) async fn get(
        &self,
        (place, id): (Place, ResourceId),
        (secret, name): (&Digest, &str),
        to: &mut (impl AsyncWrite + Unpin),
    ) -> io::Result<()> {
        let mut from = self.ask(place, id, &["get", name]).await?;
        sealed::open((secret, name), &mut from, to).await
    }

    /// Has another node keep it, too.
    pub(super) async fn repeat(
        &self,
        id: ResourceId,
        name: &str,
        (from, to): (Place, Place),
    ) -> io::Result<()> {
        let mut from = self.ask(from, id, &["get", name]).await?;
        let mut to = self.ask(to, id, &["put", name]).await?;
        tokio::io::copy(&mut from, &mut to).await?;
        to.flush().await?;
        is_kept(to).await
    }

    pub(super) async fn remove(&self, place: Place, id: ResourceId, name: &str) -> io::Result<()> {
        self.ask(place, id, &["remove", name]).await.map(drop)
    }
}

async fn is_kept(mut by: Box<dyn Stream>) -> io::Result<()> {
    let mut answer = String::new();
    by.read_to_string(&mut answer).await?;
    if answer == "kept\n" { Ok(()) } else { Err(io::Error::other("a backup was not kept")) }
}
