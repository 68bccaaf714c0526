//! `rename` of applications, databases and projects.

use scp_client::{client::Client, v1};

use crate::{app::App, error::Result, question::Consent};

#[derive(Debug, clap::Args)]
pub struct Args {
    /// Its present name, or its id
    name: String,
    /// The name that it gets
    new_name: String,
    #[command(flatten)]
    consent: Consent,
}

#[derive(Debug, Clone, Copy)]
pub enum Renamed {
    App,
    Database,
    Project,
}

pub async fn run(kind: Renamed, args: &Args, app: &App) -> Result<()> {
    let Args { name, new_name, consent } = args;
    let project = app.within(name);
    let body = v1::Rename { name: new_name.clone() };
    let rename = async |client: &Client| match kind {
        Renamed::App => client.rename_app(name, project.as_deref(), &body).await,
        Renamed::Database => client.rename_database(name, project.as_deref(), &body).await,
        Renamed::Project => client.rename_project(name, &body).await,
    };

    app.announce(&format!("Rename {name} to {new_name}?"), *consent, &rename).await?;
    rename(app.client().await?).await?;
    app.out.talk(format!("{name} is now {new_name}."));
    Ok(())
}
