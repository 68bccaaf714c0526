//! `cargo xtask bench logs`: searches through 1 GB of an application's log on one server, beside `zstdgrep` on the same lines.
//!
//! The lines are generated requests of six days, and reach `scpd` through the application's spool, as the router's do. The times
//! are those of whole commands, with the files in the page cache. `SCP_BENCH_LOGS_MB` sets another size.
//!
//! The binaries are those of `cargo xtask release`, or those in `SCP_BINARIES`.

use std::{
    fs::{self, File},
    io::{BufWriter, Write},
    os::unix::fs::MetadataExt,
    path::Path,
    process::{Command, Stdio},
    time::{Duration, UNIX_EPOCH},
};

use anyhow::{Context, Result, ensure};
use scp_servers::{City, Options, now, pause};
use serde_json::{Value, json};

use crate::{
    demo, guest,
    packages::{self, Step},
    progress,
};

const TIMES_ZSTDGREP_MAX: f64 = 2.0;
const HOUR_S_MAX: f64 = 0.5;
const GROWTH_MIB_MAX: f64 = 64.0;
/// It is shorter than the retention of addresses, so nothing is rewritten during the measurement.
const PERIOD_US: u64 = 6 * 24 * 3_600_000_000;
/// The mean length of a line, from which the time between lines follows.
const LINE_BYTES: u64 = 142;
const NEEDLE: &str = "page=refund";
const NEEDLE_EVERY: u64 = 100_000;
/// How many lines are written before `scpd` must have taken them.
const BATCH_LINES: u64 = 40_000;
/// `scpd` packs a segment within 25 seconds of its end.
const PACKED_AFTER: Duration = Duration::from_secs(30);
const TURNS: usize = 5;
const PATIENCE: Duration = Duration::from_secs(900);

pub fn measure() -> Result<Vec<Value>> {
    packages::install(&[Step::Build, Step::Servers])?;
    let megabytes: u64 = std::env::var("SCP_BENCH_LOGS_MB").map_or(Ok(1000), |text| text.parse())?;
    let mut city = guest::city(&super::release_binaries()?, &Options { count: 1, libvirt: true })?;
    demo::found_quietly(&mut city)?;

    fs::create_dir_all(city.share().join("site"))?;
    city.write("site/index.html", "A site")?;
    city.scpctl("n1", &["app", "push", "site", "--wait"])?;
    let app = city.ask("n1", &["app", "show", "site"])?["id"].as_str().context("it has no id")?.to_owned();

    // Writing 5 there resets the peak of the resident memory.
    let pid = city.pid("n1")?;
    fs::write(format!("/proc/{pid}/clear_refs"), "5")?;
    let before_mib = memory_mib(pid, "VmRSS:")?;
    let needles = fill(&city, &app, megabytes * 1_000_000)?;
    wait_until_packed(&city, &app)?;

    let search = ["scpctl", "app", "logs", "site", "--grep", NEEDLE, "--lines", "5000"];
    let ours_s = median_s(&city, &search, Some(needles))?;
    let theirs_s = median_s(&city, &["zstdgrep", "-F", NEEDLE, "lines.zst"], Some(needles))?;
    let hour_s = median_s(&city, &[&search[..], &["--since", "73h", "--until", "72h"]].concat(), None)?;
    let growth_mib = memory_mib(pid, "VmHWM:")? - before_mib;
    city.servers.end()?;

    let measure = |name: &str, value: f64, unit: &str, goal: Option<f64>| {
        let mut measure =
            json!({ "bench": "logs", "name": name, "value": (value * 100.0).round() / 100.0, "unit": unit });
        if let Some(goal) = goal {
            (measure["goal"], measure["met"]) = (json!(goal), json!(value <= goal));
        }
        measure
    };
    Ok(vec![
        measure("log_search", ours_s / theirs_s, "times zstdgrep", Some(TIMES_ZSTDGREP_MAX)),
        measure("log_search_whole", ours_s, "s", None),
        measure("log_search_hour", hour_s, "s", Some(HOUR_S_MAX)),
        measure("log_scpd_growth", growth_mib, "MiB", Some(GROWTH_MIB_MAX)),
        measure("log_size", megabytes as f64, "MB", None),
    ])
}

/// Writes the same lines to the spool and to `lines.zst`, and returns how many have the needle.
fn fill(city: &City, app: &str, bytes_wanted: u64) -> Result<usize> {
    let spool = city.server("n1")?.path(&format!("/run/scp/app-logs/{app}"))?;
    fs::create_dir_all(&spool)?;
    let spool = spool.join("bench.log");
    let mut to_spool = BufWriter::new(File::options().create(true).append(true).open(&spool)?);
    let mut zstd =
        Command::new("zstd").arg("-qfo").arg(city.share().join("lines.zst")).stdin(Stdio::piped()).spawn()?;
    let mut to_zstd = BufWriter::new(zstd.stdin.take().context("zstd has no input")?);

    let count = bytes_wanted / LINE_BYTES;
    let start_us = UNIX_EPOCH.elapsed()?.as_micros() as u64 - PERIOD_US;
    for number in 0..count {
        let time_us = start_us + number * (PERIOD_US / count);
        let text = request(number);
        writeln!(to_zstd, "{time_us} router {text}")?;
        writeln!(
            to_spool,
            r#"{{"time_us":{time_us},"source":"router","release":0,"epoch":0,"text":"{text}"}}"#
        )?;

        if (number + 1).is_multiple_of(BATCH_LINES) || number + 1 == count {
            to_spool.flush()?;
            wait_until_taken(&spool)?;
        }
    }

    to_zstd.flush()?;
    drop(to_zstd);
    ensure!(zstd.wait()?.success(), "zstd failed");
    progress!("{count} lines are stored");
    Ok(count.div_ceil(NEEDLE_EVERY) as usize)
}

fn request(number: u64) -> String {
    const PAGES: [&str; 6] = ["news", "permits", "contacts", "agenda", "library", "water"];
    let random =
        number.wrapping_mul(0x9e37_79b9_7f4a_7c15).rotate_left(29).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    let [page, network, host, duration, size, ..] = random.to_be_bytes().map(usize::from);

    let page = if number.is_multiple_of(NEEDLE_EVERY) { "refund" } else { PAGES[page % PAGES.len()] };
    format!(
        "GET www.town-hall.example /index.php?page={page}&id=* 200 bytes={} duration={duration}ms backend=web.{} \
         client=10.20.{network}.{host}",
        size * 97,
        number % 2
    )
}

/// `scpd` frees what it has read of a spool, except the last page.
fn wait_until_taken(spool: &Path) -> Result<()> {
    let started = now();
    while fs::metadata(spool)?.blocks() * 512 > 2 << 20 {
        ensure!(started.elapsed() < PATIENCE, "scpd does not read the spool");
        pause(Duration::from_millis(5));
    }
    Ok(())
}

/// Packing would otherwise take a processor from only some of the measured commands.
fn wait_until_packed(city: &City, app: &str) -> Result<()> {
    let dir = city.server("n1")?.path(&format!("/var/lib/scp/logs/{app}"))?;
    let started = now();
    while fs::metadata(&dir)?.modified()?.elapsed().unwrap_or_default() < PACKED_AFTER {
        ensure!(started.elapsed() < PATIENCE, "scpd does not finish packing the log");
        pause(Duration::from_secs(1));
    }
    Ok(())
}

/// The median time of a command, which must print `lines` lines. The turns before it fill the caches.
fn median_s(city: &City, words: &[&str], lines: Option<usize>) -> Result<f64> {
    let mut times = Vec::new();
    for _ in 0..2 * TURNS {
        let started = now();
        let output = city.command("n1", words)?.output()?;
        times.push(started.elapsed().as_secs_f64());

        let found = String::from_utf8_lossy(&output.stdout).lines().count();
        ensure!(output.status.success(), "{}: {}", words[0], String::from_utf8_lossy(&output.stderr));
        ensure!(lines.is_none_or(|lines| lines == found), "{} found {found} lines of {lines:?}", words[0]);
    }

    let mut times = times.split_off(TURNS);
    times.sort_by(f64::total_cmp);
    Ok(times[TURNS / 2])
}

fn memory_mib(pid: u32, field: &str) -> Result<f64> {
    let status = fs::read_to_string(format!("/proc/{pid}/status"))?;
    let line =
        status.lines().find_map(|line| line.strip_prefix(field)).context("the status lacks the field")?;
    Ok(line.trim().trim_end_matches(" kB").parse::<f64>()? / 1024.0)
}
