//! Warnings about alert addresses that receive nothing.

use scp_api_core::view::project_reference;
use scp_backend::Contact;
use scp_model::{Kind, ResourceKey, message};
use scp_state::State;

use super::{namesakes::Naming, status::Seen, warnings::Warnings};
use crate::texts;

pub(super) fn warn(state: &State, seen: &Seen, names: Naming<'_>, out: &mut Warnings) {
    let standings = seen.contacts.values().filter_map(|contact| match contact {
        Contact::Answers(standing) => standing.as_ref(),
        Contact::Silent(_) => None,
    });
    for (id, why) in standings.flat_map(|standing| &standing.undelivered) {
        let Some(alert) = state.resources.get(&ResourceKey { kind: Kind::Alert, id: *id }) else { continue };
        let (name, why, argument) = match alert.project {
            Some(_) => (names.of(&alert.name, id), names.words(why), id.to_string()),
            None => (alert.name.to_string(), why.into(), alert.name.to_string()),
        };
        let message = texts::alerts_not_delivered_to(&name, &why);
        let remedy = texts::fix_then_try().colon(&format!("scpctl alert test {argument}"));
        out.add("alert_undelivered", message, remedy).about(id).of_project(alert.project);
    }

    for alert in state.resources_of(Kind::Alert).filter(|alert| state.is_alert_paused(alert)) {
        let Some(project) = alert.project else { continue };
        let message = message::alert_paused(
            names.shown.of(&alert.name, alert.id),
            project_reference(state, project).name,
        );
        let remedy = texts::remove_paused_alert().colon(&format!("scpctl alert remove {}", alert.id));
        out.add_coded("alert_paused", &message, &remedy).about(alert.id).of_project(alert.project);
    }
}
