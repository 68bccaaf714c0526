//! The operations demo: the imports of a dump and of an OVA outlast their connection, their client and their server.
//!
//! ```text
//!   upload ─ reset halfway ─ the operation starts ─ kill -9 for the client ─ the runner loses power ─ the result is checked
//! ```
//! The client is logged in on a machine outside the city. `SCP_OPERATIONS_MIB` sets the size of the dump. The commands are in
//! `steps.sh`.

use std::{path::PathBuf, time::Duration};

use anyhow::{Context, Result, ensure};
use scp_servers::{City, Outsider, output_of, retry};
use serde_json::Value;

use super::{
    common::{other_than, server_of, string},
    figures::{Figures, Goal, Goals, ZERO},
};
use crate::{
    args, cargo,
    packages::{self, Step},
    progress,
};

const GOALS: Goals = &[
    // Imports that succeeded: the table has the dump's checksum, and the guest boots.
    ("operations_finished", Goal::Exactly(2)),
    // Imports that another server took over after the power cut. The remaining imports had finished before it.
    ("operations_taken_over", Goal::Any),
    ("operations_leftovers", ZERO),
    // The bytes that the client sent beyond the size of both files, with all protocol overhead.
    ("upload_resent_percent", Goal::AtMost(10.0)),
];

/// The kind of each import, and a limit on the servers' links in Mbit/s until the power cut. Without the limit, the small VM
/// image would replicate so fast that the demo could not detect an import that does not wait for the second replica.
const IMPORTS: [(&str, Option<u32>); 2] = [("dump_import", None), ("vm_import", Some(20))];
const CLIENT: &str = "10.77.0.200";
const DUMP_MIB: u64 = 1024;
/// Timeout of an upload or an import, allowing for debug builds on a busy machine.
const TIMEOUT_S: &str = "3600";
/// Timeout for the resync, in which the member on the restarted server receives the whole import.
const RESYNCED_WITHIN: Duration = Duration::from_secs(900);
const REMOVED_WITHIN: Duration = Duration::from_secs(120);
const POLL_INTERVAL: Duration = Duration::from_secs(5);

pub fn play(city: &mut City, options: args::Demo) -> Result<()> {
    packages::install(&[Step::Operations])?;
    let mut figures = Figures::new(GOALS);
    let played = scenes(city, &mut figures);
    figures.report(played, options)
}

fn script() -> PathBuf {
    cargo::root().join("tools/acceptance/src/demo/operations/steps.sh")
}

/// Runs a step of `steps.sh` on the client with a clean environment, so that the host's `scpctl` contexts and
/// proxies do not apply.
fn on_client(city: &City, client: &Outsider, step: &str) -> Result<String> {
    let mut command = client.command("timeout");
    command.args([TIMEOUT_S, "bash"]).arg(script()).arg(step).current_dir(city.share());
    command.env_clear().env("HOME", city.share()).env("SCP_CONFIG", "ana.toml");
    output_of(step, command.env("PATH", format!("{}:/usr/sbin:/usr/bin:/sbin:/bin", city.bin().display())))
}

fn scenes(city: &mut City, figures: &mut Figures) -> Result<()> {
    let size = std::env::var("SCP_OPERATIONS_MIB").map_or(Ok(DUMP_MIB), |text| text.parse());
    let dump_mib = size.context("SCP_OPERATIONS_MIB must be a whole number")?;
    figures.set("dump_mib", dump_mib);
    super::found_quietly(city)?;
    city.step("n1", &script(), &["prepare", &dump_mib.to_string()])?;
    progress!("a PostgreSQL database, a dump of {dump_mib} MiB and an OVA are ready");

    let client = city.servers.outsider("laptop", CLIENT)?;
    on_client(city, &client, "log_in")?;

    let (mut file_bytes, mut sent_bytes) = (0.0, 0.0);
    for (kind, link_rate) in IMPORTS {
        let operation = interrupt(city, &client, kind, link_rate)?;
        file_bytes += operation["file_bytes"].as_f64().context("the file has no size")?;
        sent_bytes += operation["sent_bytes"].as_f64().context("the upload was not counted")?;
        figures.set("upload_resent_percent", ((sent_bytes / file_bytes - 1.0) * 1e3).round() / 10.0);
        finish(city, kind, &operation, figures)?;
    }

    retry(REMOVED_WITHIN, POLL_INTERVAL, || {
        let leftovers = city.step("n1", &script(), &["leftovers"])?;
        figures.set("operations_leftovers", leftovers.lines().count());
        ensure!(leftovers.is_empty(), "the imports have left:\n{leftovers}");
        Ok(())
    })
}

/// Starts an import, then kills its client and cuts the power of its server. Returns the operation.
fn interrupt(city: &mut City, client: &Outsider, kind: &str, link_rate: Option<u32>) -> Result<Value> {
    if link_rate.is_some() {
        city.on_all(|server| server.set_link_rate(link_rate))?;
    }

    let operation: Value = serde_json::from_str(&on_client(city, client, &format!("abandon_{kind}"))?)?;
    let runner = server_of(&operation["runner"])?;
    city.power_off(runner)?;

    if link_rate.is_some() {
        city.on_all(|server| server.set_link_rate(None))?;
    }

    let (sent, size) = (&operation["sent_bytes"], &operation["file_bytes"]);
    progress!("{kind}: {sent} bytes were sent for {size}; the client is killed, and {runner} has lost power");
    Ok(operation)
}

/// Checks the import's result while the server that started it is still off, and then restores the city's redundancy.
fn finish(city: &mut City, kind: &str, operation: &Value, figures: &mut Figures) -> Result<()> {
    let runner = server_of(&operation["runner"])?;
    let (witness, id) = (other_than(runner), string(&operation["id"])?);
    let ended = city.ask(witness, &["operation", "wait", id, "--timeout", TIMEOUT_S])?;
    city.step(witness, &script(), &[&format!("check_{kind}")])?;
    progress!("{kind}: finished on {} in attempt {}", server_of(&ended["runner"])?, ended["attempts"]);
    figures.add("operations_finished", usize::from(ended["phase"] == "succeeded"));
    figures.add("operations_taken_over", usize::from(ended["attempts"].as_u64() > Some(1)));
    city.power_on(runner)?;
    retry(RESYNCED_WITHIN, POLL_INTERVAL, || super::hardship::check_redundancy(city, &["ledger"]))
}
