//! The trash, and protection against deletion.

use std::collections::BTreeSet;

use axum::extract::Path;
use scp_api_core::{
    authorize::{Action, Scope},
    call::{Answer, Call},
    invalid::Invalid,
    refusal::trash_holds_space,
    resource::Actions,
    shared::Server,
    view::project_reference,
};
use scp_model::{
    Command, Kind, Level, ProjectId, ServiceActivity, Subject,
    app::{Binding, Template},
    command::{MoveToTrash, PurgeFromTrash, RestoreFromTrash, SetProtection, SetTrashRetention},
    database::Database,
    resource::{Resource, Spec, trash::PurgeReason},
    vm::Vm,
};
use scp_state::State;
use utoipa_axum::router::OpenApiRouter;

use super::resource::reference;
use crate::{
    body::{Body, Params},
    page::{ByProject, Filter, NoPhase},
    problem::{Code, shown},
    texts,
    v1::{self, Problem},
};

pub(super) fn all() -> OpenApiRouter<Server> {
    OpenApiRouter::new()
        .routes(route!(list_trash, list_trash))
        .routes(route!(show_trash_entry, show_trash_entry))
        .routes(route!(purge_trash_entry, purge_trash_entry))
        .routes(route!(restore_trash_entry, restore_trash_entry))
        .routes(route!(show_trash_settings, show_trash_settings))
        .routes(route!(set_trash_settings, set_trash_settings))
        .routes(route!(protect_vm, protect_vm))
        .routes(route!(protect_volume, protect_volume))
        .routes(route!(protect_database, protect_database))
        .routes(route!(protect_app, protect_app))
}

/// Returns the command that moves the object to the trash or, if the trash does not apply, the permanent deletion `for_good`.
pub(super) fn deletion(state: &State, query: &v1::DeleteQuery, for_good: Command) -> Command {
    let subject = scp_state::audit::subject_of(&for_good);
    let has_trash = !matches!(subject, Subject::Resource(key) if !key.kind.has_trash());
    let is_forced = query.force == Some(true) && state.level >= Level::FIFTH;
    if has_trash && query.purge != Some(true) {
        Command::MoveToTrash(MoveToTrash { subject, is_forced })
    } else {
        for_good
    }
}

/// The permissions needed to see and to change a subject.
fn actions(subject: Subject) -> Actions {
    match subject {
        Subject::Vm(_) => Actions { read: Action::VmRead, manage: Action::VmManage },
        Subject::Resource(_) => Actions { read: Action::ResourceRead, manage: Action::ResourceManage },
        Subject::City
        | Subject::Node(_)
        | Subject::JoinToken(_)
        | Subject::Department(_)
        | Subject::Project(_)
        | Subject::User(_)
        | Subject::Keypair(_)
        | Subject::Flavor(_)
        | Subject::Image(_)
        | Subject::ApiToken(_) => unreachable!("only VMs and resources enter the trash"),
    }
}

/// Makes the object that the next commit creates protected or quiet, if the query requests that.
pub(super) fn protect_new(call: &mut Call, query: v1::CreateQuery) {
    call.protects = query.protected == Some(true);
    if query.quiet == Some(true) {
        call.activity = ServiceActivity::QuietWithProject;
    }
}

/// Refuses the creation of an object for which only the trash has the space. Other rejections are left to the commit.
pub(super) fn fits_beside_trash(call: &Call, creation: &Command) -> Result<(), Problem> {
    let subject = scp_state::audit::subject_of(creation);
    if call.state.trash().next().is_none() || call.state.name_of(subject).is_some() {
        return Ok(());
    }

    let mut after = State::clone(&call.state);
    if after.rehearse(call.actor(), creation).is_ok() && after.is_blocked_by_trash(subject) {
        return Err(trash_holds_space());
    }

    Ok(())
}

fn sees_entry(call: &Call, entry: &Resource) -> bool {
    let read = actions(entry.trash_subject()).read;
    entry.project.is_some_and(|project| call.allowed(read, Scope::Project(project)))
}

pub(super) fn may_change(call: &Call, subject: Subject) -> Result<(), Problem> {
    call.may(actions(subject).manage, call.state.project_of(subject).map_or(Scope::City, Scope::Project))
}

fn is_share(entry: &Resource) -> bool {
    entry.deleted_vm().is_none() && matches!(&entry.spec, Spec::Volume(volume) if volume.share.is_some())
}

fn is_of_kind(entry: &Resource, kind: &v1::ObjectKind) -> bool {
    if *kind == v1::ObjectKind::Share {
        is_share(entry)
    } else {
        *kind == v1::ObjectKind::from(entry.trash_subject().kind())
    }
}

/// Finds an entry by id or name, among those that the caller may see.
fn find_entry<'a>(call: &'a Call, text: &str, query: &v1::TrashQuery) -> Result<&'a Resource, Problem> {
    let project = query
        .project
        .as_deref()
        .map(|text| call.find_project_to_use(text))
        .transpose()?
        .map(|project| project.id);
    let candidates = call.state.trash().filter(|entry| {
        project.is_none_or(|project| entry.project == Some(project))
            && query.kind.as_ref().is_none_or(|kind| is_of_kind(entry, kind))
            && sees_entry(call, entry)
    });

    let is_meant = |resource: &&Resource| {
        resource.trash_name().as_str() == text || resource.trash_subject().id() == text
    };
    let matching: Vec<&Resource> = candidates.filter(is_meant).collect();
    match matching[..] {
        [entry] => Ok(entry),
        [] => Err(Problem::new(Code::NotFound, format!("there is no {} in the trash", shown(text)))
            .remedy(scp_model::texts::see_what_there().colon(&"scpctl trash list"))),
        [..] => Err(Problem::new(
            Code::Ambiguous,
            format!("{} entries of the trash are called {}", matching.len(), shown(text)),
        )
        .remedy("Give the id of one instead of the name. See them: scpctl trash list")),
    }
}

fn external_address(spec: &Spec) -> Option<String> {
    let address = match spec {
        Spec::FloatingIp(floating) => floating.address?,
        Spec::Database(database) => database.outside.as_ref()?.address?,
        _ => return None,
    };
    Some(address.to_string())
}

fn internal_addresses(spec: &Spec) -> Vec<String> {
    match spec {
        Spec::Port(port) => port.addresses.iter().map(ToString::to_string).collect(),
        Spec::Database(database) => database.addresses.iter().map(ToString::to_string).collect(),
        _ => Vec::new(),
    }
}

fn view(state: &State, entry: &Resource) -> Option<v1::TrashEntry> {
    let trashed = entry.trashed.as_ref()?;
    let subject = entry.trash_subject();
    let parts = entry.deleted_vm().into_iter().flat_map(|vm| &vm.parts).map(|part| &part.spec);
    let specs: Vec<&Spec> = parts.chain([&entry.spec]).collect();
    let external = specs.iter().copied().filter_map(external_address);
    let internal = specs.iter().copied().flat_map(internal_addresses);
    let disks = entry.deleted_vm().into_iter().flat_map(|vm| &vm.disks);
    Some(v1::TrashEntry {
        id: subject.id(),
        kind: subject.kind().into(),
        is_share: is_share(entry),
        name: entry.trash_name().to_string(),
        project: project_reference(state, entry.project?),
        size_mib: entry.disk_mib()
            + state.trashed_with(entry).into_iter().map(Resource::disk_mib).sum::<u64>(),
        volumes: disks
            .map(|disk| v1::Reference { id: disk.id.to_string(), name: disk.name.to_string() })
            .collect(),
        lost_database: !state.lost_data(entry, Kind::Database).is_empty(),
        lost_share: !state.lost_data(entry, Kind::Volume).is_empty(),
        addresses: external.chain(internal).collect(),
        deleted_at: trashed.deleted_at.into(),
        expires_at: trashed.expires_at.into(),
    })
}

pub(crate) async fn list_trash(call: Call, Params(query): Params<v1::ListQuery>) -> Answer {
    let filter: Filter<String, NoPhase> = Filter::new(&call, &query, ByProject::Yes)?;
    let disks_of_vms: BTreeSet<_> =
        call.state.trash().flat_map(|entry| call.state.trashed_with(entry)).map(Resource::key).collect();
    let kept = call.state.trash().filter(|entry| !disks_of_vms.contains(&entry.key())).filter(|entry| {
        filter.keeps(entry.trash_subject(), entry.trash_name(), entry.project) && sees_entry(&call, entry)
    });

    // The key includes the kind, because two kinds may have the same id.
    let key = |subject: Subject| format!("{}/{}", subject.id(), subject.kind());
    let mut entries: Vec<(String, &Resource)> =
        kept.map(|entry| (key(entry.trash_subject()), entry)).collect();
    entries.sort_by(|(a, _), (b, _)| a.cmp(b));
    call.ok(&filter.page_over(entries.into_iter(), |entry| view(&call.state, entry)))
}

pub(crate) async fn show_trash_entry(
    call: Call,
    Path(entry): Path<String>,
    Params(query): Params<v1::TrashQuery>,
) -> Answer {
    call.ok(&view(&call.state, find_entry(&call, &entry, &query)?))
}

pub(crate) async fn restore_trash_entry(
    mut call: Call,
    Path(entry): Path<String>,
    Params(query): Params<v1::TrashQuery>,
    Body(body): Body<v1::TrashRestore>,
) -> Answer {
    if call.repeated().is_some_and(|answer| answer.is_ok()) {
        return call.no_content();
    }

    let entry = find_entry(&call, &entry, &query)?;
    let subject = entry.trash_subject();
    may_change(&call, subject)?;

    let mut invalid = Invalid::default();
    let name = body.name.as_deref().and_then(|name| invalid.name("name", name));
    invalid.finish()?;

    if let Spec::App(app) = &entry.spec {
        check_users_write(&call.state, &app.template)?;
    }

    let wanted = name.as_ref().unwrap_or(entry.trash_name()).to_string();
    let restored = call.commit(Command::RestoreFromTrash(RestoreFromTrash { subject, name })).await;
    restored.map_err(|problem| with_remedy(problem, subject, &wanted))?;
    call.no_content()
}

/// Refuses an application whose database user has become read-only while it was in the trash.
fn check_users_write(state: &State, template: &Template) -> Result<(), Problem> {
    for Binding { database: id, user, .. } in template.databases.values() {
        if state.spec_of::<Database>(*id).is_some_and(|database| database.read_only_users.contains(user)) {
            let database = reference(state, Kind::Database, *id).name;
            let command = format!("scpctl db user set {database} {user} --read-write");
            return Err(Problem::new(Code::WrongState, texts::login_user_is_read_only(user))
                .remedy(texts::login_let_user_write().colon(&command)));
        }
    }
    Ok(())
}

/// Replaces a problem's remedy with one that fits a restore from the trash, because the default remedies
/// assume that an object is being created.
fn with_remedy(problem: Problem, subject: Subject, name: &str) -> Problem {
    let id = subject.id();
    if problem.code == Code::NameTaken.text() {
        problem.remedy(
            texts::restore_under_another_name()
                .colon(&format!("scpctl trash restore {id} --name {name}-restored")),
        )
    } else if problem.code == Code::NoRoom.text() {
        problem.remedy(format!("Delete or shrink something on that server, then: scpctl trash restore {id}"))
    } else if problem.invalid.iter().any(|invalid| invalid.field == "persistent_share") {
        problem.remedy(format!(
            "Delete the application that has taken its files over, then: scpctl trash restore {id}"
        ))
    } else {
        problem
    }
}

pub(crate) async fn purge_trash_entry(
    mut call: Call,
    Path(entry): Path<String>,
    Params(query): Params<v1::TrashQuery>,
) -> Answer {
    if let Some(answer) = call.repeated() {
        return answer.and_then(|()| call.no_content());
    }

    let subject = find_entry(&call, &entry, &query)?.trash_subject();
    may_change(&call, subject)?;

    let purge = PurgeFromTrash { subject, reason: PurgeReason::Requested, basis: None };
    call.commit(Command::PurgeFromTrash(purge)).await?;
    call.no_content()
}

fn respond_with_settings(call: &Call, project: ProjectId) -> Answer {
    let retention_s = call.state.trash_retention_s(project);
    call.one(Subject::Project(project), &v1::TrashSettings { retention_s, available: true })
}

pub(crate) async fn show_trash_settings(call: Call, Path(project): Path<String>) -> Answer {
    respond_with_settings(&call, call.find_project(&project)?.id)
}

pub(crate) async fn set_trash_settings(
    mut call: Call,
    Path(project): Path<String>,
    Body(body): Body<v1::TrashSettingsSet>,
) -> Answer {
    let project = call.find_project(&project)?.id;
    call.may(Action::DataClassManage, Scope::Project(project))?;
    call.commit(Command::SetTrashRetention(SetTrashRetention { project, retention_s: body.retention_s }))
        .await?;
    respond_with_settings(&call, project)
}

async fn protect(mut call: Call, subject: Subject, body: v1::Protection) -> Answer {
    may_change(&call, subject)?;
    call.commit(Command::SetProtection(SetProtection { subject, is_protected: body.protected })).await?;
    call.one(subject, &body)
}

pub(crate) async fn protect_vm(
    call: Call,
    Path(name): Path<String>,
    Params(query): Params<v1::OneQuery>,
    Body(body): Body<v1::Protection>,
) -> Answer {
    let subject = Subject::Vm(call.find::<Vm>(Action::VmRead, &name, query.project.as_deref())?.id);
    protect(call, subject, body).await
}

pub(crate) async fn protect_volume(
    call: Call,
    Path(name): Path<String>,
    Params(query): Params<v1::OneQuery>,
    Body(body): Body<v1::Protection>,
) -> Answer {
    let subject = Subject::Resource(call.find_resource(Kind::Volume, &name, query.project.as_deref())?.key());
    protect(call, subject, body).await
}

pub(crate) async fn protect_database(
    call: Call,
    Path(name): Path<String>,
    Params(query): Params<v1::OneQuery>,
    Body(body): Body<v1::Protection>,
) -> Answer {
    let subject =
        Subject::Resource(call.find_resource(Kind::Database, &name, query.project.as_deref())?.key());
    protect(call, subject, body).await
}

pub(crate) async fn protect_app(
    call: Call,
    Path(name): Path<String>,
    Params(query): Params<v1::OneQuery>,
    Body(body): Body<v1::Protection>,
) -> Answer {
    let subject = Subject::Resource(call.find_resource(Kind::App, &name, query.project.as_deref())?.key());
    protect(call, subject, body).await
}
