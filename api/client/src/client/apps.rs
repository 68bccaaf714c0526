//! Client methods for applications and their router, apart from the generic resource methods.

use bytes::Bytes;
use futures::Stream;
use reqwest::Method;

use super::{
    Client, Result,
    send::{Call, pairs},
};
use crate::v1::{
    AppEnv, AppLog, AppLogQuery, AppPackageQuery, AppPublish, AppSettings, AppSettingsChange, AppTask,
    AppTaskCreate, Catalog, CatalogEntry, LoadBalancerHealth, OneQuery, SignedText,
};

fn within(project: Option<&str>) -> OneQuery {
    OneQuery { project: project.map(Into::into), consistency: None }
}

impl Client {
    pub async fn app_env(&self, app: &str, project: Option<&str>) -> Result<AppEnv> {
        self.json(Call::new(Method::GET, &["v1", "apps", app, "env"]).query(&within(project))).await
    }

    /// Returns log lines. `collection` is `apps` or `load-balancers`.
    pub async fn app_log(&self, collection: &str, name: &str, query: &AppLogQuery) -> Result<AppLog> {
        self.json(Call::new(Method::GET, &["v1", collection, name, "log"]).query(query)).await
    }

    pub async fn run_task(&self, app: &str, project: Option<&str>, task: &AppTaskCreate) -> Result<AppTask> {
        self.json(Call::new(Method::POST, &["v1", "apps", app, "tasks"]).query(&within(project)).body(task))
            .await
    }

    pub async fn cancel_task(&self, app: &str, project: Option<&str>, task: u64) -> Result<()> {
        let path = ["v1", "apps", app, "tasks", &task.to_string()];
        self.bytes(Call::new(Method::DELETE, &path).query(&within(project))).await.map(drop)
    }

    /// Downloads the tar.zst archive of a release.
    pub async fn app_package(
        &self,
        app: &str,
        query: &AppPackageQuery,
    ) -> Result<impl Stream<Item = Result<Bytes>> + use<>> {
        Ok(self.download(&["v1", "apps", app, "package"], pairs(query)).await?.1)
    }

    pub async fn publish_app(&self, app: &str, publish: &AppPublish) -> Result<CatalogEntry> {
        self.json(Call::new(Method::PUT, &["v1", "apps", app, "publication"]).body(publish)).await
    }

    pub async fn unpublish_app(&self, app: &str) -> Result<()> {
        self.bytes(Call::new(Method::DELETE, &["v1", "apps", app, "publication"])).await.map(drop)
    }

    pub async fn catalog(&self) -> Result<Catalog> {
        self.json(Call::new(Method::GET, &["v1", "catalog"])).await
    }

    /// Returns a document for [`crate::signed::verify`].
    pub async fn signed_catalog_entry(&self, name: &str) -> Result<String> {
        let signed: SignedText =
            self.json(Call::new(Method::GET, &["v1", "catalog", name, "signed"])).await?;
        Ok(signed.text)
    }

    /// Downloads the tar.zst archive of a published application.
    pub async fn catalog_package(&self, name: &str) -> Result<impl Stream<Item = Result<Bytes>> + use<>> {
        Ok(self.download(&["v1", "catalog", name, "package"], Vec::new()).await?.1)
    }

    pub async fn load_balancer_health(
        &self,
        name: &str,
        project: Option<&str>,
    ) -> Result<LoadBalancerHealth> {
        self.json(Call::new(Method::GET, &["v1", "load-balancers", name, "health"]).query(&within(project)))
            .await
    }

    pub async fn app_settings(&self) -> Result<AppSettings> {
        self.json(Call::new(Method::GET, &["v1", "app-settings"])).await
    }

    pub async fn change_app_settings(&self, change: &AppSettingsChange) -> Result<AppSettings> {
        self.json(Call::new(Method::PATCH, &["v1", "app-settings"]).body(change)).await
    }

    /// PEM of the city's CA, which signs the router's certificates unless others are set.
    pub async fn router_authority(&self) -> Result<Bytes> {
        self.bytes(Call::new(Method::GET, &["v1", "app-settings", "ca"])).await
    }

    /// Returns a certificate of the city's CA for browsers. It can vouch only for the applications' domain,
    /// the additional `domains`, and the city's servers.
    pub async fn browser_authority(&self, domains: &[String]) -> Result<Bytes> {
        let query = crate::v1::AuthorityQuery { browsers: true, domains: domains.join(",") };
        self.bytes(Call::new(Method::GET, &["v1", "app-settings", "ca"]).query(&query)).await
    }
}
