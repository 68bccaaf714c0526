//! A database member's client for the backup stores of all nodes.

use std::{
    collections::{BTreeMap, BTreeSet},
    io,
    path::{Path, PathBuf},
    process::Stdio,
    sync::Arc,
    time::Duration,
};

use futures::future::{join_all, try_join_all};
use scp_host::program::{self, Limit};
use scp_model::{
    Digest, NodeId, ResourceId, Timestamp,
    database::{endpoint::NodeAddress, upgrade::Period},
};
use sha2::{Digest as _, Sha256};
use tokio::{
    io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt},
    process::Command,
    sync::{Mutex, watch},
    time::timeout,
};

use super::{backup_store, catalog::Catalog, keep::now, request_archive, sealed};
use crate::paced::Paced;
use crate::reach::{Stream, Way};
use crate::secrets::BackupKeys;

/// Number of servers that store each backup.
const HOLDERS: usize = 2;
/// A server that takes longer to list its files counts as down.
const LISTED_WITHIN: Duration = Duration::from_secs(30);
/// Timeout for optional requests, whose failure only causes a delay.
const HINTED_WITHIN: Duration = Duration::from_secs(5);

/// The nodes that may store backups.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct BackupNodes {
    /// All nodes that are up.
    pub(crate) up: Vec<NodeAddress>,
    /// For each database, the nodes that may not store its backups.
    pub(crate) barred: BTreeMap<ResourceId, BTreeSet<NodeId>>,
}

impl BackupNodes {
    fn is_barred(&self, id: ResourceId, node: NodeId) -> bool {
        self.barred.get(&id).is_some_and(|barred| barred.contains(&node))
    }
}

#[derive(Clone)]
pub(crate) struct BackupStores {
    pub(crate) way: Way,
    /// The directory in which this node stores database backups.
    pub(crate) local_dir: PathBuf,
    pub(crate) nodes: watch::Receiver<Arc<BackupNodes>>,
    /// Held while a test restore runs on this node.
    pub(crate) test_restores: Arc<Mutex<()>>,
    /// Whether reads of backup files are throttled by the server's budget for background I/O.
    pub(crate) is_paced: bool,
}

/// The names of the files that a node stores for a database, with the node's address.
#[derive(Debug, Clone)]
pub(super) struct Kept {
    pub(super) place: NodeAddress,
    pub(super) names: BTreeSet<String>,
}

/// The union of what these servers store.
pub(super) fn union<'a>(servers: impl IntoIterator<Item = &'a Kept>) -> Catalog {
    Catalog { names: servers.into_iter().flat_map(|server| server.names.iter().cloned()).collect() }
}

impl BackupStores {
    /// Chooses the servers that store a database's backups. Servers without a member of it are preferred, so
    /// that one failure does not affect both a member and the backups.
    fn holders(&self, id: ResourceId, members: &BTreeMap<NodeId, bool>) -> Vec<NodeAddress> {
        let known = self.nodes.borrow().clone();
        let mut nodes = known.up.clone();
        nodes.retain(|place| !known.is_barred(id, place.node));
        nodes.sort_by_key(|place| {
            let draw =
                Sha256::new().chain_update(id.to_string()).chain_update(place.node.to_string()).finalize();
            // Rank the primary's server last, but do not exclude it: in a city with one server, local backups
            // still protect against mistakes.
            let is_member = members.contains_key(&place.node);
            let is_primary = members.get(&place.node) == Some(&true);
            (is_member, is_primary, draw)
        });
        nodes.truncate(HOLDERS);
        nodes
    }

    async fn ask(&self, place: NodeAddress, id: ResourceId, words: &[&str]) -> io::Result<Box<dyn Stream>> {
        if place.node == self.way.me {
            return Ok(Box::new(backup_store::open(&self.local_dir, id, words).await?));
        }
        self.way.ask(place, &format!("vault {id} {}", words.join(" "))).await
    }

    async fn list(&self, place: NodeAddress, id: ResourceId) -> io::Result<Kept> {
        Ok(Kept { place, names: self.lines(place, id, "list").await? })
    }

    async fn lines(&self, place: NodeAddress, id: ResourceId, request: &str) -> io::Result<BTreeSet<String>> {
        let mut text = String::new();
        let read = async { self.ask(place, id, &[request]).await?.read_to_string(&mut text).await };
        tokio::select! {
            read = timeout(LISTED_WITHIN, read) => { read??; }
            () = self.until_down(place.node) => return Err(io::ErrorKind::HostUnreachable.into()),
        }

        // The empty line at the end marks the list as complete.
        let list =
            text.strip_suffix("\n\n").or_else(|| text.strip_suffix('\n').filter(|rest| rest.is_empty()));
        let list = list.ok_or_else(|| io::Error::from(io::ErrorKind::UnexpectedEof))?;
        Ok(list.lines().map(str::to_owned).collect())
    }

    /// Returns when a node is declared down. A server without power closes no connection, so a request would wait for its timeout.
    async fn until_down(&self, node: NodeId) {
        let mut nodes = self.nodes.clone();
        let is_down = nodes.wait_for(|nodes| nodes.up.iter().all(|place| place.node != node)).await.is_ok();
        if !is_down {
            std::future::pending::<()>().await;
        }
    }

    /// The files of each node that answers, with the sizes of their plain text. Uploads in progress are included.
    pub(super) async fn sizes(&self, id: ResourceId) -> Vec<(NodeAddress, Vec<(String, u64)>)> {
        let up = self.nodes.borrow().up.clone();
        join_all(up.into_iter().map(|place| self.sizes_at(place, id))).await
    }

    async fn sizes_at(&self, place: NodeAddress, id: ResourceId) -> (NodeAddress, Vec<(String, u64)>) {
        let lines = self.lines(place, id, "sizes").await.unwrap_or_else(|error| {
            tracing::warn!(node = %place.node, %error, "a server's backups are not seen");
            BTreeSet::new()
        });

        let files = lines.iter().filter_map(|line| {
            let (name, bytes) = line.split_once(' ')?;
            Some((name.to_owned(), bytes.parse::<u64>().ok()?))
        });
        (place, files.collect())
    }

    /// Makes the primary archive its log now, on whichever node it is. If the request is lost, it does so
    /// within a minute.
    pub(super) async fn request_archive(&self, id: ResourceId) {
        let _ = request_archive(&self.way.run, id);
        let mut others = self.nodes.borrow().up.clone();
        let request = format!("archive {id}");
        others.retain(|place| place.node != self.way.me);
        let requests = join_all(others.into_iter().map(|place| self.way.ask(place, &request)));
        let _ = timeout(HINTED_WITHIN, requests).await;
    }

    /// Announces the size of upcoming files, so that the backup server can choose a disk for them. Release
    /// 0.3 refuses the request.
    pub(super) async fn announce_size(&self, place: NodeAddress, id: ResourceId, bytes: u64) {
        let bytes = bytes.to_string();
        let _ = timeout(HINTED_WITHIN, self.ask(place, id, &["expect", bytes.as_str()])).await;
    }

    /// The total size of the database's backups on whichever of these servers stores the most. Servers of
    /// release 0.2 do not report it.
    pub(super) async fn size_bytes(&self, id: ResourceId, holders: &[Kept]) -> u64 {
        let mut most = 0;
        for holder in holders {
            let mut text = String::new();
            let read = async { self.ask(holder.place, id, &["size"]).await?.read_to_string(&mut text).await };
            if let Ok(Ok(_)) = timeout(LISTED_WITHIN, read).await {
                most = text.parse().unwrap_or(0).max(most);
            }
        }
        most
    }

    /// Lists the backup files on the servers chosen to store them; fails if none of them responds.
    pub(super) async fn kept(
        &self,
        id: ResourceId,
        members: &BTreeMap<NodeId, bool>,
    ) -> io::Result<Vec<Kept>> {
        let mut kept = Vec::new();
        let mut last_error = None;
        for place in self.holders(id, members) {
            match self.list(place, id).await {
                Ok(list) => kept.push(list),
                Err(error) => last_error = Some(error),
            }
        }

        if kept.is_empty() {
            return Err(last_error.unwrap_or_else(|| io::Error::other("no server is up")));
        }
        Ok(kept)
    }

    /// Lists the backups that remain on nodes that may no longer store them.
    pub(super) async fn barred(&self, id: ResourceId) -> io::Result<Vec<Kept>> {
        let nodes = self.nodes.borrow().clone();
        let mut kept = Vec::new();
        for place in nodes.up.iter().filter(|place| nodes.is_barred(id, place.node)) {
            kept.push(self.list(*place, id).await?);
        }
        kept.retain(|kept| !kept.names.is_empty());
        Ok(kept)
    }

    /// Lists the backups on all nodes.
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

    /// The names of the files on all nodes that are up; `None` unless each of them answers.
    pub(super) async fn complete_catalog(&self, id: ResourceId) -> Option<Catalog> {
        let up = self.nodes.borrow().up.clone();
        let listed = try_join_all(up.into_iter().map(|place| self.list(place, id)));
        Some(union(&timeout(HINTED_WITHIN, listed).await.ok()?.ok()?))
    }

    /// Counts the unexpired files of a node that no other responding node has.
    pub(crate) async fn count_only_on(
        &self,
        node: NodeId,
        id: ResourceId,
        current: Period,
        kept: &BTreeMap<Timestamp, Period>,
    ) -> io::Result<usize> {
        let mut others = self.nodes.borrow().up.clone();
        let index =
            others.iter().position(|other| other.node == node).ok_or(io::ErrorKind::HostUnreachable)?;

        // List the files of the node in question first, so that a file that is being uploaded has time to
        // reach the other backup server.
        let own = timeout(HINTED_WITHIN, self.list(others.remove(index), id)).await??;
        let listed =
            join_all(others.into_iter().map(|other| timeout(HINTED_WITHIN, self.list(other, id)))).await;
        // Skip the servers that timed out or failed.
        let elsewhere = union(listed.iter().flatten().flatten());
        Ok(elsewhere.count_lacking(own.names, now(), current, kept))
    }

    pub(super) async fn put(
        &self,
        place: NodeAddress,
        id: ResourceId,
        keys: BackupKeys,
        name: &str,
        from: &mut (impl AsyncRead + Unpin),
        ended: impl Future<Output = io::Result<()>>,
    ) -> io::Result<()> {
        let mut to = self.ask(place, id, &["put", name]).await?;
        let sent = sealed::seal(&keys.current, name, from, &mut to, ended).await;
        confirm_upload(to, sent.map(drop)).await
    }

    /// Stores a file, compressed.
    pub(super) async fn put_log(
        &self,
        place: NodeAddress,
        id: ResourceId,
        keys: BackupKeys,
        name: &str,
        path: &Path,
    ) -> io::Result<()> {
        let mut to = self.ask(place, id, &["put", name]).await?;
        let zstd = Command::from(scp_host::priority::background("zstd"));
        let sent = seal_log(zstd, keys, name, path, &mut to).await;
        confirm_upload(to, sent).await
    }

    /// Stores a file that is encrypted already.
    pub(super) async fn put_sealed(
        &self,
        place: NodeAddress,
        id: ResourceId,
        name: &str,
        from: &mut (impl AsyncRead + Unpin),
    ) -> io::Result<()> {
        let mut to = self.ask(place, id, &["put", name]).await?;
        let sent = async {
            tokio::io::copy(from, &mut to).await?;
            to.flush().await
        };
        let sent = sent.await;
        confirm_upload(to, sent).await
    }

    pub(super) async fn get(
        &self,
        place: NodeAddress,
        id: ResourceId,
        keys: BackupKeys,
        name: &str,
        to: &mut (impl AsyncWrite + Unpin),
    ) -> io::Result<()> {
        let mut from = self.ask(place, id, &["get", name]).await?;
        let secrets: Vec<Digest> = [keys.current].into_iter().chain(keys.other).collect();
        if self.is_paced {
            return sealed::open_with_any(&secrets, name, &mut Paced::new(from), to).await;
        }
        sealed::open_with_any(&secrets, name, &mut from, to).await
    }

    /// Copies a backup file from one node to another.
    pub(super) async fn repeat(
        &self,
        id: ResourceId,
        name: &str,
        from: NodeAddress,
        to: NodeAddress,
    ) -> io::Result<()> {
        let mut from = Paced::new(self.ask(from, id, &["get", name]).await?);
        self.put_sealed(to, id, name, &mut from).await
    }

    pub(super) async fn remove(&self, place: NodeAddress, id: ResourceId, name: &str) -> io::Result<()> {
        self.ask(place, id, &["remove", name]).await.map(drop)
    }
}

/// Compresses a log and encrypts it, as a backup store stores it under `name`.
pub(super) async fn seal_log(
    mut zstd: Command,
    keys: BackupKeys,
    name: &str,
    path: &Path,
    to: &mut (impl AsyncWrite + Unpin),
) -> io::Result<()> {
    zstd.args(["-qc", "--"]).arg(path).stdout(Stdio::piped()).stdin(Stdio::null()).kill_on_drop(true);
    let mut zstd = zstd.spawn()?;
    let mut from = zstd.stdout.take().ok_or_else(|| io::Error::other("zstd writes nothing"))?;

    // Wait for zstd in a separate task, because `ended` is polled only after all of zstd's output has
    // been read. If the upload fails, the closed pipe ends zstd.
    let exit = tokio::spawn(program::wait(zstd, Limit::PROGRESS));
    let ended =
        async { if exit.await??.status.success() { Ok(()) } else { Err(io::Error::other("zstd failed")) } };
    sealed::seal(&keys.current, name, &mut from, to, ended).await.map(drop)
}

/// Waits for the server to confirm an upload, whose sending ended with `sent`.
async fn confirm_upload(mut server: Box<dyn Stream>, sent: io::Result<()>) -> io::Result<()> {
    let is_closed = |error: &io::Error| {
        matches!(error.kind(), io::ErrorKind::BrokenPipe | io::ErrorKind::ConnectionReset)
    };

    let mut answer = String::new();
    let answered = match sent {
        Ok(()) => server.read_to_string(&mut answer).await.map(drop),
        Err(error) => Err(error),
    };
    match answered {
        Ok(()) if answer == "kept\n" => Ok(()),
        Err(error) if !is_closed(&error) => Err(error),
        Ok(()) | Err(_) => Err(io::Error::other("a server stopped taking a file; is its disk nearly full?")),
    }
}
