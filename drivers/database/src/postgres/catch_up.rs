//! Gives a standby archived WAL that its primary has removed, so that it need not be copied again.
//!
//! A WAL segment is closed in every minute that has a write, so even a quiet primary retains only hours of WAL, or
//! minutes on a small disk. A standby that cannot stream looks into `pg_wal` again, and the segments are put there.

use std::{fs, io, process::Stdio};

use super::{Postgres, aside::file_of, history::number};
use crate::engine::{Engine, read_end};

/// Bounds for the number of archived WAL segments that a standby gets in one batch. Within them, a batch
/// takes a sixteenth of the disk.
const SEGMENTS_MIN: u64 = 2;
const SEGMENTS_MAX: u64 = 64;

/// Returns the timeline whose WAL file holds a segment, according to the history of timeline `newest`. The
/// segment with a timeline switch is taken from the new timeline, whose file has the WAL from both before and
/// after the switch. The old timeline's file may continue with transactions that the primary never had.
fn timeline_of(segment: u64, newest: u32, history: &str) -> u32 {
    let mut ends = history.lines().filter_map(|line| {
        let mut fields = line.split('\t');
        Some((fields.next()?.trim().parse().ok()?, file_of(fields.next()?)?))
    });
    ends.find(|(_, end)| segment < *end).map_or(newest, |(timeline, _)| timeline)
}

impl Postgres {
    /// Returns the next batch of WAL file names to fetch from the archive. It starts at the segment that,
    /// according to the standby's log, the primary has already removed.
    pub(super) fn missing_segments(&self) -> Option<Vec<String>> {
        let log = String::from_utf8_lossy(&read_end(&self.site.log, 1 << 10).ok()?).into_owned();
        let (before, _) = log.rsplit_once(" has already been removed")?;
        let first = number(before.rsplit(' ').next()?)?;

        // Find the primary's timeline in the local history files, which a standby fetches before it requests WAL.
        let dir = self.data().join("pg_wal");
        let timelines = fs::read_dir(&dir).ok()?.flatten().filter_map(|entry| {
            u32::from_str_radix(entry.file_name().to_str()?.strip_suffix(".history")?, 16).ok()
        });
        let (newest, history) = match timelines.max() {
            Some(newest) => (newest, fs::read_to_string(dir.join(format!("{newest:08X}.history"))).ok()?),
            None => (1, String::new()),
        };

        let count = (self.site.resources.disk_mib / 256).clamp(SEGMENTS_MIN, SEGMENTS_MAX);
        let name = |position: u64| {
            format!(
                "{:08X}{:08X}{:08X}",
                timeline_of(position, newest, &history),
                position >> 8,
                position & 0xff
            )
        };
        Some((first..first + count).map(name).collect())
    }

    pub(super) async fn install_segments(&self, names: &[String]) -> io::Result<()> {
        // Free the WAL of earlier batches, which the archive still has. This may fail, because a standby that
        // is not yet consistent accepts no connection.
        if let Some(first) = names.first().and_then(|name| number(name))
            && crate::backup::source::BackupSource::retain_logs_after(self, first).await.is_ok()
        {
            self.checkpoint().await?;
        }

        let script = format!(
            "cd /data && for it in {}; do zstd -dqf restore/$it.zst -o segment && chmod 600 segment && sync segment &&
             mv segment pg/pg_wal/$it || exit; done; sync pg/pg_wal",
            names.join(" ")
        );
        self.site.shell(&script, Stdio::null(), Stdio::null()).await
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_segment_comes_from_a_timeline_that_had_ended() {
        let history =
            "1\t0/50000A0\tno recovery target specified\n\n3\t0/8000000\tno recovery target specified\n";
        assert_eq!([4, 5, 7, 8, 900].map(|segment| timeline_of(segment, 4, history)), [1, 3, 3, 4, 4]);
    }
}
