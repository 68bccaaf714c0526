//! Gives each named volume its directory on the application's share.
//!
//! Docker identifies a volume by its `name`, or else by `PROJECT_KEY`. A directory is named after the volume's first key, and the
//! application's record has `volume.DIRECTORY` with Docker's name. Entries outlast their mounts, because the files do.

use std::collections::{BTreeMap, BTreeSet};

use scp_client::v1;

use super::{Project, mounts::VOLUME};

const RECORD_PREFIX: &str = "volume.";

/// The name by which Docker knows a volume.
pub(super) struct DockerName {
    pub name: String,
    pub is_explicit: bool,
}

/// The volume of a mount's source, which may continue with a subpath.
fn volume_of(source: &str) -> &str {
    source.split('/').next().unwrap_or_default()
}

impl Project {
    /// Replaces the keys in the services' mounts with directories. Returns the entries for the application's record.
    pub(super) fn locate_volumes(&mut self, before: Option<&v1::App>) -> BTreeMap<String, String> {
        let mut known: BTreeMap<String, String> = before
            .into_iter()
            .flat_map(|before| &before.stated)
            .filter_map(|(key, name)| Some((key.strip_prefix(RECORD_PREFIX)?.to_owned(), name.clone())))
            .collect();

        let mounts = self.services.values_mut().flat_map(|service| service.spec.mounts.values_mut());
        let mounts: Vec<_> = mounts.filter(|mount| mount.kind == VOLUME).collect();
        self.volumes.retain(|key, _| mounts.iter().any(|mount| volume_of(&mount.source) == key.as_str()));

        let directories = choose_directories(&self.volumes, &known);
        for mount in mounts {
            let key = volume_of(&mount.source).to_owned();
            if let Some(directory) = directories.get(&key) {
                mount.source.replace_range(..key.len(), directory);
            }
        }

        for (key, directory) in directories {
            known.insert(directory, self.volumes[&key].name.clone());
        }
        known.into_iter().map(|(directory, name)| (format!("{RECORD_PREFIX}{directory}"), name)).collect()
    }
}

/// Maps the volumes' keys to directories. `known` has Docker's name for each directory of earlier pushes.
fn choose_directories(
    volumes: &BTreeMap<String, DockerName>,
    known: &BTreeMap<String, String>,
) -> BTreeMap<String, String> {
    let mut directories = BTreeMap::new();
    for (key, volume) in volumes {
        if let Some((directory, _)) = known.iter().find(|(_, name)| **name == volume.name) {
            directories.insert(key.clone(), directory.clone());
        }
    }

    for (key, volume) in volumes {
        if directories.contains_key(key) {
            continue;
        }
        let taken: BTreeSet<&String> = directories.values().collect();

        // Another project name keeps the data, since a restored copy of the application has one.
        let suffix = format!("_{key}");
        let is_own = known.get(key).is_none_or(|name| !volume.is_explicit && name.ends_with(&suffix));
        let is_unused =
            |name: &String| !known.contains_key(name) && !volumes.contains_key(name) && !taken.contains(name);
        let directory = if is_own && !taken.contains(key) {
            key.clone()
        } else {
            let mut numbered = (2..usize::MAX).map(|number| format!("{key}-{number}"));
            numbered.find(is_unused).expect("there are more numbers than volumes")
        };
        directories.insert(key.clone(), directory);
    }
    directories
}
