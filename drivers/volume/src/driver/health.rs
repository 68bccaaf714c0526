//! Probes the gateway, the heads and the storage daemons with real requests, and kills those that hang. They are then
//! replaced like processes that crashed.

use std::{io, path::PathBuf};

use futures::future::join_all;
use scp_host::{
    process,
    supervisor::Supervised,
    watchdog::{HEALTHY_PROBE_INTERVAL, PROBE_INTERVAL, Watchdog},
};
use scp_model::ResourceId;
use tokio::{io::AsyncWriteExt, net::UnixStream, time::timeout};

use super::Volumes;
use crate::{
    gate,
    head::{Traffic, orders},
    nbd::client,
    paths::volumes_in,
};

#[derive(Debug, Clone, Copy)]
enum Process {
    Gateway,
    Head(ResourceId),
    StorageDaemon(ResourceId),
}

impl Volumes {
    /// Probes the processes that are due. To be called once in each [`PROBE_INTERVAL`].
    pub async fn kill_hung(&self, watchdog: &mut Watchdog) {
        let volumes = volumes_in(&self.paths().run).unwrap_or_default().into_iter();
        let processes = volumes.flat_map(|volume| [Process::Head(volume), Process::StorageDaemon(volume)]);
        let mut due: Vec<Process> = processes.chain([Process::Gateway]).collect();

        // Subtract half an interval, so that a call that comes slightly early does not postpone the next probe of all processes.
        if !watchdog.start_round(HEALTHY_PROBE_INTERVAL - PROBE_INTERVAL / 2) {
            due.retain(|process| watchdog.suspects(&self.pid_file(*process)));
        }

        let probes = due.into_iter().map(async |process| {
            let is_running = process::find(&self.pid_file(process)).is_some();
            (process, is_running && matches!(timeout(PROBE_INTERVAL, self.ping(process)).await, Ok(Ok(()))))
        });

        for (process, has_answered) in join_all(probes).await {
            if Supervised::at(self.pid_file(process)).kill_if_hung(watchdog, has_answered) {
                tracing::warn!(?process, "a volume process does not answer; it is killed and replaced");
            }
        }
    }

    /// Reads and flushes through the head on this node. Also fails while the guest's requests wait or its writes are refused: with
    /// [`io::ErrorKind::StorageFull`] if a disk is full. It may be cancelled.
    pub async fn probe(&self, volume: ResourceId) -> io::Result<()> {
        orders::probe(&self.paths().head_socket(volume)).await
    }

    /// What the guest of a head on this node has read and written.
    pub async fn traffic(&self, volume: ResourceId) -> io::Result<Traffic> {
        orders::traffic(&self.paths().head_socket(volume)).await
    }

    fn pid_file(&self, process: Process) -> PathBuf {
        match process {
            Process::Gateway => self.paths().run.join("gate.pid"),
            Process::Head(volume) => self.head_pid(volume),
            Process::StorageDaemon(volume) => self.paths().running(volume).join("copy.pid"),
        }
    }

    /// Pings a process. The answer comes from the same event loop that moves the guest's data.
    async fn ping(&self, process: Process) -> io::Result<()> {
        match process {
            Process::Gateway => {
                let mut stream = UnixStream::connect(self.paths().gate_socket()).await?;
                stream.write_all(b"ping\n").await?;
                gate::answer(&mut stream).await
            }
            Process::Head(volume) => orders::ask(&self.paths().head_socket(volume)).await.map(drop),
            // Avoid QMP: the monitor serves one client at a time, in a thread of its own.
            Process::StorageDaemon(volume) => {
                client::probe(&mut UnixStream::connect(self.paths().copy_socket(volume)).await?).await
            }
        }
    }
}
