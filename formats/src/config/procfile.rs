//! Heroku's and Cloud Foundry's `Procfile`: lines of `type: command`.

use std::collections::BTreeSet;

use scp_model::{Name, app::Runtime};

use super::{Parsed, at_line, plain_lines, values};
use crate::{Result, Settings};

const FILE: &str = "Procfile";
/// Substrings that identify a process type as a worker. Other types, such as `console` or `seed`, may be
/// commands that must not run automatically.
const WORKERS: [&str; 10] =
    ["worker", "clock", "scheduler", "queue", "consumer", "jobs", "cron", "beat", "celery", "sidekiq"];

pub fn parse_procfile(text: &str) -> Result<Parsed> {
    let mut parsed = Parsed::default();
    let mut seen = BTreeSet::new();
    for (number, line) in (1..).zip(plain_lines(text).lines().map(str::trim)) {
        if line.is_empty() || line.starts_with('#') {
            continue;
        }

        let invalid = |fault: String| at_line(FILE, number, fault);
        let is_type =
            |kind: &str| !kind.is_empty() && kind.chars().all(|c| c.is_alphanumeric() || "_-".contains(c));
        let (kind, command) = line
            .split_once(':')
            .map(|(kind, command)| (kind.trim().to_lowercase(), command.trim()))
            .filter(|(kind, command)| is_type(kind) && !command.is_empty())
            .ok_or_else(|| invalid("expected a type and a command, such as `web: npm start`".to_owned()))?;
        if !seen.insert(kind.clone()) {
            return Err(invalid(format!("the type {kind} appears twice. Remove one of the lines")));
        }

        match &*kind {
            "web" => web(command, &mut parsed.settings).map_err(invalid)?,
            "release" => parsed.settings.release = Some(values::free_text(command).map_err(invalid)?),
            name if WORKERS.iter().any(|worker| name.contains(worker)) && Name::new(name).is_ok() => {
                parsed.settings.workers.insert(name.to_owned(), values::free_text(command).map_err(invalid)?);
            }
            _ => parsed.warnings.push(format!(
                "{FILE}, line {number}: the process type {kind} is not started. If it is to run permanently, \
                 put \"worker\" into its name"
            )),
        }
    }

    Ok(parsed)
}

/// Reads the web command. Heroku's scripts that start a web server for PHP do not exist here, and their last
/// argument is the document root.
fn web(command: &str, settings: &mut Settings) -> values::Checked<()> {
    let mut words = command.split_whitespace();
    if !words.next().is_some_and(|program| program.contains("heroku-php-")) {
        settings.command = Some(values::free_text(command)?);
        return Ok(());
    }

    settings.runtime = Some(Runtime::Php.into());
    while let Some(word) = words.next() {
        match word {
            "-v" | "--verbose" => {}
            option if option.starts_with('-') => _ = words.next(),
            root => settings.document_root = Some(values::relative(root.trim_matches(['"', '\'']))?),
        }
    }

    Ok(())
}
