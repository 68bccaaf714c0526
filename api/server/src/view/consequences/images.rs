//! Images that other projects can read.

use scp_model::{Subject, image::Visibility};

use super::{Effect, Report, tables::rows};
use crate::texts;

pub(super) fn report(out: &mut Report<'_>) {
    let before = out.before;
    let after = out.after;
    for row in rows(&before.compute.images, &after.compute.images) {
        let Some((old, new)) = row.both() else { continue };
        let image = out.object(Subject::Image(old.id));

        if old.visibility == Visibility::Private && new.visibility == Visibility::Public {
            out.add(Effect::LeavesOpen, &image, texts::would_publish_image(&image));
        }
        for &id in new.settings.members.keys().filter(|id| new.is_open_to(**id) && !old.is_open_to(**id)) {
            let project = out.object(Subject::Project(id));
            out.add(Effect::LeavesOpen, &image, texts::would_share_image(&image, &project));
        }
    }
}
