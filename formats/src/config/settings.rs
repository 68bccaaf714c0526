//! An application's settings from one source: flags, a file, or detection.

use std::{collections::BTreeMap, fmt, path::PathBuf, str::FromStr};

use scp_client::v1::{ComposeOptions, StaffOnly};
use scp_model::{
    Name,
    app::{HealthKind, Program, Runtime},
    database::Engine,
};

use super::values;
use crate::{Error, Overlay, Result, compose::StockDatabase};

/// The settings of a push. `None`, or a key missing from a map, means "not specified". An empty command or
/// list means "none", and so overrides a source of lower priority.
#[derive(Debug, Clone, Default, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub struct Settings {
    pub name: Option<Name>,
    pub runtime: Option<RuntimeChoice>,
    /// Further Debian packages of the runtime.
    pub packages: Option<Vec<String>>,
    pub command: Option<String>,
    pub build: Option<String>,
    pub release: Option<String>,
    pub instances: Option<Instances>,
    /// A new application keeps only the files in its shared directories.
    pub disposable: Option<bool>,
    pub memory_mib: Option<u64>,
    pub vcpus: Option<u64>,
    pub env: BTreeMap<String, String>,
    pub databases: Option<Vec<Database>>,
    pub shared: Option<Vec<SharedDirectory>>,
    /// Size of the application's own share.
    pub share_size_mib: Option<u64>,
    pub writable: Option<Vec<String>>,
    /// Maps URL paths to directories.
    pub static_dirs: BTreeMap<String, String>,
    pub prefix: Option<String>,
    pub document_root: Option<String>,
    /// Files, directories and patterns such as `*.log` that are served although they look private.
    pub allow_private: Option<Vec<String>>,
    /// Maps paths in the package to local files.
    pub overlays: BTreeMap<String, PathBuf>,
    pub php: BTreeMap<String, String>,
    pub inner_tls: Option<bool>,
    pub cron: Option<Vec<CronJob>>,
    pub health: Option<HealthKind>,
    pub health_timeout_s: Option<u32>,
    /// Host names in lower case, each possibly with a path. Empty: the application has no route at all.
    pub routes: Option<Vec<String>>,
    /// The commands of a Procfile's workers, by their names.
    pub workers: BTreeMap<String, String>,
    /// Compose options, which only flags can state.
    pub compose: ComposeOptions,
    /// The push's change of the staff rule, which only flags can state.
    pub staff_only: Option<StaffOnly>,
}

/// A runtime with an optional version: `php`, or `php7.4`, which selects the root file system of that name.
#[derive(Debug, Clone, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub struct RuntimeChoice {
    pub runtime: Runtime,
    pub root: Option<Name>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub struct Instances {
    pub min: u32,
    pub max: u32,
}

/// One of the application's databases. At least one of `name` and `engine` is set.
#[derive(Debug, Clone, Default, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub struct Database {
    /// The database's name. If no engine is set, the database must already exist.
    pub name: Option<Name>,
    /// The engine. If it is set, the database is created if it does not exist.
    pub engine: Option<Engine>,
    /// URL scheme of `DATABASE_URL`.
    pub scheme: Option<String>,
    pub any_login: Option<bool>,
    /// Set if the database replaces a service of a Compose file.
    pub stock: StockDatabase,
}

#[derive(Debug, Clone, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub struct SharedDirectory {
    /// The directory's path: relative to the package, or absolute.
    pub path: String,
    /// The share that holds the directory; `None` for the application's own.
    pub share: Option<Name>,
}

#[derive(Debug, Clone, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub struct CronJob {
    pub name: Name,
    /// The cron schedule: five fields, or a keyword such as `@daily`. Only its shape is checked here.
    pub schedule: String,
    pub command: String,
}

impl Settings {
    /// Fills in what these settings do not state from a source of lower priority. Maps are merged by key; a
    /// list replaces the lower one.
    #[must_use]
    pub fn over(self, lower: Self) -> Self {
        fn merged<V>(upper: BTreeMap<String, V>, lower: BTreeMap<String, V>) -> BTreeMap<String, V> {
            lower.into_iter().chain(upper).collect()
        }

        Self {
            name: self.name.or(lower.name),
            runtime: self.runtime.or(lower.runtime),
            packages: self.packages.or(lower.packages),
            command: self.command.or(lower.command),
            build: self.build.or(lower.build),
            release: self.release.or(lower.release),
            instances: self.instances.or(lower.instances),
            disposable: self.disposable.or(lower.disposable),
            memory_mib: self.memory_mib.or(lower.memory_mib),
            vcpus: self.vcpus.or(lower.vcpus),
            env: merged(self.env, lower.env),
            databases: self.databases.or(lower.databases),
            shared: self.shared.or(lower.shared),
            share_size_mib: self.share_size_mib.or(lower.share_size_mib),
            writable: self.writable.or(lower.writable),
            static_dirs: merged(self.static_dirs, lower.static_dirs),
            prefix: self.prefix.or(lower.prefix),
            document_root: self.document_root.or(lower.document_root),
            allow_private: self.allow_private.or(lower.allow_private),
            overlays: merged(self.overlays, lower.overlays),
            php: merged(self.php, lower.php),
            inner_tls: self.inner_tls.or(lower.inner_tls),
            cron: self.cron.or(lower.cron),
            health: self.health.or(lower.health),
            health_timeout_s: self.health_timeout_s.or(lower.health_timeout_s),
            routes: self.routes.or(lower.routes),
            workers: merged(self.workers, lower.workers),
            compose: if self.compose == ComposeOptions::default() { lower.compose } else { self.compose },
            staff_only: self.staff_only.or(lower.staff_only),
        }
    }

    /// Whether these stated settings give up the files that a new application writes outside its shared
    /// directories. An image with several instances does so too: its files have owners, which a share keeps
    /// only for one instance.
    pub(crate) fn declares_disposable(&self, is_image: bool) -> bool {
        let has_several_instances = self.instances.is_some_and(|instances| instances.max > 1);
        self.disposable == Some(true) || self.shared.is_some() || is_image && has_several_instances
    }

    /// Copies the specified settings into `program`. A build command sets `needs_build`, which this function never clears.
    pub fn apply(&self, program: &mut Program) {
        fn set<T>(field: &mut T, stated: Option<T>) {
            if let Some(stated) = stated {
                *field = stated;
            }
        }

        let command = |stated: &Option<String>| {
            stated.clone().map(|command| Some(command).filter(|command| !command.trim().is_empty()))
        };
        set(&mut program.runtime, self.runtime.as_ref().map(|choice| choice.runtime));
        set(&mut program.root, self.runtime.as_ref().map(|choice| choice.root.clone()));
        set(&mut program.command, command(&self.command));
        set(&mut program.build_command, command(&self.build));

        set(&mut program.release_command, command(&self.release));
        set(&mut program.document_root, self.document_root.clone());
        set(&mut program.prefix, self.prefix.clone());
        set(&mut program.writable, self.writable.clone().map(|paths| paths.into_iter().collect()));
        set(&mut program.has_inner_tls, self.inner_tls);
        set(&mut program.health.kind, self.health.clone());
        set(&mut program.health.timeout_s, self.health_timeout_s);

        if let Some(allowed) = &self.allow_private {
            program.serving.get_or_insert_default().allowed = allowed.iter().cloned().collect();
        }
        program.static_dirs.extend(self.static_dirs.clone());
        program.static_dirs.retain(|_, directory| !directory.is_empty());
        program.php_settings.extend(self.php.clone());
        program.needs_build |= program.build_command.is_some();
    }

    /// Filters the specified settings that the city records for later pushes: each is removed unless `keep` returns true for its
    /// key. Settings that the application itself stores, such as its memory and its variables, are not affected.
    pub(crate) fn retain_recorded(&mut self, mut keep: impl FnMut(&str) -> bool) {
        fn retain<T>(key: &str, value: &mut Option<T>, keep: &mut impl FnMut(&str) -> bool) {
            if value.is_some() && !keep(key) {
                *value = None;
            }
        }

        retain("runtime", &mut self.runtime, &mut keep);
        retain("packages", &mut self.packages, &mut keep);
        retain("command", &mut self.command, &mut keep);
        retain("build", &mut self.build, &mut keep);
        retain("release", &mut self.release, &mut keep);
        retain("document_root", &mut self.document_root, &mut keep);
        retain("prefix", &mut self.prefix, &mut keep);

        retain("health", &mut self.health, &mut keep);
        retain("health_timeout", &mut self.health_timeout_s, &mut keep);
        retain("inner_tls", &mut self.inner_tls, &mut keep);
        retain("writable", &mut self.writable, &mut keep);
        retain("allow_private", &mut self.allow_private, &mut keep);
        retain("shared", &mut self.shared, &mut keep);
        self.static_dirs.retain(|url, _| keep(&format!("static.{url}")));
        self.php.retain(|name, _| keep(&format!("php.{name}")));
    }

    /// The local files to add to the package (overlays), in the form that [`crate::Package::write`] takes.
    pub fn overlay_files(&self) -> Vec<Overlay> {
        self.overlays
            .iter()
            .map(|(path, source)| Overlay { path: path.clone(), source: source.clone() })
            .collect()
    }

    /// Checks and normalises settings that were filled from flags. The parsers of files do so themselves.
    pub fn validated(self) -> Result<Self> {
        values::validate(self).map_err(Error::settings)
    }
}

impl From<Runtime> for RuntimeChoice {
    fn from(runtime: Runtime) -> Self {
        Self { runtime, root: None }
    }
}

impl FromStr for RuntimeChoice {
    type Err = String;

    fn from_str(text: &str) -> std::result::Result<Self, String> {
        let word = text.trim().to_lowercase().replace([' ', '-', ':', '@'], "");
        let version_start = word.find(|c: char| c.is_ascii_digit()).unwrap_or(word.len());
        let (language, version) = word.split_at(version_start);
        let runtime = match language {
            "nodejs" => Some(Runtime::Node),
            "docker" => Some(Runtime::Oci),
            "tomcat" if version.is_empty() => Some(Runtime::Java),
            _ => Runtime::from_word(language),
        };

        let unknown = || {
            format!(
                "{text:?} is not a runtime: use php, python, node, java, ruby, static or oci, or a version such as php8.4"
            )
        };

        match (runtime.ok_or_else(unknown)?, version) {
            // Names such as `php` and `php8` do not select a specific version.
            (runtime, "")
            | (runtime @ Runtime::Php, "8")
            | (runtime @ (Runtime::Python | Runtime::Ruby), "3") => Ok(runtime.into()),
            (Runtime::Static | Runtime::Oci, _) => Err(unknown()),
            (runtime, _) => {
                let version =
                    if runtime == Runtime::Php && matches!(version, "7" | "74") { "7.4" } else { version };
                let root = Name::new(format!("{runtime}{version}")).map_err(|_| unknown())?;
                Ok(Self { runtime, root: Some(root) })
            }
        }
    }
}

impl fmt::Display for RuntimeChoice {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.root.as_ref().map_or(self.runtime.word(), Name::as_str))
    }
}

/// Parses an engine's name, or else the name of an existing database.
impl FromStr for Database {
    type Err = String;

    fn from_str(text: &str) -> std::result::Result<Self, String> {
        Ok(match Engine::from_word(&text.trim().to_lowercase()) {
            Some(engine) => Self { engine: Some(engine), ..Self::default() },
            None => Self { name: Some(values::name(text)?), ..Self::default() },
        })
    }
}
