//! The storage demo: checksums, encryption at rest, and iSCSI.
//!
//! ```text
//!   bits are flipped in each replica in turn ─▶ scpctl volume check repairs them
//!   a guest and a database write a marker ─▶ all servers lose power ─▶ their disks are searched ─▶ they return unattended
//!   an initiator outside the city writes records ─▶ the exporting server is killed ─▶ every acknowledged record is there
//! ```
//! The results come from the servers' files and from what the clients saw, not only from the city's reports.

mod iscsi;
mod plaintext;
mod scrub;

use anyhow::{Context, Result};
use scp_servers::{City, SOON};
use serde_json::Value;

use super::{
    common::{create_guest, ssh_within, string, two_replicas},
    figures::{Figures, Goal, Goals, ZERO, verdict},
    timeline::Timeline,
};
use crate::args;

const VM: &str = "archive";
/// Name of the volume that is encrypted by default.
const ENCRYPTED: &str = "records";
const UNENCRYPTED: &str = "control";

const GOALS: Goals = &[
    ("scrub_bad_blocks_left", ZERO),
    ("plaintext_hits", ZERO),
    ("iscsi_lost_records", ZERO),
    ("iscsi_unauthorized_logins", ZERO),
    ("scrub_repaired", Goal::AtLeast(1)),
    ("plaintext_control_hits", Goal::AtLeast(1)),
    ("iscsi_acked_records", Goal::AtLeast(1)),
];

pub fn play(city: &mut City, options: args::Demo) -> Result<()> {
    let mut figures = Figures::new(GOALS);
    let played = scenes(city, &mut Timeline::begin(), &mut figures);
    figures.report(played, options)
}

fn scenes(city: &mut City, timeline: &mut Timeline, figures: &mut Figures) -> Result<()> {
    super::found(city, timeline)?;
    super::supply(city, timeline)?;
    create_volumes(city, timeline)?;
    scrub::play(city, timeline, figures)?;
    plaintext::play(city, timeline, figures)?;

    // Stop the VM, which would compete for the processors.
    city.scpctl("n1", &["vm", "stop", VM, "--wait"])?;
    iscsi::play(city, timeline, figures)
}

/// Runs only the scrub, in a city that has the guest image. Fails unless every flipped bit is repaired.
pub(super) fn flip_bits(city: &mut City, timeline: &mut Timeline) -> Result<()> {
    let mut figures = Figures::new(GOALS);
    create_volumes(city, timeline)?;
    scrub::play(city, timeline, &mut figures)?;
    city.scpctl("n1", &["vm", "stop", VM, "--wait"])?;
    figures.excuse_missing();
    verdict(&figures.broken()).context("the scrub has not repaired the damage")
}

fn create_volumes(city: &City, timeline: &mut Timeline) -> Result<()> {
    create_guest(city, VM, &[])?;
    in_guest(city, "true")?;

    for (name, options) in [(ENCRYPTED, &[][..]), (UNENCRYPTED, &["--unencrypted"][..])] {
        city.scpctl(
            "n1",
            &[&["volume", "create", name, "--size", "32MiB", "--vm", VM, "--wait"], options].concat(),
        )?;
        two_replicas(city, "n1", name)?;
    }

    timeline.reached(format!(
        "VM {VM} has the encrypted volume {ENCRYPTED} and the unencrypted volume {UNENCRYPTED}"
    ));
    Ok(())
}

/// Repeats a command in the guest until it succeeds, and returns its output.
fn in_guest(city: &City, command: &str) -> Result<String> {
    ssh_within(SOON * 2, city, VM, command)
}

/// Returns the volume's device path in the guest, which does not depend on the order of the disks.
fn device_of(volume: &Value) -> Result<String> {
    let digits = string(&volume["id"])?.replace('-', "");
    let serial = digits.get(..20).context("an id has 32 digits")?;
    Ok(format!(
        "/dev/$(grep -l {serial} /sys/block/vd*/serial | cut -d/ -f4 | grep . || echo missing/volume)"
    ))
}
