//! `cargo xtask bench db`: measures how long clients of a replicated PostgreSQL wait when the primary's server dies, compared
//! with Patroni, etcd and HAProxy. Each side runs on three servers on this machine.
//!
//! ```text
//!   n1 n2 n3   scpd on each; the client connects to the database's own address
//!   n4 n5 n6   etcd and Patroni on each; the client connects to HAProxy, on a server that stays up
//! ```
//! Both sides use Debian's packages with default settings, except for Patroni's synchronous mode: without it, acknowledged rows
//! are lost. Each primary's server loses power in turn, while the same client writes numbered rows; the result is the time
//! until the next committed row.
//!
//! `SCP_BENCH_DB` selects parts, separated by commas: `failover`, `patroni` (both failovers) and `proxy` (see [`db_proxy`]).

use std::time::Duration;

use anyhow::{Context, Result};
use scp_servers::{City, Options, now};
use serde_json::{Value, json};

use super::{db_proxy, patroni::Patroni};
use crate::{
    cargo,
    demo::{
        begin_quietly,
        database::{ROWS, Shop, Writer, guest_beside},
    },
    guest,
    packages::{self, Step},
    progress,
};

const TURNS: usize = 5;
/// Goal for our failover time, as a fraction of Patroni's.
const GOAL: f64 = 0.25;
const GOAL_S: f64 = 3.5;
/// Timeout for a failover. Patroni's own timeouts add up to a minute.
const BACK_WITHIN: Duration = Duration::from_secs(180);

/// Whether `SCP_BENCH_DB` names that part, or is not set.
fn has_part(part: &str) -> bool {
    std::env::var("SCP_BENCH_DB").ok().is_none_or(|parts| parts.split(',').any(|it| it == part))
}

pub fn measure() -> Result<Vec<Value>> {
    packages::install(&[Step::Build, Step::Servers])?;
    if has_part("patroni") {
        packages::install(&[Step::BesidePatroni])?;
    }
    guest::city(&cargo::build_binaries()?, &Options { count: 6, libvirt: true })?.run(parts)
}

fn parts(city: &mut City) -> Result<Vec<Value>> {
    begin_quietly(city)?;
    let mut measures = if has_part("proxy") { db_proxy::measure(city)? } else { Vec::new() };
    if has_part("failover") || has_part("patroni") {
        measures.extend(turns(city)?);
    }
    Ok(measures)
}

fn turns(city: &mut City) -> Result<Vec<Value>> {
    let mut ours = Shop::create(city, "postgres")?;
    let patroni = has_part("patroni").then(|| Patroni::start(city)).transpose()?;
    let (_, witness) = guest_beside(city, ours.primary)?;
    ours.query(city, witness, "CREATE TABLE numbers (n bigint)")?;
    ours.wait_whole(city, witness)?;

    let (mut of_ours, mut of_patroni) = (Vec::new(), Vec::new());
    for turn in 1..=TURNS {
        let lost = ours.primary;
        of_ours.push(lose_ours(city, &mut ours).context("our database")?);
        progress!("turn {turn} of {TURNS}: {:.1} s after the loss of {lost}", of_ours[turn - 1]);
        if let Some(patroni) = &patroni {
            of_patroni.push(patroni.lose_primary(city).context("Patroni")?);
            progress!("turn {turn} of {TURNS}: {:.1} s with Patroni", of_patroni[turn - 1]);
        }
    }

    let ours = median(of_ours);
    let mut measures = vec![
        json!({ "bench": "db", "name": "failover_s", "value": ours, "unit": "s", "goal": GOAL_S, "met": ours <= GOAL_S }),
    ];
    if patroni.is_some() {
        let peer = median(of_patroni);
        let ratio = ours / peer;
        measures.extend([
            json!({ "bench": "db", "name": "failover_s_patroni", "value": peer, "unit": "s" }),
            json!({ "bench": "db", "name": "failover", "value": ratio, "unit": "times patroni", "goal": GOAL, "met": ratio <= GOAL }),
        ]);
    }

    Ok(measures)
}

pub(super) fn median(mut values: Vec<f64>) -> f64 {
    values.sort_by(f64::total_cmp);
    values[values.len() / 2]
}

/// Measures the time from the loss of the primary's server to the next committed row. Returns once the server
/// is back and its database member has resynced.
fn lose_ours(city: &mut City, shop: &mut Shop) -> Result<f64> {
    let (_, witness) = guest_beside(city, shop.primary)?;
    let writer = Writer::start(city, shop, witness)?;
    let took = time_to_next_row(&writer, || city.power_off(shop.primary))?;
    writer.end()?;
    city.start(shop.primary)?;
    shop.wait_whole(city, witness)?;
    Ok(took)
}

/// Returns the seconds from `kill`, which kills the primary's server, to the next acknowledged row.
pub(super) fn time_to_next_row(writer: &Writer, kill: impl FnOnce() -> Result<()>) -> Result<f64> {
    writer.until(0, ROWS, BACK_WITHIN)?;
    let next_run = writer.next_run();
    let killed_at = now();
    kill()?;
    let back = writer.until(next_run, 1, BACK_WITHIN)?;
    Ok((back - killed_at).as_secs_f64())
}
