//! Lets a newly shared directory take over what the running instances have written there.
//!
//! The files are copied as soon as the directory is shared, so that the next release finds them, and again when
//! their instance is removed.

use std::{collections::BTreeMap, io, path::PathBuf, sync::Arc};

use scp_model::app::{InstanceKey, Mount};
use scp_state::State;

use super::Applications;
use crate::consensus::machine::Published;

/// The application's mounts for which each instance's files were last copied.
pub(super) type EarlyCopies = BTreeMap<InstanceKey, Vec<Mount>>;

/// The application's mounts, if they have changed since the instance started. A new package's files have to
/// reach a new directory first, so its mounts do not count.
fn changed_mounts(state: &State, key: InstanceKey) -> Option<&Vec<Mount>> {
    let app = state.app(key.app)?;
    let own = &app.status.releases.get(&state.instance(key)?.release)?.template;
    let wanted = &app.spec.template;
    if own.package == wanted.package && own.mounts != wanted.mounts { Some(&wanted.mounts) } else { None }
}

impl Applications {
    pub(super) fn state(&self) -> Option<Arc<State>> {
        scp_host::lock(&self.published).as_ref().map(Published::state)
    }

    /// Mounts the shares of the directories that the instance does not share yet.
    async fn new_shares(&self, key: InstanceKey) -> io::Result<Vec<(Mount, PathBuf)>> {
        let state = self.state();
        let app = state.as_ref().and_then(|state| state.app(key.app));
        let Some(app) = app.filter(|app| !app.resource.is_trashed()) else { return Ok(Vec::new()) };

        let mut shares = Vec::new();
        for mount in self.instances.unshared(key, &app.spec.template.mounts) {
            shares.push((mount.clone(), self.shares.mount(mount.share).await?));
        }
        Ok(shares)
    }

    pub(super) async fn remove_instance(&self, key: InstanceKey) -> io::Result<()> {
        self.instances.remove_into(key, &self.new_shares(key).await?).await
    }

    /// Starts the first copy for those of the `running` instances that need one.
    pub(super) fn copy_early(self: &Arc<Self>, running: Vec<InstanceKey>, copies: &mut EarlyCopies) {
        let Some(state) = self.state() else { return };
        let mut earlier = std::mem::take(copies);
        for key in running {
            let Some(mounts) = changed_mounts(&state, key) else { continue };
            if earlier.remove(&key).as_ref() != Some(mounts) {
                let apps = self.clone();
                // After a failure, the instance's removal copies the files.
                tokio::spawn(async move {
                    let shares = apps.new_shares(key).await?;
                    apps.instances.copy_into(key, &shares).await
                });
            }

            copies.insert(key, mounts.clone());
        }
    }
}
