//! The city's runtimes and engines, and what `status` says about outdated or unsupported code.

use std::collections::BTreeSet;

use scp_model::{
    Text, Timestamp,
    app::{Runtime, status::ReleasePhase},
    database::Database,
    message,
    node::Node,
    resource::Resource,
    texts as terms,
    unit::{
        root::{RECIPES, RootSpec},
        sandbox::Power,
    },
};
use scp_state::{State, apps::AppRecord, roots::UpdateObstacle};

use super::{
    namesakes::Naming,
    status::Seen,
    warnings::{WARNINGS_EACH, Warnings, named},
};
use crate::{texts, v1};

const DAY_MS: u64 = 24 * 3_600_000;
/// Time after which a runtime update is overdue. It allows for a package mirror being unreachable for a
/// night, and for a restart waiting for the next maintenance window.
const OVERDUE_MS: u64 = 3 * DAY_MS;
/// Age at which a manually added runtime raises a warning, because nothing updates it.
const ADDED_AGE_MAX_MS: u64 = 90 * DAY_MS;

/// A running application or a database, with its root file system.
struct Service<'a> {
    resource: &'a Resource,
    root: RootSpec,
    is_outdated: bool,
    /// Whether restarting the service on the newest revision of its root file system has failed since updates
    /// were last requested.
    has_failed: bool,
    /// Why the service cannot be updated. Set only for databases.
    obstacle: Option<UpdateObstacle>,
}

/// Whether the live release uses an outdated root file system and has no instance, as happens while a
/// persistent application restarts for an update.
fn is_between_roots(state: &State, app: AppRecord<'_>) -> bool {
    let Some(live) = app.status.live else { return false };
    if app.status.web_of(live).next().is_some() {
        return false;
    }

    let Some(release) = app.status.releases.get(&live) else { return false };
    state.archive_for(&release.template.program).is_some_and(|newest| release.root != Some(newest))
}

fn services(state: &State, now: Timestamp) -> Vec<Service<'_>> {
    let running = state.apps().filter(|app| app.spec.power == Power::Running);
    let apps = running.filter_map(|app| app_service(state, app));
    let databases = state
        .each::<Database>()
        .filter_map(|(resource, database)| database_service(state, resource, database, now));
    apps.chain(databases).collect()
}

fn app_service<'a>(state: &'a State, app: AppRecord<'a>) -> Option<Service<'a>> {
    let requested_at = state.settings.update_requested_at.unwrap_or_default();
    let last = app.status.releases.values().next_back()?;
    let has_last_failed = matches!(last.phase, ReleasePhase::Failed(_)) && last.created_at >= requested_at;
    let has_attempt = app.status.next.is_some() || has_last_failed;
    let is_outdated = state.is_app_outdated(app) || (has_attempt && is_between_roots(state, app));

    Some(Service {
        resource: app.resource,
        root: app.spec.template.program.root_spec()?,
        is_outdated,
        has_failed: is_outdated && has_last_failed,
        obstacle: None,
    })
}

fn database_service<'a>(
    state: &State,
    resource: &'a Resource,
    database: &Database,
    now: Timestamp,
) -> Option<Service<'a>> {
    let status = state.storage.databases.get(&resource.id)?;
    let is_outdated = state.is_database_outdated(database, status);
    let obstacle = state.update_obstacle(database, status, now);
    let has_failed = matches!(obstacle, Some(UpdateObstacle::Failing | UpdateObstacle::Refused));
    Some(Service { resource, root: database.recipe().into(), is_outdated, has_failed, obstacle })
}

/// Whether the root file system was added manually.
fn is_added(state: &State, root: &RootSpec) -> bool {
    root.packages.is_empty() && state.app_settings().roots.contains_key(&root.name)
}

pub(super) fn is_end_of_life(state: &State, root: &RootSpec) -> bool {
    let added = if root.packages.is_empty() { state.app_settings().roots.get(&root.name) } else { None };
    match added {
        Some(added) => added.is_end_of_life,
        None => root.recipe().is_some_and(|recipe| recipe.is_end_of_life(state.time)),
    }
}

/// Lists the runtimes: first each language as installed on the servers, then each named root file system.
pub(super) fn list(state: &State, now: Timestamp) -> Vec<v1::AppRuntime> {
    let languages = Runtime::ALL.into_iter().filter(|runtime| *runtime != Runtime::Ruby);
    let installed = languages.map(|runtime| describe_installed(state, runtime));

    let offered = RECIPES.iter().map(RootSpec::from);
    let added = state
        .app_settings()
        .roots
        .keys()
        .map(|name| RootSpec { name: name.clone(), packages: BTreeSet::new() });

    let services = services(state, now);
    let to_build = state.roots_to_build(state.time);
    let due = state.roots_due(state.time);
    let roots: BTreeSet<RootSpec> = offered.chain(added).chain(to_build.iter().cloned()).collect();
    let described = roots.iter().map(|root| {
        let users = || services.iter().filter(|service| service.root == *root);
        let built = if to_build.contains(root) { state.apps.roots.get(root) } else { None };
        let lacks_builder = state.builder_of(root).is_none() && due.contains(root);
        let failure = match built.and_then(|built| built.failure.as_ref()) {
            Some(failure) => Some(failure.why.clone()),
            None if lacks_builder => Some(texts::no_server_up_has_mmdebstrap().into()),
            None => None,
        };

        v1::AppRuntime {
            building: due.contains(root) && !lacks_builder,
            failure,
            outdated: users().filter(|user| user.is_outdated || user.obstacle.is_some()).count() as u64,
            failed_updates: users().filter(|user| user.has_failed).count() as u64,
            ..describe(state, root)
        }
    });

    installed.chain(described).collect()
}

/// Describes a language as it is installed on the servers, with the least of their versions.
fn describe_installed(state: &State, runtime: Runtime) -> v1::AppRuntime {
    let mut nodes = Vec::new();
    let mut versions = Vec::new();
    for node in state.nodes.values() {
        if let Some(version) = node.app_support.runtimes.get(&runtime) {
            nodes.push(node.profile.name.to_string());
            versions.push(version.as_str());
        }
    }

    v1::AppRuntime {
        name: runtime.to_string(),
        version: oldest(&versions).map(str::to_owned),
        nodes,
        ..Default::default()
    }
}

/// Compares versions by their numbers, because 3.11 precedes 3.9 as text.
fn oldest<'a>(versions: &[&'a str]) -> Option<&'a str> {
    versions.iter().copied().min_by_key(|version| {
        let parts = version.split(|letter: char| !letter.is_ascii_digit());
        parts.filter_map(|part| part.parse().ok()).collect::<Vec<u64>>()
    })
}

fn describe(state: &State, root: &RootSpec) -> v1::AppRuntime {
    let is_plain = root.packages.is_empty();
    let added = is_added(state, root);
    let archive = state.root_archive(root);
    let recipe = root.recipe();
    let can_run = |node: &&Node| {
        archive.is_some() || is_plain && recipe.is_some_and(|recipe| state.node_has(node, recipe))
    };

    v1::AppRuntime {
        name: root.to_string(),
        version: if added { None } else { recipe.map(|recipe| recipe.version.into()) },
        added,
        end_of_life: is_end_of_life(state, root),
        nodes: state.sandbox_nodes().filter(can_run).map(|node| node.profile.name.to_string()).collect(),
        default: is_plain
            && recipe.is_some_and(|recipe| state.default_recipe(recipe.software) == Some(recipe)),
        supported_until: if added {
            None
        } else {
            recipe.map(|recipe| Timestamp(recipe.suite.supported_until().0 - DAY_MS).into())
        },
        built_at: archive.and_then(|id| Some(state.compute.images.get(&id)?.created_at.into())),
        ..Default::default()
    }
}

/// Lists the names of the services concerned, each with the name of its root file system. `None` if there are none.
fn list_where(
    services: &[Service<'_>],
    names: Naming<'_>,
    is_concerned: impl Fn(&Service<'_>) -> bool,
) -> Option<Text> {
    let concerned = services.iter().filter(|service| is_concerned(service));
    let titles: Vec<String> = concerned
        .map(|service| {
            format!("{} ({})", names.of(&service.resource.name, service.resource.id), service.root)
        })
        .collect();

    let list = named(&titles);
    if list.is_empty() { None } else { Some(list) }
}

fn revision_age_ms(state: &State, root: &RootSpec) -> u64 {
    let image = state.root_archive(root).and_then(|id| state.compute.images.get(&id));
    image.map_or(0, |image| state.time.since_ms(image.created_at))
}

/// Whether the service's update has failed or is late. A service with an obstacle does not count.
fn is_overdue(state: &State, service: &Service<'_>) -> bool {
    if service.obstacle.is_some() {
        return false;
    }
    service.has_failed || (service.is_outdated && revision_age_ms(state, &service.root) >= OVERDUE_MS)
}

fn is_stale(state: &State, root: &RootSpec) -> bool {
    is_added(state, root) && !is_end_of_life(state, root) && revision_age_ms(state, root) >= ADDED_AGE_MAX_MS
}

pub(super) fn warn(state: &State, names: Naming<'_>, now: Timestamp, out: &mut Warnings) {
    let services = services(state, now);
    warn_of_databases(&services, names, out);

    if let Some(list) = list_where(&services, names, |service| is_end_of_life(state, &service.root)) {
        let message = texts::applications_run_on_runtime_gets(&list);
        let remedy = texts::port_them_to_current_runtime().colon(&"scpctl app runtime list");
        out.add("runtime_end_of_life", message, remedy);
    }

    if let Some(list) = list_where(&services, names, |service| is_overdue(state, service)) {
        let see_why = texts::if_restart_has_failed_see().colon(&"scpctl app show NAME");
        let remedy = see_why.then(&texts::then_restart_them().colon(&"scpctl app runtime update"));
        out.add("runtime_outdated", texts::services_lack_security_updates_city(&list), remedy);
    }

    if let Some(list) = list_where(&services, names, |service| is_stale(state, &service.root)) {
        let message = texts::services_run_on_runtime_added(&list);
        let remedy = texts::add_current_one_under_same().colon(&"scpctl app runtime add --help");
        out.add("runtime_stale", message, remedy);
    }

    for root in state.roots_to_build(state.time).iter().take(WARNINGS_EACH) {
        warn_of_build(state, root, names, out);
    }
}

fn warn_of_databases(services: &[Service<'_>], names: Naming<'_>, out: &mut Warnings) {
    if let Some(list) =
        list_where(services, names, |service| service.obstacle == Some(UpdateObstacle::Refused))
    {
        let message = texts::databases_not_updated_because_city(&list);
        let remedy = texts::replace_runtime_with_debian_package()
            .colon(&"scpctl app runtime add RUNTIME --package PACKAGE")
            .then(&texts::debian_has_extension_vector_only().colon(&"scpctl db upgrade NAME --to 17"));
        out.add("runtime_incomplete", message, remedy);
    }

    if let Some(list) =
        list_where(services, names, |service| service.obstacle == Some(UpdateObstacle::Failing))
    {
        let remedy = terms::see_why()
            .colon(&"scpctl db show NAME")
            .then(&texts::then_repeat_update().colon(&"scpctl app runtime update"));
        out.add("runtime_update_failed", texts::members_databases_fail_during_update(&list), remedy);
    }
}

fn warn_of_build(state: &State, root: &RootSpec, names: Naming<'_>, out: &mut Warnings) {
    let known = state.apps.roots.get(root);
    let why = match known.and_then(|known| known.failure.as_ref()) {
        Some(failure) => names.words(&failure.why),
        None if state.builder_of(root).is_none() => texts::no_server_up_has_mmdebstrap(),
        None => return,
    };

    let archived = if state.root_archive(root).is_some() { known } else { None };
    let message = match archived {
        None => message::runtime_missing(root, why),
        Some(built)
            if state.time.since_ms(built.checked_at) >= OVERDUE_MS
                || state.settings.update_request(state.time).is_some() =>
        {
            message::runtime_unchecked(root, v1::Time::from(built.checked_at), why)
        }
        Some(_) => return,
    };

    let remedy = texts::let_servers_reach_debian_mirror()
        .colon(&"scpctl app settings set --registry debian=URL")
        .then(&texts::without_one_build_on_another().colon(&"scpctl app runtime build --help"));
    out.add_coded("runtime_build", &message, remedy).about(root);
}

pub(super) fn notes(state: &State, seen: &Seen) -> Vec<Text> {
    let services = services(state, seen.at);
    let mut notes = Vec::new();

    let outdated = services.iter().filter(|service| service.is_outdated && !service.has_failed);
    if let Some(list) = list_visible(outdated, seen) {
        let when = match state.settings.update_window_h {
            0 => texts::update_window_off(),
            _ => texts::they_restart_from_00_utc(&format!("{:02}", state.settings.update_hour)),
        };
        notes.push(texts::services_wait_for_restart_with(&list, &when).colon(&"scpctl app runtime update"));
    }

    let now = v1::Time::from(state.time).to_string();
    let unmaintained = services
        .iter()
        .filter(|service| has_upstream_ended(&service.root, &now) && !is_end_of_life(state, &service.root));
    if let Some(list) = list_visible(unmaintained, seen) {
        notes.push(texts::only_debian_still_maintains_versions(&list).colon(&"scpctl app runtime list"));
    }

    let mut with_old_cas = Vec::new();
    for vm in state.compute.vms.values() {
        if vm.control.stores.variables.lacks_2023_cas && seen.nodes_shown() {
            with_old_cas.push(seen.naming().of(&vm.spec.name, vm.id));
        }
    }
    if !with_old_cas.is_empty() {
        notes.push(named(&with_old_cas).colon(&super::hardware::old_cas("NAME")));
    }

    notes
}

/// Like [`list_where`], but omits the services that the caller may not see.
fn list_visible<'a>(services: impl Iterator<Item = &'a Service<'a>>, seen: &Seen) -> Option<Text> {
    let titles: Vec<String> = services
        .filter_map(|service| Some(format!("{} ({})", seen.name_of(service.resource)?, service.root)))
        .collect();
    if titles.is_empty() { None } else { Some(named(&titles)) }
}

/// Whether the software's makers have stopped maintaining it. `now` is an ISO 8601 time, which sorts as text.
fn has_upstream_ended(root: &RootSpec, now: &str) -> bool {
    let Some(recipe) = root.recipe() else { return false };
    let month = now.get(..recipe.upstream_end.len());
    month > Some(recipe.upstream_end)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_oldest_version_is_found_by_its_numbers() {
        assert_eq!(oldest(&["3.11.2", "3.9.2"]), Some("3.9.2"));
        assert_eq!(oldest(&["8.2.10", "8.2.7", "8.4"]), Some("8.2.7"));
        assert_eq!(oldest(&[]), None);
    }
}
