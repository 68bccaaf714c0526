//! `scpctl backup list` and `scpctl backup forget`.

use scp_client::{
    client::ClientError,
    v1::{BackupSchedule, BackupsForget, ServiceBackups, ServiceBackupsQuery},
};
use serde::Serialize;
use serde_json::json;

use super::volumes;
use crate::{
    app::App,
    commands::{object::label, resource, vm::snapshot},
    error::Result,
    output::{ProjectNames, bytes, duration_ms, table},
};

#[derive(Debug, clap::Args)]
pub struct List {
    /// An application, VM, database, share, volume or project, also a deleted one; or a schedule
    name: Option<String>,
    /// Of every project that you may see
    #[arg(long, short = 'A')]
    all_projects: bool,
    #[command(flatten)]
    label: label::Filter,
}

#[derive(Debug, clap::Args)]
pub struct Forget {
    /// Its kind; an application includes its deleted shares and databases
    #[arg(value_parser = ["app", "vm", "db", "database", "share", "volume", "project"])]
    kind: String,
    /// Its name or id
    name: String,
    /// Only in this target [default: in all]
    #[arg(long, value_name = "TARGET")]
    from: Option<String>,
    /// Do not ask for confirmation
    #[arg(long, short)]
    yes: bool,
}

pub(super) async fn list(order: &List, app: &App) -> Result<()> {
    let client = app.client().await?;
    let services = services(order, app).await?;
    if let Some(name) = &order.name {
        let older = beside(&services, volumes::list(name, app).await, app)?;
        if older.is_empty() && services.iter().all(|service| service.restore_points.is_empty()) {
            app.out.talk(format!("There is no backup of {name} yet. Who has some: scpctl backup list"));
        }
        return print(&older, volumes::rows, &services, app);
    }

    let query = order.label.of(app.list_query(order.all_projects));
    let page = |query| client.list_resources::<BackupSchedule>(query);
    let schedules = beside(&services, app.all(query, page, |service| &service.name).await, app)?;
    if schedules.is_empty() && services.is_empty() && order.label.selector.is_none() {
        app.out.talk("There is no backup schedule yet, and no service in a target. Start here: scpctl backup target add --help");
    }

    print(&schedules, resource::rows::<BackupSchedule>, &services, app)
}

/// Lists the services' backups. Returns none for a label selector, because labels select only schedules.
async fn services(order: &List, app: &App) -> Result<Vec<ServiceBackups>> {
    if order.label.selector.is_some() {
        return Ok(Vec::new());
    }

    let client = app.client().await?;
    let project = match order.name.as_deref() {
        Some(name) => app.within(name),
        None => app.project(),
    };
    let project = if order.all_projects { None } else { project };
    match client
        .service_backups(&ServiceBackupsQuery { project, name: order.name.clone(), consistency: None })
        .await
    {
        Ok(list) => Ok(list.items),
        // The request that lists the schedules reports an unknown project.
        Err(ClientError::Problem(problem)) if problem.status == 404 => Ok(Vec::new()),
        Err(error) => Err(error.into()),
    }
}

/// Turns a failure to list scheduled folder backups (`older`) into a warning if backup targets have backups
/// to show (`services`). A lost folder or a deleted project must not hide those.
fn beside<T>(services: &[ServiceBackups], older: Result<Vec<T>>, app: &App) -> Result<Vec<T>> {
    match older {
        Err(error) if !services.is_empty() => {
            app.out.talk(format!("Schedules are not listed: {}", error.what));
            Ok(Vec::new())
        }
        older => older,
    }
}

/// Prints the backups. In JSON they are one array: the schedules or their backups, and then the services.
fn print<T: Serialize>(
    older: &[T],
    rows: fn(&[T]) -> String,
    services: &[ServiceBackups],
    app: &App,
) -> Result<()> {
    if services.is_empty() {
        return app.out.data(&older, |older| rows(older));
    }

    let mut all: Vec<_> = older.iter().map(|item| json!(item)).collect();
    all.extend(services.iter().map(|service| json!(service)));

    let mut tables = vec![service_rows(services)];
    tables.extend(services.iter().filter(|service| !service.restore_points.is_empty()).map(point_rows));
    if !older.is_empty() {
        tables.push(rows(older));
    }

    app.out.data(&all, |_| tables.join("\n"))
}

fn service_rows(services: &[ServiceBackups]) -> String {
    let projects = ProjectNames::among(services.iter().map(|service| &service.project));
    let rows = services.iter().map(|service| {
        let note = match (&service.failure, &service.proof_failure) {
            _ if service.deleted => format!("deleted; id {}", service.id),
            (Some(why), _) => format!("backup failed: {why}"),
            (None, Some(why)) => format!("test restore failed: {why}"),
            (None, None) => String::new(),
        };

        [
            service.kind.clone(),
            service.name.clone(),
            projects.of(&service.project),
            service.last_backup.as_ref().map_or_else(|| "never".into(), |backup| backup.at.to_string()),
            service.proven_at.map_or_else(|| "never".into(), |at| at.to_string()),
            service.proof_duration_ms.map(duration_ms).unwrap_or_default(),
            note,
        ]
    });
    table(["KIND", "NAME", "PROJECT", "LAST BACKUP", "PROVEN RESTORE", "TOOK", "NOTE"], rows)
}

fn point_rows(service: &ServiceBackups) -> String {
    let rows = service.restore_points.iter().map(|point| {
        [
            match point.from {
                Some(from) => format!("{from} to {}", point.at),
                None => point.at.to_string(),
            },
            point.target.clone(),
            bytes(point.data_bytes),
            bytes(point.added_bytes),
            point.snapshot.chars().take(8).collect(),
            point.consistency.map(snapshot::consistency).unwrap_or_default().to_owned(),
        ]
    });

    let rows = table(["RESTORE POINT", "TARGET", "DATA", "ADDED", "SNAPSHOT", "CONSISTENCY"], rows);
    format!("{} {} ({}):\n{rows}", service.kind, service.name, service.id)
}

pub(super) async fn forget(order: &Forget, app: &App) -> Result<()> {
    let Forget { kind, name, from, yes } = order;
    let question = format!("Delete all backups of {kind} {name}?");
    let request = BackupsForget {
        kind: kind.clone(),
        name: name.clone(),
        project: app.within(name),
        from: from.clone(),
    };

    let forgotten =
        app.confirm_change(&question, *yes, async |client| client.forget_backups(&request).await).await?;
    app.out.talk("Data that is locked, or in the backup of another object, stays until it expires.");
    app.out
        .data(&forgotten, |forgotten| format!("Snapshots that are being deleted: {}\n", forgotten.snapshots))
}
