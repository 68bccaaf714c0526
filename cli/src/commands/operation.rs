//! `scpctl operation`: long work on the servers, and the progress bar of every command that starts some.

use std::sync::{Arc, Mutex, PoisonError};

use indicatif::ProgressBar;
use scp_client::{
    client::{self, Client, collect},
    v1::{self, Operation, OperationPhase},
};

use crate::{
    app::App,
    commands::image::bar,
    error::{CliError, Result},
    output::{Out, bytes, fields, table},
};

/// Snapshots, restores and copies that run on the servers
#[derive(Debug, clap::Subcommand)]
pub enum Command {
    /// Running and recent operations, the oldest first
    #[command(visible_alias = "ls")]
    List {
        /// Only running operations
        #[arg(long)]
        running: bool,
        /// List the operations of all projects
        #[arg(long, short = 'A')]
        all_projects: bool,
    },
    /// An operation's progress, result or error
    #[command(visible_aliases = ["get", "info"])]
    Show(Which),
    /// Wait until an operation ends; fails if the operation does
    Wait(Which),
    /// Stop an operation, and delete what it has created
    Cancel(Which),
}

#[derive(Debug, clap::Args)]
pub struct Which {
    /// The operation's id, or the name of its result
    #[arg(value_name = "OPERATION")]
    name: String,
}

pub async fn run(command: &Command, app: &App) -> Result<()> {
    let operation = match command {
        Command::List { running, all_projects } => {
            let query =
                v1::ListQuery { phase: running.then(|| "running".into()), ..app.list_query(*all_projects) };
            return app.out.data(&list(query, app).await?, |all| {
                table(["NAME", "KIND", "PHASE", "NODE", "STARTED", "ID"], all.iter().map(row))
            });
        }
        Command::Show(which) => find(which, app).await?,
        Command::Wait(which) => {
            let operation = find(which, app).await?;
            follow(app, async |client| client.wait_for_operation(operation).await).await?
        }
        Command::Cancel(which) => app.client().await?.cancel_operation(&find(which, app).await?.id).await?,
    };
    app.out.data(&operation, show)
}

async fn list(query: v1::ListQuery, app: &App) -> Result<Vec<Operation>> {
    let client = app.client().await?;
    let mut all = collect(query, |query| client.list_operations(query)).await?;
    all.sort_by_key(|it| it.started_at);
    Ok(all)
}

/// A name stands for the running operation of that name, or else for the latest one.
async fn find(which: &Which, app: &App) -> Result<Operation> {
    let name = &which.name;
    if uuid::Uuid::try_parse(name).is_ok() {
        return Ok(app.client().await?.get_operation(name).await?);
    }
    let all = list(v1::ListQuery { name: Some(name.clone()), ..app.list_query(false) }, app).await?;
    let (mut running, mut ended): (Vec<_>, Vec<_>) =
        all.into_iter().partition(|it| it.phase == OperationPhase::Running);
    if running.len() > 1 {
        return Err(CliError::usage(format!("several running operations are named {name}"))
            .remedy("use an id: scpctl operation list --running"));
    }
    running.pop().or_else(|| ended.pop()).ok_or_else(|| {
        CliError::not_found(format!("no operation is named {name}"))
            .remedy("see all: scpctl operation list --all-projects")
    })
}

/// Shows the progress of the operation that `request` waits for.
pub(crate) async fn follow<T>(
    app: &App,
    request: impl AsyncFnOnce(&Client) -> client::Result<T>,
) -> Result<T> {
    let (out, bar) = (app.out, if app.out.animated() { bar(0) } else { ProgressBar::hidden() });
    let last: Arc<Mutex<Option<Operation>>> = Arc::default();
    let (shown, seen) = (bar.clone(), last.clone());
    let client = app.client().await?.clone().with_observer(move |operation| {
        let before = seen.lock().unwrap_or_else(PoisonError::into_inner).replace(operation.clone());
        report(out, &shown, before.as_ref(), operation);
    });
    let outcome = request(&client).await.map_err(CliError::from);
    bar.finish_and_clear();
    let last = last.lock().unwrap_or_else(PoisonError::into_inner).take();
    outcome.map_err(|error| match last {
        Some(it) if it.phase == OperationPhase::Running => error
            .because("the operation continues on the servers")
            .remedy(format!("follow it again: scpctl operation wait {}", it.id)),
        Some(it) if !it.created.is_empty() => error.because(format!("these remain: {}", created(&it))),
        Some(_) | None => error,
    })
}

fn report(out: Out, bar: &ProgressBar, before: Option<&Operation>, operation: &Operation) {
    let Operation { id, runner, .. } = operation;
    match before {
        _ if operation.phase != OperationPhase::Running => {}
        None => out.talk(format!("This continues after Ctrl-C. To stop it: scpctl operation cancel {id}")),
        Some(before) if before.progress.is_some() && operation.progress.is_none() => {
            bar.suspend(|| out.talk(format!("It was interrupted, and starts again on {}.", runner.name)));
            bar.reset();
        }
        Some(_) => {}
    }
    if let Some(v1::OperationProgress { done_bytes, total_bytes }) = operation.progress {
        bar.set_length(total_bytes);
        bar.set_position(done_bytes);
        bar.set_message(if done_bytes >= total_bytes { "being checked" } else { "" });
    }
}

fn phase(it: &Operation) -> String {
    match (it.phase, it.progress) {
        (OperationPhase::Running, Some(at)) => {
            format!("running: {} of {}", bytes(at.done_bytes), bytes(at.total_bytes))
        }
        (OperationPhase::Running, None) => "running".into(),
        (OperationPhase::Succeeded, _) => "succeeded".into(),
        (OperationPhase::Failed, _) => "failed".into(),
        (OperationPhase::Cancelled, _) => "cancelled".into(),
    }
}

fn created(it: &Operation) -> String {
    it.created.iter().map(|it| format!("{} {}", it.kind, it.name)).collect::<Vec<_>>().join(", ")
}

fn row(it: &Operation) -> [String; 6] {
    [
        it.name.clone(),
        it.kind.replace('_', " "),
        phase(it),
        it.runner.name.clone(),
        it.started_at.to_string(),
        it.id.clone(),
    ]
}

fn show(it: &Operation) -> String {
    let error = it.error.as_ref().filter(|_| it.phase == OperationPhase::Failed);
    let further = [
        ("project", Some(it.project.name.clone())),
        ("started by", Some(it.started_by.clone())),
        ("attempts", (it.attempts > 1).then(|| it.attempts.to_string())),
        ("ended", it.ended_at.map(|at| at.to_string())),
        ("waits because", it.obstacle.as_ref().map(ToString::to_string)),
        ("error", error.map(ToString::to_string)),
        ("remedy", error.and_then(|it| it.remedy.clone())),
        ("created", Some(created(it)).filter(|text| !text.is_empty())),
    ];
    let always = ["name", "kind", "phase", "node", "started", "id"].into_iter().zip(row(it));
    fields(always.chain(further.into_iter().filter_map(|(name, value)| Some((name, value?)))))
}
