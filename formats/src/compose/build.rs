//! The key `build`, and the project of a Dockerfile that has no Compose file.
//!
//! A built service gets [a reserved image name](scp_model::app::dockerfile), and the package gets the image's recipe and context.

use std::collections::{BTreeMap, BTreeSet};

use scp_client::v1::{self, AppService, ComposeOptions};
use scp_model::{
    Text,
    app::{
        PORT,
        dockerfile::{CONTEXT_DIR, IMAGE_PREFIX, PORT_OF_IMAGE_VARIABLE, RECIPE_FILE, SOURCES_DIR},
        service::WEB,
    },
};

use super::{
    Map, Node, Place, Project, ReadFile, Reader, Report, Service, keys, ports::NOT_HTTP, scalars, yaml::Value,
};
use crate::{
    Error, Package, Result,
    advisor::{Risk, Severity},
    config,
    dockerfile::{Ignored, Recipe},
    path, texts,
    tree::Entry,
};

const IGNORE_FILE: &str = ".dockerignore";

/// A service's key `build`, before it is known whether the service is built or pulled.
pub(super) struct Declared {
    node: Node,
    pull_policy: Option<String>,
}

impl Declared {
    /// The context's path, if it is in the project's folder.
    pub(super) fn context(&self) -> Option<String> {
        locate(self.node.text_of("context").unwrap_or_default(), None).map(|(context, _)| context)
    }
}

/// An image that the city builds.
pub(super) struct Build {
    /// The first service that runs it.
    name: String,
    /// The context's path in the project's folder.
    context: String,
    recipe: Recipe,
    ignored: Ignored,
    /// The paths in the context that the Dockerfile reads.
    paths: BTreeSet<String>,
    ports: Vec<u16>,
}

/// An image's name as skopeo takes it, or `None` if it is not valid.
pub(crate) fn full_reference(text: &str) -> Option<String> {
    Some(scalars::without_needless_tag(&scalars::image(text)?))
}

impl Reader<'_> {
    /// Takes `build` from a service's keys. An argument without a value gets that of the project's variable.
    pub(super) fn declared_build(&mut self, keys: &mut Map) -> Option<Declared> {
        let mut node = keys.remove("build").filter(|node| !matches!(node.value, Value::Null))?;
        if let Some(arguments) = node.get_mut("args").and_then(Node::mapping) {
            for (name, argument) in arguments {
                if matches!(argument.value, Value::Null)
                    && let Some(value) = self.inherited(name, &argument.place)
                {
                    argument.value = Value::Text(value);
                }
            }
        }
        Some(Declared { node, pull_policy: self.report.text(keys.remove("pull_policy")) })
    }
}

impl Project {
    /// One service that is built from `file`. The variables of the options are its arguments.
    pub(super) fn of_dockerfile(file: &str, options: &ComposeOptions) -> Self {
        let place = Place { file: file.into(), line: 1, key: "".into() };
        let node = |value: Value| Node::new(place.clone(), value);
        let arguments =
            options.variables.iter().map(|(name, value)| (name.clone(), node(Value::Text(value.clone()))));
        let keys = Map::from([
            ("dockerfile".to_owned(), node(Value::Text(file.to_owned()))),
            ("args".to_owned(), node(Value::Map(arguments.collect()))),
        ]);

        let service = Service {
            spec: AppService { restart: Some("always".to_owned()), ..AppService::default() },
            build: Some(Declared { node: node(Value::Map(keys)), pull_policy: None }),
            networks: BTreeSet::from(["default".to_owned()]),
            place: place.clone(),
            ..Service::default()
        };
        Self { services: BTreeMap::from([(WEB.to_owned(), service)]), place, ..Self::default() }
    }

    pub(super) fn declares_builds(&self) -> bool {
        self.services.values().any(|service| service.build.is_some())
    }

    /// The key `build` of each service that has no image to pull instead.
    fn required_builds(&self) -> Vec<&Node> {
        let required = self.services.values().filter_map(|service| {
            let build = service.build.as_ref()?;
            (service.spec.image.is_none() || build.pull_policy.as_deref() == Some("build"))
                .then_some(&build.node)
        });
        required.collect()
    }

    /// Whether a required build has its context or its Dockerfile outside the project's folder.
    pub(super) fn builds_outside(&self) -> bool {
        self.required_builds().into_iter().any(|build| {
            locate(build.text_of("context").unwrap_or_default(), build.text_of("dockerfile")).is_none()
        })
    }

    pub(super) fn has_dockerfiles(&self, read_file: ReadFile<'_>) -> bool {
        self.required_builds().into_iter().all(|build| matches!(has_dockerfile(build, read_file), Ok(true)))
    }

    /// The required builds' Dockerfiles, and the sources that they name. Returns `None` if a build is refused.
    pub(super) fn build_inputs(&self, read_file: ReadFile<'_>) -> Option<Vec<String>> {
        let mut inputs = Vec::new();
        for node in self.required_builds() {
            let build = Build::read("", node.clone(), read_file, &mut Report::default()).ok().flatten()?;
            let named = build.paths.iter().filter(|read| !read.is_empty());
            inputs.extend(named.map(|read| path::join(&build.context, read)));
            if node.text_of("dockerfile_inline").is_none() {
                inputs.push(build.recipe.file.clone());
            }
        }
        Some(inputs)
    }

    /// Decides which services are built, gives them their images' names, and reports the faults of their Dockerfiles.
    pub(super) fn plan_builds(
        &mut self,
        read_file: ReadFile<'_>,
        before: Option<&v1::App>,
    ) -> Result<Vec<Build>> {
        let mut builds: Vec<Build> = Vec::new();
        let mut renamed = BTreeMap::new();
        for (name, service) in &mut self.services {
            let Some(Declared { node, pull_policy }) = service.build.take() else { continue };
            let place = node.place.clone();

            // Beside `image`, the key is often only for the vendor's developers.
            let earlier = before.and_then(|before| before.program.services.get(name)?.image.as_ref());
            let is_pulled = match pull_policy.as_deref() {
                _ if service.spec.image.is_none() => false,
                Some("build") => false,
                Some("always") => true,
                _ if earlier.is_some_and(|image| !image.starts_with(IMAGE_PREFIX)) => true,
                _ => !has_dockerfile(&node, read_file)?,
            };
            if is_pulled {
                self.report.warn(
                    &place,
                    texts::ignored_service_image_pulled(),
                    texts::build_with_pull_policy(),
                );
                continue;
            }

            // Docker pulls such an image before it tries to build it. A name without an owner is hardly a published one.
            let is_published = service
                .spec
                .image
                .as_ref()
                .is_some_and(|image| !image.starts_with("library/") && !image.starts_with("localhost/"));
            if is_published
                && earlier.is_none()
                && pull_policy.is_none()
                && let Some(fault) = first_fault(name, &node, read_file)?
            {
                let message = texts::image_pulled_because_build_refused(&fault);
                self.report.risk(Risk::UnbuiltImage, &place, message, texts::build_with_pull_policy());
                continue;
            }

            let Some(build) = Build::read(name, node, read_file, &mut self.report)? else { continue };
            self.report.note(&place, texts::image_built_from(&build.recipe.file));
            let same =
                builds.iter().find(|other| other.context == build.context && other.recipe == build.recipe);
            let image = format!("{IMAGE_PREFIX}{}", same.unwrap_or(&build).name);
            if same.is_none() {
                builds.push(build);
            }
            if let Some(stated) = service.spec.image.replace(image.clone()) {
                renamed.insert(stated, image);
            }
        }

        // A worker often names the image that another service builds.
        for image in self.services.values_mut().filter_map(|service| service.spec.image.as_mut()) {
            if let Some(built) = renamed.get(&*image) {
                image.clone_from(built);
            }
        }
        Ok(builds)
    }

    /// The value of `--web` that a Dockerfile without a Compose file implies.
    pub(super) fn web_of_dockerfile(&mut self, builds: &[Build]) -> String {
        // The ports of a refused Dockerfile are not known.
        let Some(build) = builds.first() else { return "none".to_owned() };

        let exposed = build.ports.as_slice();
        if exposed.is_empty()
            && let Some(service) = self.services.get_mut(WEB)
        {
            service.env.insert(PORT_OF_IMAGE_VARIABLE.to_owned(), "true".to_owned());
            self.report.note(&self.place, texts::dockerfile_exposes_no_port(&PORT));
            return format!("{WEB}:{PORT}");
        }

        let usual = [80, PORT].into_iter().find(|port| exposed.contains(port));
        let lowest = exposed.iter().copied().filter(|port| *port != 0 && !NOT_HTTP.contains(port)).min();
        let Some(port) = usual.or(lowest) else {
            let remedy = texts::name_service_http_port_with();
            self.report.risk(Risk::NoRoute, &self.place, texts::no_http_port_published_so(), remedy);
            return "none".to_owned();
        };
        format!("{WEB}:{port}")
    }
}

/// The paths of a build's context and Dockerfile, or `None` unless both are in the project's folder.
fn locate(context: &str, dockerfile: Option<&str>) -> Option<(String, String)> {
    let dockerfile = dockerfile.unwrap_or("Dockerfile");
    if context.contains("://")
        || context.starts_with("git@")
        || context.starts_with('~')
        || dockerfile.starts_with('/')
    {
        return None;
    }
    let context = path::normalise(context).ok()?;
    let dockerfile = path::normalise(&path::join(&context, dockerfile)).ok()?;
    Some((context, dockerfile))
}

fn has_dockerfile(build: &Node, read_file: ReadFile<'_>) -> Result<bool> {
    match locate(build.text_of("context").unwrap_or_default(), build.text_of("dockerfile")) {
        Some((_, file)) => Ok(build.text_of("dockerfile_inline").is_some() || read_file(&file)?.is_some()),
        None => Ok(false),
    }
}

/// The first reason why the city cannot build an image, with its file and line.
fn first_fault(name: &str, build: &Node, read_file: ReadFile<'_>) -> Result<Option<Text>> {
    let mut report = Report::default();
    Build::read(name, build.clone(), read_file, &mut report)?;
    let fault = report.findings.iter().find(|finding| finding.severity == Severity::Blocker);
    Ok(fault.map(|fault| scp_model::texts::explanation(&fault.place(), &fault.message)))
}

fn read_text(read_file: ReadFile<'_>, name: &str) -> Result<Option<String>> {
    read_file(name)?.map(|bytes| config::decode(name, &bytes)).transpose()
}

/// Reads the rules that are named after the Dockerfile, or else those of the context.
fn read_ignored(read_file: ReadFile<'_>, context: &str, dockerfile: &str) -> Result<Ignored> {
    for name in [format!("{dockerfile}{IGNORE_FILE}"), path::join(context, IGNORE_FILE)] {
        if let Some(text) = read_text(read_file, &name)? {
            let invalid = |line: usize| {
                let pattern = text.lines().nth(line - 1).unwrap_or_default();
                config::at_line(&name, line, texts::dockerfile_invalid_pattern(&pattern.escape_debug()))
            };
            return Ignored::parse(&text).map_err(invalid);
        }
    }
    Ok(Ignored::default())
}

impl Build {
    /// Returns `None` if the build is refused.
    fn read(name: &str, node: Node, read_file: ReadFile<'_>, report: &mut Report) -> Result<Option<Self>> {
        let place = node.place.clone();
        let mut keys = report.map(Some(node));
        let context = report.text(keys.remove("context")).unwrap_or_default();
        let dockerfile = report.text(keys.remove("dockerfile"));
        let inline = report.text(keys.remove("dockerfile_inline"));

        let mut recipe = Recipe {
            target: report.text(keys.remove("target")),
            pulls_bases: report.flag(keys.remove("pull")).unwrap_or_default(),
            ignores_cache: report.flag(keys.remove("no_cache")).unwrap_or_default(),
            ..Recipe::default()
        };
        for (argument, node) in report.map(keys.remove("args")) {
            if !matches!(node.value, Value::Null) {
                recipe.arguments.insert(argument, report.text(Some(node)).unwrap_or_default());
            }
        }
        report.remaining(keys, keys::BUILD);

        let Some((context, file)) = locate(&context, dockerfile.as_deref()) else {
            let outside = format!("{:?}", path::join(&context, dockerfile.as_deref().unwrap_or_default()));
            let remedy = if context.starts_with("..") {
                texts::include_from_folder_with_sources()
            } else {
                texts::put_file_beside_compose_file()
            };
            report.refuse(&place, texts::outside_compose_file_folder(&outside), remedy);
            return Ok(None);
        };
        let ignored = read_ignored(read_file, &context, &file)?;

        if let Some(text) = inline {
            recipe.file = "dockerfile_inline".to_owned();
            recipe.text = text;
        } else if let Some(text) = read_text(read_file, &file)? {
            recipe.file = file;
            recipe.text = text;
        } else {
            report.refuse(
                &place,
                texts::dockerfile_missing(&format!("{file:?}")),
                texts::push_folder_with_sources(),
            );
            return Ok(None);
        }

        let at = |line: usize| Place { file: recipe.file.as_str().into(), line, key: "".into() };
        let plan = match recipe.plan() {
            Ok(plan) => plan,
            Err(faults) => {
                for fault in faults {
                    report.refuse(&at(fault.line), fault.message, texts::change_line_or_build_elsewhere());
                }
                return Ok(None);
            }
        };
        for line in plan.cache_mounts {
            report.note(&at(line), texts::dockerfile_cache_mount_stays());
        }

        let name = name.to_owned();
        Ok(Some(Self { name, context, recipe, ignored, paths: plan.context_paths, ports: plan.ports }))
    }

    pub(super) fn ignore_cache(&mut self) {
        self.recipe.ignores_cache = true;
    }

    /// The path in the context of one of the project's files, if the Dockerfile reads it or something below it.
    fn source<'a>(&self, name: &'a str) -> Option<&'a str> {
        let inside = match self.context.as_str() {
            "" => name,
            context => name.strip_prefix(context)?.strip_prefix('/')?,
        };
        let is_read =
            self.paths.iter().any(|read| path::is_within(inside, read) || path::is_within(read, inside));
        is_read.then_some(inside)
    }

    /// Whether an entry of the project's folder has to be read to find the context's files.
    pub(super) fn needs(&self, name: &str) -> bool {
        let may_be_used =
            |inside: &str| !self.ignored.excludes(inside) || self.ignored.has_exception_in(inside);
        path::is_within(&self.context, name) || self.source(name).is_some_and(may_be_used)
    }

    /// Warns of the paths that the Dockerfile reads and `project` lacks.
    pub(super) fn check_sources(&self, project: &Package, report: &mut Report) {
        let tree = project.tree();
        let place = Place { file: self.recipe.file.as_str().into(), line: 1, key: "".into() };
        for read in self.paths.iter().filter(|read| !read.is_empty()) {
            let name = path::join(&self.context, read);
            let is_behind_link = tree.resolve(&name).as_ref() != Ok(&name);
            if !tree.entries.contains_key(&name) && !is_behind_link {
                let remedy = texts::dockerfile_source_add_or_unignore();
                report.risk(Risk::MissingFiles, &place, texts::dockerfile_source_missing(&name), remedy);
            }
        }
    }

    /// The entries that a package needs for this image. `project` has the files that [`Self::needs`] accepts.
    pub(super) fn entries(&self, project: &Package) -> Result<Vec<(String, Entry)>> {
        let directory = format!("{SOURCES_DIR}/{}", self.name);
        let recipe = serde_json::to_vec(&self.recipe).map_err(|error| Error::settings(error.to_string()))?;
        let mut entries = vec![
            (format!("{directory}/{RECIPE_FILE}"), project.generated_file(&recipe)?),
            (format!("{directory}/{CONTEXT_DIR}"), Entry::Directory),
        ];

        for (name, entry) in &project.tree().entries {
            if let Some(inside) = self.source(name)
                && !self.ignored.excludes(inside)
            {
                entries.push((format!("{directory}/{CONTEXT_DIR}/{inside}"), entry.clone()));
            }
        }
        Ok(entries)
    }
}
