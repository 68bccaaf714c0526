//! `--seeds` and `--minutes`: runs one seed per core concurrently, each in its own process.
//!
//! The processes are created with `fork`, which saves starting the program again for each seed.

#![allow(unsafe_code, reason = "fork has no safe form")]

use std::{
    collections::HashMap,
    fs::File,
    io::{Read as _, Seek as _, Write as _},
    ops::Range,
    process::ExitCode,
    time::Duration,
};

use anyhow::{Context, Result};
use rustix::{
    fs::{MemfdFlags, memfd_create},
    process::{Pid, WaitOptions},
    time::ClockId,
};
use serde_json::Value;

use crate::{Flags, play, seconds};

/// Size of the heap range for which this process and its children request huge pages. The allocator reserves 1 GiB at a time.
const HEAP_BYTES: usize = 512 << 20;
const LARGE_PAGE_BYTES: usize = 2 << 20;

/// Runs seeds until there are no more, or the time is up.
pub fn run(mut seeds: Range<u64>, at_most: Option<Duration>, flags: &Flags) -> Result<ExitCode> {
    advise_large_pages();
    let workers = std::thread::available_parallelism().map_or(1, usize::from);

    let begun = seconds(ClockId::Monotonic);
    let elapsed = || seconds(ClockId::Monotonic) - begun;
    let mut tally = Tally::default();
    let mut playing = HashMap::new();
    loop {
        let goes_on = at_most.is_none_or(|limit| elapsed() < limit.as_secs_f64());
        if let Some(seed) = (goes_on && playing.len() < workers).then(|| seeds.next()).flatten() {
            let (player, told) = start(seed, flags)?;
            playing.insert(player, (seed, told));
            continue;
        }

        if playing.is_empty() {
            break;
        }

        let ended = rustix::process::wait(WaitOptions::empty()).context("cannot wait for a run")?;
        if let Some((seed, told)) = ended.and_then(|(player, _)| playing.remove(&player)) {
            tally.note(seed, told)?;
        }
    }

    let Tally { passed, failed, virtual_ms } = tally;
    let (city, here) = (virtual_ms as f64 / 1000.0, elapsed());
    println!("{city:.0} s of cities in {here:.1} s on {workers} cores: {:.0} times", city / here);

    let shown = if flags.two_cities { "--replay" } else { "--report" };
    for seed in &failed {
        let words = [vec![format!("scp-sim --seed {seed}")], flags.options(), vec![shown.into()]].concat();
        println!("again: {}", words.join(" "));
    }
    println!("{passed} passed, {} failed", failed.len());
    Ok(if failed.is_empty() { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}

/// Requests huge pages. A city touches 6 MB of heap, and faulting that in as small pages takes 1/14 of the time.
fn advise_large_pages() {
    let somewhere = Box::new(0_u8);
    let start = std::ptr::from_ref(&*somewhere).addr() & !(LARGE_PAGE_BYTES - 1);
    // SAFETY: this advice changes only the page size, not the memory's contents. A failure is harmless.
    unsafe { libc::madvise(std::ptr::without_provenance_mut(start), HEAP_BYTES, libc::MADV_HUGEPAGE) };
}

/// Starts a seed in a forked process, which writes its verdict to the returned file.
fn start(seed: u64, flags: &Flags) -> Result<(Pid, File)> {
    let mut told = File::from(memfd_create("verdict", MemfdFlags::CLOEXEC).context("no file for a verdict")?);
    // SAFETY: this process is single-threaded, so the child cannot inherit a lock that another thread holds.
    let player = unsafe { libc::fork() };
    if player == 0 {
        // The parent notices a missing verdict.
        let written = play(seed, flags, None).map(|played| write!(told, "{}", played.to_json()));
        // SAFETY: the child needs no cleanup, and must not run the parent's exit handlers.
        unsafe { libc::_exit(i32::from(!matches!(written, Some(Ok(()))))) }
    }

    let player = Pid::from_raw(player).filter(|_| player > 0);
    let player = player.ok_or_else(std::io::Error::last_os_error).context("no process for a seed")?;
    Ok((player, told))
}

#[derive(Default)]
struct Tally {
    passed: u64,
    failed: Vec<u64>,
    /// Total virtual time of all cities.
    virtual_ms: u64,
}

impl Tally {
    /// Reads, counts and prints a seed's verdict.
    fn note(&mut self, seed: u64, mut told: File) -> Result<()> {
        let mut text = String::new();
        told.rewind()?;
        told.read_to_string(&mut text)?;

        // An aborted run leaves an empty file.
        let verdict: Value = serde_json::from_str(&text).unwrap_or_default();
        if verdict["ok"] == true {
            self.passed += 1;
        } else {
            self.failed.push(seed);
        }

        let virtual_ms = verdict["virtual_ms"].as_u64().unwrap_or_default();
        self.virtual_ms += virtual_ms;

        let how = match (&verdict["ok"], &verdict["violation"]) {
            (Value::Bool(true), _) => "ok".to_owned(),
            (_, Value::String(violation)) => format!("VIOLATION: {violation}"),
            _ => "PANIC".to_owned(),
        };

        println!(
            "seed {seed:<8} trace {}  {:>6.1} s, {:>4} answered, {:>3} VMs at the end  {how}",
            verdict["trace"].as_str().unwrap_or("none"),
            virtual_ms as f64 / 1000.0,
            verdict["answered"],
            verdict["vms"],
        );
        Ok(())
    }
}
