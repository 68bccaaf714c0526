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

use std::collections::BTreeMap;

use anyhow::{Context, Result, bail};
use scp_servers::{City, SOON, wait_until};
use serde_json::Value;

use super::{
    SERVERS,
    timeline::{Measures, Timeline},
};
use crate::{args, progress};

const VM: &str = "archive";
/// Encrypted by default.
const ENCRYPTED: &str = "records";
const UNENCRYPTED: &str = "control";

type Figures = BTreeMap<&'static str, Value>;

/// Figures that must be 0, and figures that must not.
const ZERO: [&str; 4] =
    ["scrub_bad_blocks_left", "plaintext_hits", "iscsi_lost_records", "iscsi_unauthorized_logins"];
const POSITIVE: [&str; 3] = ["scrub_repaired", "plaintext_control_hits", "iscsi_acked_records"];

pub fn play(city: &mut City, options: args::Demo) -> Result<()> {
    let mut figures = Figures::new();
    let played = scenes(city, &mut Timeline::begin(), &mut figures);
    for (name, value) in &figures {
        eprintln!("  {name:<28} {value}");
    }
    if let Err(error) = &played {
        progress!("the demo stops here: {error:#}");
        SERVERS
            .iter()
            .for_each(|server| eprintln!("--- the end of scpd.log on {server}\n{}", city.log_end(server)));
    }
    played?;
    if options.json {
        println!("{:#}", serde_json::json!(figures));
    }
    let count = |name: &str| figures.get(name).and_then(Value::as_u64);
    let not_zero = ZERO.into_iter().filter(|name| count(name) != Some(0));
    let broken: Vec<&str> =
        not_zero.chain(POSITIVE.into_iter().filter(|name| count(name) < Some(1))).collect();
    if !broken.is_empty() {
        bail!("a promise is broken: {}", broken.join(", "));
    }
    Ok(())
}

fn scenes(city: &mut City, timeline: &mut Timeline, figures: &mut Figures) -> Result<()> {
    super::found(city, timeline, &mut Measures::default())?;
    super::supply(city, timeline)?;
    create_volumes(city, timeline)?;
    scrub::play(city, timeline, figures)?;
    plaintext::play(city, timeline, figures)?;
    // It would compete for the processors.
    city.scpctl("n1", &["vm", "stop", VM, "--wait"])?;
    iscsi::play(city, timeline, figures)
}

/// Only the scrub, in a city that has the guest image. It fails unless every flipped bit is repaired.
pub(super) fn flip_bits(city: &mut City, timeline: &mut Timeline) -> Result<()> {
    let mut figures = Figures::new();
    create_volumes(city, timeline)?;
    scrub::play(city, timeline, &mut figures)?;
    city.scpctl("n1", &["vm", "stop", VM, "--wait"])?;
    let is_repaired = figures["scrub_bad_blocks_left"] == 0 && figures["scrub_repaired"] != 0;
    is_repaired.then_some(()).with_context(|| format!("the scrub has not repaired the damage: {figures:?}"))
}

fn create_volumes(city: &City, timeline: &mut Timeline) -> Result<()> {
    city.scpctl(
        "n1",
        &["vm", "create", VM, "--image", "guest", "--flavor", "tiny", "--keypair", "me", "--wait"],
    )?;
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
    let words = ["vm", "ssh", "-i", "me.key", &format!("root@{VM}"), command];
    let output = wait_until(SOON * 2, || city.scpctl("n1", &words).ok());
    output.map(|text| text.trim().to_owned()).with_context(|| format!("the guest does not run: {command}"))
}

/// The guest's name for a volume, which does not depend on the order of its disks.
fn device_of(volume: &Value) -> Result<String> {
    let digits = text(&volume["id"])?.replace('-', "");
    let serial = digits.get(..20).context("an id has 32 digits")?;
    Ok(format!(
        "/dev/$(grep -l {serial} /sys/block/vd*/serial | cut -d/ -f4 | grep . || echo missing/volume)"
    ))
}

/// Waits until a volume has two replicas in sync, and returns the volume.
fn two_replicas(city: &City, asked: &str, name: &str) -> Result<Value> {
    let is_current = |replica: &&Value| replica["in_sync"] == true && replica["up"] == true;
    let has_two = |volume: &Value| replicas(volume).filter(is_current).count() == 2;
    let volume = wait_until(SOON, || city.ask(asked, &["volume", "show", name]).ok().filter(has_two));
    volume.with_context(|| format!("volume {name} does not have two replicas in sync"))
}

fn replicas(volume: &Value) -> impl Iterator<Item = &Value> {
    volume["replicas"].as_array().into_iter().flatten()
}

fn text(value: &Value) -> Result<&str> {
    value.as_str().with_context(|| format!("expected a string in the output of scpctl, but found {value}"))
}
