//! What a push keeps of an application's program beyond [the recorded settings](super::recorded).
//!
//! Release 0.3 and other clients of the API do not record what was stated. So a setting is also kept where detection has
//! nothing to say, and a push names each detected value that replaces another.

use scp_client::v1;
use scp_model::app::{HealthKind, Program, Runtime, WEB_PREPEND};

use super::can_write;
use crate::{
    Prepared, RuntimeChoice, Settings, SharedDirectory, detect::python::GUNICORN_THREADS, path::is_within,
};

/// The settings kept from earlier pushes. They rank below the stated ones, and above the detected ones.
pub fn settings(before: &v1::App, prepared: &Prepared) -> Settings {
    let shared = before.mounts.iter().map(|mount| SharedDirectory { path: mount.path.clone(), share: None });
    let shared = if before.mounts.is_empty() { None } else { Some(shared.collect::<Vec<_>>()) };
    let Ok(program) = Program::try_from(&before.program) else {
        return Settings { shared, ..Settings::default() };
    };

    let detected = prepared.detect(&Settings::default()).ok();
    let detected = detected.map(|found| found.settings_under(&prepared.stated));
    let allow_private = before.serving.as_ref().map(|serving| serving.allowed.clone());
    Settings {
        shared,
        allow_private,
        ..kept(program, detected, &prepared.stated, prepared.sources.is_empty())
    }
}

/// Returns the settings that carry over from the previous push. `found` has the settings detected in the package, or is
/// `None` if they are not enough to run it. Settings without a command-line flag carry over only if the package has no
/// configuration files (`has_no_files`), so that deleting a line from such a file has an effect.
fn kept(before: Program, found: Option<Settings>, stated: &Settings, has_no_files: bool) -> Settings {
    let is_undecided = found.is_none();
    let found = found.unwrap_or_else(|| stated.clone());
    let is_same_runtime = found.runtime.as_ref().is_none_or(|runtime| {
        // Do not switch a running application to static: any package with an `index.html` looks static, and
        // serving it so would publish its source code.
        runtime.runtime == before.runtime
            || runtime.runtime == Runtime::Static && stated.runtime.is_none() && before.command.is_some()
    });

    let mut kept = Settings {
        prefix: Some(before.prefix).filter(|prefix| !prefix.is_empty() && found.prefix.is_none()),
        health: Some(before.health.kind).filter(|kind| *kind != HealthKind::Automatic),
        health_timeout_s: has_no_files.then_some(before.health.timeout_s),
        ..Settings::default()
    };

    if !is_same_runtime {
        return kept;
    }

    kept.runtime = Some(RuntimeChoice { runtime: before.runtime, root: before.root });
    kept.command =
        before.command.filter(|command| found.command.as_ref().is_none_or(|found| !is_like(command, found)));
    if is_undecided && !before.document_root.is_empty() {
        kept.document_root = Some(before.document_root);
    }

    if has_no_files {
        kept.build = if found.build.is_none() { before.build_command } else { None };
        kept.release = if found.release.is_none() { before.release_command } else { None };
        kept.inner_tls = (before.has_inner_tls && found.inner_tls.is_none()).then_some(true);
        if !before.writable.is_empty() {
            kept.writable = Some(before.writable.into_iter().collect::<Vec<_>>());
        }
        kept.php = before.php_settings;
        kept.php.retain(|name, _| name != WEB_PREPEND && !found.php.contains_key(name));
    }

    kept
}

/// Whether `command` looks like an earlier result of detection. Detected commands differ in only one word:
/// the module or file that they start. Thread options are ignored, because release 0.3 added none.
fn is_like(command: &str, detected: &str) -> bool {
    let [command, detected] = [command, detected].map(|text| text.replace(GUNICORN_THREADS, ""));
    let words = command.split(' ');
    let detected_words = detected.split(' ');
    if words.clone().count() != detected_words.clone().count() {
        return false;
    }

    let differences = words.zip(detected_words).filter(|(word, detected_word)| word != detected_word);
    differences.count() <= 1
}

/// Whether the web server would newly serve a directory in which the application has kept files, or serve its PHP files as text.
pub fn publishes_written_files(before: &v1::AppProgram, now: &v1::AppProgram) -> bool {
    let serves_files = |program: &v1::AppProgram| {
        program.command.is_none()
            && [Runtime::Php, Runtime::Static].iter().any(|runtime| runtime.word() == program.runtime)
    };

    let serves_the_same = serves_files(before)
        && before.document_root == now.document_root
        && (before.runtime == now.runtime || !can_write(before));
    serves_files(now) && !serves_the_same && is_within(&before.document_root, &now.document_root)
}

/// A line for each main setting that a push changes.
pub fn changes(before: &v1::AppProgram, now: &v1::AppProgram) -> Vec<String> {
    let values = |program: &v1::AppProgram| {
        [
            ("runtime", program.root.clone().unwrap_or_else(|| program.runtime.clone())),
            ("command", program.command.clone().unwrap_or_default()),
            ("build command", program.build_command.clone().unwrap_or_default()),
            ("release command", program.release_command.clone().unwrap_or_default()),
            ("document root", program.document_root.clone()),
            ("prefix", program.prefix.clone()),
            ("list of overlays", program.overlays.join(", ")),
        ]
    };

    let pairs = values(before).into_iter().zip(values(now)).filter(|(before, now)| before != now);
    pairs.map(|((word, before), (_, now))| format!("the {word} changes from {before:?} to {now:?}")).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn after(before: &Program, runtime: Runtime, command: Option<&str>) -> Program {
        let found = Settings {
            runtime: Some(runtime.into()),
            command: command.map(Into::into),
            ..Settings::default()
        };

        let mut program = Program::default();
        kept(before.clone(), Some(found.clone()), &Settings::default(), true).over(found).apply(&mut program);
        program
    }

    #[test]
    fn an_added_runtime_and_a_prefix_are_kept_until_the_language_changes() {
        let root = Some("php7.4".parse().unwrap());
        let before = Program { runtime: Runtime::Php, root, prefix: "/market".into(), ..Program::default() };
        assert_eq!(after(&before, Runtime::Php, None), before);
        let node = after(&before, Runtime::Node, Some("npm start"));
        assert_eq!((node.runtime, node.root), (Runtime::Node, None));
    }

    #[test]
    fn a_stated_command_is_kept_and_a_detected_one_is_detected_again() {
        let with =
            |it: &str| Program { runtime: Runtime::Node, command: Some(it.into()), ..Program::default() };
        let stated = with("node --max-old-space-size=200 a.js");
        assert_eq!(after(&stated, Runtime::Node, Some("node b.js")), stated);
        assert_eq!(after(&stated, Runtime::Static, None), stated);
        assert_eq!(after(&with("node a.js"), Runtime::Node, Some("node b.js")), with("node b.js"));

        let threaded = format!("gunicorn{GUNICORN_THREADS} a:app");
        assert_eq!(after(&with("gunicorn a:app"), Runtime::Node, Some(&threaded)), with(&threaded));
    }
}
