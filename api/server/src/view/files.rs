//! The files that count against a project's disk quota, and the projects that have the most on a server.

use std::{cmp::Reverse, collections::BTreeMap};

use scp_host::space::COPIES;
use scp_model::{ImageId, NodeId, ProjectId, Text, image::Image};
use scp_operations::files::{NAME, STAGED_NAME};
use scp_state::State;

use crate::{
    texts,
    v1::{StoredFile, StoredFileKind},
};

/// Number of projects that the warning about a filling disk names.
const LARGEST_USERS: usize = 3;

/// A project's files, the largest first.
pub(crate) fn of_project(state: &State, project: ProjectId) -> Vec<StoredFile> {
    // An archive can be deleted if it is unused once all former releases are gone.
    let mut pruned = state.clone();
    for app in state.apps().filter(|app| app.resource.project == Some(project)) {
        let mut kept = app.status.clone();
        kept.releases.retain(|number, _| app.status.needs_release(*number));
        pruned.apps.statuses.insert(app.resource.id, kept.into());
    }
    let mut needed = pruned.archives_in_use();
    needed.extend(state.operations.running.values().flat_map(|operation| operation.files()));

    let stored = state.files_of(project).filter(|image| image.pending.is_none() || image.is_in_replicas());
    let views = stored.map(|image| StoredFile {
        id: image.id.to_string(),
        kind: kind(state, image),
        name: image.name.to_string(),
        size_mib: state.counted_mib(image),
        releases: state.releases_using(image.id).map(|(_, number)| number).collect(),
        is_needed: needed.contains(&image.id) || state.is_image_used(image.id),
        created_at: image.created_at.into(),
    });
    let mut files: Vec<StoredFile> = views.collect();
    files.sort_by_key(|file| Reverse(file.size_mib));
    files
}

fn kind(state: &State, image: &Image) -> StoredFileKind {
    if !image.is_archive && image.is_deleted {
        StoredFileKind::DeletedImage
    } else if image.is_in_replicas() || image.snapshot.is_some() {
        StoredFileKind::Snapshot
    } else if !image.is_archive {
        StoredFileKind::Image
    } else if [NAME, STAGED_NAME].contains(&image.name.as_str()) {
        StoredFileKind::Transfer
    } else if is_built(state, image.id) {
        StoredFileKind::Build
    } else {
        StoredFileKind::Package
    }
}

fn is_built(state: &State, archive: ImageId) -> bool {
    let mut releases = state.apps.statuses.values().flat_map(|status| status.releases.values());
    releases.any(|release| release.code == Some(archive) && release.template.package != archive)
}

/// A sentence that names the projects with the most files on a server, and how to see those files.
pub(super) fn largest_users(state: &State, node: NodeId) -> Option<Text> {
    let mut sizes: BTreeMap<ProjectId, u64> = BTreeMap::new();
    for image in state.compute.images.values().filter(|image| image.holders().any(|holder| holder == node)) {
        *sizes.entry(image.project).or_default() += image.content.size_bytes * COPIES;
    }
    let named =
        sizes.into_iter().filter_map(|(id, bytes)| Some((&state.tenancy.projects.get(&id)?.name, bytes)));
    let mut users: Vec<_> = named.collect();
    users.sort_by_key(|(_, bytes)| Reverse(*bytes));

    let (largest, _) = users.first()?;
    let shown = users.iter().take(LARGEST_USERS);
    let shown: Vec<String> =
        shown.map(|(name, bytes)| format!("{name} ({})", scp_workflow::text::bytes(*bytes))).collect();
    Some(texts::projects_with_most_files(&shown.join(", "), largest))
}
