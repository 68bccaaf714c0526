//! `scpctl app login`: the logins with which an application reaches its databases.

use scp_client::v1::{AppChange, BindingLogin};

use super::{super::show, change, change::Named};
use crate::{app::App, error::Result, output::table};

#[derive(Debug, clap::Subcommand)]
pub enum Command {
    /// Print the user, password and database of each binding; the host is localhost
    Show(Named),
    /// Let a refused login or database name reach the live data
    Accept {
        /// Name or id of the application
        name: String,
        /// Its number in the application's warning
        #[arg(required = true)]
        number: Vec<u64>,
    },
    /// Refuse a login or database name again that was accepted, or that an installer has used
    Forget {
        /// Name or id of the application
        name: String,
        /// The name of the user or of the database
        #[arg(required = true, value_name = "USER|DATABASE")]
        login: Vec<String>,
    },
}

pub async fn run(command: &Command, app: &App) -> Result<()> {
    let (name, change) = match command {
        Command::Show(Named { name }) => {
            let env = app.client().await?.app_env(name, app.within(name).as_deref()).await?;
            let row = |login: &BindingLogin| {
                [&login.engine, &login.user, &login.password, &login.database].map(String::clone)
            };
            return app.out.data(&env.databases, |all| {
                table(["ENGINE", "USER", "PASSWORD", "DATABASE"], all.iter().map(row))
            });
        }
        Command::Accept { name, number } => {
            (name, AppChange { accept_logins: number.clone(), ..AppChange::default() })
        }
        Command::Forget { name, login } => {
            (name, AppChange { forget_logins: login.clone(), ..AppChange::default() })
        }
    };
    app.out.data(&change::apply(name, &change, app.global.wait, app).await?, show)
}
