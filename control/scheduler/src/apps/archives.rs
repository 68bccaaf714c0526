//! Plans `DeleteArchive` for archives that no release or operation needs.

use scp_model::{Command, app::cron::MINUTE_MS, command::DeleteArchive};

use crate::Round;

/// How long an unused uploaded package is kept. It is normally used within seconds; the margin is for people
/// who call the API by hand.
const ARCHIVE_UNUSED_MS: u64 = 60 * MINUTE_MS;
/// How long the files that an operation has written are kept for download.
const EXPORT_KEPT_MS: u64 = 24 * 60 * MINUTE_MS;

pub(super) fn unused_archives(round: &Round<'_>) -> Vec<Command> {
    let images = round.state.compute.images.values();
    let mut old = images
        .filter(|it| it.is_archive && round.view.now.since_ms(it.created_at) >= ARCHIVE_UNUSED_MS)
        .peekable();
    let Some(mut used) = old.peek().map(|_| round.state.archives_in_use()) else { return Vec::new() };
    let is_recent = |at| round.view.now.since_ms(at) < EXPORT_KEPT_MS;
    let operations = round.state.operations.all().filter(|it| it.ended_at.is_none_or(is_recent));
    used.extend(operations.flat_map(|it| it.files()));
    old.filter(|it| !used.contains(&it.id))
        .map(|it| Command::DeleteArchive(DeleteArchive { id: it.id }))
        .collect()
}
