//! `scpctl federate`: treaties with other cities.

use std::{
    fs,
    io::Write,
    path::{Path, PathBuf},
};

use clap::ValueEnum;
use scp_client::v1::{self, Question, TreatyPhase};

use crate::{
    app::App,
    error::{CliError, Result},
    files,
    output::{clean, fields, table},
};

/// Maximum size of a treaty, which is a page of text with two certificates.
const TREATY_BYTES_MAX: usize = 64 << 10;

/// Federation: treaties that let cities query each other
///
/// Both administrators sign a text, and each city keeps it:
///   scpctl federate invite valladolid --controller "Town hall, 1 Main Street" --until 2027-12-31
///   scpctl federate accept treaty-with-valladolid.txt --controller "Ayuntamiento, Plaza Mayor 1"
///
/// Then users of one city query the other, from any of their own servers:
///   scpctl --city valladolid status
///   scpctl --all-cities status
#[derive(Debug, clap::Subcommand)]
#[command(verbatim_doc_comment)]
pub enum Command {
    /// Write a treaty for another city to accept
    Invite {
        /// Name of the other city
        #[arg(value_name = "CITY")]
        with: String,
        /// Who answers for the data in this city: name and address, as in a contract
        #[arg(long, value_name = "TEXT")]
        controller: String,
        /// What each city may query: status, nodes, images, projects, apps, backups
        #[arg(long, value_name = "QUESTION", value_delimiter = ',', default_values = ["status", "images"])]
        allow: Vec<Asked>,
        /// Answers are about projects whose data is no more sensitive: public, internal, personal or special
        #[arg(long, value_name = "CLASS", default_value = "internal")]
        data: String,
        /// The treaty ends when this day begins, for example 2027-12-31
        #[arg(long, value_name = "DAY")]
        until: String,
        /// Where to write it [default: treaty-with-CITY.txt]
        #[arg(long, value_name = "FILE")]
        file: Option<PathBuf>,
    },
    /// Accept a treaty that another city signed
    ///
    /// Where this city has not signed it yet, it does: the signed text is written beside the file, and goes back to the other
    /// city, which accepts it with the same command.
    Accept {
        /// The treaty
        #[arg(value_name = "FILE")]
        file: PathBuf,
        /// Who answers for the data in this city, if it signs now
        #[arg(long, value_name = "TEXT")]
        controller: Option<String>,
        /// Do not ask whether the other city's key was compared
        #[arg(long)]
        yes: bool,
    },
    /// All treaties
    #[command(visible_alias = "ls")]
    List,
    /// A treaty, word for word
    Show {
        /// The other city
        city: String,
    },
    /// Suspend a treaty: no queries in either direction
    Suspend {
        /// The other city
        city: String,
    },
    /// End a suspension
    Resume {
        /// The other city
        city: String,
    },
    /// End a treaty permanently
    Leave {
        /// The other city
        city: String,
        /// Do not ask
        #[arg(long)]
        yes: bool,
    },
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum Asked {
    /// The other city's health
    Status,
    /// Its servers
    Nodes,
    /// Its public images, which may be copied, too
    Images,
    /// What is in its projects
    Projects,
    /// Its published applications, which may be installed
    Apps,
    /// Storing encrypted backups there, if its administrator agrees
    Backups,
}

impl From<Asked> for Question {
    fn from(asked: Asked) -> Self {
        match asked {
            Asked::Status => Self::Status,
            Asked::Nodes => Self::Nodes,
            Asked::Images => Self::Images,
            Asked::Projects => Self::Projects,
            Asked::Apps => Self::Apps,
            Asked::Backups => Self::Backups,
        }
    }
}

type Treaty = v1::Resource<v1::Treaty>;

pub async fn run(command: &Command, app: &App) -> Result<()> {
    let client = app.client().await?;
    match command {
        Command::Invite { with, controller, allow, data, until, file } => {
            let offer = v1::TreatyOffer {
                with: with.clone(),
                controller: controller.clone(),
                questions: allow.iter().copied().map(Into::into).collect(),
                data: Some(data.clone()),
                questions_a_minute: None,
                until: until.clone(),
            };

            let offered = client.offer_treaty(&offer).await?;
            let file = file.clone().unwrap_or_else(|| format!("treaty-with-{with}.txt").into());
            write_new(&file, &offered.document)?;
            app.out.talk(format!(
                "Send {0} to the administrator of {with}, who reads it and runs: scpctl federate accept {0}",
                file.display()
            ));

            app.out.data(&offered, |_| format!("{}\n", file.display()))
        }
        Command::Accept { file, controller, yes } => accept(app, file, controller.as_deref(), *yes).await,
        Command::List => {
            let page = |query| client.list_resources::<v1::Treaty>(query);
            let all = app.all(v1::ListQuery::default(), page, |treaty| &treaty.name).await?;
            if all.is_empty() {
                app.out.talk("There is no treaty yet. Write one: scpctl federate invite CITY --controller TEXT --until DAY");
            }
            app.out.data(&all, |all| rows(all))
        }
        Command::Show { city } => {
            app.out.data(&client.get_resource::<v1::Treaty>(city, None).await?, |treaty| {
                clean(&treaty.spec.document)
            })
        }
        Command::Suspend { city } => suspend(app, city, true).await,
        Command::Resume { city } => suspend(app, city, false).await,
        Command::Leave { city, yes } => {
            let question = format!("Leave the treaty with {city}?");
            app.confirm_change(&question, *yes, async |client| {
                client.delete_resource::<v1::Treaty>(city, None).await
            })
            .await?;
            app.out.talk(format!("The treaty with {city} is over."));
            Ok(())
        }
    }
}

async fn accept(app: &App, file: &Path, controller: Option<&str>, yes: bool) -> Result<()> {
    let client = app.client().await?;
    let document = files::text(file, TREATY_BYTES_MAX)?;
    let own = client.status().await?.city;
    let (city, key) = other_party(&document, &own).ok_or_else(|| {
        CliError::usage(format!("{} is not a treaty of {own} with another city", files::shown(file)))
            .remedy("One that this city offers is written by: scpctl federate invite CITY --controller TEXT --until DAY")
    })?;

    if !yes {
        app.out.talk(&document);
    }

    let question = format!("Does the administrator of {city} read the same key to you by telephone: {key}?");
    let order =
        v1::TreatyAccept { id: None, document: document.clone(), controller: controller.map(Into::into) };
    let kept = app.confirm_change(&question, yes, async |client| client.accept_treaty(&order).await).await?;
    if kept.spec.document.trim() != document.trim() {
        let signed = file.with_extension("signed.txt");
        write_new(&signed, &kept.spec.document)?;
        app.out.talk(format!(
            "{own} has signed. Send {0} back to {city}, where it is accepted in the same way: scpctl federate accept {0}",
            signed.display()
        ));
    }

    app.out.data(&kept, show)
}

/// Reads the partner city's name and key from a treaty document. They are not verified here; the servers do that.
fn other_party(document: &str, own: &str) -> Option<(String, String)> {
    let table: toml::Table = document.parse().ok()?;
    let party = |role: &str| {
        let text = |field: &str| table.get(role)?.get(field)?.as_str().map(clean);
        Some((text("city")?, text("key")?))
    };
    ["accepted", "offered"].into_iter().filter_map(party).find(|(city, _)| city != own)
}

/// Writes a treaty file. Never overwrites an existing file, which may be the only signed copy.
fn write_new(path: &Path, text: &str) -> Result<()> {
    let made = fs::File::options().write(true).create_new(true).open(path);
    let written = made.and_then(|mut file| file.write_all(text.as_bytes()).and_then(|()| file.sync_all()));
    written.map_err(|error| CliError::file(path, &error))
}

async fn suspend(app: &App, city: &str, suspended: bool) -> Result<()> {
    let change = v1::TreatyChange { suspended };
    let changed = app.client().await?.change_resource::<v1::Treaty>(city, None, &change).await?;
    app.out.data(&changed, show)
}

fn phase(treaty: &v1::Treaty) -> &'static str {
    match treaty.phase {
        TreatyPhase::InForce => "in force",
        TreatyPhase::Suspended => "suspended",
        TreatyPhase::Ended => "ended",
    }
}

fn questions(treaty: &v1::Treaty) -> String {
    let word = |question: &Question| match question {
        Question::Status => "status",
        Question::Nodes => "nodes",
        Question::Images => "images",
        Question::Projects => "projects",
        Question::Apps => "apps",
        Question::Backups => "backups",
    };
    treaty.questions.iter().map(word).collect::<Vec<_>>().join(", ")
}

/// Day of the treaty's end.
fn until(treaty: &v1::Treaty) -> String {
    treaty.until.to_string().chars().take(10).collect()
}

fn rows(all: &[Treaty]) -> String {
    table(
        ["CITY", "COUNTRY", "STATE", "MAY ASK", "UNTIL"],
        all.iter().map(|treaty| {
            let spec = &treaty.spec;
            [treaty.name.clone(), spec.country.clone(), phase(spec).into(), questions(spec), until(spec)]
        }),
    )
}

fn show(treaty: &Treaty) -> String {
    fields([
        ("city", treaty.name.clone()),
        ("country", treaty.spec.country.clone()),
        ("controller", treaty.spec.controller.clone()),
        ("state", phase(&treaty.spec).into()),
        ("may ask", questions(&treaty.spec)),
        ("about data", treaty.spec.data.clone()),
        ("until", until(&treaty.spec)),
        ("key", treaty.spec.key.clone()),
    ])
}
