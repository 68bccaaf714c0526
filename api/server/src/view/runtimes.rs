//! The city's runtimes and engines, and what `status` says about outdated or unsupported code.

use std::collections::BTreeSet;

use scp_api_core::view::Names;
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
    let live = app.status.live.filter(|live| app.status.web_of(*live).next().is_none());
    live.and_then(|live| app.status.releases.get(&live)).is_some_and(|live| {
        state.archive_for(&live.template.program).is_some_and(|newest| live.root != Some(newest))
    })
}

fn services(state: &State, now: Timestamp) -> Vec<Service<'_>> {
    let requested = state.settings.update_requested_at.unwrap_or_default();
    let apps = state.apps().filter(|app| app.spec.power == Power::Running).filter_map(|app| {
        let last = app.status.releases.values().next_back()?;
        let has_last_failed = matches!(last.phase, ReleasePhase::Failed(_)) && last.created_at >= requested;
        let is_outdated = state.is_app_outdated(app)
            || (app.status.next.is_some() || has_last_failed) && is_between_roots(state, app);
        let has_failed = is_outdated && has_last_failed;

        Some(Service {
            resource: app.resource,
            root: app.spec.template.program.root_spec()?,
            is_outdated,
            has_failed,
            obstacle: None,
        })
    });

    let databases = state.each::<Database>().filter_map(|(resource, database)| {
        let status = state.storage.databases.get(&resource.id)?;
        let is_outdated = state.is_database_outdated(database, status);
        let obstacle = state.update_obstacle(database, status, now);
        let has_failed = matches!(obstacle, Some(UpdateObstacle::Failing | UpdateObstacle::Refused));
        Some(Service { resource, root: database.recipe().into(), is_outdated, has_failed, obstacle })
    });
    apps.chain(databases).collect()
}

pub(super) fn is_end_of_life(state: &State, root: &RootSpec) -> bool {
    let added = if root.packages.is_empty() { state.app_settings().roots.get(&root.name) } else { None };
    added.map_or_else(
        || root.recipe().is_some_and(|recipe| recipe.is_end_of_life(state.time)),
        |root| root.is_end_of_life,
    )
}

/// Lists the runtimes: first each language as installed on the servers, then each named root file system.
pub(super) fn list(state: &State, now: Timestamp) -> Vec<v1::AppRuntime> {
    let own = Runtime::ALL.into_iter().filter(|runtime| *runtime != Runtime::Ruby).map(|runtime| {
        let nodes = state.nodes.values().filter_map(|node| {
            Some((node.profile.name.to_string(), node.app_support.runtimes.get(&runtime)?))
        });
        let (nodes, versions): (Vec<String>, Vec<&String>) = nodes.unzip();

        v1::AppRuntime {
            name: runtime.to_string(),
            version: versions.into_iter().min().cloned(),
            nodes,
            ..Default::default()
        }
    });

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
    let named = roots.iter().map(|root| {
        let users = || services.iter().filter(|service| service.root == *root);
        let built = if to_build.contains(root) { state.apps.roots.get(root) } else { None };
        let lacks_builder = state.builder_of(root).is_none() && due.contains(root);
        v1::AppRuntime {
            building: due.contains(root) && !lacks_builder,
            failure: built
                .and_then(|root| Some(root.failure.as_ref()?.why.clone()))
                .or_else(|| lacks_builder.then(|| texts::no_server_up_has_mmdebstrap().into())),
            outdated: users().filter(|user| user.is_outdated || user.obstacle.is_some()).count() as u64,
            failed_updates: users().filter(|user| user.has_failed).count() as u64,
            ..describe(state, root)
        }
    });

    own.chain(named).collect()
}

fn describe(state: &State, root: &RootSpec) -> v1::AppRuntime {
    let is_plain = root.packages.is_empty();
    let added = is_plain && state.app_settings().roots.contains_key(&root.name);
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

/// Lists the services' names, each with the name of its root file system.
fn listed<'a>(services: impl Iterator<Item = &'a Service<'a>>, names: Names) -> Option<Text> {
    let all = services.map(|service| {
        format!("{} ({})", names.of(&service.resource.name, service.resource.id), service.root)
    });
    Some(named(&all.collect::<Vec<_>>())).filter(|list| !list.is_empty())
}

fn revision_age_ms(state: &State, root: &RootSpec) -> u64 {
    let image = state.root_archive(root).and_then(|id| state.compute.images.get(&id));
    image.map_or(0, |image| state.time.since_ms(image.created_at))
}

pub(super) fn warn(state: &State, names: Names, now: Timestamp, out: &mut Warnings) {
    let services = services(state, now);
    warn_of_databases(&services, names, out);

    if let Some(list) = listed(services.iter().filter(|service| is_end_of_life(state, &service.root)), names)
    {
        let message = texts::applications_run_on_runtime_gets(&list);
        out.add(
            "runtime_end_of_life",
            message,
            texts::port_them_to_current_runtime().colon(&"scpctl app runtime list"),
        );
    }

    let is_overdue = |service: &&Service<'_>| {
        service.has_failed || service.is_outdated && revision_age_ms(state, &service.root) >= OVERDUE_MS
    };
    if let Some(list) =
        listed(services.iter().filter(|service| service.obstacle.is_none()).filter(is_overdue), names)
    {
        let see_why = texts::if_restart_has_failed_see().colon(&"scpctl app show NAME");
        let remedy = see_why.then(&texts::then_restart_them().colon(&"scpctl app runtime update"));
        out.add("runtime_outdated", texts::services_lack_security_updates_city(&list), remedy);
    }

    let is_stale = |service: &&Service<'_>| {
        let is_added =
            service.root.packages.is_empty() && state.app_settings().roots.contains_key(&service.root.name);
        is_added
            && !is_end_of_life(state, &service.root)
            && revision_age_ms(state, &service.root) >= ADDED_AGE_MAX_MS
    };

    if let Some(list) = listed(services.iter().filter(is_stale), names) {
        let message = texts::services_run_on_runtime_added(&list);
        out.add(
            "runtime_stale",
            message,
            texts::add_current_one_under_same().colon(&"scpctl app runtime add --help"),
        );
    }

    for root in state.roots_to_build(state.time).iter().take(WARNINGS_EACH) {
        warn_of_build(state, root, names, out);
    }
}

fn warn_of_databases(services: &[Service<'_>], names: Names, out: &mut Warnings) {
    if let Some(list) =
        listed(services.iter().filter(|service| service.obstacle == Some(UpdateObstacle::Refused)), names)
    {
        let message = texts::databases_not_updated_because_city(&list);
        let remedy = texts::replace_runtime_with_debian_package()
            .colon(&"scpctl app runtime add RUNTIME --package PACKAGE")
            .then(&texts::debian_has_extension_vector_only().colon(&"scpctl db upgrade NAME --to 17"));
        out.add("runtime_incomplete", message, remedy);
    }

    if let Some(list) =
        listed(services.iter().filter(|service| service.obstacle == Some(UpdateObstacle::Failing)), names)
    {
        let remedy = terms::see_why()
            .colon(&"scpctl db show NAME")
            .then(&texts::then_repeat_update().colon(&"scpctl app runtime update"));
        out.add("runtime_update_failed", texts::members_databases_fail_during_update(&list), remedy);
    }
}

fn warn_of_build(state: &State, root: &RootSpec, names: Names, out: &mut Warnings) {
    let known = state.apps.roots.get(root);
    let why = known.and_then(|root| Some(names.words(&root.failure.as_ref()?.why)));
    let Some(why) = why.or_else(|| state.builder_of(root).is_none().then(texts::no_server_up_has_mmdebstrap))
    else {
        return;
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
    let settings = state.settings;
    let shown = |is_concerned: &dyn Fn(&Service<'_>) -> bool| {
        let concerned = services.iter().filter(|service| is_concerned(service));
        let titles: Vec<String> = concerned
            .filter_map(|service| Some(format!("{} ({})", seen.name_of(service.resource)?, service.root)))
            .collect();
        if titles.is_empty() { None } else { Some(named(&titles)) }
    };

    let when = match settings.update_window_h {
        0 => texts::update_window_off(),
        _ => texts::they_restart_from_00_utc(&format!("{:02}", settings.update_hour)),
    };
    let outdated = shown(&|service| service.is_outdated && !service.has_failed)
        .map(|list| texts::services_wait_for_restart_with(&list, &when).colon(&"scpctl app runtime update"));
    let month = v1::Time::from(state.time).to_string();
    let is_unmaintained = |service: &Service<'_>| {
        let has_ended = service
            .root
            .recipe()
            .is_some_and(|recipe| month.get(..recipe.upstream_end.len()) > Some(recipe.upstream_end));
        has_ended && !is_end_of_life(state, &service.root)
    };
    let unmaintained = shown(&is_unmaintained)
        .map(|list| texts::only_debian_still_maintains_versions(&list).colon(&"scpctl app runtime list"));
    let vms = state
        .compute
        .vms
        .values()
        .filter(|vm| vm.control.stores.variables.lacks_2023_cas && seen.nodes_shown());
    let vms: Vec<String> = vms.map(|vm| seen.names.of(&vm.spec.name, vm.id)).collect();
    let secure_boot = if vms.is_empty() { None } else { Some(named(&vms).colon(&super::hardware::OLD_CAS)) };
    [outdated, unmaintained, secure_boot].into_iter().flatten().collect()
}
