//! Client methods for encryption at rest.

use reqwest::Method;

use super::{Client, Result, send::Call};
use crate::v1::{Authority, AuthorityReplace, Encryption, Exposure, RecoveryKeySet};

impl Client {
    pub async fn authority(&self) -> Result<Authority> {
        self.get(&["v1", "encryption", "authority"]).await
    }

    pub async fn replace_authority(&self, request: &AuthorityReplace) -> Result<Authority> {
        self.create(&["v1", "encryption", "authority"], request).await
    }

    pub async fn exposure(&self) -> Result<Exposure> {
        self.get(&["v1", "encryption", "exposure"]).await
    }

    pub async fn get_encryption(&self) -> Result<Encryption> {
        self.get(&["v1", "encryption"]).await
    }

    pub async fn set_recovery_key(&self, request: &RecoveryKeySet) -> Result<Encryption> {
        self.json(Call::new(Method::PUT, &["v1", "encryption", "recovery-key"]).body(request)).await
    }
}
