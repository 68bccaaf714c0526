//! Moves new lines from the spools and the engines' logs into this node's open segments.

use std::{
    collections::{BTreeSet, VecDeque},
    fs::File,
    io,
    os::unix::fs::{FileExt, OpenOptionsExt},
    path::{Path, PathBuf},
    sync::atomic::Ordering::Relaxed,
    time::Duration,
};

use anyhow::{Context as _, Result};
use scp_host::{
    file::{found, make_private_dir, parsed_names},
    lock,
};
use scp_model::{NodeId, ResourceId, app::order::LogLine};
use tokio::{
    task::spawn_blocking,
    time::{Instant, sleep},
};

use super::{
    Context, HOUR_US, Logs, Owner,
    engine::{self, Cursor},
    now_us, record,
    segment::{Builder, Segment, is_locked},
    spool::{self, Chunk},
};
use crate::{identity::encryption::await_project_key, startup::services::Service};

const INTERVAL: Duration = Duration::from_secs(1);
/// The pause during a flood. A spool's writers overwrite what is not read in time.
const FLOOD_INTERVAL: Duration = Duration::from_millis(50);
/// How long the short pause is used after a backlog.
const FLOOD_FOR: Duration = Duration::from_secs(2);
/// So many new lines in a file count as a backlog. At this rate after the short pause, the long one would fill half of the file.
const FLOOD_LINES: usize = 500;
/// How many chunks of a file one round reads, so that a flood does not delay other logs.
const CHUNKS_MAX: usize = 4;
/// How often an open segment is synced. With [`INTERVAL`], it bounds what a power cut loses where there is no replica.
const SYNC_INTERVAL_US: u64 = 3_000_000;
/// The most records in a segment. It is the unit in which logs are copied and dropped.
const SEGMENT_BYTES: usize = 16 << 20;
/// How much of a log waits in memory while it cannot be stored.
const WAITING_BYTES_MAX: usize = 512 << 10;
/// How long a finished segment stays listed, so that its last block reaches the replica before it is packed.
const FINISHED_FOR_US: u64 = 15_000_000;

/// An open segment that this `scpd` has created.
pub(super) struct Written {
    pub segment: Segment,
    pub length: u64,
    record_bytes: usize,
    /// The hour of its first line, counted from 1970.
    hour: u64,
    synced_length: u64,
    synced_at_us: u64,
    finished_at_us: Option<u64>,
}

impl Written {
    /// Whether a line belongs here. Writers are a little out of order, so one from the hour before does too.
    fn takes(&self, line: &LogLine) -> bool {
        let hour = line.time_us / HOUR_US;
        self.finished_at_us.is_none() && (self.hour.saturating_sub(1)..=self.hour).contains(&hour)
    }
}

/// Writes this node's lines of one owner.
#[derive(Default)]
pub(super) struct Writer {
    /// Only the last one may be unfinished.
    pub written: Vec<Written>,
    /// Lines that are not stored yet.
    pub waiting: VecDeque<LogLine>,
    /// This round's lines for the syslog receiver.
    forwarded: Vec<LogLine>,
    dropped_lines: u64,
    cursor: Option<Cursor>,
}

/// Whether a round has found so many lines that the next one must follow soon.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Backlog {
    None,
    Some,
}

/// The log that a writer is working on.
#[derive(Clone, Copy)]
struct Target<'a> {
    logs: &'a Logs,
    owner: &'a Owner,
    me: NodeId,
}

impl Writer {
    /// Accepts lines that this node has logged. Every line that users read passes here, once.
    fn take_in(&mut self, owner: &Owner, lines: Vec<LogLine>) {
        for mut line in record::join_traces(lines) {
            if line.time_us < owner.addresses_from_us {
                line.text = record::without_addresses(&line.text);
            }
            if line.time_us >= owner.kept_from_us {
                self.forwarded.extend(owner.is_forwarded.then(|| line.clone()));
                self.waiting.push_back(line);
            }
        }
    }

    /// Stores the waiting lines. If the disk refuses them, only the newest keep waiting. Only a missing key is an
    /// error, because reading must pause until it arrives.
    fn store(&mut self, target: Target<'_>) -> io::Result<()> {
        let mut result = Ok(());
        while result.is_ok() && !self.waiting.is_empty() {
            result = self.append_block(target);
        }

        match result {
            Err(error) if is_locked(&error) => return Err(error),
            Err(error) => {
                tracing::debug!(owner = %target.owner.id, %error, "a log's lines cannot be stored");
                self.drop_oldest();
            }
            Ok(()) if self.dropped_lines > 0 => {
                let lines = std::mem::take(&mut self.dropped_lines);
                let text = format!("[scp] dropped {lines} lines: the server's disk was full or failing");
                let notice =
                    LogLine { time_us: now_us(), source: "platform".into(), release: 0, epoch: 0, text };
                self.take_in(target.owner, vec![notice]);
            }
            Ok(()) => {}
        }
        Ok(())
    }

    fn drop_oldest(&mut self) {
        let mut bytes = 0;
        let fitting = self.waiting.iter().rev().take_while(|line| {
            bytes += size_of::<LogLine>() + line.text.len();
            bytes <= WAITING_BYTES_MAX
        });
        let excess = self.waiting.len() - fitting.count();

        self.waiting.drain(..excess);
        self.dropped_lines += excess as u64;
    }

    /// Appends one block with the first waiting lines.
    fn append_block(&mut self, target: Target<'_>) -> io::Result<()> {
        let Some(first) = self.waiting.front() else { return Ok(()) };
        if !target.logs.has_room() {
            return Err(io::ErrorKind::StorageFull.into());
        }
        if self.written.last().is_none_or(|current| !current.takes(first)) {
            let hour = first.time_us / HOUR_US;
            self.start_segment(target.me, hour);
        }
        let current = self.written.last_mut().expect("a segment was started above");

        let mut builder = Builder::default();
        for line in &self.waiting {
            if builder.is_full() || !current.takes(line) {
                break;
            }
            builder.push(line);
        }
        let block = builder.finish(target.logs.cipher(target.owner))?;

        // After a failure, the next block overwrites what was written of this one.
        let dir = target.logs.dir_of(target.owner.id);
        open_segment(&dir, &current.segment.to_string())?.write_all_at(&block, current.length)?;
        current.length += block.len() as u64;
        current.record_bytes += builder.record_bytes();
        if current.record_bytes >= SEGMENT_BYTES {
            current.finished_at_us = Some(now_us());
        }

        target.logs.stored_bytes.fetch_add(block.len() as u64, Relaxed);
        self.waiting.drain(..builder.span.lines as usize);
        Ok(())
    }

    fn start_segment(&mut self, me: NodeId, hour: u64) {
        let mut id = now_us();
        if let Some(previous) = self.written.last_mut() {
            previous.finished_at_us.get_or_insert(id);
            id = id.max(previous.segment.id + 1);
        }

        self.written.push(Written {
            segment: Segment::open(me, id),
            length: 0,
            record_bytes: 0,
            hour,
            synced_length: 0,
            synced_at_us: 0,
            finished_at_us: None,
        });
    }

    fn read_spool(&mut self, target: Target<'_>, path: &Path) -> io::Result<Backlog> {
        let mut backlog = Backlog::None;
        for _ in 0..CHUNKS_MAX {
            let Some((chunk, lines)) = Chunk::read(path)? else { break };
            if chunk.has_more || lines.len() >= FLOOD_LINES {
                backlog = Backlog::Some;
            }

            self.take_in(target.owner, lines);
            let stored = self.store(target);
            chunk.consume().and(stored)?;
            if !chunk.has_more {
                break;
            }
        }
        Ok(backlog)
    }

    fn read_engine(&mut self, target: Target<'_>) -> io::Result<()> {
        let Some(path) = engine::file(&target.logs.databases, target.owner.id) else { return Ok(()) };
        let dir = target.logs.dir_of(target.owner.id);
        let lines = self.cursor.get_or_insert_with(|| Cursor::load(&dir)).read(&path, now_us())?;
        self.take_in(target.owner, lines);
        self.store(target)
    }

    fn collect(&mut self, target: Target<'_>) -> io::Result<Backlog> {
        let Target { logs, owner, .. } = target;
        let stored_before = logs.stored_bytes.load(Relaxed);
        self.store(target)?;

        if owner.is_database {
            self.read_engine(target)?;
            let has_grown = logs.stored_bytes.load(Relaxed) != stored_before;
            if let Some(cursor) = self.cursor
                && has_grown
                && self.waiting.is_empty()
            {
                // Ignore errors: an old cursor only repeats lines after a restart.
                let _ = cursor.store(&logs.dir_of(owner.id));
            }
            return Ok(Backlog::None);
        }

        let mut backlog = Backlog::None;
        for spool in &logs.spools {
            for path in spool::files(&spool.join(owner.id.to_string()))? {
                backlog = backlog.max(self.read_spool(target, &path)?);
            }
        }
        Ok(backlog)
    }

    /// Finishes a segment that is an hour old, and forgets the finished ones. Returns the files and directories that are due for a sync.
    fn age(&mut self, dir: &Path, now_us: u64) -> Vec<PathBuf> {
        let mut due = Vec::new();
        let mut has_new_file = false;
        for written in &mut self.written {
            if now_us.abs_diff(written.segment.id) >= HOUR_US {
                written.finished_at_us.get_or_insert(now_us);
            }
            if written.length > written.synced_length
                && now_us.abs_diff(written.synced_at_us) >= SYNC_INTERVAL_US
            {
                has_new_file |= written.synced_length == 0;
                written.synced_length = written.length;
                written.synced_at_us = now_us;
                due.push(dir.join(written.segment.to_string()));
            }
        }

        if self.cursor.is_some() && !due.is_empty() {
            due.push(dir.join(engine::CURSOR_FILE));
        }
        if has_new_file {
            // The owner's directory and that of all logs may be new too.
            due.extend(dir.ancestors().take(3).map(Path::to_path_buf));
        }

        let is_recent = |finished_at_us: u64| now_us.abs_diff(finished_at_us) < FINISHED_FOR_US;
        self.written.retain(|written| written.finished_at_us.is_none_or(is_recent));
        due
    }
}

/// Opens a file for writing, and creates it and its directory if they are missing.
pub(super) fn open_segment(dir: &Path, name: &str) -> io::Result<File> {
    let open = || File::options().write(true).create(true).truncate(false).mode(0o600).open(dir.join(name));
    open().or_else(|_| make_private_dir(dir).and_then(|()| open()))
}

impl Logs {
    /// Stores the new lines of one owner. This blocks.
    pub(super) fn collect(&self, owner: &Owner, me: NodeId) -> io::Result<Backlog> {
        let mut writers = lock(&self.writers);
        let writer = writers.entry(owner.id).or_default();
        let backlog = writer.collect(Target { logs: self, owner, me });
        self.outbox.push(owner.id, std::mem::take(&mut writer.forwarded));
        backlog
    }

    /// The owners that may have new lines on this node.
    fn active_owners(&self) -> io::Result<BTreeSet<ResourceId>> {
        let mut active: BTreeSet<ResourceId> = lock(&self.writers).keys().copied().collect();
        for dir in self.spools.iter().chain([&self.databases.data]) {
            active.extend(parsed_names::<ResourceId>(dir)?);
        }
        Ok(active)
    }

    /// Syncs without the writers' lock, so that a slow disk delays no search.
    fn sync(&self) -> io::Result<()> {
        let mut due: Vec<PathBuf> = Vec::new();
        for (owner, writer) in lock(&self.writers).iter_mut() {
            due.extend(writer.age(&self.dir_of(*owner), now_us()));
        }

        for path in &due {
            let Some(file) = found(File::open(path))? else { continue };
            file.sync_all()?;
        }
        Ok(())
    }
}

/// The service that collects the lines of all logs.
pub(super) struct Collector {
    context: Context,
    /// When a round last found a backlog.
    backlog_at: Option<Instant>,
}

impl Collector {
    pub fn new(context: Context) -> Self {
        Self { context, backlog_at: None }
    }
}

impl Service for Collector {
    const NAME: &str = "log-collector";

    async fn reconcile(&mut self) -> Result<()> {
        let Context { logs, proposer, .. } = self.context.clone();
        let state = proposer.published.state();
        let me = proposer.me();
        let now = proposer.clock.now();

        let known = state.clone();
        let round = spawn_blocking(move || {
            let owners = logs.active_owners()?.into_iter().filter_map(|id| Owner::find(&known, id, me, now));
            let results: Vec<_> = owners.map(|owner| (owner.project, logs.collect(&owner, me))).collect();
            if let Err(error) = logs.sync() {
                tracing::debug!(%error, "a log cannot be synced");
            }
            Ok::<_, io::Error>(results)
        });

        let mut keyless = BTreeSet::new();
        let mut failure = Ok(());
        for (project, result) in round.await?.context("cannot list the logs")? {
            match result {
                Ok(Backlog::None) => {}
                Ok(Backlog::Some) => self.backlog_at = Some(Instant::now()),
                // `scpctl status` has its own warnings for a locked server and a full disk.
                Err(error) if is_locked(&error) => keyless.extend([project]),
                Err(error) if error.kind() == io::ErrorKind::StorageFull => {}
                Err(error) => failure = Err(error),
            }
        }

        keyless.retain(|project| !state.keys.projects.contains_key(project));
        if let Some(custody) = &proposer.custody
            && let Some(project) = keyless.first()
            && self.context.is_caught_up()
        {
            Box::pin(await_project_key(&proposer, custody, *project)).await;
        }
        failure.context("cannot read the new lines of a log")
    }

    async fn wait(&mut self) {
        let is_flood = self.backlog_at.is_some_and(|at| at.elapsed() < FLOOD_FOR);
        sleep(if is_flood { FLOOD_INTERVAL } else { INTERVAL }).await;
    }
}
