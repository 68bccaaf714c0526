//! The record of processing activities (GDPR, article 30), derived from the state.

use std::collections::BTreeSet;

use scp_api_core::{
    authorize::{Action, Scope},
    call::{Answer, Call},
    view::project_reference,
};
use scp_model::{
    Kind, Name, Subject, Timestamp,
    backup::{
        schedule::{BackupSchedule, Every},
        target::{BackupTarget, RepositoryKey, TargetLocation},
    },
    compliance::residency::Day,
    database::BACKUP_RETENTION_MS,
    login_url::LoginUrl,
    resource::{Of, Resource},
    tenancy::Project,
    treaty::{Question, Treaty},
};
use scp_state::State;

use super::residency::said;
use crate::{body::Params, health::count, v1, view};

const DAY_S: u64 = 24 * 3600;

pub(crate) async fn show_processing(call: Call, Params(query): Params<v1::OneQuery>) -> Answer {
    let places = said(&call, &v1::WhereQuery { project: query.project, ..Default::default() }).await?;
    let is_shown = |project: &&Project| {
        places.project.as_ref().is_none_or(|wanted| wanted.id == project.id.to_string())
            && call.allowed(Action::WhereRead, Scope::Project(project.id))
    };

    let projects = call.state.tenancy.projects.values().filter(is_shown);
    let mut activities: Vec<_> = projects.map(|project| activity(&call.state, project, &places)).collect();
    activities.sort_by(|a, b| (&a.department, &a.project.name).cmp(&(&b.department, &b.project.name)));

    let v1::Where { city, country, controller, answered_at, .. } = places;
    call.ok(&v1::ProcessingRecord { city, country, controller, answered_at, activities })
}

fn activity(state: &State, project: &Project, places: &v1::Where) -> v1::ProcessingActivity {
    let reference = project_reference(state, project.id);
    let own = || {
        places
            .holdings
            .iter()
            .filter(|holding| holding.project.as_ref().is_some_and(|project| project.id == reference.id))
    };

    let known = own().filter(|holding| holding.country != v1::COUNTRY_UNKNOWN);
    let locations: BTreeSet<String> =
        known.map(|holding| format!("{} ({})", holding.country, holding.legal_basis)).collect();

    let outside = own().filter_map(|holding| {
        Some(format!(
            "{} {}, {}",
            holding.kind.replace('_', " "),
            holding.name,
            holding.outside.as_ref()?.place
        ))
    });

    let rules =
        state.residency.projects.get(&project.id).map(|project| project.rules.clone()).unwrap_or_default();
    let notes = state.tenancy.annotations.get(&Subject::Project(project.id));
    v1::ProcessingActivity {
        department: state
            .name_of(Subject::Department(project.department))
            .map(ToString::to_string)
            .unwrap_or_default(),
        purposes: notes.map(|notes| notes.description.clone()).filter(|text| !text.is_empty()),
        legal_basis: notes.and_then(|notes| notes.metadata.get("legal-basis").cloned()),
        systems: systems(state, project),
        data_classes: rules.classes.iter().map(ToString::to_string).collect(),
        policy: rules.policy.clauses.iter().map(|clause| clause.sentence()).collect(),
        locations: locations.into_iter().collect(),
        outside_copies: outside.collect(),
        partner_cities: partners(state, project, places.answered_at.0),
        mail_relay: if resources(state, project, Kind::App).next().is_some() {
            state.app_settings().mail.as_ref().map(|relay| LoginUrl::read(&relay.url).without_secrets())
        } else {
            None
        },
        retention: retention(state, project, places.answered_at.0),
        last_test_restores: test_restores(state, project),
        project: reference,
    }
}

fn resources<'a>(state: &'a State, project: &'a Project, kind: Kind) -> impl Iterator<Item = &'a Resource> {
    state.resources_of(kind).filter(|resource| resource.project == Some(project.id) && !resource.is_trashed())
}

fn systems(state: &State, project: &Project) -> Vec<String> {
    let vms = state.compute.vms.values().filter(|vm| vm.spec.project == project.id);
    let kinds = [Kind::App, Kind::Database, Kind::Volume].into_iter();
    let others = kinds
        .flat_map(|kind| resources(state, project, kind))
        .map(|resource| Subject::Resource(resource.key()));
    let all: BTreeSet<String> =
        vms.map(|vm| Subject::Vm(vm.id)).chain(others).map(|subject| state.title(subject)).collect();
    all.into_iter().collect()
}

/// Lists the project's partner cities. A suspended treaty counts, because it can be resumed at any time.
fn partners(state: &State, project: &Project, now: Timestamp) -> Vec<String> {
    let partners = state.each::<Treaty>().filter(|(city, treaty)| {
        let may_see = now < treaty.until
            && treaty.questions.contains(&Question::Projects)
            && state.class_of_project(project.id) <= treaty.data
            && state.forbids_project(project.id, treaty.country, now).is_none();
        let location = TargetLocation::Partner { city: city.name.clone() };
        may_see
            || targets(state, project, now).any(|(_, target)| target.access.location == location)
            || state.bars_from_vault(&city.name, Subject::Project(project.id), now).is_none()
    });

    let phrase = |(city, treaty): (&Resource, &Treaty)| {
        let basis = state.law_in(treaty.country).basis.at(now);
        let until = Day::of(treaty.until);
        format!(
            "{} in {} ({basis}), controller {}, until {until}",
            city.name, treaty.country, treaty.controller
        )
    };
    partners.map(phrase).collect()
}

/// The backup targets that store the project's backups.
fn targets<'a>(
    state: &'a State,
    project: &'a Project,
    now: Timestamp,
) -> impl Iterator<Item = (&'a Name, &'a BackupTarget)> {
    state.backups.targets.iter().filter(move |(name, _)| {
        state
            .bars_from_target(&RepositoryKey { target: Name::clone(name), project: Some(project.id) }, now)
            .is_none()
    })
}

fn schedules<'a>(
    state: &'a State,
    project: &'a Project,
) -> impl Iterator<Item = (&'a Resource, &'a BackupSchedule)> {
    resources(state, project, Kind::BackupSchedule)
        .filter_map(|resource| Some((resource, BackupSchedule::of(&resource.spec)?)))
}

fn retention(state: &State, project: &Project, now: Timestamp) -> Vec<String> {
    let days = |seconds: u64| count(seconds.div_ceil(DAY_S) as usize, "day");
    let trash = format!("trash: {}", days(state.trash_retention_s(project.id)));
    let databases = resources(state, project, Kind::Database).next();
    let databases = databases.map(|_| format!("backups of databases: {}", days(BACKUP_RETENTION_MS / 1000)));

    let schedules = schedules(state, project).map(|(resource, schedule)| {
        let unit = match schedule.every {
            Every::Hour => "hour",
            Every::Day => "day",
            Every::Week => "week",
        };
        format!("backup schedule {}: {}", resource.name, count(schedule.keep.into(), unit))
    });

    let vaults = state.residency.vaults.iter();
    let vaults =
        vaults.filter(|(city, _)| state.bars_from_vault(city, Subject::Project(project.id), now).is_none());
    let vaults = vaults.map(|(city, vault)| {
        let keep_s = vault.settings.keep_s;
        format!("backups in {city}: {0}, and locked for {0} after their deletion", days(keep_s))
    });

    let targets = targets(state, project, now).map(|(name, target)| {
        format!("backups in the target {name}: {}", days(target.settings.retention.span_ms() / 1000))
    });
    std::iter::once(trash).chain(databases).chain(schedules).chain(vaults).chain(targets).collect()
}

fn test_restores(state: &State, project: &Project) -> Vec<String> {
    let day = |at: Option<Timestamp>| {
        at.filter(|at| at.0 > 0).map_or_else(|| "never".into(), |at| Day::of(at).to_string())
    };
    let databases = resources(state, project, Kind::Database).map(|resource| {
        let checked_at = state.storage.databases.get(&resource.id).map(|status| status.backup.checked_at);
        format!("database {}: {}", resource.name, day(checked_at))
    });

    let volumes =
        schedules(state, project).flat_map(|(_, schedule)| &schedule.volumes).map(|(id, backups)| {
            let volume = Subject::Resource(scp_model::ResourceKey { kind: Kind::Volume, id: *id });
            format!("{}: {} (read back and compared)", state.title(volume), day(backups.checked_at))
        });

    let services = view::backup_catalog::services(state, project.id, &project.name, None).into_iter();
    let proofs = services.filter_map(|service| {
        Some(format!(
            "{} {}: {} (from a backup target)",
            service.kind,
            service.name,
            Day::of(service.proven_at?.0)
        ))
    });
    databases.chain(volumes).chain(proofs).collect()
}
