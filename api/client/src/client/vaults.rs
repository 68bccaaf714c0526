//! Client methods for backups in partner cities.

use bytes::Bytes;
use futures::Stream;
use reqwest::Method;

use super::{
    Client, Result,
    send::{Call, pairs},
};
use crate::v1::{HostedVault, HostedVaultSet, Vault, VaultContents, VaultList, VaultMoment, VaultSet};

impl Client {
    pub async fn list_vaults(&self) -> Result<VaultList> {
        self.get(&["v1", "vaults"]).await
    }

    pub async fn set_vault(&self, partner: &str, settings: &VaultSet) -> Result<Vault> {
        self.json(Call::new(Method::PUT, &["v1", "vaults", partner]).body(settings)).await
    }

    pub async fn remove_vault(&self, partner: &str) -> Result<()> {
        self.delete(&["v1", "vaults", partner], None).await
    }

    pub async fn run_vault(&self, partner: &str) -> Result<Vault> {
        self.json(Call::new(Method::POST, &["v1", "vaults", partner, "run"])).await
    }

    pub async fn restore_from_vault(&self, partner: &str, moment: VaultMoment) -> Result<Vault> {
        self.json(Call::new(Method::POST, &["v1", "vaults", partner, "restore"]).body(&moment)).await
    }

    pub async fn vault_contents(&self, partner: &str, moment: VaultMoment) -> Result<VaultContents> {
        self.json(Call::new(Method::GET, &["v1", "vaults", partner, "backups"]).query(&moment)).await
    }

    pub async fn host_vault(&self, city: &str, settings: &HostedVaultSet) -> Result<HostedVault> {
        self.json(Call::new(Method::PUT, &["v1", "hosted-vaults", city]).body(settings)).await
    }

    pub async fn hosted_vault_contents(&self, city: &str, moment: VaultMoment) -> Result<VaultContents> {
        self.json(Call::new(Method::GET, &["v1", "hosted-vaults", city, "backups"]).query(&moment)).await
    }

    /// Downloads the encrypted backup of the partner `city`'s state from the vault that this city hosts for it.
    pub async fn hosted_vault_state(&self, city: &str, moment: VaultMoment) -> Result<Bytes> {
        self.bytes(Call::new(Method::GET, &["v1", "hosted-vaults", city, "state"]).query(&moment)).await
    }

    /// Like [`Self::hosted_vault_state`], but returns the length and a stream.
    pub async fn export_hosted_vault(
        &self,
        city: &str,
        moment: VaultMoment,
    ) -> Result<(u64, impl Stream<Item = Result<Bytes>> + use<>)> {
        self.download(&["v1", "hosted-vaults", city, "state"], pairs(&moment)).await
    }
}
