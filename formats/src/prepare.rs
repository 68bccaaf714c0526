//! Everything that a push does before it contacts a server.

use std::{
    collections::BTreeMap,
    fs::File,
    io::Write,
    path::{Path, PathBuf},
    sync::Arc,
};

use scp_client::v1;
use scp_model::{
    Name,
    app::{Program, Runtime},
};

use crate::{
    BadLinks, Detection, Error, Finding, Kind, Limits, Manifest, ManifestQuery, Package, Parsed, Result,
    Settings, Topic, Workspace,
    compose::{Composition, is_project_file},
    config, detect,
    package::PROCFILE,
    parse_manifest, parse_procfile, parse_toml, path,
};

const TOML: [&str; 1] = ["scp.toml"];
const MANIFESTS: [&str; 2] = ["manifest.yml", "manifest.yaml"];

#[derive(Debug, Clone, Default)]
pub struct Request {
    /// Path of the package. Defaults to the manifest's `path`, or the working directory.
    pub path: Option<PathBuf>,
    /// An `scp.toml` to use instead of the one beside or in the package.
    pub config: Option<PathBuf>,
    /// A `manifest.yml` to use instead of the one beside or in the package.
    pub manifest: Option<PathBuf>,
    /// Values of the manifest's `((name))` or a Compose file's `${name}`. They win over `vars_files`, of which the last wins.
    pub vars: BTreeMap<String, String>,
    pub vars_files: Vec<PathBuf>,
    pub flags: Settings,
    /// The dump that the push imports. It is left out of the package.
    pub dump: Option<PathBuf>,
    /// Settings from earlier pushes to discard (`--reset`). [`crate::push::RESETTABLE`] lists the valid names.
    pub reset: Vec<String>,
    pub bad_links: BadLinks,
}

impl Request {
    fn open(&self, path: &Path) -> Result<Package> {
        Package::open_local(path, Limits::default(), self.bad_links)
    }
}

/// An archive that a client has uploaded.
#[derive(Debug, Clone)]
pub struct Upload {
    pub file: Arc<File>,
    /// The sender's name for the upload. It is never used as a path.
    pub name: String,
}

/// A package with the settings that the user has stated, before the remaining settings are detected.
/// Detection is a separate step because the caller first needs the stated name to look up the existing
/// application, whose runtime and command may resolve what the package leaves open.
#[derive(Debug, Clone)]
pub struct Prepared {
    /// The package with the overlays applied.
    pub package: Package,
    /// The stated settings. Flags override `scp.toml`, which overrides `manifest.yml`, which overrides
    /// `Procfile`.
    pub stated: Settings,
    /// The name to use if none is stated, derived from the package's file or directory.
    pub default_name: Option<Name>,
    /// The configuration files that were used.
    pub sources: Vec<String>,
    /// Warnings about the package and its configuration files. Detection has its own.
    pub warnings: Vec<String>,
    /// Maps each setting to the configuration file that states it, or to an empty string for a command-line flag. The
    /// city records this for later pushes. Settings from a `Procfile` count as detected, not as stated.
    pub(crate) origins: BTreeMap<String, String>,
    /// The configuration files that were read, under the names used in `origins`.
    pub(crate) origin_files: Vec<String>,
    pub(crate) reset: Vec<String>,
    /// The canonical path of a local package's directory, or of a Compose file's.
    pub(crate) folder: Option<PathBuf>,
    /// Local configuration files and the dump, which are never deployed.
    pub(crate) local_files: Vec<PathBuf>,
    pub(crate) vars: BTreeMap<String, String>,
    /// The package's Compose project, set by [`Self::with_compose`].
    pub(crate) composition: Option<Composition>,
}

impl Prepared {
    /// Detects the settings that the user has not stated. `earlier` has the settings from earlier pushes,
    /// which `stated` overrides. Findings about a setting that either of them sets are dropped.
    pub fn detect(&self, earlier: &Settings) -> Result<Detection> {
        let stated = self.stated.clone().over(earlier.clone());
        let mut detection = detect(&self.package, &stated)?;
        let program = detection.program(&stated);
        detection.findings.retain(|finding| !is_overridden(finding.topic, &stated));

        if let Some(shared) = &stated.shared.as_ref().filter(|shared| !shared.is_empty()) {
            for found in detection.settings.shared.iter().flatten() {
                let overlaps =
                    |path: &str| path::is_within(&found.path, path) || path::is_within(path, &found.path);
                if !shared.iter().any(|directory| overlaps(&directory.path)) {
                    let reason = "it is probably written to, but is not among the stated shared directories";
                    detection.findings.push(Finding::new(
                        Topic::Warning,
                        &format!("{}/", found.path),
                        reason,
                    ));
                }
            }
        }

        self.check(&program)?;
        Ok(detection)
    }

    /// Whether only staff will reach the application after this push.
    pub(crate) fn is_staff_only(&self, before: Option<&v1::App>) -> bool {
        let change = self.stated.staff_only.clone().unwrap_or_default();
        change.restricts_after(before.and_then(|app| app.staff_only.as_ref()))
    }

    /// Writes the normalised tar.zst, with the overlays.
    pub fn write(&self, writer: impl Write) -> Result<()> {
        self.package.write(&[], writer)
    }

    fn check(&self, program: &Program) -> Result<()> {
        let root = &program.document_root;
        let is_served = matches!(program.runtime, Runtime::Php | Runtime::Static);
        if is_served && program.build_command.is_none() && !self.package.has_directory(root) {
            let hint = match self.package.top_folder() {
                "" => "Correct it, or use \".\" for the whole package".to_owned(),
                top => format!("Paths start below the top folder {top}/; use \".\" for that folder itself"),
            };
            return Err(Error::settings(format!(
                "the document root {root:?} is not a directory of the package. {hint}"
            )));
        }

        Ok(())
    }
}

fn is_overridden(topic: Topic, stated: &Settings) -> bool {
    match topic {
        Topic::Runtime => stated.runtime.is_some(),
        Topic::DocumentRoot => stated.document_root.is_some(),
        Topic::Command => stated.command.is_some(),
        Topic::Build => stated.build.is_some(),
        Topic::Release => stated.release.is_some(),
        Topic::Shared => stated.shared.is_some(),
        Topic::InnerTls => stated.inner_tls.is_some(),
        Topic::Prefix => stated.prefix.is_some(),
        Topic::Dependencies | Topic::Static | Topic::Private | Topic::Warning | Topic::DisposableWarning => {
            false
        }
    }
}

/// Opens the package and reads its configuration.
pub fn prepare(request: &Request) -> Result<Prepared> {
    let mut flags = request.flags.clone().validated()?;
    let start = request.path.clone().unwrap_or_else(|| ".".into());
    start.metadata().map_err(|error| Error::unreadable(&start, &error))?;
    flags.compose.reset |= request.reset.iter().any(|reset| reset == "compose");

    let real = |path: &Path| path.canonicalize().map_err(|error| Error::unreadable(path, &error));
    if start.is_file() && is_project_file(&start.to_string_lossy()) {
        // Start with an empty package. The files that the Compose services mount are read from the folder
        // later, once the mounts are known.
        flags.compose.file = start.file_name().map(|name| name.to_string_lossy().into_owned());
        let empty = Package::empty(Workspace::default(), request.bad_links);
        let prepared = configure(request, flags, Some(&start), Some(empty))?;
        let folder = real(&start.with_file_name("."))?;
        return Ok(Prepared { default_name: default_name(&folder), folder: Some(folder), ..prepared });
    }

    // A directory is opened last, since its manifest may point to a small part of it.
    let archive = if start.is_dir() { None } else { Some(request.open(&start)?) };
    let prepared = configure(request, flags, Some(&start), archive)?;
    let folder = real(&start.join(prepared.package.top_folder())).ok().filter(|path| path.is_dir());
    Ok(Prepared { default_name: default_name(&start), folder, ..prepared })
}

/// Opens an uploaded package and reads its configuration. It reads no file of this computer, whatever the
/// archive's configuration names.
pub fn prepare_upload(upload: &Upload, flags: Settings, workspace: Workspace) -> Result<Prepared> {
    let mut flags = flags.validated()?;
    let archive = Package::open_upload(upload, workspace)?;
    if is_project_file(&upload.name) {
        flags.compose.file = Some(upload.name.clone());
        return configure(&Request::default(), flags, None, Some(archive));
    }

    let prepared = configure(&Request::default(), flags, None, Some(archive))?;
    Ok(Prepared { default_name: archive_name(&upload.name), ..prepared })
}

/// Reads and merges the package's configuration. `start` is the package's local path.
fn configure(
    request: &Request,
    flags: Settings,
    start: Option<&Path>,
    archive: Option<Package>,
) -> Result<Prepared> {
    let toml = Source::find(request.config.as_deref(), &TOML, start, archive.as_ref())?;
    let manifest_file = Source::find(request.manifest.as_deref(), &MANIFESTS, start, archive.as_ref())?;
    let mut from_toml = toml.as_ref().map(|file| parse_toml(&file.name, &file.text)).transpose()?;
    let name = flags.name.as_ref().or(from_toml.as_ref().and_then(|parsed| parsed.settings.name.as_ref()));
    let query = ManifestQuery { name: name.map(Name::to_string), vars: vars(request)? };
    let manifest = manifest_file.as_ref().map(|file| parse_manifest(&file.name, &file.text, &query));
    let mut manifest = manifest.transpose()?.unwrap_or_default();

    let mut package = open_package(request, start, archive, manifest_file.as_ref(), &mut manifest)?;

    // If no `scp.toml` was found so far, the opened package may have one.
    let toml = if toml.is_some() { toml } else { Source::packaged(&package, &TOML)? };
    if from_toml.is_none()
        && let Some(file) = &toml
    {
        from_toml = Some(parse_toml(&file.name, &file.text)?);
    }
    let mut from_toml = from_toml.unwrap_or_default();
    if let Some(file) = &toml {
        file.locate_overlays(&mut from_toml.settings, &mut package)?;
    }

    let procfile = Source::packaged(&package, &[PROCFILE])?;
    let from_procfile =
        procfile.as_ref().map(|file| parse_procfile(&file.text)).transpose()?.unwrap_or_default();

    let toml_origin = toml.as_ref().map(|file| file.origin(request.config.as_ref().map(|_| "--config ")));
    let manifest_origin =
        manifest_file.as_ref().map(|file| file.origin(request.manifest.as_ref().map(|_| "--manifest ")));
    let origins = origins([
        (&flags, None),
        (&from_toml.settings, toml_origin.as_ref()),
        (&manifest.settings, manifest_origin.as_ref()),
    ]);

    let files: Vec<Source> = [toml, manifest_file, procfile].into_iter().flatten().collect();
    let local_files = files.iter().filter_map(|file| file.local.as_ref()).chain(&request.vars_files);
    for local in local_files.clone() {
        package.omit_local(local);
    }

    let mut warnings = package.warnings().to_vec();
    if let Some(dump) = &request.dump {
        let warning = |name| format!("{name} is the imported dump, and is left out of the package");
        warnings.extend(package.omit_copies(dump)?.into_iter().map(warning));
    }
    warnings.extend(files.iter().filter_map(|file| file.shadow_warning(start?, &package)));

    let from_manifest = Parsed { settings: manifest.settings, warnings: manifest.warnings };
    let mut stated = flags;
    for parsed in [from_toml, from_manifest, from_procfile] {
        stated = stated.over(parsed.settings);
        warnings.extend(parsed.warnings);
    }
    warnings.extend(renamed_archive_warning(package.kind(), &stated));

    let overlays = if start.is_some() { stated.overlay_files() } else { Vec::new() };
    Ok(Prepared {
        package: package.with_overlays(&overlays)?,
        stated,
        default_name: None,
        sources: files.iter().map(|file| file.name.clone()).collect(),
        warnings,
        origins,
        origin_files: toml_origin.into_iter().chain(manifest_origin).collect(),
        reset: request.reset.clone(),
        folder: None,
        local_files: local_files.chain(&request.dump).cloned().collect(),
        vars: query.vars,
        composition: None,
    })
}

/// The package, or the part of it that the manifest's `path` names.
fn open_package(
    request: &Request,
    start: Option<&Path>,
    mut archive: Option<Package>,
    manifest_file: Option<&Source>,
    manifest: &mut Manifest,
) -> Result<Package> {
    let mut location = start.map(Path::to_owned).unwrap_or_default();
    if let Some(file) = manifest_file
        && let Some(path) = &manifest.path
    {
        match (&file.local, &mut archive) {
            (Some(local), None) if request.manifest.is_none() || request.path.is_none() => {
                location = manifest_target(request, local, path)?;
            }
            (None, Some(package)) => manifest.warnings.extend(narrow(package, &file.name, path)?),
            // The caller gave the package's path explicitly, so ignore the manifest's `path`.
            _ => {}
        }
    }

    match archive {
        Some(package) => Ok(package),
        None => request.open(&location),
    }
}

/// Maps each setting to the file that stated it. `sources` are ordered highest first.
fn origins(sources: [(&Settings, Option<&String>); 3]) -> BTreeMap<String, String> {
    let mut origins = BTreeMap::new();
    for (settings, file) in sources {
        settings.clone().retain_recorded(|key| {
            origins.entry(key.to_owned()).or_insert_with(|| file.cloned().unwrap_or_default());
            true
        });
    }
    origins
}

/// A configuration file.
struct Source {
    name: String,
    text: String,
    /// The file's local path; `None` if it came with the package's files.
    local: Option<PathBuf>,
}

impl Source {
    /// Finds a configuration file: the one that the caller named, or else one in the package's directory,
    /// beside its archive, or inside its archive.
    fn find(
        named: Option<&Path>,
        names: &[&str],
        start: Option<&Path>,
        archive: Option<&Package>,
    ) -> Result<Option<Self>> {
        let directory =
            start.map(|path| if archive.is_some() { path.parent().unwrap_or(path) } else { path });
        let nearby = names.iter().filter_map(|name| Some(directory?.join(name))).find(|path| path.is_file());
        match (named.map(Path::to_owned).or(nearby), archive) {
            (Some(path), _) => {
                let name = path.strip_prefix(".").unwrap_or(&path).display().to_string();
                Ok(Some(Self { name, text: config::read_text(&path)?, local: Some(path) }))
            }
            (None, Some(package)) => Self::packaged(package, names),
            (None, None) => Ok(None),
        }
    }

    fn packaged(package: &Package, names: &[&str]) -> Result<Option<Self>> {
        let Some((name, file)) = names.iter().find_map(|name| Some((*name, package.config_file(name)?)))
        else {
            return Ok(None);
        };
        let bytes = file.content.head(config::FILE_BYTES_MAX + 1);
        let bytes = bytes.map_err(|error| Error::unreadable(Path::new(name), &error))?;
        Ok(Some(Self { name: name.to_owned(), text: config::decode(name, &bytes)?, local: None }))
    }

    /// The name under which the city records this file as the source of a setting. It omits the directory, so
    /// it does not depend on where the push is run.
    fn origin(&self, flag: Option<&str>) -> String {
        format!("{}{}", flag.unwrap_or_default(), path::file_name(&self.name))
    }

    /// Warns if a configuration file next to an archive overrides the one inside it, because the outer file
    /// may belong to another application.
    fn shadow_warning(&self, start: &Path, package: &Package) -> Option<String> {
        let name = self.local.as_ref()?.file_name()?.to_str()?;
        (!start.is_dir() && package.config_file(name).is_some())
            .then(|| format!("{} is used instead of the {name} in the archive", self.name))
    }

    /// Resolves the source paths of overlays (files added to the package). A local `scp.toml` refers to files
    /// in or below its directory, and an `scp.toml` in an archive refers to files of that archive.
    fn locate_overlays(&self, settings: &mut Settings, package: &mut Package) -> Result<()> {
        for (path, source) in std::mem::take(&mut settings.overlays) {
            match &self.local {
                Some(local) => _ = settings.overlays.insert(path, near(local, &source, "the overlay")?),
                None => package.copy_within(&source.to_string_lossy(), &path)?,
            }
        }
        Ok(())
    }
}

/// A path that a configuration file names. With links followed, it must be in that file's directory or below.
fn near(file: &Path, relative: &Path, subject: &str) -> Result<PathBuf> {
    let real = |path: &Path| {
        let fault =
            |error| format!("{}: cannot read {subject} {}: {error}", file.display(), relative.display());
        path.canonicalize().map_err(|error| Error::settings(fault(error)))
    };

    let directory = real(&file.with_file_name("."))?;
    let target = real(&directory.join(relative))?;
    if !target.starts_with(&directory) {
        return Err(Error::settings(format!(
            "{}: {subject} {} is outside {}. Name it on the command line instead",
            file.display(),
            relative.display(),
            directory.display()
        )));
    }

    Ok(target)
}

/// Resolves a manifest's `path`. Only a manifest that the caller named may point outside its directory.
fn manifest_target(request: &Request, manifest: &Path, path: &str) -> Result<PathBuf> {
    match request.manifest {
        Some(_) => Ok(manifest.with_file_name(".").join(path)),
        None => near(manifest, Path::new(path), "the path"),
    }
}

/// Follows the `path` of a manifest in an archive. Returns a warning if nothing is there.
fn narrow(package: &mut Package, file: &str, path: &str) -> Result<Option<String>> {
    let inside =
        path::normalise(path).map_err(|fault| Error::settings(format!("{file}: path: {path:?} {fault}")))?;
    let is_found = inside.is_empty() || package.kind() != Kind::Files || package.narrow(&inside)?;
    if is_found {
        return Ok(None);
    }
    Ok(Some(format!("{file}: path: {path:?} is not in the archive, so the whole archive is used")))
}

fn vars(request: &Request) -> Result<BTreeMap<String, String>> {
    let mut vars = BTreeMap::new();
    for file in &request.vars_files {
        vars.extend(config::parse_vars(&file.display().to_string(), &config::read_text(file)?)?);
    }
    vars.extend(request.vars.clone());
    Ok(vars)
}

fn renamed_archive_warning(kind: Kind, stated: &Settings) -> Option<String> {
    let name = match kind {
        Kind::War => "app.war",
        Kind::Jar => "app.jar",
        Kind::Files | Kind::Oci => return None,
    };

    let command = stated.command.as_ref().filter(|command| !command.is_empty())?;
    (!command.contains(name))
        .then(|| format!("the package is deployed as {name}, which the command does not name"))
}

fn default_name(start: &Path) -> Option<Name> {
    if !start.is_dir() {
        return archive_name(&start.file_name()?.to_string_lossy());
    }
    name_of(&start.canonicalize().ok()?.file_name()?.to_string_lossy(), |_| false)
}

/// Derives an application's name from an archive's. `Market_2.1.tar.gz` gives `market`, so the next version
/// is a release of the same application.
pub(crate) fn archive_name(file: &str) -> Option<Name> {
    name_of(file.split('.').next()?, |word| {
        word.trim_start_matches('v').bytes().all(|byte| byte.is_ascii_digit())
    })
}

/// The words of a text up to a version, joined by hyphens.
fn name_of(text: &str, is_version: impl Fn(&str) -> bool) -> Option<Name> {
    let text = text.to_lowercase();
    if !text.is_ascii() {
        return None;
    }

    let mut words = text.split(|c: char| !c.is_ascii_alphanumeric()).filter(|word| !word.is_empty());
    let first = words.next()?;
    let rest = words.take_while(|word| !is_version(word));
    Name::new([first].into_iter().chain(rest).collect::<Vec<_>>().join("-")).ok()
}
