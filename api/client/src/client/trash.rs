//! The trash, and protection against deletion. A `collection` is `vms`, `volumes` or `databases`.

use reqwest::Method;
use serde::{Serialize, de::DeserializeOwned};

use super::{Client, Result, send::Call};
use crate::v1::{
    CreateQuery, DeleteQuery, List, ListQuery, Protection, TrashEntry, TrashQuery, TrashRestore,
    TrashSettings, TrashSettingsSet,
};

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

    pub async fn list_trash(&self, query: ListQuery) -> Result<List<TrashEntry>> {
        self.list(&["v1", "trash"], &query).await
    }

    pub async fn get_trash_entry(&self, entry: &str, query: &TrashQuery) -> Result<TrashEntry> {
        self.json(Call::new(Method::GET, &["v1", "trash", entry]).query(query)).await
    }

    pub async fn restore_from_trash(
        &self,
        entry: &str,
        query: &TrashQuery,
        restore: &TrashRestore,
    ) -> Result<()> {
        self.bytes(Call::new(Method::POST, &["v1", "trash", entry, "restore"]).query(query).body(restore))
            .await
            .map(drop)
    }

    pub async fn purge_from_trash(&self, entry: &str, query: &TrashQuery) -> Result<()> {
        self.bytes(Call::new(Method::DELETE, &["v1", "trash", entry]).query(query)).await.map(drop)
    }

    /// Deletes an object permanently, bypassing the trash.
    pub async fn delete_for_good(&self, collection: &str, id: &str) -> Result<()> {
        let query = DeleteQuery { purge: Some(true), ..DeleteQuery::default() };
        self.bytes(Call::new(Method::DELETE, &["v1", collection, id]).query(&query)).await.map(drop)
    }

    pub async fn get_trash_settings(&self, project: &str) -> Result<TrashSettings> {
        self.json(Call::new(Method::GET, &["v1", "projects", project, "trash-settings"])).await
    }

    pub async fn set_trash_settings(&self, project: &str, set: TrashSettingsSet) -> Result<TrashSettings> {
        self.json(Call::new(Method::PUT, &["v1", "projects", project, "trash-settings"]).body(&set)).await
    }

    pub async fn set_protection(&self, collection: &str, id: &str, protected: bool) -> Result<Protection> {
        self.json(
            Call::new(Method::PUT, &["v1", collection, id, "protection"]).body(&Protection { protected }),
        )
        .await
    }
}
