//! Reads the server's own load from `/proc`.

use std::{fs, path::Path};

use scp_backend::history::Reading;

/// `USER_HZ`, which is the same on all architectures that Debian has.
const TICKS_PER_SECOND: f64 = 100.0;
/// The sector size in `/proc/diskstats`, regardless of the disk's real sector size.
const SECTOR_BYTES: f64 = 512.0;

/// Reads CPU, memory, disk space, disk I/O and network traffic, in the order that `scp_backend::history` defines for a node.
pub(super) fn read(data_dir: &Path) -> Reading {
    let text = |name: &str| fs::read_to_string(Path::new("/proc").join(name)).unwrap_or_default();
    let is_hardware = |class: &str, name: &str| Path::new(class).join(name).join("device").exists();
    let space = rustix::fs::statvfs(data_dir).ok().map(|stats| {
        let bytes = |blocks: u64| blocks as f64 * stats.f_frsize as f64;
        (bytes(stats.f_blocks.saturating_sub(stats.f_bavail)), bytes(stats.f_blocks))
    });

    let interfaces = text("net/dev");
    let pairs = [
        processors(&text("stat")),
        memory(&text("meminfo")),
        space,
        disks(&text("diskstats"), |name| is_hardware("/sys/block", name)),
        // Count only physical interfaces, because tunnels and bridges carry the same packets again. Fall back
        // to virtual ones, which are all that a container has.
        network(&interfaces, |name| is_hardware("/sys/class/net", name))
            .or_else(|| network(&interfaces, |name| name != "lo")),
    ];
    pairs.into_iter().flat_map(|pair| <[Option<f64>; 2]>::from(pair.unzip())).collect()
}

fn numbers(text: &str) -> Vec<f64> {
    text.split_whitespace().map_while(|word| word.parse().ok()).collect()
}

fn sum(pairs: impl Iterator<Item = (f64, f64)>) -> Option<(f64, f64)> {
    pairs.reduce(|(first_sum, second_sum), (first, second)| (first_sum + first, second_sum + second))
}

/// Returns the CPUs' total busy seconds, and the number of CPUs. Guest time is not added, because
/// `/proc/stat` includes it in `user`.
fn processors(stat: &str) -> Option<(f64, f64)> {
    let [user, nice, system, _idle, _iowait, irq, softirq] =
        *numbers(stat.strip_prefix("cpu ")?).first_chunk()?;
    let count = stat.lines().skip(1).take_while(|line| line.starts_with("cpu")).count();
    Some(((user + nice + system + irq + softirq) / TICKS_PER_SECOND, count as f64))
}

/// Returns used and total bytes.
fn memory(meminfo: &str) -> Option<(f64, f64)> {
    let bytes =
        |key: &str| Some(numbers(meminfo.lines().find_map(|line| line.strip_prefix(key))?).first()? * 1024.0);
    let all = bytes("MemTotal:")?;
    Some((all - bytes("MemAvailable:")?, all))
}

/// Returns bytes read and written.
fn disks(diskstats: &str, counts: impl Fn(&str) -> bool) -> Option<(f64, f64)> {
    sum(diskstats.lines().filter_map(|line| {
        let words: Vec<&str> = line.split_whitespace().collect();
        let bytes = |at: usize| Some(words.get(at)?.parse::<f64>().ok()? * SECTOR_BYTES);
        let read = bytes(5)?;
        let written = bytes(9)?;
        if counts(words[2]) { Some((read, written)) } else { None }
    }))
}

/// Returns bytes received and sent.
fn network(dev: &str, counts: impl Fn(&str) -> bool) -> Option<(f64, f64)> {
    sum(dev.lines().filter_map(|line| {
        let (_, counters) = line.split_once(':').filter(|(name, _)| counts(name.trim()))?;
        let counters = numbers(counters);
        Some((*counters.first()?, *counters.get(8)?))
    }))
}

#[cfg(test)]
mod tests {
    use scp_backend::history::measures;
    use scp_client::v1::HistoryKind;

    use super::*;

    #[test]
    fn idle_time_partitions_and_tunnels_are_not_counted() {
        let stat = "cpu  100 20 30 9000 500 4 46 7 60 0\ncpu0 1 1\ncpu1 1 1\nintr 5\n";
        assert_eq!(processors(stat), Some((2.0, 2.0)));
        assert_eq!(memory("MemTotal:  8 kB\nMemFree: 1 kB\nMemAvailable:  6 kB\n"), Some((2048.0, 8192.0)));

        let diskstats =
            " 8 0 sda 9 9 2 9 9 9 4 9 0\n 8 1 sda1 9 9 2 9 9 9 4 9 0\n 8 16 sdb 9 9 1 9 9 9 1 9 0\n";
        assert_eq!(disks(diskstats, |name| name.len() == 3), Some((1536.0, 2560.0)));

        let dev = "Inter-| Receive\n  eth0:70 1 0 0 0 0 0 0 90 1\n vxlan0: 5 1 0 0 0 0 0 0 5 1\n";
        assert_eq!(network(dev, |name| name == "eth0"), Some((70.0, 90.0)));
        assert_eq!(network(dev, |_| false), None);
    }

    #[test]
    fn this_machine_has_a_value_for_each_gauge() {
        let reading = read(Path::new("/"));
        assert_eq!(reading.len(), measures(HistoryKind::Node).len());
        assert!(reading[..6].iter().all(|value| *value > Some(0.0)), "{reading:?}");
    }
}
