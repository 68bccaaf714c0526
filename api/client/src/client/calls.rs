//! Client methods, one per API route. `vm`, `node`, … are ids or names; `project` selects the project in which a name is
//! looked up, and is needed only if several projects have that name.

use std::time::Duration;

use bytes::Bytes;
use reqwest::Method;
use scp_model::{ImageId, RequestId};
use serde::{Serialize, de::DeserializeOwned};
use uuid::Uuid;

use super::{Client, Result, send::Call};
use crate::v1::{
    AlertTest, AuditCheckQuery, AuditChecks, AuditList, AuditQuery, BackupList, BackupSchedule,
    ConsoleLogQuery, CopiesExplanation, DatabaseActivity, DatabaseExtensionChange, DatabaseExtensions,
    DatabaseLogQuery, DrainPreview, EventList, EventQuery, Explanation, Flavor, FlavorCreate, Image, Keypair,
    KeypairCreate, LabelsChange, LabelsSet, List, ListQuery, NetworkTrace, NetworkTraceQuery, Node,
    NodeDrainQuery, NodeRemoveQuery, NodeRestartQuery, OneQuery, Overcommit, QuotaUsage, Resource,
    ResourceKind, ResourceQuotaSet, SignedText, Status, Token, TokenRequest, Treaty, TreatyAccept,
    TreatyOffer, TreatyOffered, Vm, VmChange, VmCreate, VmStats, Whoami,
};

/// Timeout for slow audit log requests. It equals a node's own time limit for a request.
const AUDIT_TIMEOUT: Duration = Duration::from_secs(30);

/// Fetches all pages of a list: `collect(ListQuery::default(), |query| client.list_vms(query)).await`.
pub async fn collect<T, F, Answer>(mut query: ListQuery, mut page: F) -> Result<Vec<T>>
where
    F: FnMut(ListQuery) -> Answer,
    Answer: Future<Output = Result<List<T>>>,
{
    let mut all = Vec::new();
    loop {
        let List { items, next_page_token } = page(query.clone()).await?;
        all.extend(items);
        match next_page_token {
            Some(token) => query.page_token = Some(token),
            None => return Ok(all),
        }
    }
}

fn within(project: Option<&str>) -> OneQuery {
    OneQuery { project: project.map(Into::into), consistency: None }
}

/// Returns the given object id, or generates one. Generating it once per call makes every retry refer to the same object.
pub(super) fn made(id: &Option<String>) -> Option<String> {
    Some(id.clone().unwrap_or_else(|| Uuid::now_v7().to_string()))
}

/// Login, status, audit and treaties.
impl Client {
    /// Logs in. The token goes into [`Client::with_token`].
    pub async fn login(&self, request: &TokenRequest) -> Result<Token> {
        self.request_token(request).await
    }

    pub async fn whoami(&self) -> Result<Whoami> {
        self.get(&["v1", "whoami"]).await
    }

    pub async fn status(&self) -> Result<Status> {
        self.get(&["v1", "status"]).await
    }

    pub async fn list_audit(&self, query: &AuditQuery) -> Result<AuditList> {
        self.json(Call::new(Method::GET, &["v1", "audit"]).query(query)).await
    }

    /// Lists audit entries, signed by the node that serves the request.
    pub async fn list_audit_signed(&self, query: &AuditQuery) -> Result<SignedText> {
        let mut call = Call::new(Method::GET, &["v1", "audit", "signed"]).query(query);
        call.attempt_timeout = AUDIT_TIMEOUT;
        self.json(call).await
    }

    /// Verifies the audit log. This reads entire files, so set a deadline that allows for that.
    pub async fn check_audit(&self, query: &AuditCheckQuery) -> Result<AuditChecks> {
        let mut call = Call::new(Method::GET, &["v1", "audit", "check"]).query(query);
        call.attempt_timeout = AUDIT_TIMEOUT;
        self.json(call).await
    }

    /// Creates a treaty offer for another city to accept.
    pub async fn offer_treaty(&self, request: &TreatyOffer) -> Result<TreatyOffered> {
        self.create(&["v1", "treaties", "offer"], request).await
    }

    /// Stores a treaty that the other city signed.
    pub async fn accept_treaty(&self, request: &TreatyAccept) -> Result<Resource<Treaty>> {
        let request = TreatyAccept { id: made(&request.id), ..request.clone() };
        self.create(&["v1", "treaties"], &request).await
    }

    /// Returns the metrics in Prometheus text format.
    pub async fn metrics(&self) -> Result<Bytes> {
        self.bytes(Call::new(Method::GET, &["metrics"])).await
    }

    pub async fn openapi(&self) -> Result<serde_json::Value> {
        self.get(&["v1", "openapi.json"]).await
    }
}

/// Overcommit ratios.
impl Client {
    pub async fn get_overcommit(&self) -> Result<Overcommit> {
        self.get(&["v1", "overcommit"]).await
    }

    /// Sets all of the city's overcommit ratios.
    pub async fn set_overcommit(&self, overcommit: &Overcommit) -> Result<Overcommit> {
        self.json(Call::new(Method::PUT, &["v1", "overcommit"]).body(overcommit)).await
    }
}

/// Nodes and join tokens.
impl Client {
    pub async fn list_nodes(&self, query: ListQuery) -> Result<List<Node>> {
        self.list(&["v1", "nodes"], &query).await
    }

    pub async fn get_node(&self, node: &str) -> Result<Node> {
        self.get(&["v1", "nodes", node]).await
    }

    /// Cordons a node, so that it gets no new placements.
    pub async fn cordon_node(&self, node: &str) -> Result<Node> {
        self.act(&["v1", "nodes", node, "cordon"], None).await
    }

    /// Lets a node get new placements again, and ends a drain.
    pub async fn uncordon_node(&self, node: &str) -> Result<Node> {
        self.act(&["v1", "nodes", node, "uncordon"], None).await
    }

    /// Starts backups now, regardless of the schedule.
    pub async fn run_backups(
        &self,
        schedule: &str,
        project: Option<&str>,
    ) -> Result<Resource<BackupSchedule>> {
        self.act(&["v1", "backup-schedules", schedule, "run"], project).await
    }

    /// Backups that can be restored, the newest first.
    pub async fn backups(&self, schedule: &str) -> Result<BackupList> {
        self.get(&["v1", "backup-schedules", schedule, "backups"]).await
    }

    /// Sends a test warning to the alert's destination.
    pub async fn test_alert(&self, alert: &str) -> Result<AlertTest> {
        self.act(&["v1", "alerts", alert, "test"], None).await
    }

    /// Previews what would happen to the node's workloads, and to the city's services, if the node went.
    pub async fn preview_drain(&self, node: &str, departure: crate::v1::Departure) -> Result<DrainPreview> {
        let query = crate::v1::DrainPreviewQuery { departure };
        self.json(Call::new(Method::GET, &["v1", "nodes", node, "drain"]).query(&query)).await
    }

    /// Restarts the server, which stops everything that runs on it.
    pub async fn restart_node(&self, node: &str, leave_vms: bool) -> Result<Node> {
        let query = NodeRestartQuery { leave_vms, consistency: None };
        self.json(Call::new(Method::POST, &["v1", "nodes", node, "restart"]).query(&query)).await
    }

    /// Shuts down the whole city, even without a quorum.
    pub async fn shut_down_city(&self, request: &crate::v1::ShutdownRequest) -> Result<crate::v1::Shutdown> {
        self.json(Call::new(Method::POST, &["v1", "shutdown"]).body(request)).await
    }

    /// Moves all workloads off a node.
    pub async fn drain_node(&self, node: &str) -> Result<Node> {
        self.act(&["v1", "nodes", node, "drain"], None).await
    }

    /// Drains a node, but leaves its replicas and database members in place.
    pub async fn drain_node_for_restart(&self, node: &str) -> Result<Node> {
        let query = NodeDrainQuery { keep_data: true };
        self.json(Call::new(Method::POST, &["v1", "nodes", node, "drain"]).query(&query)).await
    }

    pub async fn remove_node(&self, node: &str, force: bool) -> Result<()> {
        let query = NodeRemoveQuery { force, consistency: None };
        self.bytes(Call::new(Method::DELETE, &["v1", "nodes", node]).query(&query)).await.map(drop)
    }
}

/// Keypairs, flavors, images.
impl Client {
    pub async fn list_keypairs(&self, query: ListQuery) -> Result<List<Keypair>> {
        self.list(&["v1", "keypairs"], &query).await
    }

    pub async fn get_keypair(&self, keypair: &str, project: Option<&str>) -> Result<Keypair> {
        self.get_within(&["v1", "keypairs", keypair], project).await
    }

    pub async fn create_keypair(&self, request: &KeypairCreate) -> Result<Keypair> {
        let request = KeypairCreate { id: made(&request.id), ..request.clone() };
        self.create(&["v1", "keypairs"], &request).await
    }

    pub async fn delete_keypair(&self, keypair: &str, project: Option<&str>) -> Result<()> {
        self.delete(&["v1", "keypairs", keypair], project).await
    }

    pub async fn list_flavors(&self, query: ListQuery) -> Result<List<Flavor>> {
        self.list(&["v1", "flavors"], &query).await
    }

    pub async fn get_flavor(&self, flavor: &str) -> Result<Flavor> {
        self.get(&["v1", "flavors", flavor]).await
    }

    pub async fn create_flavor(&self, request: &FlavorCreate) -> Result<Flavor> {
        let request = FlavorCreate { id: made(&request.id), ..request.clone() };
        self.create(&["v1", "flavors"], &request).await
    }

    pub async fn delete_flavor(&self, flavor: &str) -> Result<()> {
        self.delete(&["v1", "flavors", flavor], None).await
    }

    pub async fn list_images(&self, query: ListQuery) -> Result<List<Image>> {
        self.list(&["v1", "images"], &query).await
    }

    pub async fn get_image(&self, image: &str, project: Option<&str>) -> Result<Image> {
        self.get_within(&["v1", "images", image], project).await
    }

    pub async fn change_image(&self, id: &str, change: &crate::v1::ImageChange) -> Result<Image> {
        self.json(Call::new(Method::PATCH, &["v1", "images", id, "settings"]).body(change)).await
    }

    pub async fn delete_image(&self, image: &str, project: Option<&str>) -> Result<()> {
        self.delete(&["v1", "images", image], project).await
    }
}

/// Networks and all other resources with the same routes: `client.get_resource::<v1::Network>("lan", None)`.
impl Client {
    pub async fn list_resources<T: ResourceKind>(&self, query: ListQuery) -> Result<List<Resource<T>>> {
        self.list(&["v1", T::PATH], &query).await
    }

    pub async fn get_resource<T: ResourceKind>(
        &self,
        name: &str,
        project: Option<&str>,
    ) -> Result<Resource<T>> {
        self.get_within(&["v1", T::PATH, name], project).await
    }

    pub async fn create_resource<T: ResourceKind>(&self, request: &T::Create) -> Result<Resource<T>> {
        self.create(&["v1", T::PATH], request).await
    }

    /// Changes the given fields and leaves the others unchanged.
    pub async fn change_resource<T: ResourceKind>(
        &self,
        name: &str,
        project: Option<&str>,
        change: &T::Change,
    ) -> Result<Resource<T>> {
        let path = ["v1", T::PATH, name];
        self.json(Call::new(Method::PATCH, &path).query(&within(project)).body(change)).await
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
        let path = ["v1", kind, name];
        let body = LabelsChange { labels: labels.clone() };
        let call = Call::new(Method::PATCH, &path).body(&body);
        self.json(if project.is_some() { call.query(&within(project)) } else { call }).await
    }

    /// Reports whether the network configuration would allow a packet, and why.
    pub async fn network_trace(&self, query: &NetworkTraceQuery) -> Result<NetworkTrace> {
        self.json(Call::new(Method::GET, &["v1", "network-trace"]).query(query)).await
    }

    /// Sets how many resources of a kind, for example `floating_ip`, a project may have.
    pub async fn set_resource_quota(&self, project: &str, kind: &str, limit: u64) -> Result<QuotaUsage> {
        let path = ["v1", "projects", project, "quota", kind];
        self.json(Call::new(Method::PUT, &path).body(&ResourceQuotaSet { limit })).await
    }

    /// The CA, in PEM, that clients of a database have to trust.
    pub async fn database_authority(&self, database: &str, query: &OneQuery) -> Result<Bytes> {
        self.bytes(Call::new(Method::GET, &["v1", "databases", database, "ca"]).query(query)).await
    }

    /// Returns the end of a database member's log.
    pub async fn database_log(&self, database: &str, query: &DatabaseLogQuery) -> Result<Bytes> {
        self.bytes(Call::new(Method::GET, &["v1", "databases", database, "log"]).query(query)).await
    }

    pub async fn database_extensions(&self) -> Result<DatabaseExtensions> {
        self.get(&["v1", "database-extensions"]).await
    }

    pub async fn change_database_extensions(
        &self,
        change: &DatabaseExtensionChange,
    ) -> Result<DatabaseExtensions> {
        self.json(Call::new(Method::PATCH, &["v1", "database-extensions"]).body(change)).await
    }

    /// Returns the current activity of a database's members.
    pub async fn database_activity(&self, database: &str, query: &OneQuery) -> Result<Vec<DatabaseActivity>> {
        self.json(Call::new(Method::GET, &["v1", "databases", database, "activity"]).query(query)).await
    }

    /// Explains the placement of a volume's or database's replicas.
    pub async fn explain_copies<T: ResourceKind>(
        &self,
        name: &str,
        project: Option<&str>,
    ) -> Result<CopiesExplanation> {
        self.get_within(&["v1", T::PATH, name, "explain"], project).await
    }

    /// Sends a real request to an application, database, share or VM.
    pub async fn probe(&self, collection: &str, id: &str) -> Result<crate::v1::ProbeResult> {
        self.clone().with_slow_answers().get(&["v1", collection, id, "probe"]).await
    }

    /// Makes another member of a database the primary.
    pub async fn switch_over(&self, database: &str) -> Result<()> {
        self.bytes(Call::new(Method::POST, &["v1", "databases", database, "switchover"])).await.map(drop)
    }

    pub async fn upgrade_database(
        &self,
        database: &str,
        request: &crate::v1::DatabaseUpgradeRequest,
    ) -> Result<crate::v1::Operation> {
        self.json(Call::new(Method::POST, &["v1", "databases", database, "upgrade"]).body(request)).await
    }

    pub async fn delete_resource<T: ResourceKind>(&self, name: &str, project: Option<&str>) -> Result<()> {
        self.delete(&["v1", T::PATH, name], project).await
    }
}

/// VMs. For consoles see [`Client::console`], for uploads [`Client::upload_image`].
impl Client {
    pub async fn list_vms(&self, query: ListQuery) -> Result<List<Vm>> {
        self.list(&["v1", "vms"], &query).await
    }

    pub async fn get_vm(&self, vm: &str, project: Option<&str>) -> Result<Vm> {
        self.get_within(&["v1", "vms", vm], project).await
    }

    pub async fn create_vm(&self, request: &VmCreate) -> Result<Vm> {
        let request = VmCreate { id: made(&request.id), ..request.clone() };
        self.create(&["v1", "vms"], &request).await
    }

    pub async fn import_vm(&self, request: &crate::v1::VmImport) -> Result<crate::v1::VmImported> {
        self.operate(Call::new(Method::POST, &["v1", "vm-imports"]).body(request)).await
    }

    /// Changes the given fields and leaves the others unchanged.
    pub async fn change_vm(&self, vm: &str, project: Option<&str>, change: &VmChange) -> Result<Vm> {
        let path = ["v1", "vms", vm];
        self.json(Call::new(Method::PATCH, &path).query(&within(project)).body(change)).await
    }

    pub async fn start_vm(&self, vm: &str, project: Option<&str>) -> Result<Vm> {
        self.act(&["v1", "vms", vm, "start"], project).await
    }

    pub async fn stop_vm(&self, vm: &str, project: Option<&str>) -> Result<Vm> {
        self.act(&["v1", "vms", vm, "stop"], project).await
    }

    pub async fn reboot_vm(&self, vm: &str, project: Option<&str>) -> Result<Vm> {
        self.act(&["v1", "vms", vm, "reboot"], project).await
    }

    /// Begins the deletion; it is done when [`Client::get_vm`] does not find the VM any more.
    pub async fn delete_vm(&self, vm: &str, project: Option<&str>) -> Result<()> {
        self.delete(&["v1", "vms", vm], project).await
    }

    pub async fn explain_vm(&self, vm: &str, project: Option<&str>) -> Result<Explanation> {
        self.get_within(&["v1", "vms", vm, "explain"], project).await
    }

    pub async fn vm_stats(&self, vm: &str, project: Option<&str>) -> Result<VmStats> {
        self.get_within(&["v1", "vms", vm, "stats"], project).await
    }

    /// The end of the console log, as the guest wrote it.
    pub async fn console_log(&self, vm: &str, query: &ConsoleLogQuery) -> Result<Bytes> {
        self.bytes(Call::new(Method::GET, &["v1", "vms", vm, "console-log"]).query(query)).await
    }

    pub async fn list_events(&self, query: &EventQuery) -> Result<EventList> {
        self.json(Call::new(Method::GET, &["v1", "events"]).query(query)).await
    }
}

/// Request helpers that the route methods share.
impl Client {
    pub(super) async fn get<T: DeserializeOwned>(&self, path: &[&str]) -> Result<T> {
        self.json(Call::new(Method::GET, path)).await
    }

    pub(super) async fn get_within<T: DeserializeOwned>(
        &self,
        path: &[&str],
        project: Option<&str>,
    ) -> Result<T> {
        self.json(Call::new(Method::GET, path).query(&within(project))).await
    }

    pub(super) async fn list<T: DeserializeOwned>(
        &self,
        path: &[&str],
        query: &ListQuery,
    ) -> Result<List<T>> {
        self.json(Call::new(Method::GET, path).query(query)).await
    }

    pub(super) async fn create<T: DeserializeOwned>(
        &self,
        path: &[&str],
        request: &impl Serialize,
    ) -> Result<T> {
        self.json(Call::new(Method::POST, path).body(request)).await
    }

    async fn act<T: DeserializeOwned>(&self, path: &[&str], project: Option<&str>) -> Result<T> {
        self.json(Call::new(Method::POST, path).query(&within(project))).await
    }

    pub(super) async fn delete(&self, path: &[&str], project: Option<&str>) -> Result<()> {
        self.bytes(Call::new(Method::DELETE, path).query(&within(project))).await.map(drop)
    }

    /// Generates an id for a new image, to be passed at its creation.
    pub fn new_image_id() -> ImageId {
        ImageId(Uuid::now_v7())
    }

    /// An idempotency key, for [`Client::with_request`].
    pub fn new_request_id() -> RequestId {
        RequestId(Uuid::now_v7())
    }
}
