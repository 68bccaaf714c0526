//! A durability check: a guest writes numbered records to its disk and prints each number once it is durable; the output is
//! then compared with the disk. Each start of the guest is a *run*, which signs its records.

use std::{
    collections::{BTreeMap, BTreeSet},
    fs,
    io::{BufRead, BufReader},
    os::unix::fs::MetadataExt,
    path::PathBuf,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    time::{Duration, Instant},
};

use anyhow::{Context, Result};

use crate::{Server, Servers, now, pause, run, wait_until};

/// The guest's user data.
pub const RECORDER: &str = include_str!("recorder.sh");
/// Offset and length of the records on the guest's disk, in bytes. Must match the script.
pub const AREA: (u64, u64) = (1_000_000 * 512, 100_000 * 512);
/// Timeout for the next record. On an idle machine a record takes some 20 ms under emulation, and a boot ten
/// seconds. Beside a second city and a browser on two cores, a boot takes about 90 s.
const NEXT_WITHIN: Duration = Duration::from_secs(240);
const LOOK_EVERY: Duration = Duration::from_millis(10);
/// Length of the signature that identifies one boot (run) of the guest. A shorter signature comes from a truncated line.
const SIGNATURE_BYTES: usize = 8;

/// The records that the guest has reported as durable.
#[derive(Debug, Clone, Default)]
pub struct Acknowledged {
    /// Each record's number, and the signature of the guest boot that wrote it.
    pub records: BTreeSet<(u64, String)>,
    /// For each boot (run) of the guest, the last record number that it found on the disk.
    pub runs: BTreeMap<String, u64>,
    /// When each record was seen.
    pub times: Vec<Instant>,
}

/// The differences between a disk and the acknowledged records.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Damage {
    /// Records that were acknowledged and are not there.
    pub lost: u64,
    /// Records that an old instance of the guest wrote after its successor had started.
    pub late: u64,
}

impl Acknowledged {
    fn take(&mut self, line: &str) -> Option<()> {
        match line.split_whitespace().collect::<Vec<_>>()[..] {
            ["record", number, run] if run.len() == SIGNATURE_BYTES => {
                self.records.insert((number.parse().ok()?, run.into())).then(|| self.times.push(now()))
            }
            ["recorder", run, "begins", "behind", last] => {
                self.runs.insert(run.into(), last.parse().ok()?).map(drop)
            }
            _ => None,
        }
    }

    /// Compares the acknowledged records with `disk`, the records' area as read after their acknowledgement.
    pub fn compare(&self, disk: &[u8]) -> Damage {
        let disk = String::from_utf8_lossy(disk);
        let lines = disk.lines().filter_map(|line| line.rsplit('\0').next()?.split_once(' '));
        let there: BTreeMap<u64, &str> =
            lines.filter_map(|(number, run)| Some((number.parse().ok()?, run))).collect();
        let lost = self.records.iter().filter(|(number, run)| there.get(number) != Some(&run.as_str()));

        let late = there.iter().filter(|(number, run)| {
            self.runs
                .get(**run)
                .is_some_and(|own| self.runs.values().any(|next| own < next && next < *number))
        });
        Damage { lost: lost.count() as u64, late: late.count() as u64 }
    }

    /// The longest gap between two records, among the gaps that end after `since`.
    pub fn longest_pause(&self, since: Instant) -> Option<Duration> {
        self.times.windows(2).filter(|pair| pair[1] > since).map(|pair| pair[1] - pair[0].max(since)).max()
    }
}

/// Follows the VM's console logs on all servers, until it is dropped. A server deletes its log when the VM has left.
#[derive(Debug)]
pub struct RecordWatch(Arc<Mutex<Acknowledged>>);

fn lock(seen: &Mutex<Acknowledged>) -> MutexGuard<'_, Acknowledged> {
    seen.lock().unwrap_or_else(PoisonError::into_inner)
}

impl RecordWatch {
    pub fn start(servers: &Servers, vm: &str) -> Result<Self> {
        let inside = format!("/var/lib/scp/compute/vms/{vm}");
        let mut dirs = Vec::new();
        for server in &servers.servers {
            // Prefer the path on the host, which stays valid after a power cut. A data directory in memory is
            // visible only through the server's mount namespace.
            let outside = server.disks().join(&inside[1..]);
            let is_on_disk = server.disks().join("var/lib/scp/identity").exists();
            dirs.push(if is_on_disk { outside } else { server.path(&inside)? });
        }

        let seen = Arc::<Mutex<Acknowledged>>::default();
        let shared = Arc::downgrade(&seen);
        std::thread::spawn(move || {
            let mut logs = Logs::default();
            while let Some(seen) = shared.upgrade() {
                logs.read(&dirs, &mut lock(&seen));
                pause(LOOK_EVERY);
            }
        });
        Ok(Self(seen))
    }

    pub fn acknowledged(&self) -> Acknowledged {
        lock(&self.0).clone()
    }

    pub fn count(&self) -> usize {
        lock(&self.0).records.len()
    }

    /// Waits for `further` more records.
    pub fn wait_for(&self, further: usize) -> Result<()> {
        let before = self.count();
        for count in before..before + further {
            let next = wait_until(NEXT_WITHIN, || (self.count() > count).then_some(()));
            next.with_context(|| format!("the guest has written {count} records, and writes no more"))?;
        }
        Ok(())
    }
}

/// The open console logs, each with its incomplete last line. The key includes the inode, because a restored
/// server has a different file at the same path.
#[derive(Default)]
struct Logs(BTreeMap<(PathBuf, u64), (BufReader<fs::File>, Vec<u8>)>);

impl Logs {
    fn read(&mut self, dirs: &[PathBuf], seen: &mut Acknowledged) {
        for placement in dirs.iter().flat_map(fs::read_dir).flatten().flatten() {
            let path = placement.path().join("console.log");
            if let Ok(file) = fs::File::open(&path)
                && let Ok(metadata) = file.metadata()
            {
                self.0.entry((path, metadata.ino())).or_insert_with(|| (BufReader::new(file), Vec::new()));
            }
        }

        for (log, line) in self.0.values_mut() {
            while log.read_until(b'\n', line).is_ok() && line.ends_with(b"\n") {
                seen.take(&String::from_utf8_lossy(&std::mem::take(line)));
            }
        }
    }
}

/// Reads from a server's replica of an open volume directly, bypassing the head.
pub fn read_copy(server: &Server, volume: &str, area: (u64, u64)) -> Result<Vec<u8>> {
    let (offset, size) = area;
    let dir = format!("/run/scp/volumes/{volume}");
    let serves = fs::read_to_string(server.path(&dir)?.join("serves")).context("the copy is not served")?;
    let export = serves.split(' ').next().unwrap_or_default();
    let from = format!(
        "driver=raw,offset={offset},size={size},file.driver=nbd,file.path={dir}/copy.nbd,file.export={export}"
    );

    let to = server.disks().join("copy.raw");
    run(server.command("qemu-img")?.args(["convert", "--image-opts", &from]).arg(&to))?;
    fs::read(to).context("what was read of the copy is gone")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn missing_records_are_lost_and_those_of_a_replaced_run_are_late() {
        let mut seen = Acknowledged::default();
        let console = "recorder aaaaaaaa begins behind 0\nrecord 1 aaaaaaaa\nrecord 2 aaa\n\
                       recorder bbbbbbbb begins behind 1\nrecord 2 bbbbbbbb";
        for line in console.lines() {
            seen.take(line);
        }

        assert_eq!(seen.compare(b"1 aaaaaaaa\n\0\x002 bbbbbbbb\n\0"), Damage::default());
        assert_eq!(seen.compare(b"2 bbbbbbbb\n"), Damage { lost: 1, late: 0 });
        assert_eq!(seen.compare(b"1 aaaaaaaa\n2 aaaaaaaa\n"), Damage { lost: 1, late: 1 });
    }
}
