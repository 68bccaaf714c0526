//! The running replica that a conversion reads, in either format. It is exported read-only, and tracks changes in rounds.

use std::{fs, io};

use scp_model::ResourceId;
use serde_json::json;
use tokio::net::UnixStream;

use super::{convert::EXPORT, is_serving, request};
use crate::{
    copy::{NODE, end_exports},
    core::Blocks,
    daemon::control::Request,
    nbd::{client, map},
    paths::Paths,
    qmp::Monitor,
};

pub(super) struct Source<'a> {
    paths: &'a Paths,
    volume: ResourceId,
    /// Contents of the source's pid file. The process must stay the same, because another one would not know
    /// which blocks have changed.
    process: Vec<u8>,
    /// The number of conversion rounds started. Each round after the first copies what changed during the previous one.
    rounds: u64,
    /// Selects the blocks for the conversion's initial full copy.
    pub(super) first_round: map::Selection<'static>,
}

fn bitmap_name(round: u64) -> String {
    format!("{EXPORT}-{round}")
}

impl<'a> Source<'a> {
    pub(super) fn new(paths: &'a Paths, volume: ResourceId) -> io::Result<Self> {
        Ok(Self {
            paths,
            volume,
            process: fs::read(paths.running(volume).join("copy.pid"))?,
            rounds: 0,
            first_round: map::Selection::Own,
        })
    }

    pub(super) fn is_in_first_round(&self) -> bool {
        self.rounds == 1
    }

    /// Fails if the replica's process has been restarted. The caller holds the replica's lock.
    pub(super) fn verify(&self) -> io::Result<()> {
        let is_same = Self::new(self.paths, self.volume)?.process == self.process;
        if is_same { Ok(()) } else { Err(io::Error::other("the replica's process was restarted")) }
    }

    /// Starts the next conversion round with a new set of changed blocks, without missing a write in between.
    /// The caller holds the replica's lock.
    pub(super) async fn next_round(&mut self) -> io::Result<()> {
        self.verify()?;
        let round = self.rounds;
        self.rounds += 1;
        if is_serving(self.paths, self.volume) {
            return request(self.paths, self.volume, Request::NextRound).await;
        }

        let mut monitor = Monitor::open(&self.paths.copy_monitor(self.volume)).await?;
        let named = |round: u64| json!({ "node": NODE, "name": bitmap_name(round) });
        end_exports(&mut monitor, EXPORT).await?;
        monitor.order("block-dirty-bitmap-add", named(round)).await?;

        let ended = round.checked_sub(1);
        if let Some(ended) = ended {
            monitor.order("block-dirty-bitmap-disable", named(ended)).await?;
        }
        if let Some(copied) = round.checked_sub(2) {
            monitor.order("block-dirty-bitmap-remove", named(copied)).await?;
        }

        let export = json!({
            "type": "nbd", "id": EXPORT, "node-name": NODE, "name": EXPORT, "writable": false, "allocation-depth": true,
            "bitmaps": ended.map(bitmap_name).into_iter().collect::<Vec<_>>(),
        });
        monitor.order("block-export-add", export).await.map(drop)
    }

    /// The blocks to copy: [`Self::first_round`] in the first round, and then what changed during the
    /// previous round.
    pub(super) async fn blocks(&self) -> io::Result<Blocks> {
        let mut stream = UnixStream::connect(self.paths.copy_socket(self.volume)).await?;

        // Rounds are numbered from 0, so the current one is `rounds - 1`.
        let previous_round = self.rounds.checked_sub(2);
        let context = previous_round.map(|round| format!("qemu:dirty-bitmap:{}", bitmap_name(round)));
        let selection = context.as_deref().map_or(self.first_round, map::Selection::Changed);
        map::blocks(&mut stream, EXPORT, selection).await
    }

    /// A connection for [`map::read`], and the replica's size.
    pub(super) async fn connect(&self) -> io::Result<(UnixStream, u64)> {
        let mut stream = UnixStream::connect(self.paths.copy_socket(self.volume)).await?;
        let size = client::open_structured(&mut stream, EXPORT).await?;
        Ok((stream, size))
    }
}

/// Removes what any conversion has left in the replica's process. The caller holds the replica's lock.
pub(super) async fn stop_tracking(paths: &Paths, volume: ResourceId) -> io::Result<()> {
    if is_serving(paths, volume) {
        return request(paths, volume, Request::StopTracking).await;
    }

    let mut monitor = Monitor::open(&paths.copy_monitor(volume)).await?;
    end_exports(&mut monitor, EXPORT).await?;

    let nodes = monitor.order("query-named-block-nodes", json!({ "flat": true })).await?;
    let own = nodes.as_array().into_iter().flatten().filter(|node| node["node-name"] == NODE);
    let names: Vec<_> = own
        .filter_map(|node| node["dirty-bitmaps"].as_array())
        .flatten()
        .map(|bitmap| &bitmap["name"])
        .collect();
    for name in names {
        monitor.order("block-dirty-bitmap-remove", json!({ "node": NODE, "name": name })).await?;
    }

    Ok(())
}
