//! The implementation of `cargo xtask`, which parses the command line and dispatches. The scenarios are in `scp_acceptance`.
//!
//! Progress goes to stderr, with the seconds since the start; stdout is for data.

mod args;
mod bench;
mod chaos;
mod dependencies;
mod fuzz;
mod mutants;
mod nightly;
mod package;
mod release;
mod test;
mod verify;

use std::process::ExitCode;

use anyhow::Result;
use clap::Parser;
use scp_acceptance::{demo, fixture, guest, progress};

use args::{MutantTarget, Task};

/// The program, called by `main.rs`.
pub fn main() -> ExitCode {
    // The first call starts the clock.
    progress::seconds();
    match run(Task::parse()) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            progress!("FAILED: {error:#}");
            ExitCode::FAILURE
        }
    }
}

fn run(task: Task) -> Result<()> {
    match task {
        Task::Demo { end: false, options } => demo::demo(options),
        Task::Demo { end: true, .. } => demo::end(),
        Task::On { server, command } => demo::on(&server, &command),
        Task::Console => demo::browser::replay(),
        Task::Power { server, state } => demo::power(&server, state),
        Task::Disk { server, state } => demo::disk(&server, state),
        Task::Drive => scp_servers::drive::serve(),
        Task::Forward { to } => demo::forward::run(&to),
        Task::Mirror { dir } => demo::forward::serve_mirror(&dir),
        Task::Test { steps } => test::test(&steps),
        Task::Verify => verify::verify(),
        Task::Fix => verify::fix(),
        Task::Fuzz { seconds, targets } => fuzz::fuzz(seconds, &targets),
        Task::Bench { name, json } => bench::bench(name.as_deref(), json),
        Task::Chaos(options) => chaos::chaos(&options),
        Task::Nightly { list: false, options, since } => nightly::nightly(&options, since.as_deref()),
        Task::Nightly { list: true, .. } => nightly::list(),
        Task::Mutants { target: None, json } => mutants::mutants(json),
        Task::Mutants { target: Some(MutantTarget::Demo { figures }), .. } => demo::seeded::check(&figures),
        Task::Release => release::release(),
        Task::Package { quick } => package::package(quick),
        Task::Iso { quick } => package::iso(quick),
        Task::Sim { arguments } => release::sim(&arguments),
        Task::Guest { installer, foreign } => {
            let image = match (installer, foreign) {
                (true, _) => guest::installer::iso()?,
                (_, true) => guest::foreign::ova()?,
                _ => guest::image()?,
            };
            println!("{}", image.display());
            Ok(())
        }
        Task::Fixture => fixture::fixture(),
    }
}
