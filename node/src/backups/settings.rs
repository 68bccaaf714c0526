//! Writes [`settings.json`](scp_model::backup::saved).

use anyhow::{Context, Result};
use scp_model::{Subject, encryption::secret};
use scp_state::State;

use super::Backups;
use crate::identity::secrets::{self, Unreadable};

/// Serialises the settings of an item and of the objects that it depends on. Secrets are in plain text, so
/// the repository's password suffices to read them.
pub async fn of(backups: &Backups, state: &State, item: Subject) -> Result<Vec<u8>> {
    let mut settings = state.settings_to_back_up(item).context("it was deleted meanwhile")?;
    let keyring = backups.keyring();
    let key = secret::key_of(state.project_of(item));
    for record in &mut settings.objects {
        let opened = secrets::opened(state, &keyring, key, &record.spec).await;
        // A secret whose key is gone must not prevent the backup of the data.
        if !matches!(opened, Err(Unreadable::Lost)) {
            record.spec = opened?;
        }
    }

    Ok(serde_json::to_vec(&settings)?)
}
