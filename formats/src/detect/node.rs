//! Detects Node.js, and distinguishes a server from tools that only build another project's assets.

use scp_client::shell::quoted;
use scp_model::app::Runtime;
use serde_json::Value;

use super::{
    Detection, Topic, has_command,
    index::Index,
    no_command, python, ruby,
    runtime::{self, Candidate, Strength},
    shared::{self, Written},
    site::Site,
};
use crate::{Error, Result, Settings, path, texts};

const FILE: &str = "package.json";
const SERVERS: [&str; 9] =
    ["express", "koa", "fastify", "@hapi/hapi", "hono", "next", "nuxt", "@nestjs/core", "restify"];
const BUNDLERS: [&str; 5] = ["vite", "react-scripts", "@angular/cli", "@vue/cli-service", "parcel"];
/// A start script that uses one of these is a file watcher for development.
const WATCHERS: [&str; 14] = [
    "vite",
    "react-scripts",
    "ng",
    "vue-cli-service",
    "parcel",
    "webpack",
    "webpack-dev-server",
    "gulp",
    "grunt",
    "browser-sync",
    "live-server",
    "wp-scripts",
    "sass",
    "tailwindcss",
];
const MAIN_FILES: [&str; 6] = ["server.js", "app.js", "index.js", "main.js", "server.mjs", "index.mjs"];

/// Parses `package.json`. Returns null if it is missing or invalid.
fn manifest(index: &Index<'_>) -> Value {
    serde_json::from_str(&index.text(FILE)).unwrap_or_default()
}

fn start_script(manifest: &Value) -> Option<&str> {
    let script = manifest["scripts"]["start"].as_str()?;
    (!script.split_whitespace().any(|word| WATCHERS.contains(&word))).then_some(script)
}

fn main_file(index: &Index<'_>, manifest: &Value) -> Option<String> {
    let named = manifest["main"].as_str().and_then(|main| path::normalise(main).ok());
    let named = named.into_iter().flat_map(|main| [format!("{main}.js"), main]);
    let files: Vec<String> =
        named.chain(MAIN_FILES.map(String::from)).filter(|file| index.has(file)).collect();
    files.iter().find(|file| listens(index, file)).or(files.first()).cloned()
}

fn listens(index: &Index<'_>, file: &str) -> bool {
    let text = index.text(file);
    text.contains(".listen(") && (text.contains("require(") || text.contains("import "))
}

pub(super) fn candidate(index: &Index<'_>) -> Option<Candidate> {
    let manifest = manifest(index);
    let server = main_file(index, &manifest).filter(|file| listens(index, file));
    let has_server = SERVERS.iter().any(|name| manifest["dependencies"].get(name).is_some());
    let has_start_script = start_script(&manifest).is_some();
    // Count an invalid `package.json` as Node.js, so that its error is reported instead of another
    // runtime being chosen.
    let is_invalid = index.has(FILE) && manifest.is_null();

    let strength = if server.is_some() || (has_start_script && has_server) {
        Strength::EntryPoint
    } else if has_start_script || has_server || is_invalid {
        Strength::Code
    } else if index.has(FILE) {
        Strength::Hint
    } else {
        return None;
    };

    let file = if index.has(FILE) { FILE.to_owned() } else { server? };
    Some(Candidate { runtime: Runtime::Node, strength, file })
}

/// The site that the package builds, unless it also has a server.
fn site(index: &Index<'_>, manifest: &Value) -> Option<Site> {
    if candidate(index)?.strength == Strength::Hint { Site::find(index, manifest) } else { None }
}

/// Whether the package holds the sources of a browser application, which the city builds. Rejects those that it cannot
/// build, which would be served as a blank page.
pub(super) fn is_unbuilt_site(index: &Index<'_>, stated: &Settings) -> Result<bool> {
    let manifest = manifest(index);
    let uses = |name: &&str| {
        ["dependencies", "devDependencies"].iter().any(|list| manifest[list].get(name).is_some())
    };
    let is_unbuilt =
        start_script(&manifest).is_none() && stated.build.is_none() && runtime::built_root(index).is_none();
    match BUNDLERS.into_iter().find(uses) {
        Some(bundler) if is_unbuilt && index.own_with_extension(&["php"]).is_empty() => {
            let has_server = python::candidate(index).or_else(|| ruby::candidate(index)).is_some();
            if has_server || site(index, &manifest).is_none() {
                return Err(Error::detection(texts::package_holds_sources_browser_application(
                    &FILE, &bundler,
                )));
            }
            Ok(true)
        }
        _ => Ok(false),
    }
}

pub(super) fn inspect(
    index: &Index<'_>,
    stated: &Settings,
    detection: &mut Detection,
) -> Result<Vec<Written>> {
    if index.has(FILE)
        && let Err(error) = serde_json::from_str::<Value>(&index.text(FILE))
    {
        return Err(Error::detection(format!("{FILE} is not valid JSON: {error}")));
    }

    let manifest = manifest(index);
    let has_dependencies = manifest["dependencies"].as_object().is_some_and(|list| !list.is_empty());
    let is_installed = index.below("node_modules").next().is_some();
    if (has_dependencies || manifest["scripts"]["build"].is_string()) && !is_installed {
        detection.needs_build = true;
        detection.note(Topic::Dependencies, FILE, texts::package_has_no_node_modules());
    }

    if let Some(site) = site(index, &manifest)
        && (!has_command(stated) || stated.command == Some(site.command()))
    {
        site.configure(detection);
        return Ok(Vec::new());
    }

    let has_script = manifest["scripts"]["start"].is_string();
    let is_watcher = has_script && start_script(&manifest).is_none();
    // A start script takes precedence, unless it only watches files while the main file is a server.
    let main = main_file(index, &manifest).filter(|main| !has_script || (is_watcher && listens(index, main)));
    if let Some(main) = main {
        set_command(detection, &main, format!("node {}", quoted(&main)));
    } else if has_script {
        set_command(detection, FILE, "npm start".to_owned());
    } else if !has_command(stated) {
        let why = texts::there_neither_start_script_in(&FILE);
        return Err(no_command(&why, "'node src/server.js'"));
    }

    Ok(shared::upload_settings(index, &["js", "mjs", "cjs", "ts"]))
}

/// Sets the command, and notes `file` as its evidence.
fn set_command(detection: &mut Detection, file: &str, command: String) {
    detection.note(Topic::Command, file, texts::command_command(&command));
    detection.settings.command = Some(command);
}
