//! Ruby: a Rack application, which Rails, Sinatra and Hanami all are.

use scp_model::app::Runtime;

use super::{
    Detection, Topic, has_command,
    index::Index,
    no_command,
    runtime::{Candidate, Strength},
};
use crate::{Result, Settings, texts};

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
        found.note(Topic::Dependencies, "Gemfile", texts::gems_installed_with_bundler());
    }

    if !index.has(RACKUP) {
        let error = no_command(&texts::package_has_no_config_ru(), "'ruby app.rb'");
        return if has_command(stated) { Ok(()) } else { Err(error) };
    }

    let has_puma = ["Gemfile", "Gemfile.lock"].into_iter().any(|file| index.text(file).contains("puma"));
    let command = match (index.has("Gemfile"), has_puma) {
        (false, _) => "puma --bind tcp://0.0.0.0:$PORT",
        (true, true) => "bundle exec puma --bind tcp://0.0.0.0:$PORT",
        (true, false) => "bundle exec rackup --host 0.0.0.0 --port $PORT",
    };

    found.note(Topic::Command, RACKUP, texts::command_command(&command));
    found.settings.command = Some(command.into());
    Ok(())
}
