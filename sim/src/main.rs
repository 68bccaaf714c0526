//! `scp-sim`: simulates whole cities from a seed, in virtual time.
//!
//! Each seed runs in its own process, so that process-wide state (interned strings, libraries' counters) is the same whether a
//! seed runs alone or among others ([`many`]).

mod alone;
mod many;
#[cfg(feature = "mutations")]
mod mutants;
mod told;

use std::{mem::ManuallyDrop, ops::Range, path::Path, process::ExitCode, time::Duration};

use anyhow::{Result, bail};
use clap::{Parser, Subcommand};
use mimalloc::MiMalloc;
use rustix::time::ClockId;
use scp_sim::{
    city::{Settings, SimulatedCity, Verdict},
    curve, entropy,
    federation::Federation,
    logs,
    quic::Tier,
    recorder::SharedRecord,
};
use tempfile::TempDir;

#[global_allocator]
static ALLOCATOR: MiMalloc = MiMalloc;

/// Minimum percentage of the seeded bugs that the simulator must find.
#[cfg(feature = "mutations")]
const FOUND_PERCENT_MIN: usize = 95;

/// Simulates whole cities: the production code of node, agreement, state, scheduler and agent under
/// virtual time, with faults
#[derive(Debug, Parser)]
#[command(name = "scp-sim", version)]
struct Flags {
    #[command(subcommand)]
    part: Option<Part>,
    /// Run this seed
    #[arg(long)]
    seed: Option<u64>,
    /// Run seeds A (inclusive) to B (exclusive)
    #[arg(long, value_name = "A..B", value_parser = parse_range)]
    seeds: Option<Range<u64>>,
    /// Run seeds from this minute's on, for so many minutes
    #[arg(long)]
    minutes: Option<u64>,
    /// City of so many nodes, whatever the seed says
    #[arg(long, value_parser = clap::value_parser!(u64).range(3..=9))]
    nodes: Option<u64>,
    /// No faults, and so many virtual seconds of work: what the simulation itself costs
    #[arg(long, value_name = "SECONDS")]
    quiet: Option<u64>,
    /// What carries messages between hosts
    #[arg(long, value_enum, default_value_t)]
    transport: Tier,
    /// Databases from the beginning, many power cuts, and reports that come late
    #[arg(long, conflicts_with = "two_cities")]
    databases: bool,
    /// As --databases; processes on data paths also hang, and database members lose data while their server is off
    #[arg(long, conflicts_with_all = ["two_cities", "quiet"])]
    data_faults: bool,
    /// Clients also push applications, run tasks and create shares
    #[arg(long, conflicts_with = "two_cities")]
    apps: bool,
    /// End with a switch that restarts and a cold start, each with one late server
    #[arg(long, requires = "quiet")]
    outages: bool,
    /// No faults: each of one to five servers goes in turn, and what stops is compared with the prediction
    #[arg(long, conflicts_with_all = ["two_cities", "quiet", "databases", "data_faults", "apps", "slow"])]
    departures: bool,
    /// Disks and nodes are also slow
    #[arg(long, conflicts_with = "two_cities")]
    slow: bool,
    /// Two cities with a treaty, on the production mesh
    #[arg(long, conflicts_with_all = ["transport", "quiet", "report", "html"])]
    two_cities: bool,
    /// Run with this seeded bug (see control/mutant/)
    #[cfg(feature = "mutations")]
    #[arg(long, value_name = "NAME")]
    mutation: Option<String>,
    /// Hunt every seeded bug over at most so many seeds, and print the table
    #[cfg(feature = "mutations")]
    #[arg(long, value_name = "SEEDS")]
    mutants: Option<u64>,
    /// Print the verdict as JSON
    #[arg(long)]
    json: bool,
    /// Print what happens while it happens
    #[arg(long)]
    replay: bool,
    /// Print what the nodes log, too: `warn`, `info,openraft=off`, and so on
    #[arg(long, value_name = "FILTER", requires = "seed", conflicts_with_all = ["json", "report"])]
    log: Option<String>,
    /// Print the digest of everything that happened
    #[arg(long)]
    trace_hash: bool,
    /// Print who did what, when, in columns: a lane a node
    #[arg(long, requires = "seed", conflicts_with_all = ["json", "replay"])]
    report: bool,
    /// Write the run into this file, as a page for a browser
    #[arg(long, value_name = "FILE", requires = "seed")]
    html: Option<std::path::PathBuf>,
}

#[derive(Debug, Subcommand)]
enum Part {
    /// Gossip and failure detection alone, in cities of growing size
    Curve {
        /// Sizes, 6 or more each
        #[arg(long, value_name = "N,N,...", value_delimiter = ',', default_value = "10,100,1000")]
        members: Vec<usize>,
        /// What is drawn follows from this
        #[arg(long, default_value_t = 1)]
        seed: u64,
        /// Stalls and deaths alone, without gossip: a fraction of the work
        #[arg(long)]
        deaths_alone: bool,
        /// Kill so many, instead of 1 % and from 3 to 50
        #[arg(long)]
        deaths: Option<usize>,
        /// From one kill to the next; 0: all at once
        #[arg(long, value_name = "MS", default_value_t = 370)]
        apart_ms: u64,
        /// Print one JSON object a size
        #[arg(long)]
        json: bool,
    },
}

impl Flags {
    /// The run's command-line options other than its seed.
    fn options(&self) -> Vec<String> {
        let mut words = Vec::new();
        let mut add = |name: &str, value: Option<String>| {
            words.extend(value.into_iter().flat_map(|value| [name.to_owned(), value]));
        };
        let is_other = self.transport != Tier::default();
        add("--transport", is_other.then(|| self.transport.name().to_owned()));
        add("--nodes", self.nodes.map(|nodes| nodes.to_string()));
        add("--quiet", self.quiet.map(|seconds| seconds.to_string()));
        #[cfg(feature = "mutations")]
        add("--mutation", self.mutation.clone());

        words.extend(self.two_cities.then(|| "--two-cities".to_owned()));
        words.extend(self.outages.then(|| "--outages".to_owned()));
        words.extend(self.departures.then(|| "--departures".to_owned()));
        words.extend(self.databases.then(|| "--databases".to_owned()));
        words.extend(self.data_faults.then(|| "--data-faults".to_owned()));
        words.extend(self.apps.then(|| "--apps".to_owned()));
        words.extend(self.slow.then(|| "--slow".to_owned()));
        words
    }
}

fn parse_range(text: &str) -> Result<Range<u64>, String> {
    let (from, to) = text.split_once("..").ok_or("a range is A..B")?;
    let number = |text: &str| text.parse().map_err(|_| format!("{text:?} is not a number"));
    Ok(number(from)?..number(to)?)
}

fn main() -> Result<ExitCode> {
    let flags = Flags::parse();
    logs::listen(flags.log.as_deref())?;
    if let Some(Part::Curve { members, seed, deaths_alone, deaths, apart_ms, json }) = &flags.part {
        let scope = if *deaths_alone { curve::Scope::Deaths } else { curve::Scope::All };
        let apart = Duration::from_millis(*apart_ms);
        let plan = |members| curve::Plan { members, seed: *seed, scope, deaths: *deaths, apart };
        let plans: Vec<_> = members.iter().copied().map(plan).collect();
        return measure_curve(&plans, if *json { Form::Json } else { Form::Table });
    }

    #[cfg(feature = "mutations")]
    {
        if let Some(seeds) = flags.mutants {
            return hunt(seeds, flags.json);
        }
        if let Some(name) = &flags.mutation
            && !scp_mutant::select(name)
        {
            bail!("there is no mutation {name:?}");
        }
    }

    match (flags.seed, &flags.seeds, flags.minutes) {
        (Some(seed), None, None) => one(seed, &flags),
        (None, Some(range), None) => many::run(range.clone(), None, &flags),
        (None, None, Some(minutes)) => {
            let first = u64::from(std::process::id()) << 20;
            many::run(first..u64::MAX, Some(Duration::from_secs(60 * minutes)), &flags)
        }
        _ => bail!("give one of --seed N, --seeds A..B, --minutes M"),
    }
}

enum Form {
    Table,
    Json,
}

/// Measures the scalability curve. Fails if a target is missed, and prints which.
fn measure_curve(plans: &[curve::Plan], form: Form) -> Result<ExitCode> {
    if let Some(small) = plans.iter().map(|plan| plan.members).find(|size| *size <= curve::VOTERS) {
        bail!("{small} members are too few: {} vote and none of those is killed", curve::VOTERS);
    }

    let mut code = ExitCode::SUCCESS;
    for plan in plans.iter().copied() {
        let run = std::thread::spawn(move || {
            let _seeded = entropy::seed(plan.seed);
            curve::measure(plan, |next| eprintln!("city of {}: {next}", plan.members))
        });

        let Ok(point) = run.join() else { bail!("the city of {} panicked", plan.members) };
        match form {
            Form::Json => println!("{}", point.to_json()),
            Form::Table => println!("{point}"),
        }

        if !point.misses().is_empty() {
            code = ExitCode::FAILURE;
        }
    }
    Ok(code)
}

#[cfg(feature = "mutations")]
fn hunt(seeds: u64, json: bool) -> Result<ExitCode> {
    let outcomes = mutants::campaign(seeds)?;
    let found = outcomes.iter().filter(|outcome| outcome.found.is_some()).count();
    let seeded = outcomes.len();
    if json {
        let missed: Vec<_> = outcomes.iter().filter(|outcome| outcome.found.is_none()).collect();
        let missed: Vec<_> = missed.iter().map(|outcome| outcome.mutation.name).collect();
        println!("{}", serde_json::json!({ "seeded": seeded, "found": found, "missed": missed }));
    } else {
        print!("{}", mutants::table(&outcomes));
        println!("\n{found} of {seeded} found.");
    }

    Ok(if found * 100 >= seeded * FOUND_PERCENT_MIN { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}

/// The result of a completed run.
struct Played {
    seed: u64,
    verdict: Verdict,
    wall_s: f64,
    cpu_s: f64,
}

/// Runs a seed. Returns `None` if the run panicked.
fn play(seed: u64, flags: &Flags, record: Option<SharedRecord>) -> Option<Played> {
    let settings = Settings {
        seed,
        tier: flags.transport,
        nodes: flags.nodes.map(|nodes| nodes as usize),
        quiet_ms: flags.quiet.map(|seconds| seconds * 1000),
        has_databases: flags.databases || flags.data_faults,
        has_data_faults: flags.data_faults,
        has_apps: flags.apps,
        has_outages: flags.outages,
        has_departures: flags.departures,
        is_slow: flags.slow,
        aloud: flags.replay,
        record,
    };

    // Create the directory outside the simulation's thread. After three name collisions `tempfile` requests
    // random bytes, which on that thread would come from the seed and change the run.
    let scratch = scratch().expect("a scratch directory can be made");
    let two_cities = flags.two_cities;
    // Use a new thread, so that thread-local random generators start from a clean state.
    let run = std::thread::spawn(move || {
        let _seeded = entropy::seed(seed);
        let begun = [ClockId::Monotonic, ClockId::ThreadCPUTime].map(seconds);

        // Do not drop the city: the process exits soon, which frees the memory faster.
        let (mut verdict, company) = alone::watch(|| match two_cities {
            true => ManuallyDrop::new(Federation::new(&settings, scratch.path())).run(),
            false => ManuallyDrop::new(SimulatedCity::new(&settings, scratch.path())).run(),
        });
        verdict.violation = verdict.violation.or(company);
        let ended = [ClockId::Monotonic, ClockId::ThreadCPUTime].map(seconds);
        Played { seed, verdict, wall_s: ended[0] - begun[0], cpu_s: ended[1] - begun[1] }
    });

    run.join().ok()
}

/// Creates a scratch directory, in memory if possible: a thousand cities a minute write keys.
fn scratch() -> std::io::Result<TempDir> {
    let memory = Path::new("/dev/shm");
    if memory.is_dir() { tempfile::tempdir_in(memory) } else { tempfile::tempdir() }
}

fn one(seed: u64, flags: &Flags) -> Result<ExitCode> {
    if !flags.json {
        println!("seed {seed}");
    }

    let record = (flags.report || flags.html.is_some()).then(SharedRecord::default);
    let Some(played) = play(seed, flags, record.clone()) else {
        told::write_report(record, flags, None)?;
        println!("verdict: PANIC with seed {seed}");
        return Ok(ExitCode::FAILURE);
    };
    told::write_report(record, flags, Some(&played.verdict))?;

    if flags.json {
        println!("{}", played.to_json());
    }

    let Played { verdict, wall_s, cpu_s, .. } = played;
    let code = if verdict.violation.is_none() { ExitCode::SUCCESS } else { ExitCode::FAILURE };
    if flags.json {
        return Ok(code);
    }

    if flags.trace_hash {
        println!("trace {:016x}", verdict.digest);
    } else {
        let virtual_s = verdict.virtual_ms as f64 / 1000.0;
        println!(
            "{virtual_s:.1} s of the city in {wall_s:.3} s ({cpu_s:.3} s CPU): {:.0} times",
            virtual_s / wall_s
        );
    }

    let work = format!(
        "{} ms virtual, {} answered, {} rejected, {} repeated, {} VMs at the end",
        verdict.virtual_ms, verdict.answered, verdict.rejected, verdict.failed, verdict.vms
    );

    match verdict.violation {
        None => println!("verdict: ok ({work})"),
        Some(violation) => {
            if !flags.replay && !flags.report {
                println!("{}", verdict.report);
            }
            println!("verdict: VIOLATION with seed {seed}: {} ({work})", violation.0);
        }
    }

    Ok(code)
}

impl Played {
    fn to_json(&self) -> serde_json::Value {
        let Self { seed, verdict, wall_s, cpu_s } = self;
        serde_json::json!({
            "seed": seed,
            "ok": verdict.violation.is_none(),
            "violation": verdict.violation.as_ref().map(|violation| &violation.0),
            "trace": format!("{:016x}", verdict.digest),
            "packets": verdict.packets,
            "virtual_ms": verdict.virtual_ms,
            "wall_s": wall_s,
            "cpu_s": cpu_s,
            "times_real": verdict.virtual_ms as f64 / 1000.0 / wall_s,
            "answered": verdict.answered,
            "rejected": verdict.rejected,
            "repeated": verdict.failed,
            "vms": verdict.vms,
        })
    }
}

/// Reads a real clock, only for measurements: the simulated city never sees it.
fn seconds(clock: ClockId) -> f64 {
    let now = rustix::time::clock_gettime(clock);
    now.tv_sec as f64 + now.tv_nsec as f64 / 1e9
}
