//! Client methods for the routes that only a server's local socket serves.

use std::time::Duration;

use bytes::Bytes;
use reqwest::Method;
use serde::{Serialize, de::DeserializeOwned};

use super::{Client, Result, send::Call};
use crate::local::{
    LocalBackup, LocalBeginAgain, LocalBegunAgain, LocalInit, LocalInitialised, LocalJoin, LocalJoined,
    LocalLocate, LocalRecovered, LocalStatus,
};

/// Timeout for founding or joining a city, which includes network checks, keys and the first election.
const LOCAL_TIMEOUT: Duration = Duration::from_secs(120);

impl Client {
    pub async fn local_status(&self) -> Result<LocalStatus> {
        self.json(Call::new(Method::GET, &["local", "status"])).await
    }

    pub async fn local_init(&self, request: &LocalInit) -> Result<LocalInitialised> {
        self.local(&["local", "init"], request).await
    }

    pub async fn local_join(&self, request: &LocalJoin) -> Result<LocalJoined> {
        self.local(&["local", "join"], request).await
    }

    pub async fn local_leave(&self) -> Result<()> {
        self.local::<serde_json::Value>(&["local", "leave"], &serde_json::json!({})).await.map(drop)
    }

    pub async fn local_locate(&self, request: &LocalLocate) -> Result<()> {
        self.local::<serde_json::Value>(&["local", "locate"], request).await.map(drop)
    }

    pub async fn local_recover(&self) -> Result<LocalRecovered> {
        self.local(&["local", "recover"], &serde_json::json!({})).await
    }

    pub async fn local_backup(&self, request: &LocalBackup) -> Result<Bytes> {
        let mut call = Call::new(Method::POST, &["local", "backup"]).body(request);
        call.attempt_timeout = LOCAL_TIMEOUT;
        self.clone().with_deadline(LOCAL_TIMEOUT).bytes(call).await
    }

    pub async fn local_begin_again(
        &self,
        request: &LocalBeginAgain,
        backup: &[u8],
    ) -> Result<LocalBegunAgain> {
        let mut call = Call::new(Method::POST, &["local", "begin-again"]);
        call.body = Some(request.followed_by(backup));
        call.attempt_timeout = LOCAL_TIMEOUT;
        self.clone().with_deadline(LOCAL_TIMEOUT).json(call).await
    }

    async fn local<T: DeserializeOwned>(&self, path: &[&str], request: &impl Serialize) -> Result<T> {
        let mut call = Call::new(Method::POST, path).body(request);
        call.attempt_timeout = LOCAL_TIMEOUT;
        self.clone().with_deadline(LOCAL_TIMEOUT).json(call).await
    }
}
