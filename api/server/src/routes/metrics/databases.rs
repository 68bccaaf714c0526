//! The health of databases. They are labelled by id: whoever reads metrics may not know tenants' names.

use prometheus_client::{metrics::family::Family, registry::Registry};
use scp_state::State;

use super::{Labels, Number};

pub(super) fn register(registry: &mut Registry, state: &State) {
    let [writable, lag, waiting, kills] = [(); 4].map(|()| Family::<Labels, Number>::default());
    for (id, status) in &state.storage.databases {
        let database = ("database", id.to_string());
        writable.get_or_create(&vec![database.clone()]).set(state.takes_writes(*id).into());
        for (node, member) in &status.members {
            let Some(node) = state.nodes.get(node).filter(|node| node.is_up()) else { continue };
            let labels = vec![database.clone(), ("node", node.profile.name.to_string())];
            lag.get_or_create(&labels).set(member.health.lag_s);
            waiting.get_or_create(&labels).set(member.health.waiting_commits);
            kills.get_or_create(&labels).set(member.health.oom_kills);
        }
    }

    registry.register("database_writable", "Whether writes to a database commit", writable);
    registry.register("database_replication_lag_seconds", "How far a replica is behind its primary", lag);
    registry.register(
        "database_waiting_commits",
        "Commits that have waited for a replica for over a second",
        waiting,
    );

    registry.register(
        "database_oom_kills",
        "Processes of a member that were killed for lack of memory",
        kills,
    );
}
