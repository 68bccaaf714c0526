//! `scpctl app move`.

use scp_client::{client::Client, v1};

use crate::{
    app::App,
    commands::{operation, workflow},
    error::Result,
};

#[derive(Debug, clap::Args)]
pub struct Args {
    /// Name or id of the application
    name: String,
    /// The project that it moves to
    #[arg(long, value_name = "PROJECT")]
    to: String,
    /// Do not ask
    #[arg(long, short)]
    yes: bool,
}

pub async fn run(args: &Args, app: &App) -> Result<()> {
    let Args { name, to, yes } = args;
    let project = app.within(name);
    let body = v1::AppMove { project: to.clone() };
    let request = async |client: &Client| client.move_app(name, project.as_deref(), &body).await;
    let started = app.confirm_change(&format!("Move {name} to project {to}?"), *yes, request).await?;

    let ended = operation::follow_through_outages(started, app).await?;
    let moved: v1::BackupRestored = workflow::result(ended.report.result)?;
    app.out.data(&moved, |moved| format!("{} is now in project {}.\n", moved.name, moved.project.name))
}
