//! Connects a backup target in a partner city to the treaty's link.

use std::sync::Arc;

use async_trait::async_trait;
use scp_backend::vault::{VaultReply, VaultRequest};
use scp_backup::{partner::PartnerStorage, rest::View, vault::session::Partner};
use scp_model::{Name, Subject, Timestamp};
use scp_state::State;

use super::{HOST_UNREACHABLE, NO_QUORUM, VaultError, Vaults, failed};

/// Part of an older release's reply to a request that it does not know.
const UNKNOWN_REQUEST: &str = "payload is malformed";

impl Vaults {
    /// Returns the storage of a backup target in a partner city. Before each part of an upload, `forbids` is called
    /// with the project or [`Subject::City`] that owns the data. If it returns a reason, the upload fails.
    pub fn partner_storage(
        self: &Arc<Self>,
        partner: Name,
        view: View,
        forbids: impl Fn(&State, Subject, Timestamp) -> Option<String> + Send + Sync + 'static,
    ) -> PartnerStorage {
        PartnerStorage::new(
            Arc::new(TargetLink { vaults: self.clone(), partner, forbids: Box::new(forbids) }),
            view,
        )
    }
}

type ResidencyCheck = dyn Fn(&State, Subject, Timestamp) -> Option<String> + Send + Sync;

struct TargetLink {
    vaults: Arc<Vaults>,
    partner: Name,
    forbids: Box<ResidencyCheck>,
}

#[async_trait]
impl Partner for TargetLink {
    async fn ask(&self, request: VaultRequest, disclosed: &[Subject]) -> Result<VaultReply, VaultError> {
        let state = self.vaults.proposer.published.state();
        let now = self.vaults.proposer.clock.now();
        state
            .vault_treaty(&self.partner, now)
            .map_err(|why| failed(format!("{why}. See the treaties: scpctl federate list")))?;
        if let Some(why) = disclosed.iter().find_map(|subject| (self.forbids)(&state, *subject, now)) {
            return Err(failed(why));
        }

        // Recognise the partner's errors by their text, because the released protocol has no error codes for them.
        self.vaults.ask(&self.partner, &request).await.map_err(|error| match error {
            VaultError::Failed(why) if why.contains(UNKNOWN_REQUEST) => failed(format!(
                "{} runs an older release, which cannot store these backups. Ask its administrator to upgrade. Until then, back \
                 up elsewhere: scpctl backup target add --help",
                self.partner
            )),
            VaultError::Failed(why) if why.contains(NO_QUORUM) || why.contains(HOST_UNREACHABLE) => VaultError::Unreachable(why),
            VaultError::Failed(_) | VaultError::Unreachable(_) => error,
        })
    }
}
