//! Rewrites and deletes segments. Every node does this for all that it stores, so replicas need no instructions from their origin.
//!
//! ```text
//!  open ─ finished ─▶ packed ─ the addresses' retention ─▶ anonymous ─ the retention, the quota, a full disk ─▶ deleted
//! ```

use std::{
    collections::{BTreeMap, BTreeSet},
    fs,
    io::{self, Write},
    path::Path,
    sync::atomic::Ordering::Relaxed,
    time::Duration,
};

use anyhow::{Context as _, Result};
use scp_host::{
    file::{create_private, found, ignore_missing, names, parsed_names, sync_dir, write_private},
    lock,
    space::size_and_room_for_logs,
};
use scp_model::{NodeId, ProjectId, ResourceId, fair, tenancy::logs::LogRetention};
use scp_state::State;
use tokio::{
    task::spawn_blocking,
    time::{Instant, sleep},
};

use super::{
    Context, Logs, Owner,
    record::{Record, without_addresses},
    segment::{Builder, Reader, Segment, Span, Stage, is_locked},
};
use crate::startup::services::Service;

/// How often the logs of deleted owners are looked for. An erasure's certificate relies on less than a minute.
const INTERVAL: Duration = Duration::from_secs(10);
/// How often all segments are looked at, unless they grow fast or the disk is nearly full.
const TIDY_INTERVAL: Duration = Duration::from_secs(600);
const TIDY_AFTER_BYTES: u64 = 8 << 20;
/// How long a round rewrites segments before it leaves the others to the next one.
const REWRITE_FOR: Duration = Duration::from_secs(10);
/// An open replica that has not changed for this time has lost its origin, which would have sent the packed segment.
const ORPHANED_AFTER: Duration = Duration::from_secs(2 * 3600);
/// What a project's logs may take although its volumes and databases use its whole quota.
const PROJECT_BYTES_MIN: u64 = 64 << 20;
/// What all logs may take on a full disk. Deleting it would free little, and lose the lines that explain the failure.
const DISK_BYTES_MIN: u64 = 64 << 20;
/// The file with the time of the newest line that was dropped for lack of space.
const DROPPED_FILE: &str = "dropped";
/// The extension of a segment that is being written or received.
pub(super) const INCOMPLETE: &str = "incomplete";

pub(super) fn dropped_until_us(dir: &Path) -> Option<u64> {
    fs::read_to_string(dir.join(DROPPED_FILE)).ok()?.parse().ok()
}

/// A complete segment, as a candidate for dropping. The oldest sorts first.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Stored {
    last_us: u64,
    owner: ResourceId,
    segment: Segment,
    bytes: u64,
}

/// One pass over all segments.
pub(super) struct Tidying<'a> {
    pub logs: &'a Logs,
    pub me: NodeId,
    /// No segment is rewritten after this time.
    pub deadline: Instant,
    /// Whether the segments' headers are checked for blocks from before the city had a key.
    pub checks_encryption: bool,
}

impl Tidying<'_> {
    /// `quotas` has the bytes that each project's logs may take. This blocks.
    pub fn run(&self, owners: &[Owner], quotas: &BTreeMap<ProjectId, u64>) -> io::Result<()> {
        let _tidying = lock(&self.logs.tidying);
        let mut by_project: BTreeMap<ProjectId, BTreeSet<Stored>> = BTreeMap::new();
        let mut result = Ok(());

        for owner in owners {
            result = result.and(self.advance_all(owner));
            let dir = self.logs.dir_of(owner.id);
            for segment in parsed_names::<Segment>(&dir)?.into_iter().filter(|segment| !segment.is_open()) {
                let Some(metadata) = found(fs::metadata(dir.join(segment.to_string())))? else { continue };
                let stored =
                    Stored { last_us: segment.span.last_us, owner: owner.id, segment, bytes: metadata.len() };
                by_project.entry(owner.project).or_default().insert(stored);
            }
        }

        let used_bytes: u64 = by_project.values().flatten().map(|stored| stored.bytes).sum();
        let mut dropped = BTreeMap::new();
        for stored in excess(by_project, quotas, self.logs.budget_bytes(used_bytes)?) {
            remove(&self.logs.dir_of(stored.owner), &stored.segment)?;
            dropped.insert(stored.owner, stored.last_us);
        }
        for (owner, last_us) in dropped {
            let dir = self.logs.dir_of(owner);
            let last_us = dropped_until_us(&dir).unwrap_or(0).max(last_us);
            result = result.and(write_private(dir.join(DROPPED_FILE), last_us.to_string()));
        }
        result
    }

    /// Brings each of an owner's segments to the stage that is due.
    fn advance_all(&self, owner: &Owner) -> io::Result<()> {
        let dir = self.logs.dir_of(owner.id);
        for name in names(&dir)?.iter().filter(|name| name.ends_with(INCOMPLETE)) {
            if is_orphaned(&dir.join(name)) {
                ignore_missing(fs::remove_file(dir.join(name)))?;
            }
        }

        // The best version of each segment comes first: complete, with the most lines, and at the latest stage.
        let mut segments: Vec<Segment> = parsed_names(&dir)?;
        segments.sort_by_key(|segment| std::cmp::Reverse((segment.span.lines, segment.stage)));
        let mut best: BTreeMap<(NodeId, u64), u64> = BTreeMap::new();
        let mut result = Ok(());

        for segment in segments {
            let best_lines = best.get(&(segment.origin, segment.id)).copied();
            if !segment.is_open() {
                best.entry((segment.origin, segment.id)).or_insert(segment.span.lines);
            }
            result = result.and(self.advance(owner, &segment, best_lines));
        }
        result
    }

    /// `best_lines` is the number of lines in a better version of this segment.
    fn advance(&self, owner: &Owner, segment: &Segment, best_lines: Option<u64>) -> io::Result<()> {
        let dir = self.logs.dir_of(owner.id);
        let path = dir.join(segment.to_string());
        let span = if segment.is_open() { Reader::open(&path)?.span() } else { segment.span };

        if best_lines.is_some_and(|lines| lines >= span.lines) {
            return remove(&dir, segment);
        }
        if segment.is_open() && !self.is_finished(owner, segment, &path) {
            return Ok(());
        }
        if span.lines == 0 || span.last_us < owner.kept_from_us {
            return remove(&dir, segment);
        }

        // A search hides the addresses until all have expired. A line that lost its address early would differ from its replica.
        let due = if span.last_us < owner.addresses_from_us { Stage::Anonymous } else { Stage::Packed };
        let is_plain = self.checks_encryption
            && owner.is_encrypted
            && Reader::open(&path)?.blocks.iter().any(|block| block.project.is_none());
        if (segment.stage >= due && !is_plain) || Instant::now() >= self.deadline {
            return Ok(());
        }

        match self.rewrite(owner, segment, due.max(segment.stage)) {
            // Without room for its new version, a segment whose addresses have expired must go.
            Err(error)
                if error.kind() == io::ErrorKind::StorageFull && due > segment.stage.max(Stage::Packed) =>
            {
                remove(&dir, segment)
            }
            result => result,
        }
    }

    fn is_finished(&self, owner: &Owner, segment: &Segment, path: &Path) -> bool {
        if segment.origin != self.me {
            return is_orphaned(path);
        }
        let writers = lock(&self.logs.writers);
        writers
            .get(&owner.id)
            .is_none_or(|writer| writer.written.iter().all(|written| written.segment != *segment))
    }

    /// Replaces a segment by one with full blocks and the newest key. Damaged blocks are left out.
    fn rewrite(&self, owner: &Owner, segment: &Segment, stage: Stage) -> io::Result<()> {
        let dir = self.logs.dir_of(owner.id);
        let temporary = dir.join(INCOMPLETE);
        let written =
            self.copy_lines(owner, &Reader::open(&dir.join(segment.to_string()))?, stage, &temporary);
        let span = written.inspect_err(|_| drop(fs::remove_file(&temporary)))?;

        let new = Segment { span, stage, ..*segment };
        fs::rename(temporary, dir.join(new.to_string()))?;
        sync_dir(&dir)?;
        if segment.is_open() {
            self.logs.packed_segments.fetch_add(1, Relaxed);
        }
        if new == *segment { Ok(()) } else { remove(&dir, segment) }
    }

    fn copy_lines(&self, owner: &Owner, reader: &Reader, stage: Stage, to: &Path) -> io::Result<Span> {
        let cipher = self.logs.cipher(owner);
        let mut file = create_private(to)?;
        let mut builder = Builder::default();
        let mut span = Span::default();

        for block in &reader.blocks {
            let Some(records) = reader.records(block, cipher)? else { continue };
            for record in records.split(|byte| *byte == b'\n').filter_map(Record::parse) {
                let mut line = record.to_line();
                if stage == Stage::Anonymous {
                    line.text = without_addresses(&line.text);
                }
                if builder.is_full() {
                    file.write_all(&builder.finish(cipher)?)?;
                    span = span.join(std::mem::take(&mut builder).span);
                }
                builder.push(&line);
            }
        }

        if builder.span.lines > 0 {
            file.write_all(&builder.finish(cipher)?)?;
            span = span.join(builder.span);
        }
        file.sync_data()?;
        Ok(span)
    }
}

fn remove(dir: &Path, segment: &Segment) -> io::Result<()> {
    ignore_missing(fs::remove_file(dir.join(segment.to_string())))
}

fn is_orphaned(path: &Path) -> bool {
    let changed_at = fs::metadata(path).and_then(|metadata| metadata.modified());
    changed_at.is_ok_and(|at| at.elapsed().is_ok_and(|age| age >= ORPHANED_AFTER))
}

/// The segments to drop, each owner's oldest first: those beyond each project's quota, and then those of the largest
/// project until the rest fits the budget.
fn excess(
    by_project: BTreeMap<ProjectId, BTreeSet<Stored>>,
    quotas: &BTreeMap<ProjectId, u64>,
    budget_bytes: u64,
) -> Vec<Stored> {
    let mut dropped = Vec::new();
    let mut projects = Vec::new();
    for (project, mut segments) in by_project {
        let quota = quotas.get(&project).copied().unwrap_or(PROJECT_BYTES_MIN);
        let mut bytes: u64 = segments.iter().map(|stored| stored.bytes).sum();
        while bytes > quota
            && let Some(oldest) = segments.pop_first()
        {
            bytes -= oldest.bytes;
            dropped.push(oldest);
        }
        projects.push((bytes, segments));
    }

    while projects.iter().map(|(bytes, _)| *bytes).sum::<u64>() > budget_bytes
        && let Some((bytes, segments)) = projects.iter_mut().max_by_key(|(bytes, _)| *bytes)
        && let Some(oldest) = segments.pop_first()
    {
        *bytes -= oldest.bytes;
        dropped.push(oldest);
    }
    dropped
}

/// Old segments are dropped when the disk has less room than this, so that new lines still fit.
fn headroom_bytes(size_bytes: u64) -> u64 {
    (size_bytes / 64).min(256 << 20)
}

impl Logs {
    /// Whether the disk has so little room that old segments must go. This blocks.
    fn is_short_of_room(&self) -> io::Result<bool> {
        let (size_bytes, room_bytes) = size_and_room_for_logs(&self.data_dir)?;
        Ok(room_bytes < headroom_bytes(size_bytes))
    }

    /// How much all complete segments may take: a sixteenth of the disk, and less while it is nearly full.
    fn budget_bytes(&self, used_bytes: u64) -> io::Result<u64> {
        let (size_bytes, room_bytes) = size_and_room_for_logs(&self.data_dir)?;
        let available = (used_bytes + room_bytes).saturating_sub(headroom_bytes(size_bytes));
        Ok(available.max(DISK_BYTES_MIN).min(fair::little(size_bytes)))
    }

    /// Deletes the logs of the owners that `is_kept` refuses. This blocks.
    fn retain(&self, is_kept: impl Fn(ResourceId) -> bool) -> io::Result<()> {
        lock(&self.writers).retain(|owner, _| is_kept(*owner));
        let [old_spools, _] = &self.spools;
        for dir in [&self.dir, old_spools] {
            for owner in parsed_names::<ResourceId>(dir)?.into_iter().filter(|owner| !is_kept(*owner)) {
                ignore_missing(fs::remove_dir_all(dir.join(owner.to_string())))?;
            }
        }
        Ok(())
    }
}

/// What a project's logs may take on one server: the part of its disk quota that nothing else uses.
fn quota_bytes(state: &State, project: ProjectId) -> u64 {
    let quota_mib = state.tenancy.projects.get(&project).map_or(0, |project| project.quota.disk_mib);
    let unused_mib = quota_mib.saturating_sub(state.usage_of(project).resources.disk_mib);
    unused_mib.saturating_mul(1 << 20).max(PROJECT_BYTES_MIN)
}

/// What the last complete pass was based on.
struct Tidied {
    at: Instant,
    stored_bytes: u64,
    retentions: BTreeMap<ProjectId, LogRetention>,
    is_encrypted: bool,
}

/// The service that packs, anonymises and deletes segments.
pub(super) struct Retention {
    context: Context,
    tidied: Option<Tidied>,
}

impl Retention {
    pub fn new(context: Context) -> Self {
        Self { context, tidied: None }
    }
}

impl Service for Retention {
    const NAME: &str = "log-retention";

    async fn reconcile(&mut self) -> Result<()> {
        if !self.context.is_caught_up() {
            return Ok(());
        }

        let state = self.context.proposer.published.state();
        let logs = self.context.logs.clone();
        let me = self.context.proposer.me();
        let owners = self.context.owners(&state);
        let projects: BTreeSet<ProjectId> = owners.iter().map(|owner| owner.project).collect();
        let now = Tidied {
            at: Instant::now(),
            stored_bytes: logs.stored_bytes.load(Relaxed),
            retentions: projects.iter().map(|project| (*project, state.log_retention(*project))).collect(),
            is_encrypted: state.keys.is_enabled(),
        };

        let checks_encryption = self.tidied.as_ref().is_none_or(|last| last.is_encrypted != now.is_encrypted);
        let is_due = checks_encryption
            || self.tidied.as_ref().is_some_and(|last| {
                last.at.elapsed() >= TIDY_INTERVAL
                    || now.stored_bytes - last.stored_bytes >= TIDY_AFTER_BYTES
                    || last.retentions != now.retentions
            });

        let deadline = now.at + REWRITE_FOR;
        let proposer = self.context.proposer.clone();
        let round = spawn_blocking(move || {
            // Read the state again, because an owner may be newer than this round.
            logs.retain(|id| {
                Owner::find(&proposer.published.state(), id, me, proposer.clock.now()).is_some()
            })?;
            if owners.is_empty() || !(is_due || logs.is_short_of_room()?) {
                return Ok(());
            }
            let quotas = projects.iter().map(|project| (*project, quota_bytes(&state, *project))).collect();
            Tidying { logs: &logs, me, deadline, checks_encryption }.run(&owners, &quotas)
        });

        let result: io::Result<()> = round.await?;
        match result {
            // `scpctl status` has its own warnings for a locked server and a full disk.
            Err(error) if is_locked(&error) || error.kind() == io::ErrorKind::StorageFull => return Ok(()),
            result => result.context("cannot pack or delete old logs")?,
        }
        if is_due && Instant::now() < deadline {
            self.tidied = Some(now);
        }
        Ok(())
    }

    async fn wait(&mut self) {
        sleep(INTERVAL).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_oldest_segments_go_first_and_a_full_disk_costs_the_largest_project() {
        let segments = |project: u128, count: u64| {
            let owner = ResourceId::from_u128(project);
            let stored =
                |last_us| Stored { last_us, owner, segment: Segment::open(NodeId(1), last_us), bytes: 10 };
            (ProjectId::from_u128(project), (1..=count).map(stored).collect::<BTreeSet<_>>())
        };
        let dropped = |quota: u64, budget_bytes: u64| {
            let quotas = BTreeMap::from([(ProjectId::from_u128(1), quota)]);
            let excess = excess(BTreeMap::from([segments(1, 2), segments(2, 5)]), &quotas, budget_bytes);
            excess.iter().map(|stored| (stored.owner.0.as_u128(), stored.last_us)).collect::<Vec<_>>()
        };

        assert!(dropped(20, 70).is_empty());
        assert_eq!(dropped(10, 70), [(1, 1)]);
        assert_eq!(dropped(20, 50), [(2, 1), (2, 2)]);
        assert_eq!(dropped(20, 0).len(), 7);
    }
}
