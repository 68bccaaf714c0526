//! Events and warnings of applications and certificates.

use std::fmt::Display;

use scp_api_core::view::{
    Names,
    app::{degraded, healthy, why_unavailable},
    node_reference,
    verdict::certificate_replacement,
};
use scp_model::{
    Text, Timestamp,
    app::status::AppEvent,
    site::{Certificate, Issued},
    texts as terms,
    unit::sandbox::Power,
};
use scp_state::{State, apps::AppRecord};
use serde_json::{Value, json};

use super::{
    namesakes::Naming,
    warnings::{WARNINGS_EACH, Warnings},
};
use crate::{texts, v1};

/// Time within which a service is expected to recover. Replacing an instance takes seconds.
const RECOVERED_WITHIN_MS: u64 = 60_000;
/// Notice period before a certificate expires, which leaves time to buy a new one.
const EXPIRY_NOTICE_MS: u64 = 21 * 24 * 3600 * 1000;

pub(super) fn word(event: &AppEvent) -> &'static str {
    match event {
        AppEvent::ReleaseCreated { .. } => "release_created",
        AppEvent::ReleaseLive { .. } => "release_live",
        AppEvent::ReleaseFailed { .. } => "release_failed",
        AppEvent::InstancePlaced { .. } => "instance_placed",
        AppEvent::InstanceUnhealthy { .. } => "instance_unhealthy",
        AppEvent::InstanceFailed { .. } => "instance_failed",
        AppEvent::TaskCreated { .. } => "task_created",
        AppEvent::TaskEnded { .. } => "task_ended",
        AppEvent::Scaled { .. } => "scaled",
    }
}

pub(super) fn sentence(state: &State, subject: &Text, event: &AppEvent) -> Text {
    let name = |node| node_reference(state, node).name;
    match event {
        AppEvent::ReleaseCreated { release } => texts::event_has_new_release(subject, release),
        AppEvent::ReleaseLive { release } => texts::event_serves_release(subject, release),
        AppEvent::ReleaseFailed { release, why } => {
            texts::event_could_not_roll_out_release(subject, release, why)
        }
        AppEvent::InstancePlaced { job, release, node } => {
            terms::event_starts_release_on_node(subject, &job.label(), release, &name(*node))
        }
        AppEvent::InstanceUnhealthy { job, node, why } => {
            texts::event_has_unhealthy_instance_on_node(subject, &job.label(), &name(*node), why)
        }
        AppEvent::InstanceFailed { job, node, why } if terms::server_lost(&name(*node)) == *why => {
            texts::event_lost_instance_with_node(subject, &job.label(), &name(*node))
        }
        AppEvent::InstanceFailed { job, node, why } => {
            terms::event_lost_on_node(subject, &job.label(), &name(*node), why)
        }
        AppEvent::TaskCreated { task } => texts::event_has_new_task(subject, task),
        AppEvent::TaskEnded { task, failure: None } => texts::event_has_finished_task(subject, task),
        AppEvent::TaskEnded { task, failure: Some(why) } => {
            texts::event_could_not_finish_task(subject, task, why)
        }
        AppEvent::Scaled { instances } => texts::event_scales_to_instances_because_load(subject, instances),
    }
}

pub(super) fn details(event: &AppEvent) -> Value {
    match event {
        AppEvent::ReleaseCreated { release } | AppEvent::ReleaseLive { release } => {
            json!({ "release": release })
        }
        AppEvent::ReleaseFailed { release, why } => json!({ "release": release, "why": why }),
        AppEvent::InstancePlaced { job, release, node } => {
            json!({ "instance": job.label(), "release": release, "node": node.to_string() })
        }
        AppEvent::InstanceUnhealthy { job, node, why } | AppEvent::InstanceFailed { job, node, why } => {
            json!({ "instance": job.label(), "node": node.to_string(), "why": why })
        }
        AppEvent::TaskCreated { task } => json!({ "task": task }),
        AppEvent::TaskEnded { task, failure } => json!({ "task": task, "why": failure }),
        AppEvent::Scaled { instances } => json!({ "instances": instances }),
    }
}

pub(super) fn warn(state: &State, names: Naming<'_>, out: &mut Warnings) {
    let running = || state.apps().filter(|app| app.spec.power == Power::Running);
    let short = running()
        .filter(|app| !app.status.has_kept_data())
        .filter(|app| app.status.live.is_some() && healthy(state, *app) < usize::from(app.status.wanted));
    for app in short.filter(|app| is_lasting(state, *app)).take(WARNINGS_EACH) {
        warn_of_app(state, app, names, out);
    }

    let degraded_apps = running().filter_map(|app| Some((app.resource, degraded(app)?)));
    for (resource, why) in degraded_apps.take(WARNINGS_EACH) {
        let name = names.of(&resource.name, resource.id);
        let remedy =
            format!("See its services: scpctl app show {}", names.argument(&resource.name, resource.id));
        let message = scp_model::message::app_service_down(name, names.words(&why));
        out.add_coded("app_degraded", &message, &remedy).about(resource.id).of_project(resource.project);
    }

    warn_of_failed_updates(state, names, out);
    warn_of_certificates(state, names, out);
    warn_of_wildcard(state, out);
}

fn warn_of_failed_updates(state: &State, names: Naming<'_>, out: &mut Warnings) {
    let failed = state.apps().filter_map(|app| Some((app, app.status.update?)));
    for (app, update) in failed.filter(|(_, update)| update.has_kept_data()).take(WARNINGS_EACH) {
        let resource = app.resource;
        let name = names.of(&resource.name, resource.id);
        let argument = names.argument(&resource.name, resource.id);
        let point = if super::app::can_return(state, app, update) { app.status.live } else { None };

        let told = if names.shown == Names::Told { resource.name.as_str() } else { "NAME" };
        let within = resource.project.map(|project| format!(" --project {project}")).unwrap_or_default();
        let pushed_name = format!("{told}{within}");

        let message = scp_workflow::texts::update_data_kept(&name, &update.release);
        let remedy = scp_workflow::wait::failed_update::choices(&argument, &pushed_name, point, "");
        out.add("app_update_failed", message, remedy)
            .about(resource.id)
            .of_project(resource.project)
            .critical();
    }
}

fn warn_of_certificates(state: &State, names: Naming<'_>, out: &mut Warnings) {
    for (resource, certificate) in state.each::<Certificate>() {
        let host = names.words(&certificate.host);
        let is_renewed = certificate.is_acme && state.app_settings().acme.is_some();
        let failure = if is_renewed { certificate.failure.as_ref() } else { None };
        let message = match failure {
            Some((_, why)) => {
                Some(Text::from(format!("ACME issued no certificate for {host}")).colon(&names.words(why)))
            }
            None => expiry_message(state.time, certificate.issued.as_ref(), is_renewed, &host),
        };
        let Some(message) = message else { continue };
        if state.is_superseded(resource, certificate) {
            continue;
        }

        let remedy = if resource.project.is_none() {
            texts::see_or_replace().colon(&"scpctl certificate console")
        } else if is_renewed {
            texts::see_routes_certificates().colon(&"scpctl certificate list")
        } else {
            certificate_replacement(&certificate.host, resource.project, names.shown)
        };

        let added =
            out.add("route_certificate", message, remedy).about(resource.id).of_project(resource.project);
        let has_expired = certificate.issued.as_ref().is_some_and(|issued| issued.not_after <= state.time);
        let has_route = !state.hosts_served_by(resource).is_empty();
        if has_expired && (has_route || resource.project.is_none()) {
            added.critical();
        }
    }
}

fn warn_of_wildcard(state: &State, out: &mut Warnings) {
    let settings = state.app_settings();
    let host = format!("*.{}", settings.domain);
    let order = settings.acme.as_ref().and_then(|acme| acme.wildcard.as_ref());
    if let Some((_, why)) = order.and_then(|order| order.failure.as_ref()) {
        let message = scp_model::message::wildcard_not_issued(&host, why);
        out.add_coded(
            "route_certificate",
            &message,
            texts::order_again().colon(&"scpctl app settings set --acme-wildcard --wait"),
        );
    } else if let Some(message) =
        expiry_message(state.time, settings.wildcard.as_ref(), order.is_some(), &host)
    {
        out.add(
            "route_certificate",
            message,
            texts::upload_new_one().colon(&"scpctl app settings set --help"),
        );
    }
}

/// Whether an application has lacked some of its instances for long enough to be reported. One that has none is down.
fn is_lasting(state: &State, app: AppRecord<'_>) -> bool {
    let web = app.status.instances.values().filter(|instance| instance.is_web());
    let changes = web.map(|instance| instance.placed_at).chain([app.status.scaled_at]);
    let is_old = changes.max().is_some_and(|at| state.time.since_ms(at) >= RECOVERED_WITHIN_MS);
    healthy(state, app) > 0 && (is_old || app.status.failures.is_some())
}

fn warn_of_app(state: &State, app: AppRecord<'_>, names: Naming<'_>, out: &mut Warnings) {
    let id = app.resource.id;
    let healthy = healthy(state, app);
    let wanted = app.status.wanted;
    let name = names.of(&app.resource.name, id);
    let shortage = texts::app_has_healthy_instances(&name, &healthy, &wanted);
    let message = match why_unavailable(state, app) {
        Some(why) => shortage.colon(&names.words(why)),
        None => shortage,
    };

    let argument = names.argument(&app.resource.name, id);
    let remedy = terms::see_why().colon(&format!("scpctl app explain {argument}"));
    out.add("app_degraded", message, remedy).about(id).of_project(app.resource.project);
}

/// Returns a warning if a certificate has expired or is about to. ACME certificates get no advance notice,
/// because they may last only days, and are renewed in time.
fn expiry_message(
    now: Timestamp,
    issued: Option<&Issued>,
    is_acme: bool,
    host: &dyn Display,
) -> Option<Text> {
    let notice_ms = if is_acme { 0 } else { EXPIRY_NOTICE_MS };
    let end = issued.map(|issued| issued.not_after).filter(|end| end.since_ms(now) <= notice_ms)?;
    let time = v1::Time::from(end);
    if end <= now {
        Some(terms::certificate_expired_at(host, &time))
    } else {
        Some(terms::certificate_expires_at(host, &time))
    }
}

#[cfg(test)]
mod tests {
    use scp_model::{NodeId, app::status::Job};

    use super::*;

    #[test]
    fn the_loss_of_an_instance_with_its_server_names_the_server_once() {
        let state = State::default();
        let node = NodeId(3);
        let name = node_reference(&state, node).name;
        let worded = |why: String| {
            sentence(&state, &Text::from("shop"), &AppEvent::InstanceFailed { job: Job::Web(0), node, why })
        };

        let lost = worded(terms::server_lost(&name).into());
        assert_eq!(lost, format!("shop lost its instance web.0 when node {name} went down"));
        assert_eq!(worded("it exited".into()), format!("shop lost web.0 on node {name}: it exited"));
    }
}
