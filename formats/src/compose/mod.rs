//! Reads Compose files as Docker Compose does.
//!
//! ```text
//!   each file: YAML ─▶ variables ─▶ references ─▶ merged ─▶ profiles ─▶ Project
//!   Project ─▶ builds, helpers, host folders, databases, route, mounted files ─▶ Composition
//! ```
//! Guarantees:
//! - A key is removed from its mapping when it is obeyed. Every remaining key is reported as ignored, or refused.
//! - Files come only from the project's folder, and variables only from those files and the options.
//! - Aliases, variables, `include` and `extends` expand to a bounded size.
//! - No finding quotes a service's variables or arguments, which may be secrets.

mod bound_folders;
mod build;
mod city;
mod composition;
mod database;
mod examples;
mod files;
mod helpers;
mod host;
mod kernel;
mod keys;
mod labels;
mod memory;
mod mounts;
mod parts;
mod peers;
mod ports;
mod references;
mod report;
mod scalars;
mod service;
mod sources;
mod upper_folder;
mod variables;
mod volumes;
mod volumes_from;
mod yaml;

use std::{
    collections::{BTreeMap, BTreeSet},
    path::{Path, PathBuf},
    sync::Arc,
};

use scp_client::v1::{AppService, ComposeOptions};
use scp_model::app::service::SERVICES_MAX;

pub(crate) use self::{
    build::full_reference,
    composition::{Composition, is_composed, is_project_file},
    files::GENERATED_DIRECTORY,
};
pub use self::{
    city::{CityFacts, Reading},
    database::{ImageConfig, Lookups, StockDatabase},
    parts::{ComposeParts, DatabaseProfile, InstalledParts, PublishedParts, SecretChoices},
    ports::Port,
};
use self::{
    files::{EMPTY_FILE, Generated},
    helpers::Helper,
    host::HostMount,
    report::{Place, Report},
    variables::Variables,
    volumes::DockerName,
    yaml::{Map, Node},
};
use crate::{Error, Result, advisor::Observation, config, path, texts};

/// File names, in Docker Compose's order of preference.
const FILES: [&str; 4] = ["compose.yaml", "compose.yml", "docker-compose.yml", "docker-compose.yaml"];
const OVERRIDES: [&str; 4] = [
    "compose.override.yml",
    "compose.override.yaml",
    "docker-compose.override.yml",
    "docker-compose.override.yaml",
];
/// Maximum total text: all files, counted each time that they are read, and all inserted values.
const TEXT_BYTES_MAX: usize = 4 << 20;
const OVERRIDES_MAX: usize = 16;

/// Returns the file at a normalised path in the project's folder, if there is one.
pub type ReadFile<'a> = &'a dyn Fn(&str) -> Result<Option<Vec<u8>>>;

/// The services of the active profiles.
#[derive(Default)]
pub struct Project {
    pub services: BTreeMap<String, Service>,
    sources: Vec<String>,
    place: Place,
    report: Report,
    /// Whether only staff will reach the route.
    is_staff_only: bool,
    /// The named volumes, by their keys under `volumes`.
    volumes: BTreeMap<String, DockerName>,
    helpers: Vec<Helper>,
    generated: Generated,
}

#[derive(Default)]
pub struct Service {
    pub spec: AppService,
    pub env: BTreeMap<String, String>,
    pub ports: Vec<Port>,
    /// The ports under `expose`.
    exposed: Vec<u16>,
    /// The mounts that are not yet in `spec`, because their sources are outside the project's folder.
    host_mounts: Vec<HostMount>,
    /// The paths under `env_file`.
    env_files: Vec<String>,
    volumes_from: Vec<Node>,
    /// The addresses that the file gives it in Docker's networks.
    fixed_addresses: Vec<String>,
    build: Option<build::Declared>,
    labels: labels::Labels,
    /// The names of the networks that it joins.
    networks: BTreeSet<String>,
    place: Place,
    /// The services in `depends_on` that are not required to exist.
    optional: BTreeSet<String>,
    /// The entries of `links`: another service's name, and its alias.
    links: Vec<(String, String)>,
}

struct Reader<'a> {
    read_file: ReadFile<'a>,
    /// Where the project's folder is on the user's computer. An upload has none.
    folder: Option<PathBuf>,
    /// The main file's directory in the project's folder. See [`upper_folder`].
    home: String,
    report: Report,
    variables: Variables,
    bytes_left: usize,
    sources: Vec<String>,
    volumes: BTreeMap<String, DockerName>,
    /// Maps the key of each volume that only binds a folder of the host to that folder.
    bound_volumes: BTreeMap<String, String>,
    /// The places whose values lack an unset variable.
    gaps: BTreeSet<(Arc<str>, usize)>,
    /// The variables of dotenv files whose values lack an unset variable.
    variables_with_gaps: BTreeSet<String>,
    /// Maps each key under `networks` to the network's explicit `name`.
    networks: BTreeMap<String, String>,
    /// The keys of the networks that lead nowhere else.
    internal_networks: BTreeSet<String>,
    /// The files of secrets and configs, by `secrets/NAME` and `configs/NAME`.
    files: BTreeMap<String, String>,
    generated: Generated,
    /// The files whose `include` is being read, outermost first.
    including: Vec<String>,
    /// How often `include` and `extends` have read a file.
    references_read: usize,
    /// The services that lack keys because their `extends` was refused.
    incomplete: BTreeSet<String>,
}

/// Reads a Compose project. Fails if a file is missing or is not YAML. All other faults are
/// [findings](Project::findings).
pub fn read(read_file: ReadFile<'_>, name: &str, options: &ComposeOptions) -> Result<Project> {
    read_at(read_file, name, options, None, "")
}

/// Like [`read`], for a main file in the directory `home`, at which the paths of `options` start too.
fn read_at(
    read_file: ReadFile<'_>,
    name: &str,
    options: &ComposeOptions,
    folder: Option<&Path>,
    home: &str,
) -> Result<Project> {
    let mut reader = Reader {
        read_file,
        folder: folder.map(Path::to_path_buf),
        home: home.to_owned(),
        report: Report::default(),
        variables: options.variables.clone(),
        bytes_left: TEXT_BYTES_MAX,
        sources: Vec::new(),
        volumes: BTreeMap::new(),
        bound_volumes: BTreeMap::new(),
        gaps: BTreeSet::new(),
        variables_with_gaps: BTreeSet::new(),
        networks: BTreeMap::new(),
        internal_networks: BTreeSet::new(),
        files: BTreeMap::new(),
        generated: Generated::from([(EMPTY_FILE.to_owned(), String::new())]),
        including: Vec::new(),
        references_read: 0,
        incomplete: BTreeSet::new(),
    };

    let root = reader.load(name, options)?;
    let place = root.place.clone();
    let mut top = reader.report.map(Some(root));
    reader.declarations(&mut top);

    let mut services = BTreeMap::new();
    let mut helpers = Vec::new();
    for (name, place, keys) in reader.active_services(top.remove("services"), options) {
        if services.len() + helpers.len() == SERVICES_MAX {
            reader.report.refuse(&place, texts::there_more_than_services(&SERVICES_MAX), texts::split_file());
            break;
        }

        if let Some(role) = helpers::role(&keys) {
            helpers.push(reader.helper(name, role, place, keys));
        } else {
            let service = reader.service(&name, place, keys);
            services.insert(name, service);
        }
    }
    for service in services.values_mut() {
        service.optional.extend(helpers.iter().map(|helper| helper.name.clone()));
    }

    reader.report.remaining(top, keys::TOP);
    volumes_from::resolve(&mut services, &mut reader.report);
    service::connect(&mut services, &mut reader.report);
    let Reader { sources, report, volumes, generated, .. } = reader;
    Ok(Project { services, sources, place, report, is_staff_only: false, volumes, helpers, generated })
}

impl Project {
    /// Returns the findings. A blocker means that the project is rejected.
    pub fn findings(&self) -> &[Observation] {
        &self.report.findings
    }
}

impl Reader<'_> {
    fn optional_file(&mut self, name: &str) -> Result<Option<String>> {
        let name = path::normalise(name).map_err(|fault| Error::settings(format!("{name:?} {fault}")))?;
        if self.bytes_left == 0 {
            return Err(Error::settings(texts::files_exceed_mib_together_with()));
        }
        let Some(bytes) = (self.read_file)(&name)? else { return Ok(None) };
        self.bytes_left = self.bytes_left.saturating_sub(bytes.len());

        let text = config::decode(&name, &bytes)?;
        if !self.sources.contains(&name) {
            self.sources.push(name);
        }
        Ok(Some(text))
    }

    fn file(&mut self, name: &str) -> Result<String> {
        let missing = || Error::settings(texts::not_file_in_compose_file(&format!("{name:?}")));
        self.optional_file(name)?.ok_or_else(missing)
    }

    /// All files, interpolated and merged.
    fn load(&mut self, name: &str, options: &ComposeOptions) -> Result<Node> {
        let main = options.file.as_deref().unwrap_or(FILES[0]);
        if main.contains(['/', '\\']) || options.overrides.len() > OVERRIDES_MAX {
            return Err(Error::settings(texts::compose_file_must_be_at(&OVERRIDES_MAX)));
        }

        let home = self.home.clone();
        let at_home =
            |file: &str| if file.starts_with('/') { file.to_owned() } else { path::join(&home, file) };
        let main_path = at_home(main);
        let mut root = yaml::parse(&main_path, &self.file(&main_path)?)?;
        let env_files: Vec<String> = options.env_files.iter().map(|file| at_home(file)).collect();
        self.load_variables(&home, &env_files)?;

        let listed = if options.overrides.is_empty() { self.listed_files(main, &root.place) } else { None };
        let mut directory = home.clone();
        if let Some(first) = listed.iter().flatten().next()
            && first != main
        {
            let first = at_home(first);
            root = yaml::parse(&first, &self.file(&first)?)?;
            directory = path::parent(&first).to_owned();
        }

        let name = root.text_of("name").filter(|text| !text.contains('$')).unwrap_or(name);
        self.variables.entry("COMPOSE_PROJECT_NAME".into()).or_insert_with(|| name.to_owned());
        // Compose files often write `${PWD}/data` for `./data`, so define `PWD` as the project's folder.
        self.variables.entry("PWD".into()).or_insert_with(|| ".".into());
        self.enter(&directory);

        let mut overrides = options.overrides.clone();
        overrides.extend(listed.iter().flatten().skip(1).cloned());
        if overrides.is_empty() && listed.is_none() && FILES.contains(&main) {
            for file in OVERRIDES {
                if (self.read_file)(&at_home(file))?.is_some() {
                    overrides.push(file.to_owned());
                    break;
                }
            }
        }

        self.resolve(&mut root, &directory)?;
        root.remove_resets();

        for file in &overrides {
            let file = at_home(file);
            let mut upper = yaml::parse(&file, &self.file(&file)?)?;
            self.resolve_override(&mut upper, &mut root, &directory)?;
            root.merge(upper);
            root.remove_resets();
        }

        Ok(root)
    }

    /// The files of the variable `COMPOSE_FILE`, if it is set. The list is empty if it is refused.
    fn listed_files(&mut self, main: &str, place: &Place) -> Option<Vec<String>> {
        let variable = self.variables.get("COMPOSE_FILE").filter(|variable| !variable.is_empty())?;
        let separator = self.variables.get("COMPOSE_PATH_SEPARATOR").map_or(":", String::as_str);
        // Only a valid path has a normal form. Reading the file reports any other.
        let files: Vec<String> = variable
            .split(separator)
            .map(|file| path::normalise(file).unwrap_or_else(|_| file.to_owned()))
            .collect();

        // A user who names a file that is not among them may want either.
        let is_meant = FILES.contains(&main) || files.iter().any(|file| file == main);
        if !is_meant || files.len() > OVERRIDES_MAX {
            let remedy = texts::push_first_files_name_others();
            self.report.refuse(place, texts::variable_compose_file_names_other(), remedy);
            return Some(Vec::new());
        }

        if files != [main] {
            self.report.note(place, texts::variable_compose_file_selects(&files.join(", ")));
        }
        Some(files)
    }

    fn active_services(
        &mut self,
        services: Option<Node>,
        options: &ComposeOptions,
    ) -> Vec<(String, Place, Map)> {
        let mut wanted: BTreeSet<&str> = options.profiles.iter().map(String::as_str).collect();
        if wanted.is_empty()
            && let Some(listed) = self.variables.get("COMPOSE_PROFILES")
        {
            wanted.extend(listed.split(',').map(str::trim));
        }

        let mut active = Vec::new();
        for (name, node) in self.report.map(services) {
            let place = node.place.clone();
            let mut keys = self.report.map(Some(node));
            let profiles = self.report.texts(keys.remove("profiles"));
            if profiles.is_empty()
                || wanted.contains("*")
                || profiles.iter().any(|profile| wanted.contains(profile.as_str()))
            {
                active.push((name, place, keys));
            } else {
                self.report.note(&place, texts::service_starts_only_with_profile(&profiles[0]));
            }
        }
        active
    }
}
