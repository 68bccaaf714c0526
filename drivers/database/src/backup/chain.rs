//! Selects *chains* by the names of files. A chain is one full backup and the log after it, up to a checkpoint.
//!
//! # Guarantees
//! - A chain alone restores every moment of its range.
//! - A chain that is sent again reaches at least as far as before, so it can supersede its earlier snapshot.
//! - Consecutive chains leave out no moment that the archive can restore.

use std::fmt;

use scp_model::{Timestamp, database::Database};
use serde::{Deserialize, Serialize};

use super::{
    catalog::{Catalog, HOUR_MS, Refusal, name, number_of, time_of},
    restore::text,
};

/// How long log is added to one chain (a full backup and the log after it). It is a day less than the
/// retention, so that a chain is closed while the archive still has its files.
const CONTINUED_FOR_MS: u64 = 6 * 24 * HOUR_MS;
/// A chain also ends when its log exceeds this percentage of a member's disk, because a restore stores the
/// log next to the data.
const LOG_PERCENT_MAX: u64 = 10;

/// Identifies a chain (a full backup and the log after it), and the time range that it can restore.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct ChainRange {
    /// When the chain's full backup started. This is the chain's id within its database.
    pub started_at: Timestamp,
    /// The earliest time to which the chain can restore.
    pub from: Timestamp,
    /// The latest time to which the chain can restore.
    pub until: Timestamp,
    /// The log position at which the chain ends, in the engine's numbering.
    pub position: u64,
}

/// A file whose contents never change.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ChainFile {
    pub name: String,
    /// Size of the file's plain text.
    pub bytes: u64,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Chain {
    pub range: ChainRange,
    /// The major version of the engine that wrote the chain.
    pub version: String,
    pub files: Vec<ChainFile>,
}

/// Why a chain cannot restore a point in time.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct OutOfRange {
    /// The nearest restorable time; `None` if the chain can restore none.
    pub nearest: Option<Timestamp>,
}

impl fmt::Display for OutOfRange {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.nearest {
            Some(at) => write!(f, "the backup does not have that moment; the nearest one is {}", text(at)),
            None => f.write_str("the backup lacks files that every restore needs"),
        }
    }
}

impl std::error::Error for OutOfRange {}

impl Chain {
    /// Whether the chain has log beyond the range that was already `sent` to the backup target. A newer
    /// checkpoint alone does not count: it only shows that nothing was written since.
    pub fn has_new_log(&self, sent: ChainRange) -> bool {
        (self.range.started_at, self.range.position) != (sent.started_at, sent.position)
    }

    /// Selects the chain's files that restore it to the time `to`, or to its end.
    pub fn select(files: &[ChainFile], to: Option<Timestamp>) -> Result<Vec<ChainFile>, OutOfRange> {
        let catalog = Catalog { names: files.iter().map(|file| file.name.clone()).collect() };
        let mut span = spans(&catalog, "").pop().ok_or(OutOfRange { nearest: None })?;
        let ChainRange { from, until, .. } = span.range;
        let moment = to.unwrap_or(until);

        let lacks_end = to.is_none() && matches!(catalog.plan(None), Err(Refusal::Gap { .. }));
        let out_of_range = OutOfRange { nearest: Some(moment.clamp(from, until)) };
        if moment < from || lacks_end {
            return Err(out_of_range);
        }

        // End the chain at the first checkpoint that proves the log complete up to the moment.
        let proof =
            span.checkpoints().find(|checkpoint| time_of(checkpoint) >= moment).ok_or(out_of_range)?;
        span.range.until = time_of(proof);
        span.range.position = number_of(proof);

        let needed = span.catalog();
        Ok(files.iter().filter(|file| needed.names.contains(&file.name)).cloned().collect())
    }
}

/// A chain (a full backup and the log after it), with the catalog of the backup period that has its files.
struct Span<'a> {
    period: &'a Catalog,
    version: &'a str,
    full: &'a str,
    range: ChainRange,
}

/// Returns the longest chain for each full backup that is followed by a checkpoint, oldest first.
fn spans<'a>(period: &'a Catalog, version: &'a str) -> Vec<Span<'a>> {
    let spans = period.fulls().filter_map(|(full, from)| {
        let archived = number_of(full)..=period.reach(full);
        let end = period
            .checkpoints()
            .rfind(|checkpoint| time_of(checkpoint) >= from && archived.contains(&number_of(checkpoint)))?;
        let range =
            ChainRange { started_at: time_of(full), from, until: time_of(end), position: number_of(end) };
        Some(Span { period, version, full, range })
    });
    spans.collect()
}

impl<'a> Span<'a> {
    fn checkpoints(&self) -> impl Iterator<Item = &'a str> + use<'a> {
        let times = self.range.from..=self.range.until;
        let numbers = number_of(self.full)..=self.range.position;
        self.period.checkpoints().filter(move |checkpoint| {
            times.contains(&time_of(checkpoint)) && numbers.contains(&number_of(checkpoint))
        })
    }

    fn logs(&self) -> Vec<&'a str> {
        self.period.logs_between(number_of(self.full), self.range.position)
    }

    fn catalog(&self) -> Catalog {
        let names = self.logs().into_iter().chain(self.checkpoints()).chain([self.full]).map(str::to_owned);
        Catalog { names: names.chain([name("done", self.range.from, self.range.started_at.0)]).collect() }
    }

    fn chain(&self, size: &impl Fn(&str) -> u64) -> Chain {
        let files = self.catalog().names.into_iter().map(|name| ChainFile { bytes: size(&name), name });
        Chain { range: self.range, version: self.version.to_owned(), files: files.collect() }
    }

    fn is_long(&self, spec: &Database, size: &impl Fn(&str) -> u64) -> bool {
        let log_mib = self.logs().into_iter().map(size).sum::<u64>() >> 20;
        self.range.until.since_ms(self.range.started_at) >= CONTINUED_FOR_MS
            || log_mib * 100 > spec.resources.disk_mib * LOG_PERCENT_MAX
    }
}

/// The latest time that the backups since the database's creation, last major upgrade or restore can restore.
pub(super) fn end(archive: &Catalog, spec: &Database) -> Option<Timestamp> {
    spans(&archive.clone().within(spec.period()), "").last().map(|span| span.range.until)
}

/// Returns the chains that a backup target lacks, oldest first. `sent` is the target's newest chain; without one, the
/// result covers the time from `at` on. Returns `None` if the archive has no chain, or has less than was sent.
pub(super) fn to_send(
    archive: &Catalog,
    spec: &Database,
    sent: Option<ChainRange>,
    at: Timestamp,
    size: impl Fn(&str) -> u64,
) -> Option<Vec<Chain>> {
    let periods: Vec<(&str, Catalog)> = spec
        .periods()
        .into_iter()
        .map(|(version, period)| (version, archive.clone().within(period)))
        .collect();
    let mut candidates: Vec<Span<'_>> =
        periods.iter().flat_map(|(version, period)| spans(period, version)).collect();

    let continues = |range: ChainRange| {
        sent.is_some_and(|sent| {
            range.started_at == sent.started_at
                && range.position >= sent.position
                && range.until >= sent.until
        })
    };

    candidates.retain(|span| {
        let is_later = sent.is_none_or(|sent| span.range.started_at > sent.started_at);
        span.range.started_at >= spec.restored_at && (is_later || continues(span.range))
    });

    let newest = candidates.last()?.range;
    let covering =
        |moment: Timestamp| candidates.iter().rposition(|span| span.range.from <= moment).unwrap_or(0);
    let mut index =
        if continues(candidates[0].range) { 0 } else { covering(sent.map_or(at, |sent| sent.until)) };
    let mut chains = Vec::new();
    loop {
        let span = &candidates[index];
        if sent != Some(span.range) {
            chains.push(span.chain(&size));
        }

        index = if span.range.until < newest.from {
            // A gap in the log or an upgrade has ended this chain.
            covering(span.range.until) + 1
        } else if span.range != newest && (span.range.until < newest.until || span.is_long(spec, &size)) {
            candidates.len() - 1
        } else {
            return Some(chains);
        };
    }
}

#[cfg(test)]
mod tests {
    use scp_model::{
        Digest,
        database::{Engine, RESOURCES_MIN, upgrade::FormerVersion},
    };

    use super::*;
    use crate::backup::catalog::tests::{DAY, catalog, checkpoint, full, log, minute};

    fn spec() -> Database {
        Database::new(Engine::Postgres, 1, RESOURCES_MIN, Digest::default())
    }

    /// A full backup, and two logs with their checkpoints 5 and 9 minutes later.
    fn run(at: u64, number: u64) -> Vec<String> {
        let archived = |at: u64, to: u64| [log(at, to - 1, to), checkpoint(at, to)].concat();
        [full(at, number), archived(at + 5, number + 1), archived(at + 9, number + 2)].concat()
    }

    fn first() -> Chain {
        to_send(&catalog(&[run(10, 0)]), &spec(), None, minute(19), |_| 1).unwrap().remove(0)
    }

    /// The start and the end of each chain that follows [`first`], in minutes.
    fn after_first(parts: &[Vec<String>], spec: &Database, file_bytes: u64) -> Option<Vec<[u64; 2]>> {
        let chains = to_send(&catalog(parts), spec, Some(first().range), minute(99 * DAY), |_| file_bytes)?;
        Some(chains.iter().map(|it| [it.range.started_at, it.range.until].map(|at| at.0 / 60_000)).collect())
    }

    #[test]
    fn a_chain_grows_until_it_is_old_or_large_and_is_closed_without_a_hole() {
        assert_eq!(after_first(&[run(10, 0)], &spec(), 1), Some(vec![]));
        let days = [run(10, 0), run(100, 2), run(9000, 4)];
        assert_eq!(after_first(&days[..2], &spec(), 1), Some(vec![[10, 109]]));
        assert_eq!(after_first(&days[..2], &spec(), 20 << 20), Some(vec![[10, 109], [100, 109]]));
        assert_eq!(after_first(&days, &spec(), 1), Some(vec![[10, 9009], [9000, 9009]]));
        assert_eq!(
            after_first(&days[1..], &spec(), 1),
            Some(vec![[100, 9009], [9000, 9009]]),
            "it has expired"
        );
    }

    #[test]
    fn a_gap_an_upgrade_and_a_restore_each_start_a_chain() {
        let gap = [run(10, 0), run(30, 2), run(50, 9), run(70, 11)];
        assert_eq!(after_first(&gap, &spec(), 1), Some(vec![[10, 39], [50, 79]]));

        let parts = [run(10, 0), checkpoint(25, 2), run(30, 2)];
        let former_versions = vec![FormerVersion { version: "15".into(), until: minute(25) }];
        let upgraded = Database { version: Some("17".into()), former_versions, ..spec() };
        assert_eq!(after_first(&parts, &upgraded, 1), Some(vec![[10, 25], [30, 39]]));

        let chains = to_send(&catalog(&parts), &upgraded, None, minute(20), |_| 1).unwrap();
        let news: Vec<_> =
            chains.iter().map(|it| (it.version.as_str(), it.has_new_log(first().range))).collect();
        assert_eq!(news, [("15", false), ("17", true)]);

        let restored = Database { restored_at: minute(28), ..spec() };
        assert_eq!(after_first(&parts, &restored, 1), Some(vec![[30, 39]]));
    }

    #[test]
    fn a_shorter_chain_never_supersedes_a_longer_one() {
        let shorter = [full(10, 0), log(15, 0, 1), checkpoint(15, 1), checkpoint(19, 2)];
        assert_eq!(after_first(&shorter, &spec(), 1), None);
        assert_eq!(after_first(&[shorter.concat(), run(30, 2)], &spec(), 1), Some(vec![[30, 39]]));
    }

    #[test]
    fn the_selected_files_prove_their_moment_and_other_moments_are_refused() {
        let logs = |files: &[ChainFile], to: Option<u64>| -> Result<usize, Option<Timestamp>> {
            let selected = Chain::select(files, to.map(minute)).map_err(|it| it.nearest)?;
            let fetched = Catalog { names: selected.into_iter().map(|it| it.name).collect() };
            assert!(fetched.plan(to.map(minute)).unwrap().complete_at.is_some());
            Ok(fetched.with_content().count() - 1)
        };

        let mut files = first().files;
        assert_eq!(
            [Some(11), Some(15), Some(16), None].map(|to| logs(&files, to)),
            [Ok(1), Ok(1), Ok(2), Ok(2)]
        );
        assert_eq!([10, 20].map(|to| logs(&files, Some(to))), [Err(Some(minute(11))), Err(Some(minute(19)))]);

        files.retain(|it| it.name != log(19, 1, 2)[0]);
        assert_eq!(logs(&files, None), Err(Some(minute(15))));
        assert_eq!(logs(&[], None), Err(None));
    }
}
