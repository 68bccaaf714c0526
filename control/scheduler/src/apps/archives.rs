//! Plans the deletion of archives that no release or operation needs, and of the disks of abandoned imports.

use scp_model::{
    Command, ProjectId, Subject,
    app::cron::MINUTE_MS,
    command::{DeleteArchive, DeleteImage},
    image::{Image, UPLOAD_LABEL},
    operation::{Operation, OperationKind},
};

use crate::Round;

/// How long an unused uploaded package is kept. It is normally used within seconds; the margin is for people
/// who call the API by hand.
const ARCHIVE_UNUSED_MS: u64 = 60 * MINUTE_MS;
/// How long the files that an operation has written are kept for download.
const EXPORT_KEPT_MS: u64 = 24 * 60 * MINUTE_MS;
/// How long an import's disks outlast its last upload or operation. The next disk can take hours to arrive.
const DISKS_KEPT_MS: u64 = 24 * 60 * MINUTE_MS;

pub(super) fn abandoned_disks(round: &Round<'_>) -> Vec<Command> {
    let state = round.state;
    let is_recent = |at| round.view.now.since_ms(at) < DISKS_KEPT_MS;
    let is_upload = |image: &&Image| {
        let labels = state.tenancy.labels.get(&Subject::Image(image.id));
        labels
            .is_some_and(|all| all.iter().any(|(key, value)| (key.as_str(), value.as_str()) == UPLOAD_LABEL))
    };

    let uploads: Vec<&Image> = state.compute.images.values().filter(is_upload).collect();
    let is_importing = |project: ProjectId| {
        let mut imports =
            state.operations.all().filter(|operation| operation.work.is(OperationKind::ProjectImport));
        uploads.iter().any(|upload| upload.project == project && is_recent(upload.created_at))
            || imports
                .any(|import| import.work.project() == Some(project) && import.ended_at.is_none_or(is_recent))
    };

    let unused =
        uploads.iter().filter(|upload| !upload.settings.is_protected && !state.is_image_used(upload.id));
    unused
        .filter(|upload| !is_importing(upload.project))
        .map(|upload| Command::DeleteImage(DeleteImage { id: upload.id }))
        .collect()
}

pub(super) fn unused_archives(round: &Round<'_>) -> Vec<Command> {
    let images = round.state.compute.images.values();
    let mut old = images
        .filter(|image| image.is_archive && round.view.now.since_ms(image.created_at) >= ARCHIVE_UNUSED_MS)
        .peekable();
    let Some(mut used) = old.peek().map(|_| round.state.archives_in_use()) else { return Vec::new() };

    let operations = round.state.operations.all().filter(|operation| keeps_files(round, operation));
    used.extend(operations.flat_map(|operation| operation.files()));

    old.filter(|image| !used.contains(&image.id))
        .map(|image| Command::DeleteArchive(DeleteArchive { id: image.id }))
        .collect()
}

/// Whether the operation's files must still be kept. A dump for a project's export is kept while the export
/// is being downloaded, and at least as long as an unused upload.
fn keeps_files(round: &Round<'_>, operation: &Operation) -> bool {
    let Some(ended_at) = operation.ended_at else { return true };
    let work = &operation.work;
    let age_ms = round.view.now.since_ms(ended_at);
    if !work.is(OperationKind::ProjectExport) {
        return age_ms < EXPORT_KEPT_MS;
    }

    let mut downloads = round
        .state
        .operations
        .running
        .values()
        .filter(|operation| operation.work.is(OperationKind::ExportDownload));
    age_ms < ARCHIVE_UNUSED_MS
        || downloads
            .any(|download| download.work.project() == work.project() && download.started_at <= ended_at)
}
