//! Client methods for encryption at rest.

use reqwest::Method;

use super::{Client, Result, send::Call};
use crate::v1::{Encryption, RecoveryKeySet};

impl Client {
    pub async fn get_encryption(&self) -> Result<Encryption> {
        self.get(&["v1", "encryption"]).await
    }

    pub async fn set_recovery_key(&self, request: &RecoveryKeySet) -> Result<Encryption> {
        self.json(Call::new(Method::PUT, &["v1", "encryption", "recovery-key"]).body(request)).await
    }
}
