//! `scpctl alert`: the destinations of warnings.

use scp_client::{
    input::alert,
    v1::{Alert, AlertCreate, CityRole, Resource},
};

use super::{Shown, Verb, run as run_verb};
use crate::{
    app::App,
    commands::object::label,
    error::{CliError, Result},
};

/// Alerts: send the warnings of `scpctl status` by mail or webhook
///
/// One cause is one message, and its end another. An administrator's alert gets all warnings of the city. A member's
/// alert, or one that is added with --project, gets only those of that project's services.
///
/// Examples:
///   scpctl alert add mailto:ops@town.example
///   scpctl alert add https://hook.example/town     gets JSON
///   scpctl alert add mailto:desk@town.example --project library
///   scpctl alert test ops-town.example
#[derive(Debug, clap::Subcommand)]
#[command(verbatim_doc_comment)]
pub enum Command {
    #[command(flatten)]
    Any(Verb),
    /// Send warnings to a mail address or webhook
    #[command(visible_alias = "create")]
    Add {
        /// mailto:ADDRESS, or the https:// URL of a webhook
        address: String,
        /// Its name [default: after its address]
        #[arg(long)]
        name: Option<String>,
        /// SMTP relay, for example smtp://mail.town.example [default: the city's relay, or else the server's own sendmail]
        #[arg(long, value_name = "smtp://SERVER")]
        relay: Option<String>,
    },
    /// Send a test alert, and show whether it was delivered
    Test {
        /// Its name, id or address
        name: String,
    },
}

impl Shown for Alert {
    const COLUMNS: [&str; 3] = ["ADDRESS", "RELAY", "WARNINGS"];
    const IS_OF_CITY: bool = true;
    const CREATE: &str = "alert add mailto:ops@town.example";

    fn columns(&self) -> [String; 3] {
        let warnings = if self.paused { "paused".to_owned() } else { self.told.len().to_string() };
        [self.address.clone(), self.relay.clone().unwrap_or_default(), warnings]
    }

    fn details(&self) -> Vec<(&'static str, String)> {
        let mut rows = vec![
            ("address", self.address.clone()),
            ("relay", self.relay.clone().unwrap_or_default()),
            ("told and still so", self.told.join("\n")),
        ];

        if let Some(user) = &self.added_by {
            rows.push(("added by", user.clone()));
        }
        if self.paused {
            rows.push(("paused", "the user who added it has left the project".to_owned()));
        }

        rows
    }
}

/// Converts an argument to an alert's name. Users may give the alert's destination address instead of its name.
fn name_of(text: &str) -> String {
    if alert::read(text).is_ok() { alert::name_of(text) } else { text.to_owned() }
}

async fn find(app: &App, text: &str) -> Result<Resource<Alert>> {
    let project = owner(app).await?;
    Ok(app.client().await?.get_resource::<Alert>(&name_of(text), project.as_deref()).await?)
}

async fn remove(app: &App, names: &[String]) -> Result<()> {
    // Resolve all names first, so that nothing is deleted unless all exist.
    let mut alerts = Vec::new();
    for name in names {
        alerts.push(find(app, name).await?);
    }

    for alert in alerts {
        app.client().await?.delete_resource::<Alert>(&alert.id, None).await?;
        app.out.talk(format!("The alert {} is deleted.", alert.name));
    }

    Ok(())
}

/// The project that a command is about. For an administrator that is none, unless `--project` is given.
async fn owner(app: &App) -> Result<Option<String>> {
    let Some(project) = app.project() else { return Ok(None) };
    if app.global.project.is_some() {
        return Ok(Some(project));
    }
    let caller = app.client().await?.whoami().await?;
    let is_administrator = caller.user.is_none() || caller.city_roles.contains(&CityRole::Admin);
    Ok(if is_administrator { None } else { Some(project) })
}

pub async fn run(command: &Command, app: &App) -> Result<()> {
    match command {
        Command::Any(Verb::Delete { names, .. }) => remove(app, names).await,
        Command::Any(Verb::Show { name }) => app.out.data(&find(app, name).await?, super::show),
        Command::Any(Verb::Label(order)) => {
            let order = label::Set { name: find(app, &order.name).await?.id, labels: order.labels.clone() };
            run_verb::<Alert>(&Verb::Label(order), app).await
        }
        Command::Any(list @ Verb::List { .. }) => run_verb::<Alert>(list, app).await,
        Command::Add { address, name, relay } => {
            // Validate before contacting the city: the usual mistake is a typo.
            alert::read(address)
                .map_err(|why| CliError::usage(format!("{address:?} cannot be sent to: {why}")))?;

            let name = name.clone().unwrap_or_else(|| alert::name_of(address));
            let order = AlertCreate {
                id: None,
                name: name.clone(),
                project: owner(app).await?,
                address: address.clone(),
                relay: relay.clone(),
            };

            let created = app.client().await?.create_resource::<Alert>(&order).await?;
            app.out.data(&created, super::show)?;

            let argument = if created.project.is_some() { &created.id } else { &name };
            app.out.talk(format!("See whether it arrives: scpctl alert test {argument}"));
            Ok(())
        }
        Command::Test { name } => send_test(app, name).await,
    }
}

async fn send_test(app: &App, text: &str) -> Result<()> {
    let Resource { id, name, .. } = find(app, text).await?;
    if let Some(why) = app.slow_client().await?.test_alert(&id).await?.failure {
        return Err(CliError::failed(format!("the test alert was not delivered to {name}"))
            .because(why)
            .remedy("fix what is named, or remove it and add it again: scpctl alert remove --help"));
    }

    app.out.talk(format!(
        "The test alert was delivered to {name}.\n\
         This tested one server. Any server may send alerts, so run this command on each."
    ));
    Ok(())
}
