//! A member of a database in the trash keeps its disk image and nothing else: no engine, sandbox, mount or loop device.
//! It starts again as it does after a reboot, with the same checks of its data.

use std::{io, time::Duration};

use tokio::time::timeout;

use super::Member;
use crate::{place::MemberHome, storage};

/// An engine that has not stopped gracefully by then ends with its sandbox, as in a power cut.
const STOP_WITHIN: Duration = Duration::from_secs(15);

/// Whether everything is released. `member` is none if this process has not run it.
pub(super) async fn stop(place: &MemberHome, member: Option<Member>) -> bool {
    if let Some(mut member) = member {
        member.keeper = None;
        if let Some(engine) = member.engine.clone() {
            let _ = timeout(STOP_WITHIN, async {
                member.close_to_clients().await?;
                engine.stop().await
            })
            .await;
        }
    }
    let released = release(place).await;
    if let Err(error) = &released {
        tracing::warn!(database = %place.database, %error, "a member of a deleted database could not be stopped");
    }
    released.is_ok()
}

async fn release(place: &MemberHome) -> io::Result<()> {
    if place.running().exists() {
        place.admit("write", false)?;
        place.admit("follow", false)?;
    }
    place.sandboxes.remove(&place.sandbox()).await?;
    storage::release(&place.paths.mounted(place.database)).await
}
