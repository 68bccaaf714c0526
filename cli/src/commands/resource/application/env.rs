//! `scpctl app env`: the variables that users have set.

use std::{collections::BTreeMap, path::PathBuf};

use scp_client::v1::AppChange;

use super::{super::show, change};
use crate::{
    app::App,
    error::{CliError, Result},
    files,
    output::clean,
    terminal,
};

const FILE_BYTES_MAX: usize = 1 << 20;

#[derive(Debug, clap::Args)]
pub struct Args {
    /// Name or id of the application
    name: String,
    /// Set a variable; KEY alone reads its value from stdin, which keeps a secret off the command line
    #[arg(long, value_name = "KEY[=VALUE]", num_args = 1..)]
    set: Vec<String>,
    /// Remove a variable
    #[arg(long, value_name = "KEY", num_args = 1..)]
    unset: Vec<String>,
    /// Set the variables of a file with KEY=VALUE lines, such as .env (- for stdin)
    #[arg(long, value_name = "FILE")]
    from_file: Option<PathBuf>,
}

pub async fn run(args: &Args, app: &App) -> Result<()> {
    let Args { name, set, unset, from_file } = args;
    if set.is_empty() && unset.is_empty() && from_file.is_none() {
        let env = app.client().await?.app_env(name, app.within(name).as_deref()).await?;
        let line = |(key, value): (&String, &String)| clean(&format!("{key}={value}\n"));
        return app.out.data(&env, |it| it.env.iter().map(line).collect());
    }
    let readers = set.iter().filter(|it| !it.contains('=')).count()
        + usize::from(from_file.as_deref().is_some_and(files::is_stdin));
    if readers > 1 && !terminal::is_there() {
        return Err(CliError::usage("standard input can give only one value")
            .remedy(format!("give it KEY=VALUE lines instead: scpctl app env {name} --from-file -")));
    }
    let mut env = BTreeMap::new();
    if let Some(file) = from_file {
        let parsed = parse(&files::text(file, FILE_BYTES_MAX)?).map_err(|line| {
            CliError::usage(format!("line {line} of {} is not KEY=VALUE", files::shown(file)))
                .remedy(format!("a value with several lines: scpctl app env {name} --set KEY < FILE"))
        })?;
        env.extend(parsed.into_iter().map(|(key, value)| (key, Some(value))));
    }
    for text in set {
        let (key, value) = match text.split_once('=') {
            Some((key, value)) => (key, value.to_owned()),
            None => (text.as_str(), secret(text, app)?),
        };
        env.insert(key.to_owned(), Some(value));
    }
    env.extend(unset.iter().map(|key| (key.clone(), None)));
    let change = AppChange { env, ..AppChange::default() };
    app.out.data(&change::apply(name, &change, app.global.wait, app).await?, show)
}

fn secret(key: &str, app: &App) -> Result<String> {
    if std::io::IsTerminal::is_terminal(&std::io::stdin()) {
        return terminal::password(&format!("Value of {key}: "), None, app.out);
    }
    let text = files::text("-".as_ref(), FILE_BYTES_MAX)?;
    match text.trim_end_matches(['\r', '\n']) {
        "" => Err(CliError::usage(format!("standard input has no value for {key}"))
            .remedy(format!("for an empty value write --set {key}="))),
        value => Ok(value.to_owned()),
    }
}

/// Values are literal, apart from the quotes around them. The error is a line's number, since its text may be a secret.
fn parse(text: &str) -> std::result::Result<BTreeMap<String, String>, usize> {
    let lines = (1usize..).zip(text.lines().map(str::trim));
    let pairs = lines.filter(|(_, line)| !line.is_empty() && !line.starts_with('#')).map(|(number, line)| {
        let (key, value) = line.strip_prefix("export ").unwrap_or(line).split_once('=').ok_or(number)?;
        let value = match value.trim().chars().next() {
            Some(quote @ ('"' | '\'')) => value.trim()[1..].rsplit_once(quote).ok_or(number)?.0,
            _ => value.split(" #").next().unwrap_or_default().trim(),
        };
        Ok((key.trim().to_owned(), value.to_owned()))
    });
    pairs.collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_file_of_variables_is_read_as_people_write_it() {
        let parsed = parse("# note\nexport A=1 # one\r\n\nB = \"x #$y=\"\nC=\nD=a#b\n").unwrap();
        let pairs: Vec<_> = parsed.iter().map(|(key, value)| (key.as_str(), value.as_str())).collect();
        assert_eq!(pairs, [("A", "1"), ("B", "x #$y="), ("C", ""), ("D", "a#b")]);
        assert_eq!((parse("A=1\nsecret"), parse("A=\"open")), (Err(2), Err(1)));
    }
}
