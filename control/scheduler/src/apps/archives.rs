//! Archives that no release or operation needs -> `DeleteArchive`.

use scp_model::{Command, app::cron::MINUTE_MS, command::DeleteArchive};

use crate::Round;

/// An uploaded package is used within seconds; the rest is for people who use the API by hand.
const ARCHIVE_UNUSED_MS: u64 = 60 * MINUTE_MS;
/// The files that an operation has written wait this long for their download.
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
