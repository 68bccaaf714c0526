//! `scp-chaos`: runs chaos scenarios. The crate's documentation describes their format.

use std::{
    io::IsTerminal as _,
    path::{Path, PathBuf},
    process::ExitCode,
};

use anyhow::{Context, Result};
use clap::Parser;
use scp_chaos::{Options, Played, binaries, play};
use scp_chronicle::{
    columns::{self, Colours},
    page::page,
};

/// Plays scenarios of faults on a real city and judges what clients saw; on stdout: what failed, and why
#[derive(Debug, Parser)]
#[command(name = "scp-chaos", version)]
struct Flags {
    /// Scenarios, one after the other
    #[arg(required = true, value_name = "SCENARIO.toml")]
    scenarios: Vec<PathBuf>,
    /// Fewer repetitions and shorter faults, where the scenario says so
    #[arg(long)]
    short: bool,
    /// The reports as JSON on stdout, one object a line
    #[arg(long)]
    json: bool,
    /// Chooses random targets; printed, so that a run can be repeated
    #[arg(long)]
    seed: Option<u64>,
    /// Directory that holds `scpd`; without it, the one of this program, where `cargo run` builds it first
    #[arg(long, env = "SCP_BINARIES", value_name = "DIR")]
    binaries: Option<PathBuf>,
    /// Directory that holds the released `scpd`; for scenarios that begin with it
    #[arg(long, value_name = "DIR")]
    released: Option<PathBuf>,
    /// Image that VMs boot from; for scenarios with `vms`
    #[arg(long, env = "SCP_GUEST_IMAGE", value_name = "FILE")]
    guest: Option<PathBuf>,
    /// Where each run's history is written, as SCENARIO/history.json; of one that fails, with the logs, as
    /// SCENARIO-SEED
    #[arg(long, default_value = "/var/tmp/scp-chaos", value_name = "DIR")]
    out: PathBuf,
    /// Who did what, when, in columns: a lane a node
    #[arg(long)]
    report: bool,
    /// Write each run into this directory, as a page for a browser: SCENARIO.html
    #[arg(long, value_name = "DIR")]
    html: Option<PathBuf>,
}

fn main() -> ExitCode {
    let flags = Flags::parse();
    let seed = flags.seed.unwrap_or_else(rand::random);
    let binaries = match flags.binaries.map_or_else(binaries::beside_us, Ok) {
        Ok(dir) => dir,
        Err(error) => {
            eprintln!("nothing can be played: {error:#}");
            return ExitCode::FAILURE;
        }
    };

    let options = Options {
        short: flags.short,
        seed,
        binaries,
        released: flags.released,
        guest: flags.guest,
        out: flags.out,
    };

    let mut failed = Vec::new();
    let (columns, pages) = (flags.report, flags.html.as_deref());
    for path in &flags.scenarios {
        let told = play(path, &options).and_then(|played| tell(&played, columns, pages).map(|()| played));
        match told {
            Ok(Played { report, .. }) => {
                if flags.json {
                    println!("{}", report.json());
                }
                let why = report.violations.first().map(|why| format!("{}: {why}", report.scenario));
                failed.extend(why);
            }
            Err(error) => {
                eprintln!("{}: cannot be played: {error:#}", path.display());
                failed.push(format!("{}: {error:#}", path.display()));
            }
        }
    }

    if !flags.json {
        failed.iter().for_each(|why| println!("{why}"));
    }

    if failed.is_empty() { ExitCode::SUCCESS } else { ExitCode::FAILURE }
}

fn tell(Played { report, record }: &Played, columns: bool, pages: Option<&Path>) -> Result<()> {
    if columns {
        let colours = if std::io::stderr().is_terminal() { Colours::Ansi } else { Colours::None };
        eprint!("\n{}", columns::report(record, colours));
    }
    eprint!("{report}");

    if let Some(dir) = pages {
        std::fs::create_dir_all(dir).with_context(|| format!("{} cannot be made", dir.display()))?;
        let path = dir.join(format!("{}.html", report.scenario));
        std::fs::write(&path, page(record))
            .with_context(|| format!("{} cannot be written", path.display()))?;
        eprintln!("\n  page: {}", path.display());
    }

    Ok(())
}
