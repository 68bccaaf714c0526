//! Detects slow and hung disks by syncing a temporary file. The Raft log's own syncs would show nothing in an idle city.

use std::{
    collections::VecDeque,
    io,
    os::unix::fs::FileExt,
    path::{Path, PathBuf},
    time::Duration,
};

use scp_backend::server_health::ServerProblem;
use tokio::time::Instant;

use super::check::Check;

const INTERVAL: Duration = Duration::from_secs(9);
/// Probe interval after a slow sync. It is short, so that a slow disk is recognised within a minute.
const SUSPECT_INTERVAL: Duration = Duration::from_secs(3);
/// Sync duration that counts as slow. A healthy spinning disk needs a fraction of it.
const SLOW: Duration = Duration::from_millis(100);
/// A disk counts as slow after this many consecutive slow syncs, and stays so while most of them are slow.
const SAMPLES: usize = 8;
const HUNG_AFTER: Duration = Duration::from_secs(20);

pub(super) struct DiskProbe {
    dir: PathBuf,
    check: Check<Duration>,
    /// Samples, newest first.
    samples: VecDeque<Duration>,
    is_slow: bool,
}

impl DiskProbe {
    pub(super) fn new(dir: PathBuf) -> Self {
        Self { dir, check: Check::default(), samples: VecDeque::new(), is_slow: false }
    }

    pub(super) fn poll(&mut self, disk: Option<u32>) -> Option<ServerProblem> {
        let is_suspect = self.is_slow || self.samples.front().is_some_and(|last| *last >= SLOW);
        let interval = if is_suspect { SUSPECT_INTERVAL } else { INTERVAL };
        let dir = self.dir.clone();

        // Ignore errors, because full and failed disks have their own warnings.
        if let Some(sample) = self.check.poll(interval, move || sync_time(&dir).unwrap_or_default()) {
            self.record(sample);
        }

        if self.check.running_for().is_some_and(|time| time >= HUNG_AFTER) {
            return Some(ServerProblem::HungDisk { disk });
        }

        if !self.is_slow {
            return None;
        }

        Some(ServerProblem::SlowDisk { disk, sync_ms: self.median().as_millis() as u64 / 10 * 10 })
    }

    fn record(&mut self, sample: Duration) {
        self.samples.push_front(sample);
        self.samples.truncate(SAMPLES);
        let slow = self.samples.iter().filter(|sample| **sample >= SLOW).count();
        self.is_slow = slow == SAMPLES || (self.is_slow && slow > SAMPLES / 2);
    }

    fn median(&self) -> Duration {
        let mut sorted = Vec::from(self.samples.clone());
        sorted.sort_unstable();
        sorted.get(sorted.len() / 2).copied().unwrap_or_default()
    }
}

/// Measures the duration of a sync. The file is closed after each probe, so that its disk can be unmounted.
fn sync_time(dir: &Path) -> io::Result<Duration> {
    let file = tempfile::tempfile_in(dir)?;
    let sync = || {
        let started = Instant::now();
        file.write_all_at(&[1; 4096], 0)?;
        file.sync_data().map(|()| started.elapsed())
    };

    // Repeat a slow first sync, because it also commits other programs' changes in the file system's journal.
    let first = sync()?;
    if first < SLOW { Ok(first) } else { sync() }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_disk_is_hung_until_its_sync_returns() {
        let (release, hang) = std::sync::mpsc::channel();
        let mut probe = DiskProbe::new(std::env::temp_dir());
        probe.check.poll(INTERVAL, move || hang.recv().unwrap());
        assert_eq!(probe.poll(None), None);

        tokio::time::advance(HUNG_AFTER).await;
        assert_eq!(probe.poll(None), Some(ServerProblem::HungDisk { disk: None }));
        release.send(HUNG_AFTER).unwrap();

        while probe.poll(None).is_some() {
            std::thread::yield_now();
        }
    }

    #[test]
    fn only_sustained_slow_syncs_make_a_disk_slow() {
        let mut probe = DiskProbe::new(PathBuf::new());
        let steps =
            [(7, 900, false), (1, 2, false), (7, 250, false), (1, 250, true), (3, 2, true), (1, 2, false)];
        for (count, ms, is_slow) in steps {
            (0..count).for_each(|_| probe.record(Duration::from_millis(ms)));
            assert_eq!(probe.is_slow, is_slow, "after {count} of {ms} ms");
        }
    }
}
