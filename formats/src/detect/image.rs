//! The volumes of an image archive. Only its configuration is read, not its layers.

use std::collections::BTreeSet;

use scp_model::app::pull::REFERENCE_FILE;
use serde_json::Value;

use super::{Detection, Topic, index::Index};
use crate::{SharedDirectory, path, texts};

/// Maximum nesting depth of indexes, since an index can name another index.
const INDEX_DEPTH_MAX: usize = 4;
/// Directories whose volumes hold only sockets and temporary files.
const TEMPORARY: [&str; 4] = ["tmp", "run", "var/tmp", "var/run"];

/// Whether the package only names an image in a registry.
pub(super) fn is_reference(index: &Index<'_>) -> bool {
    index.files.len() == 1 && index.has(REFERENCE_FILE)
}

pub(super) fn inspect(index: &Index<'_>, found: &mut Detection) {
    found.needs_build = is_reference(index);
    let Some(file) = config_file(index) else { return };
    let config = json(index, &file);
    let declared = config["config"]["Volumes"].as_object().into_iter().flat_map(|all| all.keys());
    let volumes: BTreeSet<String> =
        declared.filter_map(|volume| path::normalise(volume.trim_start_matches('/')).ok()).collect();

    let mut shared = Vec::new();
    for volume in volumes.iter().filter(|volume| !volume.is_empty()) {
        let others = volumes.iter().map(String::as_str).filter(|other| other != volume && !other.is_empty());
        if !others.chain(TEMPORARY).any(|other| path::is_within(volume, other)) {
            found.note(Topic::Shared, &file, texts::image_declares_volume_whose_files(&volume));
            shared.push(SharedDirectory { path: format!("/{volume}"), share: None });
        }
    }
    found.settings.shared = Some(shared).filter(|all| !all.is_empty());
}

fn json(index: &Index<'_>, file: &str) -> Value {
    serde_json::from_slice(&index.bytes(file)).unwrap_or_default()
}

/// The configuration file of the first image. Images for other processors have the same volumes.
fn config_file(index: &Index<'_>) -> Option<String> {
    if !index.has("index.json") {
        return Some(json(index, "manifest.json")[0]["Config"].as_str()?.to_owned());
    }

    let blob =
        |descriptor: &Value| Some(format!("blobs/{}", descriptor["digest"].as_str()?.replace(':', "/")));
    let mut document = json(index, "index.json");
    for _ in 0..INDEX_DEPTH_MAX {
        if let Some(config) = blob(&document["config"]) {
            return Some(config);
        }
        let next = document["manifests"].as_array()?.iter().filter_map(blob).find(|file| index.has(file))?;
        document = json(index, &next);
    }

    None
}
