//! Servers that are drained or removed, and their disks.

use std::collections::BTreeMap;

use scp_api_core::authorize::Action;
use scp_model::{
    NodeId, Subject, Unit,
    health::{VOTERS_MIN, impact::Departure},
    node::Node,
    texts as terms,
    unit::explain::Obstacle,
};
use scp_state::{State, feasibility::Room};

use super::{Effect, Object, Report, tables::rows};
use crate::{
    texts,
    v1::{self, ServiceEffect},
    view::impact,
};

pub(super) fn report(out: &mut Report<'_>) {
    let before = out.before;
    let after = out.after;
    for row in rows(&before.nodes, &after.nodes) {
        match (row.old, row.new) {
            (Some(_), None) => report_departure(out, *row.key, Departure::Removal),
            (Some(old), Some(new)) if new.draining && !old.draining => {
                let node = out.object(Subject::Node(new.id));
                let has_successor = after.nodes_up().any(|other| other.schedulable && !other.draining);
                let text =
                    if has_successor { texts::would_drain(&node) } else { texts::would_drain_alone(&node) };
                out.add(Effect::Changes, &node, text);
                report_departure(out, new.id, Departure::Drain);
            }
            (Some(_), Some(_)) | (None, _) => {}
        }
    }

    for row in rows(&before.storage.disks, &after.storage.disks) {
        let Some(record) = row.new.or(row.old) else { continue };
        let (node, id) = *row.key;
        let name = &record.seen.name;
        let title = texts::titled_on_node(&terms::named_disk(name), &out.object(Subject::Node(node)));
        let disk =
            Object { id: id.to_string(), ..out.city_object("disk", name.clone(), title, Action::NodeRead) };

        out.add_row(&disk, row.old, row.new);
        if row.both().is_some_and(|(old, new)| new.is_leaving && !old.is_leaving) {
            out.add(Effect::Interrupts, &disk, texts::would_empty_disk(&disk));
        }
    }
}

/// The consequence for a city that shrinks from `before` to `after` servers, if too few remain to lose one.
pub(crate) fn of_fewer_servers(before: usize, after: usize) -> Option<v1::Consequence> {
    (before >= VOTERS_MIN && after < VOTERS_MIN).then(|| v1::Consequence {
        effect: Effect::Alters,
        object: None,
        text: texts::would_survive_no_loss(&VOTERS_MIN).capitalised().period(),
    })
}

/// Reports the services that stop or pause when a server leaves, as the preview of a drain does.
pub(super) fn report_departure(out: &mut Report<'_>, node: NodeId, departure: Departure) {
    let predicted = out.call.cluster().impact(out.before, node, departure);
    let server = out.object(Subject::Node(node));
    if predicted.loses_quorum {
        out.add_general(Effect::Interrupts, texts::would_lose_quorum(&server));
    }

    // A drain itself stops nothing: what cannot move keeps running on the server.
    let stays_on = departure == Departure::Drain && out.before.nodes.get(&node).is_some_and(Node::is_up);

    let subjects: BTreeMap<String, Subject> =
        predicted.effects.keys().map(|service| (service.id(), *service)).collect();
    for affected in impact::affected(out.before, &predicted, out.call.names()) {
        let Some(subject) = subjects.get(&affected.service.id) else { continue };
        let service = out.object(*subject);
        let text = match affected.effect {
            ServiceEffect::Stops if stays_on => texts::would_stop_once_off(&service, &server),
            ServiceEffect::Stops => texts::would_stop(&service),
            ServiceEffect::Pauses => texts::would_pause(&service),
        };
        out.add(Effect::Interrupts, &service, text.colon(&affected.why));
    }
}

/// Number of servers that are up, and have a volume's replica or a database's member, or accept one and have room for it.
pub(super) fn servers_for(
    state: &State,
    unit: Unit,
    obstacle: impl Fn(&Node, Room) -> Option<Obstacle>,
) -> usize {
    // Other obstacles can pass by themselves, such as an engine that the city has yet to build.
    let lacks_room =
        |node: &Node| obstacle(node, Room::of(state, node)).is_some_and(|found| found.is_shortage());
    let holds = |node: &Node| state.units_on(node.id).any(|held| held == unit);
    let is_open = |node: &&Node| holds(node) || node.schedulable && !lacks_room(node);
    state.nodes_up().filter(is_open).count()
}
