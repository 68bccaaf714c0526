//! The trash, and protection against deletion. A `collection` is `vms`, `volumes` or `databases`.

use reqwest::Method;
use serde::{Serialize, de::DeserializeOwned};

use super::{Client, Result, send::Call};
use crate::v1::{CreateQuery, DeleteQuery, Protection};

impl Client {
    /// Creates an object. `query` can enable its deletion protection in the same commit.
    pub async fn create_with<T: DeserializeOwned>(
        &self,
        collection: &str,
        request: &impl Serialize,
        query: CreateQuery,
    ) -> Result<T> {
        self.json(Call::new(Method::POST, &["v1", collection]).query(&query).body(request)).await
    }

    /// Deletes an object permanently, bypassing the trash.
    pub async fn delete_for_good(&self, collection: &str, id: &str) -> Result<()> {
        let query = DeleteQuery { purge: Some(true), ..DeleteQuery::default() };
        self.bytes(Call::new(Method::DELETE, &["v1", collection, id]).query(&query)).await.map(drop)
    }

    pub async fn set_protection(&self, collection: &str, id: &str, protected: bool) -> Result<Protection> {
        self.json(
            Call::new(Method::PUT, &["v1", collection, id, "protection"]).body(&Protection { protected }),
        )
        .await
    }
}
