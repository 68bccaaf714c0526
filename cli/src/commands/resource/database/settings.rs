//! `scpctl db settings` and `scpctl db allow-extension`.

use scp_client::v1::{DatabaseExtensionChange, DatabaseExtensions, DatabaseSetting};

use super::{super::yes_no, find};
use crate::{
    app::App,
    error::Result,
    output::{fields, table},
};

#[derive(Debug, clap::Subcommand)]
pub enum Command {
    /// The settings of its engine that can be changed, with their values
    Settings {
        /// Name or id of the database
        name: String,
    },
    /// Allow a PostgreSQL extension in all databases of the city, or list the allowed ones
    ///
    /// Extensions are installed as the superuser. Some let a database's users read the engine's files or run programs in its sandbox.
    AllowExtension {
        /// Name of the extension
        extension: Option<String>,
        /// Take it off the list; where it is installed it stays
        #[arg(long, requires = "extension")]
        remove: bool,
    },
}

pub(super) async fn run(command: &Command, app: &App) -> Result<()> {
    match command {
        Command::Settings { name } => show_settings(name, app).await,
        Command::AllowExtension { extension, remove } => {
            let client = app.client().await?;
            let change =
                extension.clone().map(|extension| DatabaseExtensionChange { extension, allowed: !remove });
            let allowed = match change {
                Some(change) => client.change_database_extensions(&change).await?,
                None => client.database_extensions().await?,
            };

            app.out.data(&allowed, |DatabaseExtensions { built_in, added }| {
                let added = if added.is_empty() { "none".into() } else { added.join(", ") };
                fields([("always allowed", built_in.join(", ")), ("added", added)])
            })
        }
    }
}

async fn show_settings(name: &str, app: &App) -> Result<()> {
    let database = find(name, app).await?.spec;
    app.out.data(&database.all_settings(), |all| {
        let row = |setting: &DatabaseSetting| {
            let value = match setting.value.as_deref() {
                None => format!("default: {}", setting.default),
                Some("") => "(empty)".into(),
                Some(value) => value.into(),
            };
            [setting.name.clone(), value, yes_no(setting.needs_restart), setting.valid.clone()]
        };
        table(["SETTING", "VALUE", "RESTARTS", "VALID"], all.iter().map(row))
    })
}
