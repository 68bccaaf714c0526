//! `scpctl space`, `scpctl availability` and `scpctl usage`: what the history says.

use std::{collections::BTreeMap, path::PathBuf};

use scp_client::v1::{self, ContentKind, ServiceKind, SpaceKind};

use crate::{
    app::App,
    error::Result,
    files, moment,
    output::{Format, ProjectNames, bytes, duration_ms, table},
};

/// How full shares, volumes, databases, disks and backup targets are, and when they will be full
///
/// Examples:
///   scpctl space
///   scpctl space --server n1
#[derive(Debug, clap::Args)]
#[command(verbatim_doc_comment)]
pub struct Space {
    /// List what fills the disks of this server
    #[arg(long, value_name = "NAME")]
    server: Option<String>,
}

/// A service's outages, and its availability by month
///
/// Example:
///   scpctl availability app market
#[derive(Debug, clap::Args)]
#[command(verbatim_doc_comment)]
pub struct Availability {
    /// The kind of the service
    #[arg(value_enum)]
    kind: Service,
    /// Its name or id
    name: String,
}

#[derive(Debug, Clone, Copy, clap::ValueEnum)]
enum Service {
    App,
    Db,
    Share,
    Vm,
    Lb,
}

/// The use of departments and projects by month
///
/// Each figure is the mean of the month's recorded days. With --project, only that project is shown.
///
/// Examples:
///   scpctl usage
///   scpctl usage --department culture --csv use.csv
#[derive(Debug, clap::Args)]
#[command(verbatim_doc_comment)]
pub struct Usage {
    /// Only this department and its projects
    #[arg(long, value_name = "NAME")]
    department: Option<String>,
    /// Write the figures to this file, for a spreadsheet
    #[arg(long, value_name = "FILE")]
    csv: Option<PathBuf>,
}

pub async fn space(args: &Space, app: &App) -> Result<()> {
    let client = app.client().await?;
    if let Some(server) = &args.server {
        return app.out.data(&client.list_node_contents(server).await?, contents);
    }

    let query = v1::SpaceQuery { project: app.global.project.clone(), ..v1::SpaceQuery::default() };
    let list = client.list_space(&query).await?;
    warn_of_missing(app, &list.unreachable);
    app.out.data(&list, |list| {
        let projects = ProjectNames::among(list.items.iter().filter_map(|item| item.project.as_ref()));
        let rows = list.items.iter().map(|item| {
            let project = item.project.as_ref().map(|project| projects.of(project));
            [
                space_word(item.kind).to_owned(),
                item.name.clone(),
                project.or_else(|| item.node.as_ref().map(|node| node.name.clone())).unwrap_or_default(),
                bytes(item.used_bytes),
                item.size_bytes.map(bytes).unwrap_or_default(),
                grown_limit(item).map(bytes).unwrap_or_default(),
                item.growth_bytes_per_day.map(growth).unwrap_or_default(),
                item.full_at.map(v1::Time::to_the_minute).unwrap_or_default(),
            ]
        });
        table(["KIND", "NAME", "OF", "USED", "SIZE", "GROWS TO", "PER DAY", "FULL AT"], rows)
    })
}

/// What is measured, as an addition to text for people. That is shown even if the space cannot be read, as from release 0.4.
async fn measured(app: &App, query: &v1::SpaceQuery) -> Vec<v1::SpaceUse> {
    if app.out.format == Format::Json || app.city.is_some() {
        return Vec::new();
    }

    let Ok(client) = app.client().await else { return Vec::new() };
    client.list_space(query).await.map(|list| list.items).unwrap_or_default()
}

/// The used space of each measured object, by its id.
pub async fn used_bytes(app: &App) -> BTreeMap<String, u64> {
    let items = measured(app, &v1::SpaceQuery::default()).await;
    items.into_iter().map(|item| (item.id, item.used_bytes)).collect()
}

/// The line about its space that follows an object's details. It is empty for an object that is not measured.
pub async fn space_line(app: &App, id: &str) -> String {
    let query = v1::SpaceQuery { id: Some(id.to_owned()), ..v1::SpaceQuery::default() };
    let items = measured(app, &query).await;
    let Some(item) = items.first() else { return String::new() };

    let mut line = format!("\nIt uses {}", bytes(item.used_bytes));
    line.extend(item.size_bytes.map(|size| format!(" of {}", bytes(size))));
    line.extend(grown_limit(item).map(|limit| format!(", and can grow to {}", bytes(limit))));
    line.extend(item.growth_bytes_per_day.map(|rate| format!(" ({} a day)", growth(rate))));
    line.extend(item.full_at.map(|time| format!(". At that rate it is full on {}", moment::estimated(time))));
    line + ".\n"
}

/// The size that a share can reach by itself.
fn grown_limit(item: &v1::SpaceUse) -> Option<u64> {
    item.limit_bytes.filter(|limit| item.size_bytes.is_some_and(|size| *limit > size))
}

fn growth(bytes_per_day: i64) -> String {
    let sign = if bytes_per_day < 0 { '-' } else { '+' };
    format!("{sign}{}", bytes(bytes_per_day.unsigned_abs()))
}

const fn space_word(kind: SpaceKind) -> &'static str {
    match kind {
        SpaceKind::Share => "share",
        SpaceKind::Volume => "volume",
        SpaceKind::Database => "database",
        SpaceKind::SystemDisk => "system disk",
        SpaceKind::Disk => "disk",
        SpaceKind::BackupTarget => "backup target",
    }
}

fn contents(contents: &v1::NodeContents) -> String {
    let projects = ProjectNames::among(contents.items.iter().filter_map(|item| item.project.as_ref()));
    let rows = contents.items.iter().map(|item| {
        let kind = match item.kind {
            ContentKind::Volume => "volume",
            ContentKind::Share => "share",
            ContentKind::Database => "database",
            ContentKind::Vm => "VM",
            ContentKind::Images => "images and packages",
            ContentKind::Backups => "backups",
            ContentKind::Applications => "applications' files",
            ContentKind::Logs => "logs and history",
            ContentKind::Platform => "the platform's other files",
            ContentKind::Other => "outside the platform",
        };
        [
            bytes(item.used_bytes),
            kind.to_owned(),
            item.object.as_ref().map(|object| object.name.clone()).unwrap_or_default(),
            item.project.as_ref().map(|project| projects.of(project)).unwrap_or_default(),
            item.disk.clone().unwrap_or_else(|| "system disk".into()),
        ]
    });
    table(["USED", "KIND", "NAME", "PROJECT", "DISK"], rows)
}

pub async fn availability(args: &Availability, app: &App) -> Result<()> {
    let kind = match args.kind {
        Service::App => ServiceKind::Application,
        Service::Db => ServiceKind::Database,
        Service::Share => ServiceKind::Share,
        Service::Vm => ServiceKind::Vm,
        Service::Lb => ServiceKind::LoadBalancer,
    };
    let query = v1::AvailabilityQuery {
        kind,
        id: args.name.clone(),
        project: app.within(&args.name),
        consistency: None,
    };
    let found = app.client().await?.show_availability(&query).await?;
    warn_of_missing(app, &found.unreachable);

    app.out.data(&found, |found| {
        if found.months.is_empty() && found.outages.is_empty() {
            return "Nothing is recorded yet.\n".to_owned();
        }

        let time = |seconds: u64| if seconds == 0 { String::new() } else { duration_ms(seconds * 1000) };
        let months = found.months.iter().map(|month| {
            [
                month.month.clone(),
                month.percent.map(|percent| format!("{percent} %")).unwrap_or_default(),
                time(month.working_s),
                time(month.degraded_s),
                time(month.down_s),
                time(month.planned_s),
                time(month.unobserved_s),
            ]
        });
        let columns = ["MONTH", "AVAILABLE", "WORKING", "PARTLY DOWN", "DOWN", "PLANNED", "NOT OBSERVED"];
        format!("{}\n{}", table(columns, months), outages(&found.outages))
    })
}

fn outages(outages: &[v1::Outage]) -> String {
    if outages.is_empty() {
        return "No outage was observed.\n".to_owned();
    }

    let rows = outages.iter().map(|outage| {
        let length = match outage.last_seen_at.0.since_ms(outage.started_at.0) {
            0 => "one check".to_owned(),
            ms => duration_ms(ms),
        };
        [
            outage.started_at.to_string(),
            if outage.ongoing { format!("{length} so far") } else { length },
            outage.state.words().to_owned(),
            outage.cause.replace('_', " "),
        ]
    });
    table(["OUTAGE FROM", "FOR", "STATE", "CAUSE"], rows)
}

pub async fn usage(args: &Usage, app: &App) -> Result<()> {
    let client = app.client().await?;
    let query = v1::MonthlyUseQuery {
        department: args.department.clone(),
        project: app.global.project.clone(),
        consistency: None,
    };
    let list = client.list_monthly_use(&query).await?;
    warn_of_missing(app, &list.unreachable);

    if let Some(file) = &args.csv {
        files::write_report(file, client.export_monthly_use(&query).await?)?;
        app.out.talk(format!("The figures are in {}.", files::shown(file)));
        return Ok(());
    }

    app.out.data(&list, |list| {
        let rows = list.items.iter().map(|month| {
            [
                month.month.clone(),
                month.department.name.clone(),
                month.project.as_ref().map_or_else(|| "(all)".to_owned(), |project| project.name.clone()),
                month.days.to_string(),
                month.vms.to_string(),
                month.vcpus.to_string(),
                month.cpus_used.to_string(),
                format!("{} of {}", bytes(month.memory_used_bytes), bytes(month.memory_bytes)),
                format!("{} of {}", bytes(month.disk_used_bytes), bytes(month.disk_bytes)),
                month.requests_per_day.to_string(),
            ]
        });
        table(
            [
                "MONTH",
                "DEPARTMENT",
                "PROJECT",
                "DAYS",
                "VMS",
                "VCPUS",
                "BUSY CPUS",
                "MEMORY",
                "DISK",
                "REQUESTS A DAY",
            ],
            rows,
        )
    })
}

fn warn_of_missing(app: &App, servers: &[String]) {
    if !servers.is_empty() {
        app.out.note(&format!("warning: the records of {} are missing: no answer", servers.join(", ")));
    }
}
