//! `include` and `extends`: the references from a Compose file to other files and services.
//!
//! ```text
//!   a file ─▶ variables ─▶ paths ─▶ include ─▶ extends ─▶ merged with the other files
//! ```
//! As in Docker Compose, a file's references are resolved before an override file is merged. Its relative paths are
//! rewritten to start at the project's folder, so later steps need not know where a key came from.
//!
//! A reference that cannot be followed is a finding. A file that is not YAML, or too much text, ends the reading.

use std::collections::{BTreeMap, btree_map::Entry};

use super::{
    Map, Node, Place, Reader, Variables, keys,
    report::items,
    yaml::{self, Value},
};
use crate::{Error, Result, path, texts};

/// Maximum length of a chain of `include` or of `extends`, which are followed by recursion.
const DEPTH_MAX: usize = 16;
/// Maximum number of times that a referenced file is read. Files that each include the next twice would take forever.
const READS_MAX: usize = 100;
/// The top-level keys whose entries an included project contributes.
const RESOURCES: [&str; 5] = ["services", "volumes", "networks", "secrets", "configs"];

/// A service that `extends` names.
#[derive(Clone, PartialEq)]
struct Base {
    /// `None` for the file whose services are being resolved.
    file: Option<String>,
    service: String,
}

/// The services that can be extended, as they are written, by [`Base::file`].
type Bases = BTreeMap<Option<String>, Map>;

impl Reader<'_> {
    /// Interpolates a file and resolves its references. Its relative paths start at `directory`.
    pub(super) fn resolve(&mut self, document: &mut Node, directory: &str) -> Result<()> {
        self.normalise(document, directory);

        self.including.push(document.place.file.to_string());
        for entry in items(document.take("include")) {
            if let Some(project) = self.included(entry, directory)? {
                self.import(document, project);
            }
        }
        self.including.pop();

        let Some(services) = document.get_mut("services").and_then(Node::mapping) else { return Ok(()) };
        let mut bases = Bases::from([(None, services.clone())]);
        for (name, service) in services {
            let own = Base { file: None, service: name.clone() };
            let is_complete = self.extend(service, &[own], &mut bases)?;
            if !is_complete {
                self.incomplete.insert(name.clone());
            }
        }
        Ok(())
    }

    /// Like [`Self::resolve`], for a file that overrides `base`. A build that states no context keeps the one of `base`.
    pub(super) fn resolve_override(
        &mut self,
        document: &mut Node,
        base: &mut Node,
        directory: &str,
    ) -> Result<()> {
        let services = document.get_mut("services").and_then(Node::mapping);
        let mut names: Vec<String> =
            services.map(|services| services.keys().cloned().collect()).unwrap_or_default();
        names.retain(|name| {
            !directory.is_empty()
                && build_of(base, name).is_some()
                && build_of(document, name)
                    .is_some_and(|build| build.text().is_none() && build.text_of("context").is_none())
        });

        self.resolve(document, directory)?;
        for name in &names {
            if let Some(build) = build_of(document, name) {
                build.take("context");
            }
        }
        Ok(())
    }

    fn normalise(&mut self, document: &mut Node, directory: &str) {
        self.interpolate(document);
        document.expand_short_forms();
        relocate(document, directory);
    }

    /// Parses a file that the key at `place` names. Returns `None` if the reference is refused.
    fn referenced(&mut self, file: &str, place: &Place) -> Result<Option<Node>> {
        self.references_read += 1;
        if self.references_read > READS_MAX {
            return Err(Error::settings(texts::references_read_too_many_files(&READS_MAX)));
        }

        let text = match self.file(file) {
            Ok(text) => text,
            Err(error) => {
                self.report.refuse(place, error.message, texts::put_file_beside_compose_file());
                return Ok(None);
            }
        };

        let name = path::normalise(file).expect("a file that was read has a valid path");
        let document = yaml::parse(&name, &text)?;
        self.count_size(&document)?;
        Ok(Some(document))
    }

    /// Counts a tree against the limit for all text, because aliases and copies make it larger than its file.
    fn count_size(&mut self, node: &Node) -> Result<()> {
        self.bytes_left = self.bytes_left.saturating_sub(node.size_bytes());
        if self.bytes_left == 0 {
            return Err(Error::settings(texts::files_exceed_mib_together_with()));
        }
        Ok(())
    }

    /// Adapts the variables to a file whose paths start at `directory`, so that `${PWD}` still leads to the main file's
    /// folder. Returns the former variables.
    pub(super) fn enter(&mut self, directory: &str) -> Variables {
        let outer = self.variables.clone();
        let home = if self.home.is_empty() { String::new() } else { format!("/{}", self.home) };
        if let Some(pwd) = self.variables.get_mut("PWD")
            && pwd
                .strip_suffix(home.as_str())
                .unwrap_or(pwd.as_str())
                .split('/')
                .all(|part| matches!(part, "." | ".."))
        {
            let depth = directory.split_terminator('/').count();
            *pwd = format!(".{}{home}", "/..".repeat(depth));
        }
        outer
    }

    /// Loads the project that an entry of `include` names. Returns `None` if the entry is refused.
    fn included(&mut self, entry: Node, directory: &str) -> Result<Option<Node>> {
        let place = entry.place.clone();
        let mut keys = self.report.long_form(entry, "path");
        let files = self.report.texts(keys.remove("path"));
        let env_files = self.report.texts(keys.remove("env_file"));
        let stated_directory = self.report.text(keys.remove("project_directory"));
        self.report.remaining(keys, &[]);

        let mut documents = Vec::new();
        for file in &files {
            let Some(document) = self.referenced(&locate(directory, file), &place)? else { return Ok(None) };
            let name = document.place.file.to_string();
            if self.including.contains(&name) || self.including.len() > DEPTH_MAX {
                self.refuse_chain(&place, &name);
                return Ok(None);
            }
            documents.push(document);
        }

        let Some(main) = documents.first() else {
            self.report.expected(&place, "`path: FILE`");
            return Ok(None);
        };
        let home = match stated_directory {
            Some(stated) => locate(directory, &stated),
            None => path::parent(&main.place.file).to_owned(),
        };
        let Ok(home) = path::normalise(&home) else {
            let message = texts::outside_compose_file_folder(&format!("{home:?}"));
            self.report.refuse(&place, message, texts::put_file_beside_compose_file());
            return Ok(None);
        };

        let outer = self.enter(&home);
        let env_files: Vec<String> = env_files.iter().map(|file| locate(directory, file)).collect();
        if let Err(error) = self.load_variables(&home, &env_files) {
            self.report.refuse(&place, error.message, texts::put_file_beside_compose_file());
        }

        let mut project = Node::new(place, Value::Null);
        for mut document in documents {
            self.resolve(&mut document, &home)?;
            project.merge(document);
            project.remove_resets();
        }

        self.fill_environments(&mut project);
        self.variables = outer;
        Ok(Some(project))
    }

    /// Gives the variables that services list without a value their values, while an included project's are known.
    fn fill_environments(&mut self, project: &mut Node) {
        for service in project.members("services") {
            let Some(environment) = service.get_mut("environment").and_then(Node::mapping) else { continue };
            for (name, node) in environment {
                if matches!(node.value, Value::Null)
                    && let Some(value) = self.inherited(name, &node.place)
                {
                    node.value = Value::Text(value);
                }
            }
        }
    }

    /// Adds the resources of an included project to `document`, whose own keys take precedence.
    fn import(&mut self, document: &mut Node, project: Node) {
        let mut top = self.report.map(Some(project));
        let Some(own_top) = document.mapping() else { return };
        for kind in RESOURCES {
            let Some(section) = top.remove(kind) else { continue };
            let empty = Node::new(section.place.clone(), Value::Null);
            let Some(own) = own_top.entry(kind.to_owned()).or_insert(empty).mapping() else { continue };

            for (name, resource) in self.report.map(Some(section)) {
                match own.entry(name) {
                    Entry::Occupied(entry) => entry.into_mut().inherit(resource),
                    Entry::Vacant(entry) => _ = entry.insert(resource),
                }
            }
        }

        self.report.remaining(top, keys::TOP);
    }

    /// Gives a service the keys of the one that it extends. `chain` has the services that lead to it, and ends with
    /// the service itself. Returns `false` if a reference is refused.
    fn extend(&mut self, service: &mut Node, chain: &[Base], bases: &mut Bases) -> Result<bool> {
        let Some(extends) = service.take("extends").filter(|node| !matches!(node.value, Value::Null)) else {
            return Ok(true);
        };

        let place = extends.place.clone();
        let mut keys = self.report.long_form(extends, "service");
        let name = self.report.text(keys.remove("service"));
        let file = self.report.text(keys.remove("file")).or_else(|| chain.last()?.file.clone());
        self.report.remaining(keys, &[]);
        let Some(name) = name else {
            self.report.expected(&place, "`service: NAME`");
            return Ok(false);
        };

        // Only a valid path has a normal form. Reading the file reports any other.
        let file = file.map(|file| path::normalise(&file).unwrap_or(file));
        let base = Base { file, service: name };
        if chain.contains(&base) || chain.len() > DEPTH_MAX {
            self.refuse_chain(&place, &base.service);
            return Ok(false);
        }

        let Some(mut inherited) = self.copy_of(&base, &place, bases)? else { return Ok(false) };
        let mut chain = chain.to_vec();
        chain.push(base);
        let is_complete = self.extend(&mut inherited, &chain, bases)?;
        service.inherit(inherited);
        Ok(is_complete)
    }

    /// Returns a service as it is written, or `None` if the reference at `place` is refused.
    fn copy_of(&mut self, base: &Base, place: &Place, bases: &mut Bases) -> Result<Option<Node>> {
        if let Some(file) = &base.file
            && !bases.contains_key(&base.file)
        {
            let Some(mut document) = self.referenced(file, place)? else { return Ok(None) };
            let outer = self.enter(path::parent(file));
            self.normalise(&mut document, path::parent(file));
            self.variables = outer;
            bases.insert(base.file.clone(), self.report.map(document.take("services")));
        }

        let Some(service) = bases.get(&base.file).and_then(|services| services.get(&base.service)) else {
            let file = base.file.as_deref().unwrap_or(&*place.file);
            let message = texts::file_lacks_extended_service(&file, &base.service);
            self.report.refuse(place, message, texts::correct_extended_service_or_file());
            return Ok(None);
        };

        self.count_size(service)?;
        Ok(Some(service.clone()))
    }

    fn refuse_chain(&mut self, place: &Place, name: &str) {
        let message = texts::reference_forms_cycle(&name, &DEPTH_MAX);
        self.report.refuse(place, message, texts::remove_one_of_references());
    }
}

fn build_of<'a>(document: &'a mut Node, service: &str) -> Option<&'a mut Node> {
    document.get_mut("services")?.get_mut(service)?.get_mut("build")
}

/// Converts a path that starts at `directory` to one that starts at the project's folder. An absolute path stays as it
/// is, and is refused where it is used.
fn locate(directory: &str, text: &str) -> String {
    if directory.is_empty() || text.is_empty() || text.starts_with(['/', '\\', '~']) {
        return text.to_owned();
    }
    format!("./{directory}/{}", text.trim_start_matches("./"))
}

/// Applies [`locate`] to the paths in a file's services, volumes, secrets and configs.
fn relocate(document: &mut Node, directory: &str) {
    let rewrite = |node: Option<&mut Node>| {
        if let Some(Node { value: Value::Text(text), .. }) = node {
            *text = locate(directory, text);
        }
    };

    for kind in ["secrets", "configs"] {
        for declaration in document.members(kind) {
            rewrite(declaration.get_mut("file"));
        }
    }

    for volume in document.members("volumes") {
        let device = volume.get_mut("driver_opts").and_then(|options| options.get_mut("device"));
        rewrite(device.filter(|device| device.text().is_some_and(|text| text.starts_with('.'))));
    }

    for service in document.members("services") {
        rewrite(service.get_mut("extends").and_then(|extends| extends.get_mut("file")));

        if !directory.is_empty()
            && let Some(Node { value: Value::Map(build), place, .. }) = service.get_mut("build")
        {
            let here = Node::new(place.clone(), Value::Text(".".to_owned()));
            rewrite(Some(build.entry("context".to_owned()).or_insert(here)));
        }

        for key in ["env_file", "label_file"] {
            for item in service.items_of(key) {
                rewrite(item.get_mut("path"));
                rewrite(Some(item));
            }
        }

        for mount in service.items_of("volumes") {
            if mount.text_of("type") == Some("bind") {
                rewrite(mount.get_mut("source"));
            } else if mount.text().is_some_and(|text| text.starts_with('.')) {
                rewrite(Some(mount));
            }
        }
    }
}
