//! `scp.toml`, read and written. `docs/app-configuration.md` is its reference.

use std::{collections::BTreeMap, ops::Range};

use scp_model::{app::HealthKind, database::Engine, texts};
use toml::{
    Spanned, Table, Value,
    de::{DeTable, DeValue},
};

use super::{
    CronJob, Database, Instances, Parsed, Settings, SharedDirectory, at_line, line_at, nearest, plain_lines,
    values::{self, Checked},
};
use crate::{Error, Result};

const KEYS: [&str; 26] = [
    "name",
    "runtime",
    "packages",
    "command",
    "build",
    "release",
    "instances",
    "disposable",
    "memory",
    "vcpus",
    "env",
    "databases",
    "shared",
    "share_size",
    "writable",
    "static",
    "prefix",
    "document_root",
    "allow_private",
    "overlay",
    "php",
    "inner_tls",
    "cron",
    "health",
    "health_timeout",
    "routes",
];
/// Maps setting names from flags and other platforms to the keys of `scp.toml`. They are suggested for
/// unknown keys that a spelling check would not match.
const SYNONYMS: [(&str, &str); 9] = [
    ("db", "databases"),
    ("services", "databases"),
    ("cpus", "vcpus"),
    ("cpu", "vcpus"),
    ("start", "command"),
    ("root", "document_root"),
    ("docroot", "document_root"),
    ("domains", "routes"),
    ("buildpack", "runtime"),
];

/// Parses an `scp.toml`. `file` is the name that messages use. The sources of overlays stay relative.
pub fn parse_toml(file: &str, text: &str) -> Result<Parsed> {
    let text = plain_lines(text);
    // Format the error ourselves, because the library's message quotes the line, which may hold a secret.
    let table = DeTable::parse(&text).map_err(|error| {
        let line = line_at(&text, error.span().map_or(0, |span| span.start));
        at_line(
            file,
            line,
            format!("invalid TOML: {}{}", error.message().trim_end(), super::paste_hint(&text)),
        )
    })?;

    let root = Spanned::new(0..0, DeValue::Table(table.into_inner()));
    let root = Node { file, text: &text, key: "", label: String::new(), start: 0, value: &root };
    let mut parsed = Parsed::default();
    for node in root.fields(&KEYS)? {
        read_key(&node, &mut parsed.settings)?;
        if matches!(node.key, "env" | "php") {
            let misplaced = node.entries()?.into_iter().filter(|inner| KEYS.contains(&inner.key));
            let advice = format!(
                "this key is in the table [{}]. If it is a setting, move it above all tables",
                node.key
            );
            parsed.warnings.extend(misplaced.map(|inner| inner.error(&advice).message));
        }
    }

    Ok(parsed)
}

fn read_key(node: &Node<'_>, settings: &mut Settings) -> Result<()> {
    match node.key {
        "name" => settings.name = Some(node.parse(values::name)?),
        "runtime" => settings.runtime = Some(node.parse(str::parse)?),
        "command" => settings.command = Some(node.command()?),
        "build" => settings.build = Some(node.command()?),
        "release" => settings.release = Some(node.command()?),
        "instances" => settings.instances = Some(instances(node)?),
        "disposable" => settings.disposable = Some(node.parse(values::boolean)?),
        "memory" => settings.memory_mib = Some(node.parse(values::size_mib)?),
        "vcpus" => settings.vcpus = Some(node.parse(values::positive)?.into()),
        "env" => settings.env = node.map(values::env_name, values::free_text)?,
        "databases" => settings.databases = Some(node.list(database)?),
        "shared" => settings.shared = Some(node.checked(values::shared(node.list(shared)?))?),
        "share_size" => settings.share_size_mib = Some(node.parse(values::size_mib)?),
        "packages" => settings.packages = Some(node.list(|item| item.parse(values::package))?),
        "writable" => settings.writable = Some(node.list(|item| item.parse(values::writable))?),
        "static" => settings.static_dirs = node.map(values::url_path, values::static_directory)?,
        "prefix" => settings.prefix = Some(node.parse(values::prefix)?),
        "document_root" => settings.document_root = Some(node.parse(values::relative)?),
        "allow_private" => settings.allow_private = Some(node.list(|item| item.parse(values::allowed))?),
        "overlay" => settings.overlays = node.map(values::entry_path, overlay_source)?,
        "php" => settings.php = node.map(values::php_name, values::php_value)?,
        "inner_tls" => settings.inner_tls = Some(node.parse(values::boolean)?),
        "cron" => settings.cron = Some(node.checked(values::cron(node.list(cron_job)?))?),
        "health" => settings.health = Some(node.parse(values::parse_health)?),
        "health_timeout" => settings.health_timeout_s = Some(node.parse(values::seconds)?),
        "routes" => settings.routes = Some(node.list(|item| item.parse(values::route))?),
        other => unreachable!("{other} is in KEYS, and so has an arm"),
    }
    Ok(())
}

/// Validates the local path of an overlay (a file added to the package), so that an untrusted `scp.toml`
/// cannot upload the user's private files.
fn overlay_source(text: &str) -> Checked<std::path::PathBuf> {
    values::entry_path(text).map(Into::into).map_err(|_| {
        format!("{text:?} must be a relative path to a file in the directory of scp.toml, or below it")
    })
}

fn instances(node: &Node<'_>) -> Result<Instances> {
    if !node.is_table() {
        return node.parse(values::count).map(|count| Instances { min: count, max: count });
    }
    let fields = node.fields(&["min", "max"])?;
    let min = node.required(&fields, "min")?.parse(values::count)?;
    let max = node.required(&fields, "max")?.parse(values::count)?;
    node.checked(values::instances(Instances { min, max }))
}

fn database(node: &Node<'_>) -> Result<Database> {
    if !node.is_table() {
        return node.parse(str::parse);
    }

    let engine = |text: &str| {
        Engine::from_word(&text.trim().to_lowercase())
            .ok_or_else(|| format!("{text:?} is not an engine: use postgres or mysql"))
    };

    let mut database = Database::default();
    for field in node.fields(&["name", "engine", "scheme", "any_login"])? {
        match field.key {
            "name" => database.name = Some(field.parse(values::name)?),
            "engine" => database.engine = Some(field.parse(engine)?),
            "scheme" => database.scheme = Some(field.parse(values::scheme)?),
            _ => database.any_login = Some(field.parse(values::boolean)?),
        }
    }

    if database.name.is_none() && database.engine.is_none() {
        return Err(node.error("state the name of an existing database, or the engine of a new one"));
    }
    Ok(database)
}

fn shared(node: &Node<'_>) -> Result<SharedDirectory> {
    if !node.is_table() {
        return Ok(SharedDirectory { path: node.parse(values::directory)?, share: None });
    }

    let fields = node.fields(&["path", "share"])?;
    let share = fields.iter().find(|field| field.key == "share").map(|field| field.parse(values::name));
    Ok(SharedDirectory {
        path: node.required(&fields, "path")?.parse(values::directory)?,
        share: share.transpose()?,
    })
}

fn cron_job(node: &Node<'_>) -> Result<CronJob> {
    let fields = node.fields(&["name", "schedule", "time_zone", "command"])?;
    let zone = fields.iter().find(|field| field.key == "time_zone");
    let zone = zone.map(|field| field.parse(values::time_zone)).transpose()?;
    let schedule = node.required(&fields, "schedule")?.parse(values::schedule)?;
    Ok(CronJob {
        name: node.required(&fields, "name")?.parse(values::name)?,
        schedule: scp_model::app::cron::in_zone(&schedule, zone.as_deref()),
        command: node.required(&fields, "command")?.command()?,
    })
}

/// A TOML value, with its position for error messages.
#[derive(Clone)]
struct Node<'a> {
    file: &'a str,
    text: &'a str,
    key: &'a str,
    /// The dotted path of keys from the root.
    label: String,
    start: usize,
    value: &'a Spanned<DeValue<'a>>,
}

impl<'a> Node<'a> {
    fn error(&self, fault: &str) -> Error {
        at_line(self.file, line_at(self.text, self.start), texts::explanation(&self.label, &fault))
    }

    fn checked<T>(&self, result: Checked<T>) -> Result<T> {
        result.map_err(|fault| self.error(&fault))
    }

    fn is_table(&self) -> bool {
        matches!(self.value.get_ref(), DeValue::Table(_))
    }

    /// Parses a scalar. Numbers are taken as they are written, so that `1.10` stays `1.10`.
    fn parse<T>(&self, parse: impl Fn(&str) -> Checked<T>) -> Result<T> {
        let span: Range<usize> = self.value.span();
        self.checked(match self.value.get_ref() {
            DeValue::String(text) => parse(text),
            DeValue::Array(_) | DeValue::Table(_) => {
                Err("expected a single value, not a list or a table".to_owned())
            }
            _ => parse(&self.text[span]),
        })
    }

    fn command(&self) -> Result<String> {
        match self.value.get_ref() {
            DeValue::String(_) => self.parse(values::free_text),
            _ => Err(self.error("expected a command in quotation marks, or \"\" for none")),
        }
    }

    /// Reads a list. A single item stands for a list of one.
    fn list<T>(&self, read: impl Fn(&Self) -> Result<T>) -> Result<Vec<T>> {
        match self.value.get_ref() {
            DeValue::Array(items) => items
                .iter()
                .map(|value| read(&Self { start: value.span().start, value, ..self.clone() }))
                .collect(),
            _ => Ok(vec![read(self)?]),
        }
    }

    fn entries(&self) -> Result<Vec<Self>> {
        let DeValue::Table(table) = self.value.get_ref() else {
            return Err(self.error("expected a table of keys and values"));
        };

        let mut entries = Vec::new();
        for (key, value) in table {
            let start = key.span().start;
            let key = &**key.get_ref();
            let label = if self.label.is_empty() { key.to_owned() } else { format!("{}.{key}", self.label) };
            entries.push(Self { key, label, start, value, ..*self });
        }

        entries.sort_by_key(|entry| entry.start);
        Ok(entries)
    }

    fn fields(&self, known: &[&str]) -> Result<Vec<Self>> {
        let entries = self.entries()?;
        let Some(unknown) = entries.iter().find(|entry| !known.contains(&entry.key)) else {
            return Ok(entries);
        };

        let synonym = SYNONYMS.iter().find(|(word, key)| *word == unknown.key && known.contains(key));
        let suggestion = synonym.map(|(_, key)| *key).or_else(|| nearest(unknown.key, known));
        let advice = if KEYS.contains(&unknown.key) {
            "Move it above all tables".to_owned()
        } else if let Some(key) = suggestion {
            texts::did_you_mean(&key).capitalised().into()
        } else {
            format!("The keys are: {}", known.join(", "))
        };
        Err(unknown.error(&String::from(texts::sentences(&"unknown key", &advice))))
    }

    fn required<'f>(&self, fields: &'f [Self], key: &str) -> Result<&'f Self> {
        fields
            .iter()
            .find(|field| field.key == key)
            .ok_or_else(|| self.error(&format!("the key {key} is missing")))
    }

    /// Reads a map. Names with dots, such as `date.timezone` and `config.php`, need no quotation marks.
    fn map<T>(
        &self,
        name: fn(&str) -> Checked<String>,
        value: fn(&str) -> Checked<T>,
    ) -> Result<BTreeMap<String, T>> {
        let mut map = BTreeMap::new();
        let mut pending = self.entries()?;
        while let Some(entry) = pending.pop() {
            if entry.is_table() {
                pending.extend(entry.entries()?);
                continue;
            }

            // Skip the map's own label, and the dot after it.
            let dotted_name = &entry.label[self.label.len() + 1..];
            let key = entry.checked(name(dotted_name))?;
            if map.insert(key, entry.parse(value)?).is_some() {
                return Err(entry.error("it is stated twice"));
            }
        }

        Ok(map)
    }
}

impl Settings {
    /// The text of an `scp.toml` that states these settings. It includes the values of `env`.
    pub fn to_toml(&self) -> String {
        fn table<const N: usize>(fields: [(&str, Option<Value>); N]) -> Table {
            fields.into_iter().filter_map(|(key, value)| Some((key.to_owned(), value?))).collect()
        }

        fn text(value: Option<impl ToString>) -> Option<Value> {
            value.map(|value| value.to_string().into())
        }

        fn list<T>(items: &Option<Vec<T>>, item: impl Fn(&T) -> Value) -> Option<Value> {
            items.as_ref().map(|items| Value::Array(items.iter().map(item).collect()))
        }

        let map = |map: &BTreeMap<String, String>| (!map.is_empty()).then(|| map.clone().into());
        let size = |mib: Option<u64>| text(mib.map(|mib| format!("{mib}MiB")));
        let instances = |Instances { min, max }| {
            if min == max {
                min.into()
            } else {
                table([("min", Some(min.into())), ("max", Some(max.into()))]).into()
            }
        };

        let database = |database: &Database| {
            let name = text(database.name.as_ref());
            let engine = text(database.engine.map(Engine::word));
            let scheme = text(database.scheme.as_ref());
            let any_login = database.any_login.map(Value::from);
            table([("name", name), ("engine", engine), ("scheme", scheme), ("any_login", any_login)]).into()
        };

        let shared = |directory: &SharedDirectory| match &directory.share {
            Some(share) => {
                table([("path", text(Some(&directory.path))), ("share", text(Some(share)))]).into()
            }
            None => directory.path.as_str().into(),
        };

        let job = |job: &CronJob| {
            let fields =
                [("name", job.name.as_str()), ("schedule", &job.schedule), ("command", &job.command)];
            table(fields.map(|(key, value)| (key, Some(value.into())))).into()
        };

        let health = self.health.as_ref().map(|health| match health {
            HealthKind::Automatic => "automatic",
            HealthKind::Http { path } => path,
            HealthKind::Port => "port",
            HealthKind::Process => "process",
        });

        let overlays =
            self.overlays.iter().map(|(path, source)| (path.clone(), source.display().to_string()));
        table([
            ("name", text(self.name.as_ref())),
            ("runtime", text(self.runtime.as_ref())),
            ("command", text(self.command.as_ref())),
            ("build", text(self.build.as_ref())),
            ("release", text(self.release.as_ref())),
            ("instances", self.instances.map(instances)),
            ("disposable", self.disposable.map(Value::from)),
            ("memory", size(self.memory_mib)),
            ("vcpus", self.vcpus.map(|vcpus| i64::try_from(vcpus).unwrap_or(i64::MAX).into())),
            ("env", map(&self.env)),
            ("databases", list(&self.databases, database)),
            ("shared", list(&self.shared, shared)),
            ("share_size", size(self.share_size_mib)),
            ("packages", self.packages.clone().map(Value::from)),
            ("writable", self.writable.clone().map(Value::from)),
            ("static", map(&self.static_dirs)),
            ("prefix", text(self.prefix.as_ref())),
            ("document_root", text(self.document_root.as_ref())),
            ("allow_private", self.allow_private.clone().map(Value::from)),
            ("overlay", map(&overlays.collect())),
            ("php", map(&self.php)),
            ("inner_tls", self.inner_tls.map(Value::from)),
            ("cron", list(&self.cron, job)),
            ("health", text(health)),
            ("health_timeout", self.health_timeout_s.map(Value::from)),
            ("routes", self.routes.clone().map(Value::from)),
        ])
        .to_string()
    }
}
