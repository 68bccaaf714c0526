//! Rebuilds an exported project.
//!
//! ```text
//! networks ─▶ shares, databases ─▶ images, volumes ─▶ VMs, applications ─▶ publish ─▶ roles
//!
//! label scp-import:  MARK-incomplete ─▶ MARK
//! ```
//! The mark derives from the export's checksums. A new attempt or a repeated import skips complete objects, and continues the others.
//!
//! A failure before the publication deletes all objects. The state starts no VM or application until then, so nobody has written
//! through them.
//!
//! The steps start services, and do not wait for them: the operation does that with the code of a restore.
//!
//! Anybody can write an export, so every object is created through its route, as the user. An administrator's import does nothing
//! that needs more than a manager, except for creating missing flavors.

mod data;
mod differences;
mod network;
mod workloads;

use std::{
    collections::BTreeMap,
    sync::{Mutex, PoisonError},
};

use async_trait::async_trait;
use futures::FutureExt;
use scp_client::{
    client::{Client, ClientError},
    v1::{self, Resource, ResourceKind},
};
use scp_model::{Level, texts as terms};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use utoipa::ToSchema;

pub use self::data::{TEMPORARY_PREFIX, own_image};
use super::description::{self, Description, Item};
use crate::{Error, Exit, Host, Result, problem::found};

/// The label that records which export an object came from, and whether it is complete.
pub const LABEL: &str = "scp-import";
/// Suffix of the import label's value while the object is still incomplete.
pub const INCOMPLETE: &str = "-incomplete";
/// Maximum size of the import's result. It must fit into the operation's report together with the progress messages.
const RESULT_BYTES_MAX: usize = 40 << 10;

/// Imports an export into an existing project, which has the export's images already. The result has `differences`.
#[derive(Clone, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct ProjectImport {
    pub project: String,
    /// The export's `project.json`.
    #[schema(value_type = Object)]
    pub description: Description,
    /// The applications' variables, as in the export's `secrets.json`.
    #[schema(value_type = Object)]
    pub app_variables: BTreeMap<String, BTreeMap<String, String>>,
    /// The database logins that Compose files state, as in the export's `secrets.json`.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    #[schema(value_type = Object)]
    pub app_logins: description::AppLogins,
    /// The applications' sources, as in the export's `secrets.json`.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    #[schema(value_type = Object)]
    pub app_sources: BTreeMap<String, v1::AppSourceChange>,
    /// Identifies the export in the label `scp-import`.
    pub mark: String,
    /// The ids of the images that hold disks, by their paths in the export.
    pub disks: BTreeMap<String, String>,
    /// The IDs of uploaded packages, dumps and archives of shares, by their paths in the export.
    pub files: BTreeMap<String, String>,
    /// Share sizes by name. Default: the exported size.
    pub share_sizes_mib: BTreeMap<String, u64>,
    /// VMs, volumes and ports get their exported ids where those are free. A guest finds its disks and orders its NICs by them.
    pub keep_ids: bool,
    pub grant_roles: bool,
    /// Start no VM or application.
    pub stopped: bool,
}

#[derive(Default, Serialize, Deserialize)]
pub struct Imported {
    /// What the import left out or changed.
    pub differences: Vec<String>,
    /// Whether `differences` was truncated to fit into an operation's result.
    pub is_truncated: bool,
}

/// Supplies the export's data to the steps.
#[async_trait]
pub trait Files: Sync {
    /// Returns the id of the item's image or package, or else the input file for its [job](Host::run_job).
    async fn provide(&self, item: Item<'_>) -> Result<String>;
}

#[async_trait]
impl Files for ProjectImport {
    async fn provide(&self, item: Item<'_>) -> Result<String> {
        let path = item.path();
        let uploaded = self.disks.get(&path).or(self.files.get(&path)).cloned();
        uploaded.ok_or_else(|| Error::not_found(format!("{path} was not uploaded")))
    }
}

/// Runs the import as an operation, whose result has a limited size.
pub async fn run(request: &ProjectImport, host: &dyn Host) -> Result<Imported> {
    let mut differences = request.run(request, host).await?;

    // Keep the first differences that fit. Each takes its JSON string and a comma.
    let mut bytes = 0;
    differences.retain(|difference| {
        bytes += json!(difference).to_string().len() + 1;
        bytes <= RESULT_BYTES_MAX
    });
    Ok(Imported { differences, is_truncated: bytes > RESULT_BYTES_MAX })
}

impl ProjectImport {
    /// Executes the steps, and returns the differences.
    pub async fn run(&self, files: &dyn Files, host: &dyn Host) -> Result<Vec<String>> {
        let import = Import::new(self, files, host).await?;
        import.import_all().boxed().await?;
        Ok(import.notes.into_inner().unwrap_or_default())
    }

    /// The files that the steps will read, excluding those of objects that earlier imports completed.
    pub async fn needed_items(&self, host: &dyn Host) -> Result<Vec<Item<'_>>> {
        let import = Import::new(self, self, host).await?;
        let mut needed = Vec::new();
        for item in self.description.items() {
            let is_needed = match item {
                Item::Image(_) => true,
                Item::Volume(volume) => matches!(import.progress_of(volume).await?, Progress::Missing),
                Item::Share(share) => import.needs_filling(share).await?,
                Item::Dump(database, _) => import.needs_filling(database).await?,
                Item::Package(app) if app.spec.program.needs_build => false,
                Item::Package(app) | Item::Built(app) => {
                    matches!(import.progress_of(app).await?, Progress::Missing)
                }
            };
            if is_needed {
                needed.push(item);
            }
        }

        Ok(needed)
    }
}

/// Whether the object's labels show that it was imported from this export. `mark` identifies the export, and
/// is derived from its checksums.
pub fn is_marked(labels: &BTreeMap<String, String>, mark: &str) -> bool {
    labels.get(LABEL).is_some_and(|value| value.starts_with(mark))
}

/// One run of an import. The submodules add the steps for each kind of object.
struct Import<'a> {
    request: &'a ProjectImport,
    files: &'a dyn Files,
    host: &'a dyn Host,
    client: &'a Client,
    /// The exported project.
    source: &'a Description,
    /// The destination project in this city.
    project: v1::Project,
    mark: &'a str,
    /// Whether the city can store that a service is quiet. If not, VMs and applications stay stopped instead.
    can_be_quiet: bool,
    /// The differences from the export that the steps have found so far.
    notes: Mutex<Vec<String>>,
}

/// How far an earlier import got with an object.
enum Progress<T> {
    Missing,
    Incomplete(T),
    Complete,
}

/// The fields common to objects of all kinds.
struct CommonFields<'a> {
    collection: &'static str,
    id: &'a str,
    name: &'a str,
    labels: &'a BTreeMap<String, String>,
    annotations: Option<&'a v1::Annotations>,
    is_protected: bool,
}

impl<'a, T: ResourceKind> From<&'a Resource<T>> for CommonFields<'a> {
    fn from(resource: &'a Resource<T>) -> Self {
        Self {
            collection: T::PATH,
            id: &resource.id,
            name: &resource.name,
            labels: &resource.labels,
            annotations: resource.annotations.as_ref(),
            is_protected: resource.protected,
        }
    }
}

/// Returns a function for `map_err` that names the object whose import failed.
fn within(kind: &str, name: &str) -> impl FnOnce(Error) -> Error {
    let object = format!("{kind} {name}");
    move |error| Error {
        what: terms::explanation(&format!("{object} cannot be imported"), &error.what).into(),
        ..error
    }
}

impl<'a> Import<'a> {
    async fn new(request: &'a ProjectImport, files: &'a dyn Files, host: &'a dyn Host) -> Result<Self> {
        let client = host.client().await?;
        let source = &request.description;
        let mark = request.mark.as_str();
        let project = client.get_project(&request.project).await?;
        let can_be_quiet = client.status().await?.level >= Level::FIFTH.0;
        Ok(Self {
            request,
            files,
            host,
            client,
            source,
            project,
            mark,
            can_be_quiet,
            notes: Mutex::default(),
        })
    }

    /// Imports all objects. Ports come before databases and shares, which could otherwise take their
    /// addresses. Data comes before the workloads that use it.
    async fn import_all(&self) -> Result<()> {
        let source = self.source;

        // Publishing first prevents a failure from deleting what the earlier import's objects may use.
        if self.adds_to_earlier_import().await? {
            self.host.publish().await?;
        }

        self.networks().await?;

        for share in &source.shares {
            self.share(share).await.map_err(within("share", &share.name))?;
        }

        for database in &source.databases {
            self.database(database).await.map_err(within("database", &database.name))?;
        }

        for group in &source.security_groups {
            self.rules(group).await.map_err(within("security group", &group.name))?;
        }

        for image in &source.images {
            self.image(image).await.map_err(within("image", &image.name))?;
        }

        for volume in &source.volumes {
            self.volume(volume).await.map_err(within("volume", &volume.name))?;
        }

        self.workloads().await?;
        self.note_openstack_names();
        self.differences().await?;

        let has_workloads = !source.vms.is_empty() || !source.apps.is_empty();
        if has_workloads && !self.can_be_quiet && !self.request.stopped {
            self.warn("VMs and applications stay stopped, because this city cannot keep them quiet before its upgrade".into());
        }

        self.host.publish().await?;
        self.import_roles().await
    }

    fn starts_nothing(&self) -> bool {
        self.request.stopped || !self.can_be_quiet
    }

    /// The query that creates an object of a collection, which is quiet if it is a service.
    fn creation_query(&self, collection: &str) -> v1::CreateQuery {
        let is_service = [v1::App::PATH, v1::Database::PATH, "vms"].contains(&collection);
        v1::CreateQuery { quiet: (is_service && self.can_be_quiet).then_some(true), ..Default::default() }
    }

    /// Whether an earlier import of this export left VMs or volumes, which make undoing this import unsafe. Such a VM
    /// can mount a new share at any moment, and such a volume would be deleted together with its new VM.
    async fn adds_to_earlier_import(&self) -> Result<bool> {
        let vms = description::list_vms(self.client, &self.project.id).await?;
        let volumes = description::list::<v1::Volume>(self.client, &self.project.id).await?;

        let plain_volumes = volumes.iter().filter(|volume| volume.spec.share.is_none());
        let mut objects = vms
            .iter()
            .map(|vm| (&vm.id, &vm.labels))
            .chain(plain_volumes.map(|volume| (&volume.id, &volume.labels)));
        Ok(objects.any(|(id, labels)| is_marked(labels, self.mark) && !self.host.has_created(id)))
    }

    /// Grants the exported roles with `--grant-roles`, and otherwise only reports the missing ones, because a
    /// user of the same name may be another person in this city.
    async fn import_roles(&self) -> Result<()> {
        if self.source.roles.is_empty() {
            return Ok(());
        }

        let project = &self.project.name;
        let destination =
            self.attempt("the list of roles", self.client.project_export(&self.project.id).await)?;
        let current_roles = destination.map(|destination| destination.roles).unwrap_or_default();

        for (user, role) in &self.source.roles {
            // `None` is less than every role.
            if current_roles.get(user) >= Some(role) {
                continue;
            }

            let role_name = format!("{role:?}").to_lowercase();
            if self.request.grant_roles {
                let granted = self.client.set_grant(user, &self.project.id, *role).await;
                self.attempt(&format!("the role {role_name} of {user}"), granted)?;
            } else {
                self.note(format!(
                    "{user} is not {role_name} of {project} here; --grant-roles grants the exported roles"
                ));
            }
        }

        Ok(())
    }

    fn note(&self, text: String) {
        self.notes.lock().unwrap_or_else(PoisonError::into_inner).push(text);
    }

    /// Warns immediately that an imported object differs from the export. A later attempt skips completed
    /// objects, and would not find the difference again.
    fn warn(&self, text: String) {
        self.host.say(terms::warning_text(&text).into());
        self.note(text);
    }

    /// Handles the result of an optional step that this city may not support. A refusal is reported, and the
    /// import continues.
    fn attempt<T>(&self, what: &str, answer: std::result::Result<T, impl Into<Error>>) -> Result<Option<T>> {
        match answer.map_err(Into::into) {
            Err(error)
                if matches!(error.exit, Exit::Usage | Exit::NotFound | Exit::Denied | Exit::Refused) =>
            {
                let why = if error.why.is_empty() { error.what } else { error.why.join("; ") };
                self.warn(format!("{what} is not imported: {why}"));
                Ok(None)
            }
            other => other.map(Some),
        }
    }

    fn project_id(&self) -> Option<String> {
        Some(self.project.id.clone())
    }

    fn progress<T>(&self, found: Option<T>, labels: impl Fn(&T) -> &BTreeMap<String, String>) -> Progress<T> {
        match found {
            None => Progress::Missing,
            Some(object) if labels(&object).get(LABEL).is_some_and(|value| value == self.mark) => {
                Progress::Complete
            }
            Some(object) => Progress::Incomplete(object),
        }
    }

    async fn progress_of<T: ResourceKind>(&self, source: &Resource<T>) -> Result<Progress<Resource<T>>> {
        let existing = found(self.client.get_resource::<T>(&source.name, Some(&self.project.id)).await)?;
        if existing.as_ref().is_some_and(|existing| !is_marked(&existing.labels, self.mark)) {
            return Err(Error::new(Exit::Refused, "name_taken", "the project has another one of this name"));
        }
        Ok(self.progress(existing, |existing| &existing.labels))
    }

    fn incomplete_label(&self) -> BTreeMap<String, String> {
        BTreeMap::from([(LABEL.into(), format!("{}{INCOMPLETE}", self.mark))])
    }

    /// Creates an object with `id` if that is free, and otherwise with a new id.
    async fn create_with_id<T, F: Future<Output = std::result::Result<T, ClientError>>>(
        &self,
        id: Option<&str>,
        create: impl Fn(String) -> F,
    ) -> Result<T> {
        if self.request.keep_ids
            && let Some(id) = id
        {
            match create(id.into()).await {
                Err(error) if error.code() == "id_taken" => {}
                answer => return Ok(answer?),
            }
        }
        Ok(create(uuid::Uuid::now_v7().to_string()).await?)
    }

    /// Creates an object. `request` has the fields specific to its kind, and the wanted ID.
    async fn create<T: ResourceKind>(
        &self,
        source: &Resource<T>,
        request: &T::Create,
    ) -> Result<Resource<T>> {
        let mut request = json!(request);
        request["name"] = json!(source.name);
        request["project"] = json!(self.project.id);
        request["labels"] = json!(self.incomplete_label());

        let create = |id: String| {
            let mut request = request.clone();
            request["id"] = json!(id);
            let query = self.creation_query(T::PATH);
            async move { self.client.create_with::<Resource<T>>(T::PATH, &request, query).await }
        };
        self.create_with_id(request["id"].as_str(), create).await
    }

    /// Creates the object if it is missing. Returns `None` if it is already complete.
    async fn begin<T: ResourceKind>(
        &self,
        source: &Resource<T>,
        request: &T::Create,
    ) -> Result<Option<Resource<T>>> {
        match self.progress_of(source).await? {
            Progress::Missing => self.create(source, request).await.map(Some),
            Progress::Incomplete(created) => Ok(Some(created)),
            Progress::Complete => Ok(None),
        }
    }

    /// Creates a resource unless it is already imported. Only for kinds that need no further step after their creation.
    async fn ensure<T: ResourceKind>(&self, source: &Resource<T>, request: &T::Create) -> Result<()> {
        let ensured = async {
            let Some(created) = self.begin(source, request).await? else { return Ok(()) };
            self.finish(source.into(), &created.id).await
        };
        ensured.await.map_err(within(T::WORD, &source.name))
    }

    /// Sets the attributes common to all kinds on the object `id`, and marks it as complete.
    async fn finish(&self, source: CommonFields<'_>, id: &str) -> Result<()> {
        let client = self.client;
        // The collection `security-groups` has objects of the kind `security_group`.
        let kind = source.collection.trim_end_matches('s').replace('-', "_");

        if let Some(class) = self.source.data_classes.get(source.id) {
            let set = v1::DataClassSet { kind: kind.clone(), name: id.into(), class: Some(class.clone()) };
            let what = format!("the data class of {kind} {}", source.name);
            self.attempt(&what, client.set_data_class(&self.project.id, &set).await)?;
        }

        if let Some(annotations) = source.annotations
            && (annotations.description.is_some() || !annotations.metadata.is_empty())
        {
            let metadata =
                annotations.metadata.iter().map(|(key, value)| (key.clone(), Some(value.clone()))).collect();
            let change = v1::AnnotationsChange { description: annotations.description.clone(), metadata };
            client.annotate(&kind, id, None, &change).await?;
        }

        if source.is_protected {
            client.set_protection(source.collection, id, true).await?;
        }

        // The labels come last, because a later attempt skips an object that has the complete mark.
        let mut labels: v1::LabelsSet =
            source.labels.iter().map(|(key, value)| (key.clone(), Some(value.clone()))).collect();
        labels.insert(LABEL.into(), Some(self.mark.into()));
        client.label::<Value>(source.collection, id, None, &labels).await?;
        Ok(())
    }

    /// Returns the network's name, or `None` for the project's own.
    fn network_of(&self, network: Option<&v1::Reference>) -> Option<String> {
        network.filter(|network| self.source.has_network(network)).map(|network| network.name.clone())
    }
}
