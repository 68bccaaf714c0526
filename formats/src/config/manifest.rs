//! Cloud Foundry's `manifest.yml`. A key without an equivalent here causes a warning.

use std::{collections::BTreeMap, sync::LazyLock};

use regex::Regex;
use scp_model::app::{HealthKind, Runtime};
use serde_yaml_ng::{Mapping, Value};

use super::{
    Database, Instances, Settings, nearest, plain_lines,
    values::{self, Checked},
};
use crate::{Error, Result};

const KEYS: [&str; 20] = [
    "applications",
    "name",
    "path",
    "instances",
    "memory",
    "buildpack",
    "buildpacks",
    "command",
    "env",
    "services",
    "routes",
    "no-route",
    "random-route",
    "default-route",
    "timeout",
    "health-check-type",
    "health-check-http-endpoint",
    "readiness-health-check-type",
    "readiness-health-check-http-endpoint",
    "processes",
];
/// Maps substrings of buildpack names and URLs to runtimes.
const BUILDPACKS: [(&str, Runtime); 9] = [
    ("php", Runtime::Php),
    ("python", Runtime::Python),
    ("node", Runtime::Node),
    ("java", Runtime::Java),
    ("ruby", Runtime::Ruby),
    ("tomcat", Runtime::Java),
    ("tomee", Runtime::Java),
    ("static", Runtime::Static),
    ("nginx", Runtime::Static),
];

/// Matches a placeholder `((name))`, with the `$` before it if there is one. Group 1 is the name.
static VARIABLE: LazyLock<Regex> =
    LazyLock::new(|| Regex::new(r"\$?\(\(([-/.A-Za-z0-9_]+)\)\)").expect("the pattern is valid"));

#[derive(Debug, Clone, Default)]
pub struct ManifestQuery {
    /// The application to select, if the manifest has several.
    pub name: Option<String>,
    /// Values for the manifest's `((name))` placeholders.
    pub vars: BTreeMap<String, String>,
}

/// One application of a manifest.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Manifest {
    pub settings: Settings,
    /// The package's path, relative to the manifest. Not yet checked.
    pub path: Option<String>,
    pub warnings: Vec<String>,
}

/// Parses a manifest. `file` is the name that messages use.
pub fn parse_manifest(file: &str, text: &str, query: &ManifestQuery) -> Result<Manifest> {
    let text = plain_lines(text);
    let invalid = |fault: String| Error::settings(format!("{file}: {fault}"));
    let mut reader = Reader { file, text: &text, vars: &query.vars, manifest: Manifest::default() };
    let mut top = document(&text).map_err(invalid)?;
    let mut application = match top.remove("applications") {
        Some(Value::Sequence(applications)) => {
            reader.choose(applications, query.name.as_deref()).map_err(invalid)?
        }
        Some(_) => {
            return Err(invalid("applications must be a list, whose items start with `- name:`".to_owned()));
        }
        None => Mapping::new(),
    };

    // Treat top-level keys as defaults for the application, as old manifests expect. Skip unknown keys that
    // only define a YAML anchor.
    for (key, value) in top {
        let name = key.as_str().unwrap_or_default();
        let holds_anchor = reader.line_of(name).is_some_and(|(_, rest)| rest.starts_with('&'));
        if name == "version" || (holds_anchor && !KEYS.contains(&name)) {
            continue;
        }

        match (application.get_mut(name), value) {
            (Some(Value::Mapping(own)), Value::Mapping(defaults)) => add_missing(own, defaults),
            (Some(Value::Sequence(own)), Value::Sequence(defaults)) if name == "services" => {
                own.extend(defaults)
            }
            (Some(_), _) => {}
            (None, value) => _ = application.insert(key, value),
        }
    }

    reader.read_application(application)?;
    Ok(reader.manifest)
}

/// Parses a file of `name: value` lines, which supply the manifest's `((name))` placeholders.
pub(crate) fn parse_vars(file: &str, text: &str) -> Result<BTreeMap<String, String>> {
    let reader = Reader { file, text, vars: &BTreeMap::new(), manifest: Manifest::default() };
    let pairs = document(text).and_then(|mapping| reader.pairs(&Value::Mapping(mapping)));
    pairs.map_err(|fault| Error::settings(format!("{file}: {fault}")))
}

fn document(text: &str) -> Checked<Mapping> {
    super::yaml_limits::check(text)?;
    let mut value: Value = serde_yaml_ng::from_str(text).map_err(|error| {
        let has_tabs = text.lines().any(|line| line.trim_start_matches(' ').starts_with('\t'));
        let hint =
            if has_tabs { ". Indent with spaces, not tabs".to_owned() } else { super::paste_hint(text) };
        format!("invalid YAML: {error}{hint}")
    })?;
    merge(&mut value)?;

    match value {
        Value::Mapping(mapping) => Ok(mapping),
        Value::Null => Ok(Mapping::new()),
        _ => Err("expected lines of `key: value`".to_owned()),
    }
}

/// Applies YAML merge keys (`<<`). The library's own function misses anchors that themselves merge others.
fn merge(value: &mut Value) -> Checked<()> {
    match value {
        Value::Sequence(items) => items.iter_mut().try_for_each(merge),
        Value::Mapping(mapping) => {
            mapping.values_mut().try_for_each(merge)?;
            for source in mapping.shift_remove("<<").as_ref().map(items).unwrap_or_default() {
                add_missing(mapping, source.as_mapping().ok_or("<< must refer to keys and values")?.clone());
            }
            Ok(())
        }
        _ => Ok(()),
    }
}

fn add_missing(mapping: &mut Mapping, defaults: Mapping) {
    for (key, value) in defaults {
        mapping.entry(key).or_insert(value);
    }
}

/// Returns the items of a list. A single item stands for a list of one.
fn items(value: &Value) -> &[Value] {
    value.as_sequence().map_or(std::slice::from_ref(value), Vec::as_slice)
}

struct Reader<'a> {
    file: &'a str,
    text: &'a str,
    vars: &'a BTreeMap<String, String>,
    manifest: Manifest,
}

impl Reader<'_> {
    /// Finds the lines that set a key, each with the text after the colon. This is needed because the YAML
    /// library keeps no positions.
    fn lines_of(&self, key: &str) -> impl Iterator<Item = (usize, &str)> {
        (1..).zip(self.text.lines()).filter_map(move |(number, line)| {
            let rest =
                line.trim_start_matches([' ', '-']).strip_prefix(key)?.trim_start().strip_prefix(':')?;
            Some((number, rest.trim()))
        })
    }

    /// Returns the line that sets `key`, if there is exactly one.
    fn line_of(&self, key: &str) -> Option<(usize, &str)> {
        let lines: Vec<_> = self.lines_of(key).take(2).collect();
        if lines.len() == 1 { lines.first().copied() } else { None }
    }

    fn message(&self, key: &str, text: &str) -> String {
        let line = self.line_of(key).map(|(number, _)| format!(", line {number}")).unwrap_or_default();
        format!("{}{line}: {key}: {text}", self.file)
    }

    fn warn(&mut self, key: &str, text: &str) {
        self.manifest.warnings.push(self.message(key, text));
    }

    /// A single value as text, with its variables replaced.
    fn scalar(&self, value: &Value) -> Checked<String> {
        let text = match value {
            Value::String(text) => text,
            Value::Number(number) => return Ok(number.to_string()),
            Value::Bool(flag) => return Ok(flag.to_string()),
            Value::Null => return Ok(String::new()),
            _ => {
                return Err(
                    "expected a single value. Put text with special characters in quotation marks".to_owned()
                );
            }
        };

        self.substitute_variables(text)
    }

    fn substitute_variables(&self, text: &str) -> Checked<String> {
        let mut replaced = String::new();
        let mut copied_until = 0;
        for captures in VARIABLE.captures_iter(text) {
            let placeholder = captures.get_match();
            let name = &captures[1];
            let has_dollar = placeholder.as_str().starts_with('$');
            let Some(value) = self.vars.get(name) else {
                // Do not report `$((n))` as a missing variable: it is shell arithmetic.
                if has_dollar {
                    continue;
                }
                return Err(format!("the variable (({name})) has no value. Add --var {name}=VALUE"));
            };

            replaced.push_str(&text[copied_until..placeholder.start()]);
            if has_dollar {
                replaced.push('$');
            }
            replaced.push_str(value);
            copied_until = placeholder.end();
        }

        replaced.push_str(&text[copied_until..]);
        values::free_text(&replaced)
    }

    fn pairs(&self, value: &Value) -> Checked<BTreeMap<String, String>> {
        let mut pairs = BTreeMap::new();
        for (key, value) in value.as_mapping().ok_or("expected lines of `NAME: value`")? {
            let key = values::env_name(&self.scalar(key)?)?;
            // A number is taken as it is written, so that 1.10 stays 1.10.
            let literals = || self.lines_of(&key).filter_map(|(_, rest)| rest.split_whitespace().next());
            let is_same =
                |literal: &&str| serde_yaml_ng::from_str::<Value>(literal).is_ok_and(|read| read == *value);
            let literal = if value.is_number() { literals().find(is_same) } else { None };
            let text = match literal {
                Some(literal) => literal.to_owned(),
                None => self.scalar(value).map_err(|fault| format!("{key}: {fault}"))?,
            };
            pairs.insert(key, text);
        }
        Ok(pairs)
    }

    fn choose(&self, mut applications: Vec<Value>, wanted: Option<&str>) -> Checked<Mapping> {
        let name = |application: &Value| self.scalar(&application["name"]);
        let index = match applications.len() {
            0 => return Err("the list of applications is empty".to_owned()),
            1 => 0,
            _ => {
                let names = applications.iter().map(name).collect::<Checked<Vec<_>>>()?;
                names.iter().position(|name| Some(name.as_str()) == wanted).ok_or_else(|| {
                    format!(
                        "it has several applications: {}. Choose one with --name {}",
                        names.join(", "),
                        names[0]
                    )
                })?
            }
        };

        match applications.swap_remove(index) {
            Value::Mapping(application) => Ok(application),
            _ => Err("an application must have keys and values, starting with `- name:`".to_owned()),
        }
    }

    fn read_application(&mut self, mut application: Mapping) -> Result<()> {
        // The web process's keys win over the application's.
        let processes = application.shift_remove("processes").filter(|processes| !processes.is_null());
        for process in processes.as_ref().map(items).unwrap_or_default() {
            match (process["type"].as_str(), process.as_mapping()) {
                (Some("web"), Some(web)) => {
                    application.extend(web.clone().into_iter().filter(|(key, _)| key != "type"))
                }
                (Some(other), _) => self.warn(
                    "processes",
                    &format!("the process type {other} is not started. Push it as an application of its own"),
                ),
                (None, _) => {
                    return Err(Error::settings(self.message("processes", "each process needs a type")));
                }
            }
        }

        for (key, value) in &application {
            let key = self.scalar(key).unwrap_or_default();
            // `null` requests the default.
            if !(value.is_null() && KEYS.contains(&&*key)) {
                self.read_key(&key, value).map_err(|fault| Error::settings(self.message(&key, &fault)))?;
            }
        }

        for family in ["health-check", "readiness-health-check"] {
            let health = self.health(&application, family);
            let health =
                health.map_err(|fault| Error::settings(self.message(&format!("{family}-type"), &fault)))?;
            if health.is_some() {
                self.manifest.settings.health = health;
            }
        }

        if let Some(value) = application.get("no-route").filter(|value| !value.is_null()) {
            let flag = self.scalar(value).and_then(|text| values::boolean(&text));
            if flag.map_err(|fault| Error::settings(self.message("no-route", &fault)))? {
                self.manifest.settings.routes = Some(Vec::new());
            }
        }

        Ok(())
    }

    fn read_key(&mut self, key: &str, value: &Value) -> Checked<()> {
        let text = self.scalar(value);
        match key {
            "name" => self.manifest.settings.name = Some(values::name(&text?)?),
            "path" => self.manifest.path = Some(text?.replace('\\', "/")),
            "instances" => {
                let count = values::count(&text?)?;
                self.manifest.settings.instances = Some(Instances { min: count, max: count });
            }
            "memory" => self.manifest.settings.memory_mib = Some(values::size_mib(&text?)?),
            "command" => {
                let is_reset = |command: &String| matches!(command.trim(), "" | "null" | "default");
                self.manifest.settings.command = Some(text?).filter(|command| !is_reset(command));
            }
            "timeout" => self.manifest.settings.health_timeout_s = Some(values::seconds(&text?)?),
            "env" => self.manifest.settings.env = self.pairs(value)?,
            "buildpack" | "buildpacks" => self.read_buildpacks(key, value)?,
            "services" => {
                let mut databases = Vec::new();
                for name in self.named_items(key, value, "name")? {
                    let database = Database { name: Some(values::name(&name)?), ..Database::default() };
                    if !databases.contains(&database) {
                        databases.push(database);
                    }
                }
                self.manifest.settings.databases = Some(databases);
            }
            "routes" => {
                let routes = self.named_items(key, value, "route")?;
                let routes = routes.iter().map(|route| values::route(route)).collect::<Checked<Vec<_>>>()?;
                self.manifest.settings.routes = Some(routes).filter(|routes| !routes.is_empty());
            }
            "random-route" => self.warn(key, "ignored: every application gets a host name from its own name"),
            "docker" => {
                self.warn(key, "images are not pulled. Save the image with `docker save`, and push that file")
            }
            "host" | "hosts" | "domain" | "domains" => {
                self.warn(key, "ignored. List the host names under routes")
            }
            _ if KEYS.contains(&key) => {}
            _ => {
                let similar = if key.contains("health-check-") { None } else { nearest(key, &KEYS) };
                let advice = similar.map(|known| format!(". Did you mean {known}?")).unwrap_or_default();
                self.warn(key, &format!("not supported, and ignored{advice}"));
            }
        }

        Ok(())
    }

    /// A list of texts, or of objects that have the text in `field`.
    fn named_items(&mut self, key: &str, value: &Value, field: &str) -> Checked<Vec<String>> {
        let mut names = Vec::new();
        for item in items(value) {
            let Some(object) = item.as_mapping() else {
                names.push(self.scalar(item)?);
                continue;
            };
            names.push(self.scalar(object.get(field).ok_or_else(|| format!("an item has no {field}"))?)?);
            for other in object.keys().filter_map(Value::as_str).filter(|other| *other != field) {
                self.warn(key, &format!("{other} is not supported, and ignored"));
            }
        }
        Ok(names)
    }

    /// Reads the list of buildpacks. The last one starts the application.
    fn read_buildpacks(&mut self, key: &str, value: &Value) -> Checked<()> {
        let names = items(value).iter().map(|item| self.scalar(item)).collect::<Checked<Vec<_>>>()?;
        for (index, name) in names.iter().enumerate() {
            // Use only a URL's last part, since the URL may start with credentials.
            let name = name.split('#').next().unwrap_or_default().trim_end_matches('/');
            let name = crate::path::file_name(name).to_lowercase();
            if matches!(&*name, "default" | "null" | "") {
                continue;
            }
            if index + 1 < names.len() {
                self.warn(key, &format!("{name} is ignored: only the last one counts"));
                continue;
            }

            match BUILDPACKS.iter().find(|(part, _)| name.contains(part)) {
                Some((_, runtime)) => self.manifest.settings.runtime = Some((*runtime).into()),
                None => self.warn(key, &format!("{name} has no runtime here, so the runtime is detected")),
            }
        }

        Ok(())
    }

    fn health(&mut self, application: &Mapping, family: &str) -> Checked<Option<HealthKind>> {
        let text = |key: &str| {
            let value = application.get(format!("{family}-{key}")).filter(|value| !value.is_null());
            value.map(|value| self.scalar(value)).transpose()
        };

        let kind = text("type")?.map(|kind| kind.trim().to_lowercase());
        let endpoint = text("http-endpoint")?;
        match (kind.as_deref(), endpoint) {
            (None, None) => Ok(None),
            (Some("http") | None, endpoint) => {
                let path = endpoint.unwrap_or_default();
                values::parse_health(&format!("/{}", path.trim().trim_start_matches('/'))).map(Some)
            }
            // Ignore `process`, the default type of a readiness check, so that it does not replace the
            // ordinary health check.
            (Some("process"), _) if family.starts_with("readiness") => Ok(None),
            (Some(kind @ ("port" | "process" | "none")), endpoint) => {
                if endpoint.is_some() {
                    self.warn(
                        &format!("{family}-http-endpoint"),
                        "ignored, because the check's type is not http",
                    );
                }
                values::parse_health(kind).map(Some)
            }
            (Some(other), _) => {
                Err(format!("{other:?} is not a type of health check: use http, port or process"))
            }
        }
    }
}
