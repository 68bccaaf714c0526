//! `--all-cities`: runs one command against this city and every city that it has a treaty with.

use std::cell::RefCell;

use clap::{ArgMatches, FromArgMatches};
use futures::future::join_all;
use scp_client::{client::collect, v1};
use serde_json::{Value, json};

use crate::{
    app::App,
    args::Cli,
    error::{CliError, Exit, Result},
    output::{Format, clean, duration_ms},
};

tokio::task_local! {
    /// Buffered stdout of a command that runs for several cities concurrently.
    static OUTPUT: RefCell<Vec<u8>>;
}

/// Buffers output instead of printing it while a command runs for several cities. Returns whether it buffered the bytes.
pub fn kept(bytes: &[u8]) -> bool {
    OUTPUT.try_with(|output| output.borrow_mut().extend_from_slice(bytes)).is_ok()
}

struct Answer {
    city: String,
    age_ms: u64,
    /// The command's output, or why there is none.
    output: Result<Vec<u8>>,
}

/// Queries all cities concurrently, and shows the responses under their names.
pub async fn run(matches: &ArgMatches, app: &App) -> Result<()> {
    let client = app.client().await?;
    let own = client.status().await?.city;
    let treaties = collect(v1::ListQuery::default(), |query| client.list_resources::<v1::Treaty>(query));
    let mut cities = vec![own];
    cities.extend(treaties.await?.into_iter().map(|treaty| treaty.name));

    let answers = join_all(cities.into_iter().map(|city| run_in_city(app, city, matches))).await;
    match app.out.format {
        Format::Table => {
            for answer in &answers {
                app.out.raw(section(answer).as_bytes())?;
            }
        }
        Format::Json => app.out.data(&answers.iter().map(entry).collect::<Vec<_>>(), |_| String::new())?,
    }

    let silent: Vec<&str> =
        answers.iter().filter(|answer| answer.output.is_err()).map(|answer| answer.city.as_str()).collect();
    if silent.is_empty() {
        return Ok(());
    }

    let what = format!("{} of {} cities gave no answer: {}", silent.len(), answers.len(), silent.join(", "));
    Err(CliError::new(Exit::Unavailable, "cities_missing", what)
        .remedy(format!("What is agreed with one of them: scpctl federate show {}", silent[0])))
}

async fn run_in_city(app: &App, city: String, matches: &ArgMatches) -> Answer {
    let asking = async {
        let app = app.of_city(&city);
        // Build a separate `Command` for this city. This should not fail, because the same arguments were parsed at startup.
        let command = Cli::from_arg_matches(matches).map(|cli| cli.command);
        let done = match command {
            Ok(command) => crate::run(command, &app).await,
            Err(error) => Err(CliError::usage(error.to_string())),
        };
        (done, OUTPUT.with(RefCell::take), app.age_ms())
    };

    let (done, output, age_ms) = OUTPUT.scope(RefCell::default(), asking).await;
    Answer { city, age_ms, output: done.map(|()| output) }
}

fn section(answer: &Answer) -> String {
    let Answer { city, age_ms, output } = answer;
    match output {
        Ok(output) => {
            let age = if *age_ms == 0 { "now".into() } else { format!("{} ago", duration_ms(*age_ms)) };
            format!("== {}, {age}\n{}\n", clean(city), String::from_utf8_lossy(output))
        }
        Err(error) => format!("== {}: no answer\n{}\n", clean(city), error.render()),
    }
}

fn entry(answer: &Answer) -> Value {
    let Answer { city, age_ms, output } = answer;
    match output {
        Ok(output) => {
            let output: Value =
                serde_json::from_slice(output).unwrap_or_else(|_| String::from_utf8_lossy(output).into());
            json!({"city": city, "age_ms": age_ms, "answer": output})
        }
        Err(error) => {
            let error: Value = serde_json::from_str(&error.render_json()).unwrap_or_default();
            json!({"city": city, "error": error})
        }
    }
}
