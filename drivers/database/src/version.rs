//! Finds the programs of a major version of an engine: in the city's root file system for that version, or in the node's own packages.

use std::{
    collections::BTreeMap,
    os::unix::fs::MetadataExt,
    path::{Path, PathBuf},
    process::Command,
    sync::Mutex,
};

use scp_host::{lock, program::blocking};
use scp_model::{
    database::Engine,
    op::EnsureMember,
    unit::root::{Recipe, Software},
};
use scp_sandbox::Root;

use crate::{mariadb, postgres};

/// A major version of an engine, and where its programs are.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Programs {
    pub(crate) version: String,
    pub(crate) root: Root,
}

/// The newest of the installed versions. Debian 13 may still have PostgreSQL 15 from before its upgrade.
fn program(engine: Engine) -> Option<PathBuf> {
    let of_version = |recipe: &Recipe| match engine {
        Engine::Postgres => postgres::programs(recipe.version).join("postgres"),
        Engine::Mysql => mariadb::PROGRAM.into(),
    };

    let suite = scp_host::os::suite();
    let mut recipes: Vec<&Recipe> = Software::Engine(engine).recipes().collect();
    // The search runs backwards, so it tries the version of this Debian release first.
    recipes.sort_by_key(|recipe| recipe.suite.codename() == suite);
    recipes.into_iter().rev().map(of_version).find(|path| path.exists())
}

/// Returns the installed version, if any. The result is cached for each installed program file.
pub(crate) fn installed(engine: Engine) -> Option<String> {
    static KNOWN: Mutex<BTreeMap<(Engine, u64, i64), String>> = Mutex::new(BTreeMap::new());
    let known = || lock(&KNOWN);
    let program = program(engine)?;
    let file = program.metadata().ok()?;
    let key = (engine, file.ino(), file.ctime());
    let cached = known().get(&key).cloned();
    if cached.is_some() {
        return cached;
    }

    let version = query_version(&program)?;
    known().insert(key, version.clone());
    Some(version)
}

fn query_version(program: &Path) -> Option<String> {
    let output = blocking::run(Command::new(program).arg("--version")).ok()?;
    let is_version =
        |word: &&str| word.starts_with(|first: char| first.is_ascii_digit()) && word.contains('.');
    // The part after a dash is the distribution's suffix.
    output.split_whitespace().find(is_version)?.split('-').next().map(str::to_owned)
}

/// The locations of an engine version on this node.
pub(crate) struct Sources {
    /// The city's root file system for this version, if it is unpacked on this node.
    city: Option<Root>,
    /// A newer revision of that root file system, refused because it lacks the engine.
    refused: Option<Root>,
    /// Whether the node's own packages have this version.
    has_packages: bool,
}

impl Sources {
    /// Finds a version's locations. `links` is the directory of symlinks to the root file systems that this node has unpacked.
    pub(crate) fn find(links: &Path, engine: Engine, version: &str) -> Self {
        let recipe = engine.recipe(version);
        let is_installed = |recipe: &Recipe| {
            recipe.suite.codename() == scp_host::os::suite()
                && installed(engine).is_some_and(|version| recipe.has_version(&version))
        };

        Self {
            city: recipe.and_then(|recipe| Root::named(links, recipe.name().as_str())),
            refused: recipe
                .and_then(|recipe| Root::named(links, &format!("{}{}", recipe.name(), Root::REFUSED))),
            has_packages: recipe.is_some_and(is_installed),
        }
    }

    /// The newest revision of this version's root file system on this node, usable or not.
    pub(crate) fn newest(&self) -> Option<&Root> {
        self.refused.as_ref().or(self.city.as_ref())
    }

    /// Chooses the programs to run, or returns `None` if the node must wait for the city's root file system.
    /// `is_late` means that it has waited long enough, and may use its own packages instead.
    pub(crate) fn choose(self, order: &EnsureMember, version: &str, is_late: bool) -> Option<Programs> {
        let is_awaited = order.built_versions.contains(version) && !is_late && self.refused.is_none();
        let own = self.has_packages.then(Root::of_node);
        let root = match (self.city, own) {
            (Some(city), Some(own)) if lacks_extension(&city, &own, order, version) => own,
            (Some(city), _) => city,
            (None, Some(own)) if !is_awaited => own,
            (None, _) => return None,
        };
        Some(Programs { version: version.to_owned(), root })
    }
}

/// Whether the city's root file system lacks a needed extension that the node's own packages have, as when an
/// administrator has installed it.
fn lacks_extension(root: &Root, own: &Root, order: &EnsureMember, version: &str) -> bool {
    let has =
        |root: &Root, name| postgres::extensions_dir(root, version).join(format!("{name}.control")).exists();
    order.extensions.iter().any(|name| has(own, name) && !has(root, name))
}
