//! Ruby: a Rack application, which Rails, Sinatra and Hanami all are.

use scp_model::app::Runtime;

use super::{
    Detection, Topic, has_command,
    index::Index,
    runtime::{Candidate, Strength},
};
use crate::{Error, Result, Settings};

const RACKUP: &str = "config.ru";

pub(super) fn candidate(index: &Index<'_>) -> Option<Candidate> {
    index.has(RACKUP).then(|| Candidate {
        runtime: Runtime::Ruby,
        strength: Strength::EntryPoint,
        file: RACKUP.into(),
    })
}

pub(super) fn inspect(index: &Index<'_>, stated: &Settings, found: &mut Detection) -> Result<()> {
    if index.has("Gemfile") {
        found.needs_build = true;
        found.note(Topic::Dependencies, "Gemfile", "its gems are installed with Bundler");
    }

    if !index.has(RACKUP) {
        let why = "no command was detected: the package has no config.ru. State it, for example with --command 'ruby app.rb'";
        return if has_command(stated) { Ok(()) } else { Err(Error::detection(why)) };
    }

    let has_puma = ["Gemfile", "Gemfile.lock"].into_iter().any(|file| index.text(file).contains("puma"));
    let command = match (index.has("Gemfile"), has_puma) {
        (false, _) => "puma --bind tcp://0.0.0.0:$PORT",
        (true, true) => "bundle exec puma --bind tcp://0.0.0.0:$PORT",
        (true, false) => "bundle exec rackup --host 0.0.0.0 --port $PORT",
    };

    found.note(Topic::Command, RACKUP, format!("the command is `{command}`"));
    found.settings.command = Some(command.into());
    Ok(())
}
