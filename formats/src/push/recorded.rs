//! The city's record of what users have stated, and what a later push keeps of it.
//!
//! A stated setting stays until a push states another value, reads the same file without it, or names it with `--reset`. The
//! values are those of the application; the record has only their keys and sources. An overlay cannot be kept, since its file is
//! on the user's computer, so a push without it is refused.

use std::collections::BTreeMap;

use scp_client::{shell::quoted, v1};
use scp_model::app::Program;

use crate::{Error, Prepared, Result, RuntimeChoice, Settings, SharedDirectory, ignored::RECORD_KEY, texts};

/// The settings that `--reset` takes.
pub const RESETTABLE: [&str; 17] = [
    "runtime",
    "packages",
    "command",
    "build",
    "build_cache",
    "release",
    "document_root",
    "prefix",
    "health",
    "health_timeout",
    "inner_tls",
    "writable",
    "static",
    "php",
    "allow_private",
    "overlay",
    "compose",
];
/// Settings that are specific to a runtime, and mean nothing to another language.
const OF_THE_RUNTIME: [&str; 5] = ["packages", "command", "build", "release", "document_root"];

/// The effect of a push on the settings that earlier pushes have stated.
#[derive(Default)]
pub(super) struct Record {
    /// The earlier settings that remain in force, as keys with their sources.
    pub kept: BTreeMap<String, String>,
    /// The values of the settings in `kept`.
    pub settings: Settings,
    /// Settings that revert to their detected values. Each is a single key, or a whole table such as `php`.
    dropped: Vec<String>,
}

/// The table of a key, such as `php` for `php.date.timezone`.
fn table(key: &str) -> &str {
    key.split('.').next().unwrap_or(key)
}

impl Record {
    pub fn new(before: &v1::App, prepared: &Prepared) -> Result<Self> {
        check_overlays(before, prepared)?;
        let stated_runtime =
            if prepared.origins.contains_key("runtime") { prepared.stated.runtime.as_ref() } else { None };
        let is_other_runtime =
            stated_runtime.is_some_and(|runtime| runtime.runtime.word() != before.program.runtime);

        let mut record = Self { dropped: prepared.reset.clone(), ..Self::default() };
        for (key, source) in before.stated.iter().filter(|(key, _)| !prepared.origins.contains_key(*key)) {
            let is_removed_from_file = prepared.origin_files.contains(source);
            let is_for_old_runtime = is_other_runtime && OF_THE_RUNTIME.contains(&key.as_str());
            if is_removed_from_file || is_for_old_runtime {
                // Do not reset shared directories: a directory stays shared until an explicit list leaves it
                // out.
                if key != "shared" {
                    record.dropped.push(key.clone());
                }
            } else if !record.is_dropped(key) {
                record.kept.insert(key.clone(), source.clone());
            }
        }

        record.settings = current_settings(before);
        record.settings.retain_recorded(|key| record.kept.contains_key(key));
        Ok(record)
    }

    pub fn is_dropped(&self, key: &str) -> bool {
        self.dropped.iter().any(|dropped| dropped == key || dropped == table(key))
    }

    /// A summary for the output of a push.
    pub fn summary(&self) -> Option<String> {
        let mut keys: Vec<&str> = self
            .kept
            .keys()
            .map(|key| table(key))
            .filter(|key| !["shared", RECORD_KEY].contains(key))
            .collect();
        keys.dedup();

        let first = keys.first()?;
        Some(texts::kept_from_earlier_push_drop(&keys.join(", "), &first).into())
    }
}

fn check_overlays(before: &v1::App, prepared: &Prepared) -> Result<()> {
    let missing = before.program.overlays.iter().filter(|path| !prepared.stated.overlays.contains_key(*path));
    let missing: Vec<&str> = missing.map(String::as_str).collect();
    if missing.is_empty() || prepared.reset.iter().any(|reset| reset == "overlay") {
        return Ok(());
    }

    let flags: Vec<String> = missing.iter().map(|path| format!("--overlay FILE:{}", quoted(path))).collect();
    Err(Error::settings(format!(
        "an earlier push laid a local file over {}, and this push would drop it. Give `scpctl app push` the file again with \
         {}, or add --reset overlay to use the package as it is",
        missing.join(" and "),
        flags.join(" ")
    )))
}

/// Converts the application's current configuration to `Settings`, as if the user had stated every value.
fn current_settings(before: &v1::App) -> Settings {
    let Ok(program) = Program::try_from(&before.program) else { return Settings::default() };
    let shared = before.mounts.iter().map(|mount| SharedDirectory { path: mount.path.clone(), share: None });

    // A detected static directory that the user turned off is absent from the program, so recover it from the
    // keys in `before.stated`.
    let turned_off =
        before.stated.keys().filter_map(|key| Some((key.strip_prefix("static.")?.to_owned(), String::new())));
    Settings {
        runtime: Some(RuntimeChoice { runtime: program.runtime, root: program.root }),
        packages: Some(before.packages.clone()),
        command: Some(program.command.unwrap_or_default()),
        build: Some(program.build_command.unwrap_or_default()),
        release: Some(program.release_command.unwrap_or_default()),
        document_root: Some(program.document_root),
        prefix: Some(program.prefix),
        health: Some(program.health.kind),
        health_timeout_s: Some(program.health.timeout_s),
        inner_tls: Some(program.has_inner_tls),
        writable: Some(program.writable.into_iter().collect()),
        static_dirs: turned_off.chain(program.static_dirs).collect(),
        php: program.php_settings,
        allow_private: before.serving.as_ref().map(|serving| serving.allowed.clone()),
        shared: Some(shared.collect()),
        ..Settings::default()
    }
}
