//! `cargo xtask nightly`: what takes too long for `cargo xtask test`, or needs what only some machines have.
//!
//! Scenarios of `chaos/nightly`: as those that the tests play, but for what they need, the released programs.

use anyhow::Result;

use crate::{args::Chaos, chaos, released, test};

/// Where they lie.
const SCENARIOS: &str = "chaos/nightly";

/// Plays the named ones; or all, after the steps that the tests leave for the night.
pub fn nightly(options: &Chaos) -> Result<()> {
    if options.names.is_empty() {
        test::nightly()?;
    }
    let released = released::binaries(released::NEWEST)?;
    chaos::play(SCENARIOS, options, Some(&released))
}

/// Says which there are, and what they try.
pub fn list() -> Result<()> {
    for (name, about) in chaos::scenarios(SCENARIOS)? {
        println!("{name}: {about}");
    }
    Ok(())
}
