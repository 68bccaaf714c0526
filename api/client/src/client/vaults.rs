//! Client methods for backups in partner cities.

use bytes::Bytes;
use futures::Stream;

use super::{Client, Result};
use crate::{routes, v1::VaultMoment};

impl Client {
    /// Like [`Self::hosted_vault_state`], but returns the length and a stream.
    pub async fn export_hosted_vault(
        &self,
        city: &str,
        moment: VaultMoment,
    ) -> Result<(u64, impl Stream<Item = Result<Bytes>> + use<>)> {
        self.download(routes::export_hosted_state::call(city).query(&moment)).await
    }
}
