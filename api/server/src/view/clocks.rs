//! Clock warnings: a server's clock is wrong, or the city's time is ahead of all servers' clocks.

use scp_backend::{Contact, Standing};
use scp_model::texts as terms;
use scp_state::State;

use super::{
    status::Seen,
    warnings::{WARNINGS_EACH, Warnings},
};
use crate::{health, texts};

/// How far the city's time may be ahead of the servers' clocks without a warning. Some lead is normal,
/// because the city's time is the latest time that any node has proposed.
const AHEAD_MS_MAX: u64 = 600_000;
/// Maximum offset between two clocks that are both correct.
const APART_MS_MAX: u64 = 30_000;

pub(super) fn warn(state: &State, seen: &Seen, out: &mut Warnings) {
    let off = state.nodes.values().filter_map(|node| {
        let ahead_s = seen.live.get(&node.id)?.clock_ahead_s.filter(|ahead_s| *ahead_s != 0)?;
        Some((&node.profile.name, ahead_s))
    });

    let off: Vec<_> = off.take(WARNINGS_EACH).collect();
    if off.is_empty() {
        apart(state, seen, out);
    }

    for (name, ahead_s) in off {
        let by = health::duration_ms(ahead_s.unsigned_abs() * 1000);
        let message = if ahead_s > 0 {
            terms::clock_ahead_city_time_not(name, &by)
        } else {
            terms::clock_behind_city_time_not(name, &by)
        };
        out.add("clock_off", message, texts::on(&name).colon(&"timedatectl set-ntp true")).about(name);
    }

    let ahead_ms = state.time.since_ms(seen.at);
    if ahead_ms > AHEAD_MS_MAX {
        let by = health::duration_ms(ahead_ms);
        let message = texts::city_time_ahead_servers_clocks(&by);
        out.add("time_ahead", message, texts::wait_minute_corrected_automatically());
    }
}

/// Warns of each node whose clock differs from this node's. The warning blames neither, because the wrong
/// clock can be identified only by comparing a majority of them.
fn apart(state: &State, seen: &Seen, out: &mut Warnings) {
    let clock = |id| match seen.contacts.get(id)? {
        Contact::Answers(Some(Standing { clock, .. })) => Some(*clock),
        Contact::Answers(None) | Contact::Silent(_) => None,
    };

    let own = state.nodes.get(&seen.by).and_then(|node| Some((&node.profile.name, clock(&node.id)?)));
    let Some((me, here)) = own else { return };
    for node in state.nodes.values() {
        let Some(there) = clock(&node.id).filter(|there| there.0.abs_diff(here.0) > APART_MS_MAX) else {
            continue;
        };
        let name = &node.profile.name;
        let by = health::duration_ms(there.0.abs_diff(here.0));
        let message = texts::clocks_apart(&me, &name, &by);
        out.add("clock_off", message, texts::on_one_wrong().colon(&"timedatectl set-ntp true")).about(name);
    }
}
