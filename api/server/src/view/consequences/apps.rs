//! Applications: their releases and their data, and the addresses of all sites.

use std::collections::BTreeSet;

use scp_model::{
    Kind, ResourceId, ResourceKey, Subject,
    app::{App, logins::Logins, source::SourceUpdates, status::AppStatus},
    site::{Site, ports::PublishedPort},
    unit::sandbox::Power,
};
use scp_state::State;

use super::{
    Effect, Object, Report, access,
    lifecycle::Existence,
    tables::{SpecRow, rows, specs},
};
use crate::texts;

pub(super) fn report(out: &mut Report<'_>) {
    let before = out.before;
    let after = out.after;
    for row in specs::<App>(before, after) {
        let app = out.resource(Kind::App, row.id);
        report_data(out, &app, &row);

        match (row.old, row.new) {
            (Some(old), Some(new)) => report_change(out, &app, old, new),
            (Some(old), None) if old.power == Power::Running => {
                out.add(Effect::Interrupts, &app, texts::would_stop(&app));
            }
            (None, Some(new)) => {
                let trashed = before.spec_of::<App>(row.id);
                if trashed.is_some_and(|old| !old.template.data().is_subset(&new.template.data())) {
                    out.add(Effect::Interrupts, &app, texts::would_return_without_data(&app));
                }
            }
            (Some(_) | None, None) => {}
        }
    }

    for row in rows(&before.apps.statuses, &after.apps.statuses) {
        if let Some((old, new)) = row.both() {
            report_tasks(out, *row.key, old, new);
        }

        // A new release displaces the oldest one as a matter of routine.
        if let Some((old, new)) = row.both()
            && new.releases.keys().all(|number| old.releases.contains_key(number))
        {
            for number in old.releases.keys().filter(|number| !new.releases.contains_key(*number)) {
                report_lost_release(out, *row.key, *number);
            }
        }
    }

    let mut sites: BTreeSet<ResourceKey> =
        rows(&before.resources, &after.resources).map(|row| *row.key).collect();
    let (old, new) = (before.app_settings(), after.app_settings());
    if old.domain != new.domain || old.former_domains != new.former_domains {
        let all = before.resources_of(Kind::App).chain(before.resources_of(Kind::LoadBalancer));
        sites.extend(all.map(|resource| resource.key()));
    }
    for key in sites {
        report_site(out, key);
    }
}

fn report_lost_release(out: &mut Report<'_>, id: ResourceId, number: u64) {
    if out.stays(Subject::Resource(ResourceKey { kind: Kind::App, id })) {
        let app = out.resource(Kind::App, id);
        out.add(Effect::Replaces, &app, texts::would_lose_release(&app, &number));
    }
}

fn report_change(out: &mut Report<'_>, app: &Object, old: &App, new: &App) {
    match (old.power, new.power) {
        (Power::Running, Power::Stopped) => out.add(Effect::Interrupts, app, texts::would_stop(app)),
        (Power::Stopped, Power::Running) => out.add(Effect::Changes, app, texts::would_start(app)),
        (Power::Running, Power::Running) if new.template != old.template && has_downtime(old) => {
            out.add(Effect::Interrupts, app, texts::would_restart(app));
        }
        (Power::Running, Power::Running) | (Power::Stopped, Power::Stopped) => {}
    }

    if new.template.package != old.template.package {
        out.add(Effect::Alters, app, texts::would_replace_package(app));
    }
    if new.template != old.template {
        out.add(Effect::Changes, app, texts::would_release(app));
    }
    if old.admin_only.is_some() && new.admin_only.is_none() {
        out.add(Effect::LeavesOpen, app, texts::would_open_to_visitors(app));
    }
    let follows = |app: &App| matches!(app.source.updates, SourceUpdates::Follow(_));
    if follows(new) && (!follows(old) || old.source.git != new.source.git) {
        out.add(Effect::Changes, app, texts::would_follow_source(app));
    }
    for job in old.cron.keys().filter(|job| !new.cron.contains_key(*job)) {
        out.add(Effect::Interrupts, app, texts::would_end_cron_job(app, job));
    }

    for name in added_logins(&old.logins, &new.logins) {
        out.add(Effect::LeavesOpen, app, texts::would_accept_login(app, name));
    }
    for name in added_logins(&new.logins, &old.logins) {
        out.add(Effect::Interrupts, app, texts::would_forget_login(app, name));
    }
}

/// Whether a new release interrupts the application. Without persistent files, new instances start before the old
/// ones stop.
pub(super) fn has_downtime(app: &App) -> bool {
    app.power == Power::Running && app.template.persistence.is_some()
}

/// The users and database names that only `new` has.
fn added_logins<'a>(old: &'a Logins, new: &'a Logins) -> impl Iterator<Item = &'a String> {
    let users = new.logins.difference(&old.logins).map(|login| &login.user);
    users.chain(new.names.difference(&old.names))
}

fn report_tasks(out: &mut Report<'_>, id: ResourceId, old: &AppStatus, new: &AppStatus) {
    let app = out.resource(Kind::App, id);
    for (number, task) in &old.tasks {
        if !task.has_ended() && new.tasks.get(number).is_some_and(|task| task.has_ended()) {
            out.add(Effect::Interrupts, &app, texts::would_cancel_task(&app, number));
        }
    }
}

/// Reports the databases and shares that an application gains or leaves.
fn report_data(out: &mut Report<'_>, app: &Object, row: &SpecRow<'_, App>) {
    let data_of = |spec: Option<&App>| spec.map(|spec| spec.template.data()).unwrap_or_default();
    let used = data_of(row.old);
    let needed = data_of(row.new);

    // An application that returns from the trash only regains its own data.
    let own = data_of(out.before.spec_of::<App>(row.id));
    for subject in needed.difference(&own).copied().map(Subject::Resource) {
        if Existence::of(out.before, subject) != Existence::Absent {
            out.add(Effect::LeavesOpen, app, texts::would_connect(app, &out.object(subject)));
        }
    }

    for subject in used.difference(&needed).copied().map(Subject::Resource) {
        let data = out.object(subject);
        if row.new.is_some() {
            out.add(Effect::Interrupts, app, texts::would_lose_access(app, &data));
        }
        if out.stays(subject) {
            out.add(Effect::Keeps, &data, texts::would_keep(&data));
        }
    }
}

fn site_of(state: &State, key: ResourceKey) -> Option<&Site> {
    state.resources.get(&key).filter(|resource| !resource.is_trashed())?.spec.site()
}

fn report_site(out: &mut Report<'_>, key: ResourceKey) {
    let before = out.before;
    let after = out.after;
    let Some(old) = site_of(before, key) else { return };
    let new = site_of(after, key);
    let site = out.object(Subject::Resource(key));

    let remaining = new.map(|new| after.routes_of(new)).unwrap_or_default();
    let redirects = new.map(|new| after.redirects_of(new)).unwrap_or_default();
    for route in before.routes_of(old).iter().filter(|route| !remaining.contains(route)) {
        match redirects.get(&route.host) {
            Some(successor) => {
                let former = before.app_settings().url(&route.host, &route.path);
                let present = after.app_settings().url(successor, &route.path);
                out.add(Effect::Alters, &site, texts::would_redirect(&former, &present));
            }
            None => out.add(Effect::Interrupts, &site, texts::would_lose_address(&site, route)),
        }
    }

    for host in before.redirects_of(old).into_keys() {
        if !redirects.contains_key(&host) && remaining.iter().all(|route| route.host != host) {
            out.add(Effect::Interrupts, &site, texts::would_lose_address(&site, &host));
        }
    }

    for further in &old.service_routes {
        if new.is_none_or(|new| !new.routes.contains(&further.route)) {
            out.add(Effect::Interrupts, &site, texts::would_lose_address(&site, &further.route));
        }
    }
    report_ports(out, &site, old, new);

    if let Some(new) = new {
        access::report_rule(out, &site, &old.access, &new.access);
    }
}

fn report_ports(out: &mut Report<'_>, site: &Object, old: &Site, new: Option<&Site>) {
    let is_same =
        |a: &PublishedPort, b: &PublishedPort| a.protocol == b.protocol && a.numbers() == b.numbers();
    let new_ports = || new.into_iter().flat_map(|new| &new.ports);
    for port in old.ports.iter().filter(|port| !new_ports().any(|other| is_same(port, other))) {
        out.add(Effect::Interrupts, site, texts::would_lose_address(site, port));
    }

    let nobody = BTreeSet::new();
    for port in new_ports() {
        let former = old.ports.iter().find(|other| is_same(port, other));
        let admitted = former.map_or(&nobody, |former| &former.sources);
        access::report_sources(out, site, Some(admitted), Some(&port.sources));
    }
}
