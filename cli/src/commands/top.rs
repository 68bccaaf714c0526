//! `scpctl top`: the load of applications, and why one is slow. `app show` and `db show` print the same parts.

use futures::{StreamExt, TryStreamExt, stream};
use scp_client::{
    client::Client,
    v1::{self, HistoryUnit, response_time},
};
use serde::Serialize;

use crate::{
    app::App,
    error::{CliError, Result},
    output::{ProjectNames, bytes, clean, table, table_of},
};

const ASKED_AT_ONCE: usize = 8;
/// A value counts as current if it is among this many last steps.
const CURRENT_STEPS: usize = 4;
/// Each measure's title, its series, and the series of its limit.
const MEASURES: [(&str, &str, Option<&str>); 8] = [
    ("requests", "requests", None),
    ("errors", "errors", None),
    ("p50", "p50", None),
    ("p95", "p95", None),
    ("cpu", "cpu", None),
    ("memory", "memory_used", Some("memory_limit")),
    ("connections", "connections", Some("connections_limit")),
    ("transactions", "transactions", None),
];
/// How many of the first measures an application has.
const APP_MEASURES: usize = 6;

/// The load of applications, and why one is slow or fails
///
/// Examples:
///   scpctl top                       one line for each application, the busiest first
///   scpctl top market                its slow and failing pages, and its databases' slow queries
///   scpctl top market --range day
#[derive(Debug, clap::Args)]
#[command(verbatim_doc_comment)]
pub struct Args {
    /// An application's name or id
    name: Option<String>,
    /// The time that is covered: hour, day, week, month or year
    #[arg(long, requires = "name", value_parser = parse_range)]
    range: Option<v1::HistoryRange>,
    /// List the applications of every project that you may see
    #[arg(long, short = 'A', conflicts_with = "name")]
    all_projects: bool,
}

fn parse_range(text: &str) -> serde_json::Result<v1::HistoryRange> {
    serde_json::from_value(text.into())
}

#[derive(Serialize)]
struct Listed {
    app: v1::Reference,
    project: Option<v1::Reference>,
    #[serde(flatten)]
    diagnosis: v1::AppDiagnosis,
}

pub async fn run(args: &Args, app: &App) -> Result<()> {
    let client = app.client().await?;
    if let Some(name) = &args.name {
        let query = v1::DiagnosisQuery { project: app.within(name), range: args.range };
        return app.out.data(&client.diagnose_app(name, &query).await?, describe);
    }

    let page = |query| client.list_resources::<v1::App>(query);
    let apps = app.all(app.list_query(args.all_projects), page, |resource| &resource.name).await?;
    if apps.is_empty() {
        app.out.talk("There is no application yet. Create one: scpctl app push PATH --name NAME");
    }

    let asked = apps
        .into_iter()
        .map(|found| diagnose(client, v1::Reference { id: found.id, name: found.name }, found.project));
    let mut listed: Vec<Listed> = stream::iter(asked).buffered(ASKED_AT_ONCE).try_collect().await?;
    let requests =
        |row: &Listed| series(&row.diagnosis.load, "requests").and_then(current).unwrap_or_default();
    listed.sort_by(|first, second| requests(second).total_cmp(&requests(first)));
    app.out.data(&listed, |listed| overview(listed))
}

async fn diagnose(client: &Client, app: v1::Reference, project: Option<v1::Reference>) -> Result<Listed> {
    let diagnosis =
        client.diagnose_app(&app.id, &v1::DiagnosisQuery::default()).await.map_err(CliError::from)?;
    Ok(Listed { app, project, diagnosis })
}

fn overview(listed: &[Listed]) -> String {
    let projects = ProjectNames::among(listed.iter().filter_map(|listed| listed.project.as_ref()));
    let row = |listed: &Listed| {
        let v1::AppDiagnosis { load, cause, .. } = &listed.diagnosis;
        let project = listed.project.as_ref().map(|project| projects.of(project)).unwrap_or_default();
        let mut row = vec![listed.app.name.clone(), project];
        row.extend(MEASURES[..APP_MEASURES].iter().map(|(_, name, limit)| describe_now(load, name, *limit)));
        row.push(cause.as_ref().map(|cause| cause.message.clone()).unwrap_or_default());
        row
    };
    let headers =
        vec!["NAME", "PROJECT", "REQUESTS", "ERRORS", "P50", "P95", "CPU", "MEMORY", "LIKELY CAUSE"];
    table_of(headers, listed.iter().map(row))
}

fn series<'a>(load: &'a v1::History, name: &str) -> Option<&'a v1::HistorySeries> {
    load.series.iter().find(|series| series.name == name)
}

fn current(series: &v1::HistorySeries) -> Option<f32> {
    series.values.iter().rev().take(CURRENT_STEPS).find_map(|value| *value)
}

fn quantity(value: f32, unit: HistoryUnit) -> String {
    match unit {
        HistoryUnit::Percent => format!("{value:.0} %"),
        HistoryUnit::Bytes => bytes(value as u64),
        HistoryUnit::BytesPerSecond => format!("{}/s", bytes(value as u64)),
        HistoryUnit::PerSecond => format!("{value:.2}/s"),
        HistoryUnit::Count => format!("{value:.0}"),
        HistoryUnit::Seconds => response_time((value * 1000.0).round() as u64),
    }
}

fn describe_now(load: &v1::History, name: &str, limit: Option<&str>) -> String {
    let now =
        |name: &str| series(load, name).and_then(|series| Some(quantity(current(series)?, series.unit)));
    match (now(name), limit.and_then(now)) {
        (Some(value), Some(limit)) => format!("{value} of {limit}"),
        (value, _) => value.unwrap_or_default(),
    }
}

/// A table after a blank line, or nothing if it has no rows.
fn section<const N: usize>(headers: [&str; N], rows: impl Iterator<Item = [String; N]>) -> String {
    let rows: Vec<_> = rows.collect();
    if rows.is_empty() { String::new() } else { format!("\n{}", table(headers, rows)) }
}

fn describe_load(title: &str, load: &v1::History) -> String {
    let rows = MEASURES.iter().filter_map(|(title, name, limit)| {
        let series = series(load, name)?;
        let highest = series.values.iter().flatten().copied().reduce(f32::max)?;
        Some([(*title).to_owned(), describe_now(load, name, *limit), quantity(highest, series.unit)])
    });
    let is_current = load.step_s == v1::HistoryRange::Hour.step_s();
    section(if is_current { [title, "NOW", "HIGHEST"] } else { [title, "LAST MEAN", "HIGHEST MEAN"] }, rows)
}

fn describe_limits(reached: &[String]) -> String {
    let paragraphs: Vec<_> = reached.iter().map(|sentence| format!("\n{}.\n", clean(sentence))).collect();
    paragraphs.concat()
}

pub fn describe_database(diagnosis: &v1::DatabaseDiagnosis) -> String {
    let queries = diagnosis.slow_queries.iter().map(|query| {
        [
            query.runs.to_string(),
            response_time(query.mean_ms),
            response_time(query.longest_ms),
            query.statement.clone(),
        ]
    });
    let title = format!("DATABASE {}", diagnosis.database.name);
    describe_load(&title, &diagnosis.load)
        + &describe_limits(&diagnosis.limits_reached)
        + &section(["RUNS", "MEAN", "LONGEST", "SLOW QUERY"], queries)
}

pub fn describe(diagnosis: &v1::AppDiagnosis) -> String {
    let mut parts = Vec::new();
    if let Some(cause) = &diagnosis.cause {
        parts.push(format!("Likely cause: {}\n", clean(&cause.message)));
        parts.extend(cause.remedy.iter().map(|remedy| format!("{}\n", clean(remedy))));
    }

    let name = |page: &v1::PageTally| format!("{} {}", page.method, page.path);
    let slow = diagnosis.slow_pages.iter().map(|page| {
        [
            name(page),
            page.slow_requests.to_string(),
            response_time(page.mean_ms),
            response_time(page.longest_ms),
        ]
    });
    let failing = diagnosis.failing_pages.iter().map(|page| {
        [
            name(page),
            page.failures.to_string(),
            page.status.map(|status| status.to_string()).unwrap_or_default(),
        ]
    });
    let marks = diagnosis.marks.iter().map(|mark| [mark.time.to_string(), mark.message.clone()]);
    parts.push(describe_load("APPLICATION", &diagnosis.load));
    parts.push(describe_limits(&diagnosis.limits_reached));
    parts.push(section(["SLOW PAGE", "REQUESTS", "MEAN", "LONGEST"], slow));
    parts.push(section(["FAILING PAGE", "FAILURES", "STATUS"], failing));
    parts.extend(diagnosis.databases.iter().map(describe_database));
    parts.push(section(["TIME", "CHANGE"], marks));

    if diagnosis.counted_since.0.0 / 1000 > diagnosis.load.start + 2 * diagnosis.load.step_s {
        parts.push(format!("\nPages and queries are counted since {}.\n", diagnosis.counted_since));
    }
    if !diagnosis.load.unreachable.is_empty() {
        parts.push(format!(
            "\nThe records of {} are missing.\n",
            clean(&diagnosis.load.unreachable.join(", "))
        ));
    }
    parts.concat().trim_start().to_owned()
}
