//! Operations that start or are cancelled. Their steps have not run, so the consequences follow from their records.

use scp_model::{
    Kind, Level, ProjectId, Subject,
    app::App,
    backup::target::SavedKind,
    command::{DatabaseStep, StepDatabase, SwitchData},
    database::{Database, Engine},
    health::impact::Departure,
    operation::{OperationKind, OperationPhase, Work, Workflow},
    resource::Resource,
    texts as terms,
};
use scp_operations::{kinds::app::point::Plan, restore, workflow};
use scp_workflow::{Request, push::AppPush};

use super::{Effect, Object, Report, access, apps, databases, nodes, renames, tables::rows};
use crate::{
    routes::resource::app::{change_access, deploy::with_final_names},
    texts, v1,
};

pub(super) fn report(out: &mut Report<'_>) {
    let before = out.before;
    let after = out.after;
    for row in rows(&before.operations.running, &after.operations.running) {
        match (row.old, row.new) {
            (None, Some(new)) => match &new.work {
                Work::Workflow(work) => report_start(out, work),
                Work::CopyImage(_) => out
                    .add_general(Effect::Creates, texts::would_create(&terms::named_image(new.work.name()))),
                Work::SnapshotVm(_) => {
                    let vm = out.object(new.work.subject());
                    out.add(Effect::Changes, &vm, texts::would_copy(&vm));
                }
            },
            (Some(old), None) => {
                let ended = after.operations.ended.get(row.key);
                if ended.is_some_and(|ended| ended.phase == OperationPhase::Cancelled) {
                    let object = out.object(old.work.subject());
                    out.add(Effect::Interrupts, &object, texts::would_cancel_operation(&object));
                }
            }
            (Some(_), Some(_)) | (None, None) => {}
        }
    }
}

fn report_start(out: &mut Report<'_>, work: &Workflow) {
    let object = out.object(work.subject);
    let name = &work.name;
    match work.kind {
        OperationKind::Push | OperationKind::RehearsedPush => {
            if let Some(project) = work.project {
                report_push(out, work, project);
            }
        }
        OperationKind::AppRollback => {
            if let Ok(plan) = workflow::open::<Plan>(out.call.cluster(), work.project, &work.parameters) {
                out.add(Effect::Replaces, &object, plan.announcement(name));
            }
            out.add(Effect::Replaces, &object, texts::would_roll_back_data(&object));
            out.add(Effect::Interrupts, &object, texts::would_restart(&object));
        }

        OperationKind::BackupRestore => {
            let request =
                workflow::open::<restore::Request>(out.call.cluster(), work.project, &work.parameters);
            if let Ok(request) = &request
                && let Some(in_place) = &request.in_place
            {
                return report_switch(out, &in_place.switch, request.at().into());
            }

            if let Some((app, destination)) = request.ok().and_then(|request| request.moved_app()) {
                return renames::report_move(out, app, destination);
            }

            // The lock of a restore in place holds the object's id; that of a copy does not.
            let lock = work.lock.as_deref().unwrap_or_default();
            report_restore(out, work, |entry| lock.ends_with(&entry.trash_subject().id()));
            report_copy(out, work);
        }
        OperationKind::DatabaseRestore => {
            report_restore(out, work, |entry| entry.key().kind == Kind::Database && entry.name == *name);
        }
        OperationKind::VolumeRestore => out.add_general(Effect::Creates, texts::would_restore(name)),
        OperationKind::VaultRestore => {
            out.add(Effect::Replaces, &object, texts::would_replace_contents(&object))
        }
        OperationKind::BackupProof => out.add_general(Effect::Creates, texts::would_test_restore(name)),
        OperationKind::CityRecovery => out.add_general(Effect::Replaces, texts::would_recover_city()),

        OperationKind::CityUpgrade => report_upgrade(out, work),
        OperationKind::NodeRestart => {
            out.add(Effect::Interrupts, &object, texts::would_restart(&object));
            if let Subject::Node(node) = work.subject {
                nodes::report_departure(out, node, Departure::Restart);
            }
        }

        OperationKind::DatabaseUpgrade => {
            if let Subject::Resource(key) = work.subject {
                databases::report_interruption(out, key.id, texts::would_convert_database(&object));
                report_reverted_upgrade(out, work);
            }
        }
        OperationKind::DumpImport => {
            let text = match workflow::open(out.call.cluster(), work.project, &work.parameters) {
                Ok(Request::DumpImport(import)) if import.dump.replace_data => {
                    texts::would_drop_tables(&object)
                }
                Ok(_) | Err(_) => texts::would_import_dump(&object),
            };
            out.add(Effect::Replaces, &object, text);
        }

        OperationKind::ProjectImport => out.add_general(Effect::Creates, texts::would_import_project(name)),
        OperationKind::VmImport | OperationKind::OpenStackServers => {
            out.add_general(Effect::Creates, texts::would_create(&terms::named_virtual_machine(name)));
        }
        OperationKind::Checkout => out.add_general(Effect::Creates, texts::would_fetch_source(name)),
        OperationKind::DumpExport
        | OperationKind::ProjectExport
        | OperationKind::ExportDownload
        | OperationKind::OpenStackCopy => out.add_general(Effect::Creates, texts::would_copy(&object)),
    }
}

fn report_upgrade(out: &mut Report<'_>, work: &Workflow) {
    let request = workflow::open::<v1::CityUpgrade>(out.call.cluster(), work.project, &work.parameters);
    if request.is_ok_and(|request| request.check) {
        out.add_general(Effect::Changes, texts::would_check_for_updates());
    } else {
        out.add_general(Effect::Interrupts, texts::would_upgrade_city());
    }
}

fn report_reverted_upgrade(out: &mut Report<'_>, work: &Workflow) {
    let parameters = workflow::open::<StepDatabase>(out.call.cluster(), work.project, &work.parameters);
    let Ok(StepDatabase { database, step: DatabaseStep::Revert }) = parameters else { return };
    let Some(former) = out.before.spec_of::<Database>(database).and_then(|spec| spec.former_versions.last())
    else {
        return;
    };

    let until = v1::Time::from(former.until);
    let database = out.resource(Kind::Database, database);
    out.add(Effect::Replaces, &database, texts::would_discard_writes(&database, &until));
}

/// Reports a restore from a backup. `is_original` finds the trash entry whose name the restored object takes.
fn report_restore(out: &mut Report<'_>, work: &Workflow, is_original: impl Fn(&Resource) -> bool) {
    let before = out.before;
    out.add_general(Effect::Creates, texts::would_restore(&work.name));

    let entries = work.project.into_iter().flat_map(|project| before.trash_of(project));
    for entry in entries.filter(|entry| is_original(entry)) {
        let newer = out.object(entry.trash_subject());
        out.add(Effect::Replaces, &newer, texts::would_restore_older(&newer));
    }
}

/// Reports a restore of an object that exists.
fn report_switch(out: &mut Report<'_>, switch: &SwitchData, at: v1::Time) {
    let before = out.before;
    let object = out.object(switch.subject);
    out.add(Effect::Replaces, &object, texts::would_go_back(&object, &at));

    for replacement in &switch.replacements {
        let part = out.object(Subject::Resource(replacement.present));
        out.add(Effect::Keeps, &part, texts::would_set_aside(&part));
    }
    for workload in before.workloads_of(switch).into_iter().filter(|workload| before.is_at_work(*workload)) {
        let workload = out.object(workload);
        out.add(Effect::Interrupts, &workload, texts::would_restart(&workload));
    }
}

/// Reports how a restored copy differs from its original.
fn report_copy(out: &mut Report<'_>, work: &Workflow) {
    let request = workflow::open::<restore::Request>(out.call.cluster(), work.project, &work.parameters);
    let Some(kind) = request.ok().and_then(|request| request.copied_kind()) else { return };

    if matches!(kind, SavedKind::App | SavedKind::Vm | SavedKind::Database | SavedKind::Project) {
        out.add_general(Effect::Creates, texts::would_copy_without_addresses(&work.name));
    }
    let can_be_quiet = out.after.level >= Level::FIFTH;
    if can_be_quiet
        && matches!(kind, SavedKind::App | SavedKind::Vm | SavedKind::Database | SavedKind::Project)
    {
        out.add_general(Effect::Creates, texts::would_copy_quietly(&work.name));
    } else if matches!(kind, SavedKind::App | SavedKind::Project) {
        out.add_general(Effect::Creates, texts::would_copy_without_jobs(&work.name));
    }
    if matches!(kind, SavedKind::Vm | SavedKind::Project) {
        out.add_general(Effect::Creates, texts::would_copy_stopped());
    }
}

/// Looks up the application and its data by name, as the steps of the push will.
fn report_push(out: &mut Report<'_>, work: &Workflow, project: ProjectId) {
    let before = out.before;
    let push = match workflow::open(out.call.cluster(), work.project, &work.parameters) {
        Ok(Request::Push(push)) => Some(with_final_names(before, project, push)),
        Ok(_) | Err(_) => None,
    };

    let title = terms::named_application(&work.name);
    let existing = before.find_resource(Kind::App, Some(project), work.name.as_str());
    match existing.map(|resource| out.resource(Kind::App, resource.id)) {
        None => out.add_general(Effect::Creates, texts::would_create(&title)),
        Some(app) => {
            out.add(Effect::Changes, &app, texts::would_release(&app));
            if push.as_ref().is_none_or(|push| push.change.package.is_some()) {
                out.add(Effect::Alters, &app, texts::would_replace_package(&app));
            }
        }
    }

    let Some(push) = push else { return };
    report_pushed_data(out, &push, project);

    let bound = push.change.bind.iter().map(|binding| &binding.database);
    let databases = push.databases.iter().map(|database| &database.name).chain(bound);
    let mounted = push.change.mounts.iter().flatten().map(|mount| &mount.share);
    let shares = mounted.chain(&push.change.persistent_share);
    let wanted = databases.map(|name| (Kind::Database, name)).chain(shares.map(|name| (Kind::Volume, name)));

    let spec = existing.and_then(|resource| before.spec_of::<App>(resource.id));
    if let Some((resource, spec)) = existing.zip(spec) {
        let app = out.resource(Kind::App, resource.id);
        report_pushed_settings(out, &app, spec, &push.change);
        report_replaced_databases(out, &app, spec, &push, project);
    }

    for found in wanted.filter_map(|(kind, name)| before.find_resource(kind, Some(project), name)) {
        if !spec.is_some_and(|spec| spec.template.uses(found.key())) {
            let data = out.object(Subject::Resource(found.key()));
            out.add(Effect::LeavesOpen, &data, texts::would_connect(&title, &data));
        }
    }
}

/// Reports the databases and shares that a push creates, and the dumps that it imports.
fn report_pushed_data(out: &mut Report<'_>, push: &AppPush, project: ProjectId) {
    let before = out.before;
    for wanted in &push.databases {
        let Some(found) = before.find_resource(Kind::Database, Some(project), &wanted.name) else {
            let title = terms::named_database(&wanted.name);
            out.add_general(Effect::Creates, texts::would_create(&title));
            if wanted.dump.is_some() {
                out.add_general(Effect::Creates, texts::would_seed(&title));
            }
            continue;
        };

        let database = out.resource(Kind::Database, found.id);
        match &wanted.dump {
            Some(dump) if dump.replace_data => {
                out.add(Effect::Replaces, &database, texts::would_drop_tables(&database));
            }
            Some(_) => out.add(Effect::Changes, &database, texts::would_seed(&database)),
            None => {}
        }
    }

    for share in &push.shares {
        if before.find_resource(Kind::Volume, Some(project), share).is_none() {
            out.add_general(Effect::Creates, texts::would_create(&terms::named_share(share)));
        }
    }
}

fn report_pushed_settings(out: &mut Report<'_>, app: &Object, spec: &App, change: &v1::AppChange) {
    if apps::has_downtime(spec) {
        out.add(Effect::Interrupts, app, texts::would_restart(app));
    }

    // The push itself refuses an invalid rule.
    let mut site = spec.site.clone();
    change_access(out.before, &mut site, change.staff_only.as_ref(), &mut Default::default());
    access::report_rule(out, app, &spec.site.access, &site.access);
}

/// An application has one database of each engine, so a push that binds another one unbinds the present one.
fn report_replaced_databases(
    out: &mut Report<'_>,
    app: &Object,
    spec: &App,
    push: &AppPush,
    project: ProjectId,
) {
    let before = out.before;
    let stated = push.databases.iter().map(|database| (&database.name, database.engine.as_deref()));
    let bound = push.change.bind.iter().map(|binding| (&binding.database, None));

    for (name, engine) in stated.chain(bound) {
        let found = before.find_resource(Kind::Database, Some(project), name).map(|resource| resource.id);
        let existing = found.and_then(|id| before.spec_of::<Database>(id));
        let engine = existing.map(|database| database.engine).or(engine.and_then(Engine::from_word));
        let Some(binding) = engine.and_then(|engine| spec.template.databases.get(&engine)) else { continue };

        if found != Some(binding.database) {
            let database = out.resource(Kind::Database, binding.database);
            out.add(Effect::Interrupts, app, texts::would_lose_access(app, &database));
            out.add(Effect::Keeps, &database, texts::would_keep(&database));
        }
    }
}
