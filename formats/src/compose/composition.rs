//! Decides whether a package is run by its Compose file, and turns the project into what a push sends.

use std::{
    collections::{BTreeMap, BTreeSet},
    io,
    path::Path,
};

use scp_client::v1::{self, AppService};
use scp_model::{
    Name,
    app::{Runtime, serving::ClosedPath},
};

use super::{
    FILES, Project,
    build::Build,
    database::{Databases, Folder, Lookups},
    files, host,
    mounts::PACKAGE,
    scalars::without_needless_tag,
    sources::{self, DOCKERFILE_KEY},
    upper_folder::HOME_KEY,
};
use crate::{
    Error, ErrorKind, Kind, Package, Prepared, Result, Settings,
    advisor::{Observation, Risk},
    config::FILE_BYTES_MAX,
    dockerfile::is_dockerfile,
    path, read, texts,
};

/// If one of these files is present, the Compose file is probably only for development.
const SOURCE_MARKERS: [&str; 9] = [
    "package.json",
    "composer.json",
    "requirements.txt",
    "pyproject.toml",
    "pom.xml",
    "build.gradle",
    "Gemfile",
    "go.mod",
    "Procfile",
];
/// The key under which the value of `--web` is saved with the application, for later pushes.
const WEB_KEY: &str = "web";

#[derive(Debug, Clone, Default)]
pub(crate) struct Composition {
    pub services: BTreeMap<String, AppService>,
    /// Variables, keyed as `SERVICE/NAME`.
    pub env: BTreeMap<String, String>,
    pub databases: Databases,
    pub closed_paths: Vec<ClosedPath>,
    /// Settings that are saved with the application, for later pushes.
    pub record: BTreeMap<String, String>,
    pub findings: Vec<Observation>,
}

/// Whether a file that a user names is a Compose file or a Dockerfile.
pub(crate) fn is_project_file(name: &str) -> bool {
    matches!(path::extension(name).as_str(), "yaml" | "yml") || is_dockerfile(name)
}

pub(crate) fn is_composed(program: &v1::AppProgram) -> bool {
    program.runtime == Runtime::Oci.word() && !program.services.is_empty()
}

impl Prepared {
    /// If the package is run by a Compose file or a Dockerfile, reads that file and reduces the package to the files that its services
    /// mount or are built from. Otherwise, applies its ignore files. Call it before planning or analysing. `before` is the application as currently deployed, if any.
    pub fn with_compose(self, before: Option<&v1::App>) -> Result<Self> {
        self.with_compose_and(before, Lookups { added_roots: &[], inspect: &|_| None })
    }

    /// Like [`Self::with_compose`], for a caller that reaches the city and the registries.
    pub fn with_compose_and(mut self, before: Option<&v1::App>, lookups: Lookups<'_>) -> Result<Self> {
        if let Some(file) = self.choose_built_file(before) {
            self.stated.compose.file = Some(file);
        }

        let is_present =
            |name: &&str| self.package.kind() == Kind::Files && self.package.tree().file(name).is_some();
        let file = self.stated.compose.file.as_deref().or_else(|| FILES.into_iter().find(is_present));
        let has_options = self.stated.compose != v1::ComposeOptions::default();
        let is_implied = || match before {
            Some(before) => is_composed(&before.program),
            None => self.has_no_code(),
        };

        match file.map(str::to_owned) {
            Some(file) if has_options || is_implied() => {
                self.stated.compose.file = Some(file);
                self.stated.compose.variables.append(&mut self.vars);
                self.compose(before, lookups)?;
            }
            Some(file) if before.is_none() => {
                self.warnings.push(texts::not_used_because_package_has(&file).into())
            }
            None if has_options => {
                return Err(Error::settings(texts::there_options_for_compose_file()));
            }
            Some(_) | None => {}
        }

        if !self.is_composed() {
            self.omit_ignored(before)?;
        }
        Ok(self)
    }

    pub fn is_composed(&self) -> bool {
        self.composition.is_some()
    }

    pub(super) fn has_no_code(&self) -> bool {
        self.stated.runtime.is_none()
            && self.stated.command.is_none()
            && SOURCE_MARKERS.iter().all(|marker| self.package.tree().file(marker).is_none())
            && self.detect(&Settings::default()).is_err_and(|error| error.kind == ErrorKind::Detection)
    }

    fn compose(&mut self, before: Option<&v1::App>, lookups: Lookups<'_>) -> Result<()> {
        let home = self.raise_folder();
        let options = &self.stated.compose;
        let name = self.stated.name.as_ref().or(self.default_name.as_ref()).map_or("app", Name::as_str);
        let read_file = |file: &str| self.project_file(file);
        let dockerfile = options.file.as_deref().filter(|file| is_dockerfile(file));
        let mut project = match dockerfile {
            Some(file) => Project::of_dockerfile(file, options),
            None => super::read_at(&read_file, name, options, self.folder.as_deref(), &home)?,
        };

        let mut builds = project.plan_builds(&read_file, before)?;
        if self.reset.iter().any(|reset| reset == "build_cache") {
            builds.iter_mut().for_each(Build::ignore_cache);
        }

        let has_files = |path: &str| self.has_files(path);
        let list = |path: &str| self.files_in(path);
        let generated = std::mem::take(&mut project.generated);
        let read_mounted = |file: &str| match generated.get(file) {
            Some(text) => Ok(Some(text.clone().into_bytes())),
            None => read_file(file),
        };
        let folder = Folder { read_file: &read_mounted, has_files: &has_files, list: &list };

        project.replace_helpers(folder, before);
        project.replace_bound_folders(folder, before);
        let contents = |source: &str| host::contents(self.folder.as_deref(), source);
        let mut record = project.replace_host_folders(&contents, before);
        if before.is_none() {
            project.report_empty_secrets();
            project.report_unknown_hosts();
        }
        let databases = project.replace_databases(options, before, folder, lookups);
        project.fit_memory(self.stated.memory_mib, before);
        if before.is_none() {
            project.report_example_values();
        }

        let recorded_web = match before {
            Some(before) if !options.reset => before.stated.get(WEB_KEY),
            _ => None,
        };
        let web = options.web.as_ref().or(recorded_web);
        project.is_staff_only = self.is_staff_only(before);
        let implied_web = (web.is_none() && dockerfile.is_some()).then(|| project.web_of_dockerfile(&builds));
        project.route(name, web.or(implied_web.as_ref()).map(String::as_str), before);

        let closed_paths = project.closed_paths();
        record.extend(databases.record.clone());
        record.extend(project.locate_volumes(before));
        project.check_home(&home, before);
        if !home.is_empty() {
            record.insert(HOME_KEY.to_owned(), home);
        }
        if let Some(web) = web {
            record.insert(WEB_KEY.to_owned(), web.clone());
        }
        record.extend(dockerfile.map(|file| (DOCKERFILE_KEY.to_owned(), file.to_owned())));

        if project.services.is_empty() {
            let remedy = texts::list_application_containers_under_key();
            project.report.refuse(&project.place, texts::file_has_no_service_run(), remedy);
        }

        let mounts = project.services.values().flat_map(|service| service.spec.mounts.values());
        let mounted: BTreeSet<&str> =
            mounts.filter(|mount| mount.kind == PACKAGE).map(|mount| mount.source.as_str()).collect();
        let is_mounted = |name: &str| {
            mounted.iter().any(|source| path::is_within(name, source) || path::is_within(source, name))
        };
        let is_needed = |name: &str| is_mounted(name) || builds.iter().any(|build| build.needs(name));
        let warnings = self.package.select(self.folder.as_deref(), &is_needed)?;
        self.warnings.extend(warnings);
        for file in &self.local_files {
            self.package.omit_local(file);
        }

        for build in &builds {
            build.check_sources(&self.package, &mut project.report);
        }
        sources::pack(&mut self.package, &builds, &is_mounted)?;
        files::pack(&mut self.package, &generated, &mounted)?;

        project.check_mounted(&self.package);
        self.sources.append(&mut project.sources);
        self.composition = Some(Composition { databases, closed_paths, record, ..project.finish() });
        Ok(())
    }

    /// Reads a file of the Compose project. A local folder is read directly, so that ignore rules cannot hide
    /// a configuration file.
    pub(super) fn project_file(&self, name: &str) -> Result<Option<Vec<u8>>> {
        let unreadable = |error: io::Error| Error::unreadable(Path::new(name), &error);
        let file = match &self.folder {
            None => self.package.tree().file(name).cloned(),
            Some(folder) if !folder.join(name).is_file() => None,
            Some(folder) => {
                let real = folder.join(name).canonicalize().map_err(unreadable)?;
                if !real.starts_with(folder) {
                    return Err(Error::settings(texts::link_leaves_folder_replace_with(&format!(
                        "{name:?}"
                    ))));
                }
                Some(read::local_file(&real, &real.metadata().map_err(unreadable)?))
            }
        };

        file.map(|file| file.content.head(FILE_BYTES_MAX + 1).map_err(unreadable)).transpose()
    }

    /// The paths of the entries directly in a directory of the Compose project.
    fn files_in(&self, directory: &str) -> Vec<String> {
        let Some(folder) = &self.folder else {
            let names = self.package.tree().entries.keys().cloned();
            return names
                .filter(|name| name.rsplit_once('/').map_or("", |(parent, _)| parent) == directory)
                .collect();
        };

        let entries = folder.join(directory).read_dir().into_iter().flatten().flatten();
        entries.map(|entry| Path::new(directory).join(entry.file_name()).display().to_string()).collect()
    }

    /// Whether a directory has content. A database's directory is often unreadable for the user. Files such
    /// as `.gitkeep` do not count.
    fn has_files(&self, directory: &str) -> bool {
        let Some(folder) = &self.folder else {
            let mut names = self.package.tree().files().map(|(name, _)| name);
            return names
                .any(|name| path::is_within(name, directory) && !path::file_name(name).starts_with('.'));
        };

        match folder.join(directory).read_dir() {
            Ok(entries) => {
                entries.flatten().any(|entry| !entry.file_name().to_string_lossy().starts_with('.'))
            }
            Err(error) => error.kind() != io::ErrorKind::NotFound,
        }
    }
}

impl Project {
    fn check_mounted(&mut self, package: &Package) {
        let tree = package.tree();
        for service in self.services.values() {
            let mounts = service.spec.mounts.iter();
            for (target, mount) in
                mounts.filter(|(_, mount)| mount.kind == PACKAGE && !mount.source.is_empty())
            {
                let place = &service.place;
                let source = &mount.source;
                let is_missing = !tree.entries.contains_key(source);
                let is_needed =
                    mount.read_only || !path::extension(source).is_empty() || host::expects_files(target);
                let missing = texts::not_among_pushed_files_starts(&source);
                if tree.resolve(source).as_ref() != Ok(source) {
                    self.report.refuse(
                        place,
                        texts::leads_through_symbolic_link(&source),
                        texts::mount_link_target(),
                    );
                } else if is_missing && is_needed {
                    self.report.risk(
                        Risk::MissingFiles,
                        place,
                        missing,
                        texts::if_vendor_supplies_put_beside(),
                    );
                } else if is_missing {
                    self.report.note(place, missing);
                }
            }
        }

        for file in self.sources.iter().filter(|source| tree.file(source).is_some()) {
            let message = texts::mounted_so_stored_in_package(&file);
            self.report.warn(&self.place, message, texts::if_has_secrets_no_service());
        }
    }

    fn finish(mut self) -> Composition {
        let mut composition = Composition::default();
        for (name, service) in self.services {
            let mut spec = service.spec;
            if let Some(image) = &mut spec.image {
                *image = without_needless_tag(image);
                let runs = texts::runs_image(image);
                let message = match spec.http_port {
                    Some(port) => scp_model::texts::list(&runs, &texts::port_gets_route(&port)),
                    None => runs,
                };
                self.report.note(&service.place, message);
            }

            composition
                .env
                .extend(service.env.into_iter().map(|(key, value)| (format!("{name}/{key}"), value)));
            let concealed = spec.conceal_arguments(&name);
            composition.env.extend(concealed);
            composition.services.insert(name, spec);
        }

        composition.findings = self.report.findings;
        composition.findings.sort_by_key(|finding| (finding.file.clone(), finding.line));
        composition
    }
}
