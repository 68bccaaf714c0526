//! `scpctl alert`: the destinations of warnings.

use scp_client::{
    input::alert,
    v1::{Alert, AlertCreate},
};

use super::{Shown, Verb, run as run_verb};
use crate::{
    app::App,
    commands::label,
    error::{CliError, Result},
};

/// Alerts: send the warnings of `scpctl status` by mail or webhook
///
/// Each warning is sent once, and its end once, from one server of the city.
///
/// Examples:
///   scpctl alert add mailto:ops@town.example
///   scpctl alert add https://hook.example/town     gets JSON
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
        /// SMTP relay, for example smtp://mail.town.example [default: the server's own sendmail]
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
        [self.address.clone(), self.relay.clone().unwrap_or_default(), self.told.len().to_string()]
    }

    fn details(&self) -> Vec<(&'static str, String)> {
        vec![
            ("address", self.address.clone()),
            ("relay", self.relay.clone().unwrap_or_default()),
            ("told and still so", self.told.join("\n")),
        ]
    }
}

/// Converts an argument to an alert's name. Users may give the alert's destination address instead of its name.
fn name_of(text: &str) -> String {
    if alert::read(text).is_ok() { alert::name_of(text) } else { text.to_owned() }
}

pub async fn run(command: &Command, app: &App) -> Result<()> {
    match command {
        Command::Any(Verb::Delete { names, options }) => {
            let names = names.iter().map(|name| name_of(name)).collect();
            run_verb::<Alert>(&Verb::Delete { names, options: *options }, app).await
        }
        Command::Any(Verb::Show { name }) => {
            run_verb::<Alert>(&Verb::Show { name: name_of(name) }, app).await
        }
        Command::Any(Verb::Label(order)) => {
            let (name, labels) = (name_of(&order.name), order.labels.clone());
            run_verb::<Alert>(&Verb::Label(label::Set { name, labels }), app).await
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
                project: None,
                address: address.clone(),
                relay: relay.clone(),
            };
            super::create::<Alert>(app, &order).await?;
            app.out.talk(format!("See whether it arrives: scpctl alert test {name}"));
            Ok(())
        }
        Command::Test { name } => {
            let name = name_of(name);
            match app.slow_client().await?.test_alert(&name).await?.failure {
                None => app.out.talk(format!(
                    "The test alert was delivered to {name}.\n\
                     This tested one server. Any server may send alerts, so run this command on each."
                )),
                Some(why) => {
                    return Err(CliError::failed(format!("the test alert was not delivered to {name}"))
                        .because(why)
                        .remedy(
                            "fix what is named, or remove it and add it again: scpctl alert remove --help",
                        ));
                }
            }
            Ok(())
        }
    }
}
