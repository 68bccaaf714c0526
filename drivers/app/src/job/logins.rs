//! Searches the files of a running instance for the database logins that they state.

use std::{
    collections::{BTreeMap, BTreeSet, VecDeque},
    fs, io,
    path::{Path, PathBuf},
};

use scp_formats::logins::{self, Input};
use scp_model::{
    Name,
    app::{CODE_DIR, service::WEB},
};
use serde::{Deserialize, Serialize};

use super::confine;
use crate::layout::{Spec, read_json};

/// Limits of one search. Settings are near the top, so the search goes breadth first.
const ENTRIES_MAX: usize = 100_000;
const FILE_BYTES_MAX: u64 = 256 << 10;
const TEXT_BYTES_MAX: usize = 32 << 20;

/// What a search needs to know besides the instance.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub struct LoginSearch {
    /// The names of the variables that users have set.
    pub own_variables: BTreeSet<String>,
    /// The commands of the cron jobs.
    pub jobs: BTreeMap<Name, String>,
    /// All names that the bound databases really have.
    pub schemas: BTreeSet<String>,
}

/// Returns the scan as JSON.
pub(super) fn find(spec_file: &Path, search: LoginSearch) -> io::Result<String> {
    let spec: Spec = read_json(spec_file)?.ok_or(io::ErrorKind::NotFound)?;
    let bound_schemas: BTreeSet<String> =
        spec.order.databases.values().map(|binding| binding.schema.to_string()).collect();
    let mut input = Input {
        env: spec.order.env.clone(),
        own_variables: search.own_variables,
        jobs: search.jobs,
        other_schemas: &search.schemas - &bound_schemas,
        bound_schemas,
        ..Input::default()
    };

    // The services of a Compose file have no code in a known place. Workers have the files of their web process.
    if !spec.order.program.is_composed() {
        let paths = spec.paths();
        let own = if spec.is_group() { paths.service(WEB) } else { paths };
        confine(&own.root(), spec.owner())?;
        input.files = relevant_files();
    }
    Ok(serde_json::to_string(&logins::find(&input))?)
}

fn relevant_files() -> BTreeMap<String, String> {
    let mut files = BTreeMap::new();
    let mut pending = VecDeque::from([PathBuf::from(CODE_DIR)]);
    let mut entries_left = ENTRIES_MAX;
    let mut bytes = 0;
    while let Some(directory) = pending.pop_front() {
        for entry in fs::read_dir(directory).into_iter().flatten().flatten().take(entries_left) {
            entries_left -= 1;
            let path = entry.path();
            if entry.file_type().is_ok_and(|kind| kind.is_dir()) {
                if logins::is_searched(&entry.file_name().to_string_lossy()) {
                    pending.push_back(path);
                }
                continue;
            }

            let name = path.strip_prefix(CODE_DIR).unwrap_or(&path).to_string_lossy().into_owned();
            let is_small =
                || fs::metadata(&path).is_ok_and(|file| file.is_file() && file.len() <= FILE_BYTES_MAX);
            if bytes < TEXT_BYTES_MAX && logins::is_read(&name) && is_small() {
                let text = String::from_utf8_lossy(&fs::read(&path).unwrap_or_default()).into_owned();
                if !text.contains('\0') && logins::is_relevant(&name, &text) {
                    bytes += text.len();
                    files.insert(name, text);
                }
            }
        }
    }

    files
}
