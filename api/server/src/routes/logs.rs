//! Searches the logs of applications, load balancers and databases, and sets their retention. A project's members may
//! read logs, but not its readers: logs reveal data.

use std::time::Duration;

use axum::extract::Path;
use futures::future::join_all;
use scp_api_core::{
    authorize::{Action, Scope},
    call::{Answer, Call},
    invalid::{Invalid, valid},
    resource::scope,
    shared::Server,
};
use scp_backend::{
    logs::{BadSearch, Found, FoundLine, LogSearch, Matcher, Newest},
    requests::{GetAppLog, SearchLog},
};
use scp_model::{
    Command, Epoch, Kind, Level, NodeId, ProjectId, ResourceKey, Subject, Timestamp,
    app::order::LogFilter,
    command::{Access, SetLogRetention},
    node::Node,
    tenancy::logs::LOG_DAYS_MAX,
};
use utoipa_axum::router::OpenApiRouter;

use crate::{
    body::{Body, Params},
    v1::{self, Problem},
};

const LINES: u64 = 200;
const LINES_MAX: u64 = 5_000;
/// A request that reaches back at most this many milliseconds is treated as a poll by `--follow`.
const FOLLOWING_MS: u64 = 60_000;
/// How far the clock of a server, which dates its lines, may be behind the city's time.
const CLOCK_MARGIN_MS: u64 = 3_600_000;
/// Timeout after which a node is listed as unreachable. A node stops searching well before it.
const SEARCH_TIMEOUT: Duration = Duration::from_secs(5);

pub(super) fn all() -> OpenApiRouter<Server> {
    OpenApiRouter::new()
        .routes(route!(app_log, app_log))
        .routes(route!(load_balancer_log, load_balancer_log))
        .routes(route!(log_database, database_log))
        .routes(route!(show_log_settings, show_log_settings))
        .routes(route!(set_log_settings, set_log_settings))
}

async fn app_log(call: Call, Path(name): Path<String>, Params(query): Params<v1::AppLogQuery>) -> Answer {
    log(&call, Kind::App, &name, query).await
}

async fn load_balancer_log(
    call: Call,
    Path(name): Path<String>,
    Params(query): Params<v1::AppLogQuery>,
) -> Answer {
    log(&call, Kind::LoadBalancer, &name, query).await
}

async fn database_log(
    call: Call,
    Path(name): Path<String>,
    Params(query): Params<v1::AppLogQuery>,
) -> Answer {
    log(&call, Kind::Database, &name, query).await
}

async fn log(call: &Call, kind: Kind, name: &str, query: v1::AppLogQuery) -> Answer {
    let owner = call.find_resource(kind, name, query.project.as_deref())?;
    call.may(Action::ResourceManage, scope(owner.project))?;
    let key = owner.key();
    let mut matcher = matcher(call, query)?;

    let now = call.cluster().now();
    let access = if kind == Kind::Database { Access::DatabaseLog } else { Access::AppLog };
    if now.since_ms(Timestamp(matcher.search.since_us / 1000)) < FOLLOWING_MS {
        call.follow_log(access, Subject::Resource(key)).await?;
    } else {
        call.look(access, Subject::Resource(key)).await?;
    }

    // A push and a task would otherwise read all weeks of the log before their first line is printed.
    if let Some(created_at) = created_at(call, key, &matcher.search) {
        let from_us = created_at.0.saturating_sub(CLOCK_MARGIN_MS) * 1000;
        matcher.search.since_us = matcher.search.since_us.max(from_us);
    }

    let asked = call.state.nodes.values().map(async |node| (node.id, ask(call, node, key, &matcher).await));
    let replies = join_all(asked.collect::<Vec<_>>()).await;
    let name_of = |id: NodeId| {
        call.state.nodes.get(&id).map_or_else(|| id.to_string(), |node| node.profile.name.to_string())
    };
    call.ok(&merge(&matcher.search, replies, now, name_of))
}

/// When the task or the release that a search selects was created, if the state still has it.
fn created_at(call: &Call, owner: ResourceKey, search: &LogSearch) -> Option<Timestamp> {
    let status = call.state.app(owner.id)?.status;
    let task =
        search.epoch.and_then(|epoch| status.tasks.values().find(|task| task.epoch == Some(Epoch(epoch))));
    let release = search.release.and_then(|number| status.releases.get(&number));
    task.map(|task| task.created_at).or(release.map(|release| release.created_at))
}

fn matcher(call: &Call, query: v1::AppLogQuery) -> Result<Matcher, Problem> {
    let find_node = |text: &str| {
        call.state.find_node(text).map(|node| node.id).ok_or_else(|| Problem::not_found("node", text))
    };
    let origin = query.node.as_deref().map(find_node).transpose()?;

    let mut invalid = Invalid::default();
    let lines_max = invalid.number("lines", query.lines, LINES, 1..=LINES_MAX);
    let v1::AppLogQuery { since_us, until_us, source, release, epoch, grep, status, .. } = query;
    let since_us = since_us.unwrap_or(0);
    let matcher = Matcher::new(LogSearch {
        since_us,
        until_us,
        lines_max,
        source,
        release,
        epoch,
        origin,
        grep,
        status,
    });

    let field = if matches!(matcher, Err(BadSearch::Status)) { "status" } else { "grep" };
    let matcher = invalid.take(field, matcher);
    invalid.finish()?;
    Ok(valid(matcher))
}

/// A node's lines, or `None` if it does not answer.
async fn ask(call: &Call, node: &Node, owner: ResourceKey, matcher: &Matcher) -> Option<Found> {
    if !node.is_up() {
        return None;
    }

    let request = SearchLog { owner: owner.id, search: matcher.search.clone() };
    let found = call.cluster().call(node.id, request, SEARCH_TIMEOUT).await.ok();
    if found.is_some() || call.state.level >= Level::FIFTH || owner.kind == Kind::Database {
        return found;
    }

    // A server of release 0.4 cannot search, and returns its newest lines.
    let LogSearch { since_us, source, release, epoch, .. } = matcher.search.clone();
    let filter = LogFilter { since_us, lines_max: LINES_MAX, source, release, epoch };
    let lines =
        call.cluster().call(node.id, GetAppLog { owner: owner.id, filter }, SEARCH_TIMEOUT).await.ok()?;
    let oldest_us = lines.first().map(|line| line.time_us);
    let lines =
        lines.into_iter().map(|line| FoundLine::new(node.id, line)).filter(|line| matcher.matches(line));
    Some(Found { lines: lines.collect(), oldest_us, ..Found::default() })
}

/// Joins the nodes' replies, for the period that all of them have searched.
fn merge(
    search: &LogSearch,
    replies: Vec<(NodeId, Option<Found>)>,
    now: Timestamp,
    name_of: impl Fn(NodeId) -> String,
) -> v1::AppLog {
    let mut log = v1::AppLog::default();
    let mut newest = Newest::new(search.lines_max);
    let mut oldest_us: Option<u64> = None;

    for (node, found) in replies {
        let Some(found) = found else {
            log.unreachable.push(name_of(node));
            continue;
        };
        if found.has_unreadable {
            log.unreadable.push(name_of(node));
        }
        if let Some(stopped_at_us) = found.stopped_at_us {
            newest.cut_at(stopped_at_us);
        }

        oldest_us = oldest_us.into_iter().chain(found.oldest_us).min();
        log.dropped_until_us = log.dropped_until_us.max(found.dropped_until_us);
        found.lines.into_iter().for_each(|line| newest.add(line));
    }

    log.next_until_us = newest.cut_us().map(|cut_us| cut_us.saturating_add(1));
    let wanted_from_us = search.since_us.max(log.next_until_us.unwrap_or(0));
    log.dropped_until_us = log.dropped_until_us.filter(|dropped_us| *dropped_us > wanted_from_us);
    log.searched_until_us = search.until_us.unwrap_or(u64::MAX).min(now.0 * 1000);
    log.searched_from_us = wanted_from_us.max(oldest_us.unwrap_or(u64::MAX)).min(log.searched_until_us);

    let lines = newest.into_lines().into_iter().map(|line| {
        let FoundLine { time_us, origin, source, release, epoch, text } = line;
        v1::AppLogLine { time_us, node: name_of(origin), source, release, epoch, text }
    });
    v1::AppLog { lines: lines.collect(), ..log }
}

fn respond_with_settings(call: &Call, project: ProjectId) -> Answer {
    let retention = call.state.log_retention(project);
    let settings =
        v1::LogSettings { days: retention.days.into(), address_days: retention.address_days.into() };
    call.one(Subject::Project(project), &settings)
}

async fn show_log_settings(call: Call, Path(project): Path<String>) -> Answer {
    respond_with_settings(&call, call.find_project(&project)?.id)
}

async fn set_log_settings(
    mut call: Call,
    Path(project): Path<String>,
    Body(body): Body<v1::LogSettingsSet>,
) -> Answer {
    let project = call.find_project(&project)?.id;
    call.may(Action::DataClassManage, Scope::Project(project))?;

    let mut invalid = Invalid::default();
    let present_days = call.state.log_retention(project).days;
    let days = invalid.number("days", body.days, present_days.into(), 1..=LOG_DAYS_MAX.into());
    invalid.number("address_days", body.address_days, 0, 0..=days);
    invalid.finish()?;

    let narrow = |days: u64| u32::try_from(days).unwrap_or(LOG_DAYS_MAX);
    let set =
        SetLogRetention { project, days: body.days.map(narrow), address_days: body.address_days.map(narrow) };
    call.commit(Command::SetLogRetention(set)).await?;
    respond_with_settings(&call, project)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn found(times_us: &[u64], stopped_at_us: Option<u64>) -> Option<Found> {
        let source = String::from("router");
        let text = String::from("GET");
        let line = FoundLine { time_us: 0, origin: NodeId(1), source, release: 0, epoch: 0, text };
        let lines = times_us.iter().map(|time_us| FoundLine { time_us: *time_us, ..line.clone() }).collect();
        Some(Found { lines, stopped_at_us, oldest_us: Some(5), ..Found::default() })
    }

    #[test]
    fn an_answer_covers_only_what_every_node_has_searched_and_names_the_absent() {
        let search = LogSearch { lines_max: 10, ..LogSearch::default() };
        let merged = |stopped_at_us| {
            let first = found(&[10, 30], None);
            let second = found(&[30, 40], stopped_at_us);
            let replies = vec![(NodeId(1), first), (NodeId(2), second), (NodeId(3), None)];
            merge(&search, replies, Timestamp(1), |node| format!("n{}", node.0))
        };

        let whole = merged(None);
        assert_eq!((whole.lines.len(), whole.searched_from_us, whole.next_until_us), (3, 5, None));
        assert_eq!(whole.unreachable, ["n3"]);
        let part = merged(Some(20));
        assert_eq!((part.lines.len(), part.searched_from_us, part.next_until_us), (2, 21, Some(21)));
    }
}
