//! Client methods that the [route table](crate::routes) does not write: those that build their own query or body,
//! need more time, or serve several kinds of objects. `project` selects the project in which a name is looked up.

use std::time::Duration;

use bytes::Bytes;
use reqwest::Method;
use scp_model::{ImageId, RequestId};
use serde::de::DeserializeOwned;
use uuid::Uuid;

use super::{Client, Result, send::Call};
use crate::{
    routes,
    v1::{
        AuditCheckQuery, AuditChecks, AuditQuery, CopiesExplanation, DrainPreview, LabelsChange, LabelsSet,
        List, ListQuery, Node, NodeDrainQuery, NodeRemoveQuery, NodeRestartQuery, QuotaUsage, Resource,
        ResourceKind, ResourceQuotaSet, SignedText, Token, TokenRequest, Treaty, TreatyAccept,
    },
};

/// Timeout for slow audit log requests. It equals a node's own time limit for a request.
const AUDIT_TIMEOUT: Duration = Duration::from_secs(30);

/// Fetches all pages of a list: `collect(ListQuery::default(), |query| client.list_vms(query)).await`.
pub async fn collect<T, F, Answer>(mut query: ListQuery, mut fetch_page: F) -> Result<Vec<T>>
where
    F: FnMut(ListQuery) -> Answer,
    Answer: Future<Output = Result<List<T>>>,
{
    let mut collected = Vec::new();
    loop {
        let List { items, next_page_token } = fetch_page(query.clone()).await?;
        collected.extend(items);
        match next_page_token {
            Some(token) => query.page_token = Some(token),
            None => return Ok(collected),
        }
    }
}

/// Returns the given object id, or generates one. Generating it once per call makes every retry refer to the same object.
pub(crate) fn id_or_new(id: &Option<String>) -> Option<String> {
    Some(id.clone().unwrap_or_else(|| Uuid::now_v7().to_string()))
}

/// Login, audit, treaties and metrics.
impl Client {
    /// Logs in. The token goes into [`Client::with_token`].
    pub async fn login(&self, request: &TokenRequest) -> Result<Token> {
        self.request_token(request).await
    }

    /// Lists audit entries, signed by the node that serves the request.
    pub async fn list_audit_signed(&self, query: &AuditQuery) -> Result<SignedText> {
        let mut call = routes::list_signed::call().query(query);
        call.attempt_timeout = AUDIT_TIMEOUT;
        self.json(call).await
    }

    /// Verifies the audit log. This reads entire files, so set a deadline that allows for that.
    pub async fn check_audit(&self, query: &AuditCheckQuery) -> Result<AuditChecks> {
        let mut call = routes::check::call().query(query);
        call.attempt_timeout = AUDIT_TIMEOUT;
        self.json(call).await
    }

    /// Stores a treaty that the other city signed.
    pub async fn accept_treaty(&self, request: &TreatyAccept) -> Result<Resource<Treaty>> {
        let request = TreatyAccept { id: id_or_new(&request.id), ..request.clone() };
        self.json(Call::new(Method::POST, &["v1", "treaties"]).body(&request)).await
    }

    /// Returns the metrics in Prometheus text format.
    pub async fn metrics(&self) -> Result<Bytes> {
        self.bytes(Call::new(Method::GET, &["metrics"])).await
    }

    pub async fn openapi(&self) -> Result<serde_json::Value> {
        self.json(Call::new(Method::GET, &["v1", "openapi.json"])).await
    }
}

/// Nodes.
impl Client {
    /// Previews what would happen to the node's workloads, and to the city's services, if the node went.
    pub async fn preview_drain(&self, node: &str, departure: crate::v1::Departure) -> Result<DrainPreview> {
        let query = crate::v1::DrainPreviewQuery { departure };
        self.json(routes::preview_drain::call(node).query(&query)).await
    }

    /// Restarts the server, which stops everything that runs on it.
    pub async fn restart_node(&self, node: &str, leave_vms: bool) -> Result<Node> {
        let query = NodeRestartQuery { leave_vms, consistency: None };
        self.json(routes::restart::call(node).query(&query)).await
    }

    /// Drains a node, but leaves its replicas and database members in place.
    pub async fn drain_node_for_restart(&self, node: &str) -> Result<Node> {
        let query = NodeDrainQuery { keep_data: true };
        self.json(routes::drain::call(node).query(&query)).await
    }

    pub async fn remove_node(&self, node: &str, force: bool) -> Result<()> {
        let query = NodeRemoveQuery { force, consistency: None };
        self.bytes(routes::remove::call(node).query(&query)).await.map(drop)
    }
}

/// Networks and all other resources with the same routes: `client.get_resource::<v1::Network>("lan", None)`.
impl Client {
    pub async fn list_resources<T: ResourceKind>(&self, query: ListQuery) -> Result<List<Resource<T>>> {
        self.json(Call::new(Method::GET, &["v1", T::PATH]).query(&query)).await
    }

    pub async fn get_resource<T: ResourceKind>(
        &self,
        name: &str,
        project: Option<&str>,
    ) -> Result<Resource<T>> {
        self.json(Call::new(Method::GET, &["v1", T::PATH, name]).within(project)).await
    }

    pub async fn create_resource<T: ResourceKind>(&self, request: &T::Create) -> Result<Resource<T>> {
        self.json(Call::new(Method::POST, &["v1", T::PATH]).body(request)).await
    }

    /// Changes the given fields and leaves the others unchanged.
    pub async fn change_resource<T: ResourceKind>(
        &self,
        name: &str,
        project: Option<&str>,
        change: &T::Change,
    ) -> Result<Resource<T>> {
        self.json(Call::new(Method::PATCH, &["v1", T::PATH, name]).within(project).body(change)).await
    }

    /// Sets the labels of an object of any kind, and removes those that have no value:
    /// `client.label::<v1::Vm>("vms", ("web", None), &labels)`.
    pub async fn label<T: DeserializeOwned>(
        &self,
        kind: &str,
        name: &str,
        project: Option<&str>,
        labels: &LabelsSet,
    ) -> Result<T> {
        let body = LabelsChange { labels: labels.clone() };
        let call = Call::new(Method::PATCH, &["v1", kind, name]).body(&body);
        self.json(if project.is_some() { call.within(project) } else { call }).await
    }

    /// Sets how many resources of a kind, for example `floating_ip`, a project may have.
    pub async fn set_resource_quota(&self, project: &str, kind: &str, limit: u64) -> Result<QuotaUsage> {
        self.json(routes::set_resource_quota::call(project, kind).body(&ResourceQuotaSet { limit })).await
    }

    /// Explains the placement of a volume's or database's replicas.
    pub async fn explain_copies<T: ResourceKind>(
        &self,
        name: &str,
        project: Option<&str>,
    ) -> Result<CopiesExplanation> {
        self.json(Call::new(Method::GET, &["v1", T::PATH, name, "explain"]).within(project)).await
    }

    /// Sends a real request to an application, database, share or VM.
    pub async fn probe(&self, collection: &str, id: &str) -> Result<crate::v1::ProbeResult> {
        self.clone().with_slow_answers().json(Call::new(Method::GET, &["v1", collection, id, "probe"])).await
    }

    pub async fn delete_resource<T: ResourceKind>(&self, name: &str, project: Option<&str>) -> Result<()> {
        self.bytes(Call::new(Method::DELETE, &["v1", T::PATH, name]).within(project)).await.map(drop)
    }
}

/// VMs. For consoles see [`Client::console`], for uploads [`Client::upload_image`].
impl Client {
    pub async fn import_vm(&self, request: &crate::v1::VmImport) -> Result<crate::v1::VmImported> {
        self.operate(routes::import_vm::call().body(request)).await
    }
}

/// Ids that the caller generates.
impl Client {
    /// Generates an id for a new image, to be passed at its creation.
    pub fn new_image_id() -> ImageId {
        ImageId(Uuid::now_v7())
    }

    /// An idempotency key, for [`Client::with_request`].
    pub fn new_request_id() -> RequestId {
        RequestId(Uuid::now_v7())
    }
}
