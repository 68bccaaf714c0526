//! Chooses among the points that the server finds for a name, and restores each in the way of its place.

use scp_client::v1::{
    Database, SavedPlaceKind, SavedPoint, SavedPointList, SavedPointsQuery, Time, TrashQuery, Volume,
    VolumeChange, VolumeCreate,
};
use scp_model::backup::target::SavedKind;

use super::{
    object::{self, Restore},
    project,
};
use crate::{
    app::App,
    commands::{
        backup::volumes,
        object::trash,
        operation,
        resource::{self, application, database, volume},
        vm::snapshot,
    },
    error::{CliError, Exit, Result},
    moment::shown,
    wait,
};

/// The query for all points of a name.
pub(crate) fn query(name: &str, app: &App) -> SavedPointsQuery {
    SavedPointsQuery { name: Some(name.to_owned()), project: app.within(name), ..SavedPointsQuery::default() }
}

pub(crate) async fn find(query: &SavedPointsQuery, app: &App) -> Result<SavedPointList> {
    Ok(app.slow_client().await?.saved_points(query).await?)
}

/// Fails if a folder is unread and no other place has a backup: "there is none" might be wrong. Otherwise names the unread folders.
pub(crate) fn check_unread(list: &SavedPointList, app: &App) -> Result<()> {
    if let Some(unread) = list.unread.first()
        && !list.items.iter().any(|point| point.place_kind.has_backups())
    {
        let what = format!("{} cannot be read", unread.place);
        return Err(CliError::new(Exit::Refused, "wrong_state", what).because(unread.why.to_string()));
    }

    warn_of_unread(list, app);
    Ok(())
}

pub(crate) fn warn_of_unread(list: &SavedPointList, app: &App) {
    for unread in &list.unread {
        app.out.note(&format!("warning: {} cannot be read: {}", unread.place, unread.why));
    }
}

pub(super) async fn restore(kind: SavedKind, args: &Restore, app: &App) -> Result<()> {
    if args.from_trash.is_some() {
        return object::restore(kind, args, app).await;
    }
    if project::export_dir(args).is_some() {
        return Err(CliError::usage(format!("an export returns as a project, not as one {}", kind.word()))
            .remedy(
                "restore its project, and leave objects out with --without: scpctl restore project --help",
            ));
    }

    let name = &args.saved.name;
    let from = args.saved.from.as_deref();
    let query = SavedPointsQuery {
        kind: Some(kind.word().to_owned()),
        from: args.saved.from.clone(),
        to: args.to,
        ..query(name, app)
    };
    let list = match find(&query, app).await {
        // The restore from a target reports an unknown project.
        Err(error) if error.exit == Exit::NotFound => SavedPointList::default(),
        found => found?,
    };

    // Only a target returns an object with its settings, so it goes first. A snapshot or the trash is never chosen silently.
    if list.items.iter().any(|point| point.place_kind == SavedPlaceKind::Target) {
        return object::restore(kind, args, app).await;
    }
    let usable = list.items.iter().filter(|point| from.is_some() || point.place_kind.has_backups());
    if let Some(point) = newest_of_one_object(usable.collect(), name)? {
        check_unread(&list, app)?;
        return Box::pin(restore_point(point, args, app)).await;
    }

    let see = format!("see its points, and choose one with --from: scpctl backup list {name}");
    if let Some(place) = from.filter(|place| place.contains(':') || ["database", "trash"].contains(place)) {
        check_unread(&list, app)?;
        let before = args.to.map(|to| format!(" for {}", shown(to))).unwrap_or_default();
        let what = format!("{place} has no point of {} {name}{before}", kind.word());
        return Err(CliError::not_found(what).remedy(see));
    }

    // A rebuilt city may still be listing its target. The restore waits for that, or explains what is missing.
    match object::restore(kind, args, app).await {
        Err(error) if error.exit == Exit::NotFound => {
            check_unread(&list, app)?;
            Err(if list.items.is_empty() { error } else { error.remedy(see) })
        }
        outcome => outcome,
    }
}

/// Takes the first of the points. A name means the existing object, and is refused if it can mean several.
fn newest_of_one_object<'a>(mut points: Vec<&'a SavedPoint>, name: &str) -> Result<Option<&'a SavedPoint>> {
    if points.iter().any(|point| !point.deleted) {
        points.retain(|point| !point.deleted);
    }

    let mut ids: Vec<&str> = points.iter().map(|point| point.object.id.as_str()).collect();
    ids.sort_unstable();
    ids.dedup();
    if ids.len() > 1 {
        let what = format!("several objects are or were called {name}");
        return Err(CliError::usage(what).remedy(format!("use one of their ids: {}", ids.join(", "))));
    }
    Ok(points.first().copied())
}

async fn restore_point(point: &SavedPoint, args: &Restore, app: &App) -> Result<()> {
    let id = point.object.id.as_str();
    let source = point.source.as_deref().unwrap_or_default();
    let is_vm = point.kind == SavedKind::Vm;
    match (point.place_kind, args.new_name.as_deref()) {
        (SavedPlaceKind::Target, _) => object::restore(point.kind, args, app).await,
        (SavedPlaceKind::Schedule, Some(new)) => volumes::restore_point(point, new, args, app).await,
        (SavedPlaceKind::Database, Some(new)) => copy_database(id, new, args, app).await,
        (SavedPlaceKind::Schedule | SavedPlaceKind::Database, None) => {
            let what = format!("{} restores only under another name", point.place);
            let options = format!("--as {}-restored", point.object.name);
            Err(CliError::usage(what).remedy(format!("name it: {}", command(point, args.to, &options))))
        }
        (SavedPlaceKind::Snapshot, None) if is_vm => {
            let mut revert = snapshot::Revert::to(id, source);
            revert.yes = args.yes;
            revert.no_wait = args.no_wait();
            snapshot::revert(&revert, app).await
        }
        (SavedPlaceKind::Snapshot, None) => {
            let change =
                VolumeChange { image: Some(source.to_owned()), revert: true, ..VolumeChange::default() };
            let changed = volume::start_revert(app, id, &change, args.yes).await?;
            if args.no_wait() {
                return app.out.data(&changed, resource::show);
            }
            volume::await_revert(app, changed).await
        }
        (SavedPlaceKind::Snapshot, Some(new)) if !is_vm => copy_snapshot(point, new, args, app).await,
        (SavedPlaceKind::Release, None) => {
            let release = source.parse().map_err(|_| CliError::failed(format!("{source} is no release")))?;
            application::revert_data(id, release, args, app).await
        }
        (SavedPlaceKind::Snapshot | SavedPlaceKind::Release, Some(_)) => {
            let what = format!("{} returns {} in place, and makes no copy", point.place, point.object.name);
            Err(CliError::usage(what).remedy(format!("to go back: {}", command(point, None, ""))))
        }
        (SavedPlaceKind::Trash, _) => {
            let query = TrashQuery { project: None, kind: Some(point.kind.word().into()) };
            let entry = app.client().await?.get_trash_entry(id, &query).await?;
            trash::restore(app, &entry, args.new_name.clone()).await
        }
    }
}

/// The command that restores a point, with further options.
fn command(point: &SavedPoint, to: Option<Time>, options: &str) -> String {
    let start = ["scpctl restore", point.kind.word(), point.object.id.as_str()].join(" ");
    let to = to.map(|to| format!(" --to {to}")).unwrap_or_default();
    format!("{start} --from {}{to} {options}", point.place).trim_end().to_owned()
}

async fn copy_database(id: &str, new: &str, args: &Restore, app: &App) -> Result<()> {
    database::backups::restore(id, args.to, None, Some(new), None, None, app).await?;
    if args.no_wait() || app.global.wait {
        return Ok(());
    }

    // The restore's operation has the id of the new database.
    let client = app.client().await?;
    let copy = client.get_resource::<Database>(new, app.project().as_deref()).await?;
    operation::follow_through_outages(client.get_operation(&copy.id).await?, app).await.map(drop)
}

async fn copy_snapshot(point: &SavedPoint, new: &str, args: &Restore, app: &App) -> Result<()> {
    let order = VolumeCreate {
        name: new.to_owned(),
        project: Some(point.project.id.clone()),
        image: point.source.clone(),
        share: point.kind == SavedKind::Share,
        grows: original_grows(point, app).await?,
        ..VolumeCreate::default()
    };

    let client = app.client().await?;
    let created = client.create_resource::<Volume>(&order).await?;
    if args.no_wait() {
        return app.out.data(&created, resource::show);
    }
    app.out.data(&wait::volume(app, client, &created.id).await?, resource::show)
}

/// Whether the point is of a share that still exists and grows. Snapshots and schedules do not record that.
async fn original_grows(point: &SavedPoint, app: &App) -> Result<bool> {
    if point.kind != SavedKind::Share || point.deleted {
        return Ok(false);
    }

    let original = app.client().await?.get_resource::<Volume>(&point.object.id, None).await;
    let original = scp_workflow::problem::found(original)?;
    Ok(original.and_then(|volume| volume.spec.share).is_some_and(|share| share.grows))
}

/// Turns the volume that was restored from `point` into a share.
pub(crate) async fn make_share(id: &str, point: &SavedPoint, app: &App) -> Result<()> {
    let client = app.client().await?;
    wait::volume(app, client, id).await?;
    let grows = original_grows(point, app).await?.then_some(true);
    let change = VolumeChange { share: true, grows, ..VolumeChange::default() };
    app.out.data(&client.change_resource::<Volume>(id, None, &change).await?, resource::show)
}

/// Restores a copy of a name from a target or from a database's own backups. Returns `None` if neither has a point.
///
/// Among namesakes, an application goes before its database, and a VM before its disk.
pub(crate) async fn copy_any(
    list: &SavedPointList,
    kinds: &[SavedKind],
    args: &Restore,
    app: &App,
) -> Option<Result<()>> {
    let has = |kind: SavedKind, place: SavedPlaceKind| {
        list.items.iter().any(|point| point.kind == kind && point.place_kind == place)
    };

    if let Some(kind) = kinds.iter().copied().find(|kind| has(*kind, SavedPlaceKind::Target)) {
        return Some(object::restore(kind, args, app).await);
    }

    let new = args.new_name.as_deref()?;
    if kinds.contains(&SavedKind::Database) && has(SavedKind::Database, SavedPlaceKind::Database) {
        return Some(Box::pin(copy_database(&args.saved.name, new, args, app)).await);
    }
    None
}
