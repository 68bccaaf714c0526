//! Checks that an application fits before anything is created for it, so that a refused push leaves nothing behind.
//!
//! The check requires only what the application needs to start: two database members, its share and one instance.
//! It reserves nothing, so concurrent pushes can still compete for the same capacity.

use std::cmp::Reverse;

use scp_api_core::{
    authorize::{Action, Scope},
    call::{Answer, Call},
    refusal::trash_holds_space,
};
use scp_model::{
    Kind, Level, ProjectId, Rejection, Resources, Text, image::Visibility, node::Node,
    rejection::QuotaResource, unit::explain::Obstacle,
};
use scp_operations::admission::may_take_host;
use scp_state::{
    State,
    apps::BUILD_MEMORY_MIB,
    feasibility::{self, Room},
    resources::quota_suffices,
};

use crate::{
    body::Params,
    problem::Code,
    texts,
    v1::{self, CapacityQuery, Problem},
};

/// Number of members of a database that a push creates.
const MEMBERS: usize = 3;
/// Minimum number of members. A commit needs the primary and one replica.
const MEMBERS_MIN: usize = 2;
const NODES_NAMED_MAX: usize = 5;

pub(crate) async fn check_app_capacity(call: Call, Params(query): Params<CapacityQuery>) -> Answer {
    let project = call.project_for(Action::ResourceManage, query.project.as_deref())?.id;
    call.may(Action::ResourceManage, Scope::Project(project))?;
    query.host.iter().try_for_each(|host| may_take_host(&call, host))?;
    call.ok(&check(&call, project, &query)?)
}

pub(super) fn check(
    call: &Call,
    project: ProjectId,
    query: &CapacityQuery,
) -> Result<v1::AppCapacity, Problem> {
    check_quota(&call.state, project, query)
        .map_err(|rejection| call.refused(None, Some(project), rejection))?;

    // Count the trash's memory as free, because its databases are stopped when that is needed.
    let beside_trash = call.state.without_trash(|takes| Resources { disk_mib: 0, ..takes });
    fits(call, &beside_trash, project, query).map_err(|problem| {
        let without_trash = call.state.without_trash(|takes| takes);
        let is_blocked_by_trash = fits(call, &without_trash, project, query).is_ok();
        if is_blocked_by_trash { trash_holds_space() } else { problem }
    })
}

fn fits(
    call: &Call,
    state: &State,
    project: ProjectId,
    query: &CapacityQuery,
) -> Result<v1::AppCapacity, Problem> {
    let single_server = state.tunnel_nodes().count() == 1;
    let find =
        |name| call.find_resource(Kind::App, name, Some(&project.to_string())).map(|resource| resource.id);
    let resized = query.resized_app.as_deref().map(find).transpose()?.and_then(|id| state.app(id));

    // The instances of a resized application are replaced, so their resources count as free.
    let rooms = state.nodes.values().map(|node| {
        let replaced = resized.iter().flat_map(|app| app.status.instances.values());
        let replaced = replaced.filter(|instance| instance.node == node.id && instance.is_web());
        let free = replaced
            .fold(state.free(node), |sum, instance| sum.plus(instance.takes).plus(state.sandbox_overhead()));
        (node, Room { offered: state.offered(node), free })
    });
    let mut rehearsal = Rehearsal { state, project, rooms: rooms.collect() };

    let size =
        Resources { vcpus: 1, memory_mib: query.database_memory_mib, disk_mib: query.database_storage_mib };
    let members_min = if single_server { 1 } else { MEMBERS_MIN };
    if query.database_memory_mib > 0 {
        rehearsal.place(texts::database(), members_min..=MEMBERS, |node| {
            state.member_needs(size, Some(node.id))
        })?;
    }
    rehearsal
        .place(texts::share(), 1..=1, |_| Resources { disk_mib: query.share_mib, ..Resources::default() })?;
    if query.instances > 0 || resized.is_some() {
        let memory_mib = query.instance_memory_mib.max(if query.needs_build { BUILD_MEMORY_MIB } else { 0 });
        let needs = Resources { memory_mib, ..Resources::default() }.plus(state.sandbox_overhead());
        rehearsal.place(scp_model::texts::instance(), 1..=1, |_| needs)?;
    }

    let private_shares = state.level >= Level::FIFTH;
    // Also if no server serves shares: a push then fails at its share, instead of discarding what is written.
    let persistent = true;
    Ok(v1::AppCapacity { single_server, persistent, private_shares })
}

fn check_quota(state: &State, project: ProjectId, query: &CapacityQuery) -> Result<(), Rejection> {
    let kinds = [
        (Kind::Database, query.database_memory_mib > 0),
        (Kind::App, query.instances > 0),
        (Kind::Volume, query.share_mib > 0),
    ];

    for (kind, is_new) in kinds {
        let limit = state.quota_of(project, kind);
        let used = state.count_of(project, kind);
        if is_new && used >= limit {
            return Err(Rejection::QuotaExceeded {
                resource: QuotaResource::Of(kind),
                limit,
                used,
                asked: 1,
            });
        }
    }

    let members_mib = query.database_memory_mib.saturating_mul(MEMBERS as u64);
    let memory_mib = query.instance_memory_mib.saturating_mul(query.instances).saturating_add(members_mib);
    let disk_mib = query.database_storage_mib.saturating_add(query.share_mib);
    quota_suffices(state, Some(project), Resources { vcpus: 0, memory_mib, disk_mib })
}

/// The nodes' free capacity during the rehearsal of a placement.
struct Rehearsal<'a> {
    state: &'a State,
    project: ProjectId,
    rooms: Vec<(&'a Node, Room)>,
}

impl Rehearsal<'_> {
    /// Places as many units as `count` allows, each on its own node.
    fn place(
        &mut self,
        what: Text,
        count: std::ops::RangeInclusive<usize>,
        needs: impl Fn(&Node) -> Resources,
    ) -> Result<(), Problem> {
        self.rooms.sort_by_key(|(_, room)| Reverse(room.free.memory_mib));
        let mut placed = 0;
        let mut obstacles = Vec::new();
        for (node, room) in &mut self.rooms {
            let obstacle = feasibility::ban_of_new_image(self.state, self.project, Visibility::Private, node)
                .or_else(|| feasibility::refusal(node))
                .or_else(|| feasibility::shortage(needs(node), *room));
            match obstacle {
                Some(obstacle) => obstacles.push((*node, obstacle)),
                None if placed < *count.end() => {
                    room.free = room.free.minus(needs(node));
                    placed += 1;
                }
                None => break,
            }
        }

        if count.contains(&placed) {
            return Ok(());
        }

        let causes = obstacles
            .iter()
            .take(NODES_NAMED_MAX)
            .map(|(node, obstacle)| scp_model::texts::node_with_obstacle(&node.profile.name, obstacle));

        let detail = texts::application_not_deployed_too_few(&what);
        let reason = Text::clauses(&causes.collect::<Vec<_>>());
        let advice = match obstacles.iter().find_map(|(node, obstacle)| remedy(self.state, node, obstacle)) {
            Some(specific) => Text::from(specific),
            None => texts::have_administrator_add_server().colon(&"scpctl token create"),
        };
        Err(Problem::new(Code::NoRoom, detail).reason(reason).remedy(advice))
    }
}

fn remedy(state: &State, node: &Node, obstacle: &Obstacle) -> Option<String> {
    let name = &node.profile.name;
    Some(match obstacle {
        Obstacle::Vcpus { .. } => format!(
            "Have an administrator raise the overcommit ratio: scpctl overcommit set --vcpus {}",
            state.overcommit.vcpus_percent + 400
        ),
        Obstacle::Memory { .. } => {
            "Request less with --memory or --db-memory, delete what is not needed, or have an \
            administrator add a server: scpctl token create"
                .into()
        }
        Obstacle::Disk { .. } => format!(
            "Request less with --db-storage or --share-size, or have an administrator add a disk: scpctl storage add {name}"
        ),
        Obstacle::Cordoned | Obstacle::Draining => {
            format!("Have an administrator run: scpctl node uncordon {name}")
        }
        Obstacle::Down => format!("Have an administrator start {name}, then see: scpctl node show {name}"),
        _ => return None,
    })
}
