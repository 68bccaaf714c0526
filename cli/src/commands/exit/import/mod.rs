//! `scpctl project import`: rebuilds an exported project.
//!
//! ```text
//! missing ──create──▶ label scp-import=MARK-incomplete ──fill, bind, protect──▶ label scp-import=MARK
//! ```
//! The mark derives from the export's checksums. A repeated import skips complete objects, continues incomplete ones, and
//! refuses to start if an object without its mark has one of its names.
//!
//! An administrator's import does nothing that needs more than a manager, except for creating the project and missing flavors.

mod data;
mod differences;
mod network;
mod project;
mod workloads;

use std::{cell::RefCell, collections::BTreeMap, path::PathBuf};

use scp_client::{
    client::{Client, ClientError},
    v1::{self, Resource, ResourceKind},
};
use scp_model::Name;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use super::{description::Description, verify::Verified};
use crate::{
    app::App,
    error::{CliError, Exit, Result},
    files,
    output::{clean, count},
};

const LABEL: &str = "scp-import";
const MARK_CHARACTERS: usize = 16;
const CERTIFICATE_BYTES_MAX: usize = 1 << 20;

#[derive(Debug, clap::Args)]
pub struct Args {
    /// The directory of an export
    dir: PathBuf,
    /// The exporting city's CA certificate [default: the one in the export, which does not prove its origin]
    #[arg(long, value_name = "FILE")]
    ca: Option<PathBuf>,
    /// The project in this city; an administrator's import creates it [default: its name in the export]
    #[arg(long = "as", value_name = "PROJECT")]
    new_name: Option<Name>,
    /// Department of a new project [default: the one of the same name, or the only one]
    #[arg(long)]
    department: Option<String>,
    /// Leave out an app, database, image, lb, share, vm or volume, such as volume/scratch; may be repeated
    #[arg(long, value_name = "KIND/NAME")]
    without: Vec<String>,
    /// Give this city's users the roles that users of the same names have in the export
    #[arg(long)]
    grant_roles: bool,
    /// Accept a project that lacks data classes or policy clauses of the export
    #[arg(long)]
    keep_policy: bool,
    /// Do not start VMs and applications
    #[arg(long)]
    stopped: bool,
    /// Only verify the export; it needs no city
    #[arg(long)]
    dry_run: bool,
}

#[derive(Serialize)]
struct Report {
    project: String,
    /// What the export lacks.
    not_exported: Vec<String>,
    /// What this import left out or changed.
    differences: Vec<String>,
}

pub async fn run(args: &Args, app: &App) -> Result<()> {
    let authority = args.ca.as_ref().map(|path| files::text(path, CERTIFICATE_BYTES_MAX)).transpose()?;
    let export = Verified::read(&args.dir, authority.as_deref(), &args.without, app.out);
    let export = export.map_err(|error| error.because("nothing was created"))?;
    let (said, description) = (&export.statement, &export.description);
    app.out.talk(format!(
        "The export is intact: project {} of the city {} ({}), by {} on {}.",
        description.project.name, said.city.name, said.country, said.exported_by, said.answered_at
    ));
    said.controller.iter().for_each(|controller| app.out.talk(format!("Controller: {controller}")));
    if authority.is_none() {
        app.out.talk("warning: its origin is not verified. For that, get that city's CA certificate, and add --ca FILE");
    }
    let name = args.new_name.as_ref().map_or_else(|| description.project.name.clone(), ToString::to_string);
    let left_out = args.without.iter().map(|it| format!("{}: left out with --without", it.replace('/', " ")));
    let mut report = Report {
        project: name,
        not_exported: description.not_exported.clone(),
        differences: left_out.collect(),
    };
    if !args.dry_run {
        let import = Import::prepare(args, &export, &report.project, app).await?;
        let imported = import.all().await;
        report.differences.extend(import.notes.take());
        if let Err(mut error) = imported {
            report.differences.iter().for_each(|it| app.out.talk(format!("differs: {it}")));
            error.why.extend(error.remedy.take());
            return Err(error
                .remedy("repeat this command, which continues; --without KIND/NAME leaves an object out"));
        }
        let differences = count(report.differences.len(), "difference");
        app.out.talk(format!("The project {} is imported, with {differences}.", report.project));
    }
    app.out.data(&report, |it| {
        let lacking = it.not_exported.iter().map(|it| format!("not exported: {}\n", clean(it)));
        lacking.chain(it.differences.iter().map(|it| format!("differs: {}\n", clean(it)))).collect()
    })
}

struct Import<'a> {
    args: &'a Args,
    app: &'a App,
    client: &'a Client,
    export: &'a Verified,
    source: &'a Description,
    /// In this city.
    project: v1::Project,
    mark: &'a str,
    /// A guest finds its disks by their ids, and orders its cards by the ids of their ports. So these stay in another city.
    keeps_ids: bool,
    notes: RefCell<Vec<String>>,
}

/// How far an earlier import got with an object.
enum Progress<T> {
    Missing,
    Incomplete(T),
    Complete,
}

/// What objects of all kinds have.
struct Head<'a> {
    collection: &'static str,
    id: &'a str,
    name: &'a str,
    labels: &'a BTreeMap<String, String>,
    annotations: Option<&'a v1::Annotations>,
    is_protected: bool,
}

impl<'a, T: ResourceKind> From<&'a Resource<T>> for Head<'a> {
    fn from(it: &'a Resource<T>) -> Self {
        let (id, name, labels, annotations) = (&it.id, &it.name, &it.labels, it.annotations.as_ref());
        Self { collection: T::PATH, id, name, labels, annotations, is_protected: it.protected }
    }
}

/// A kind whose create request also has labels.
#[derive(Clone, Serialize, Deserialize)]
#[serde(transparent)]
struct Labelled<T>(T);

impl<T: ResourceKind> ResourceKind for Labelled<T> {
    const PATH: &'static str = T::PATH;
    const WORD: &'static str = T::WORD;
    type Create = Value;
    type Change = Value;
}

fn found<T>(answer: std::result::Result<T, ClientError>) -> Result<Option<T>> {
    match answer.map_err(CliError::from) {
        Err(error) if error.exit == Exit::NotFound => Ok(None),
        other => other.map(Some),
    }
}

fn within(kind: &str, name: &str) -> impl FnOnce(CliError) -> CliError {
    let object = format!("{kind} {name}");
    move |error| CliError { what: format!("{object} cannot be imported: {}", error.what), ..error }
}

impl Import<'_> {
    /// Ports come before databases and shares, which would take their addresses. Data comes before what uses it.
    async fn all(&self) -> Result<()> {
        let source = self.source;
        self.networks().await?;
        for it in &source.images {
            self.image(it).await.map_err(within("image", &it.name))?;
        }
        for it in &source.volumes {
            self.volume(it).await.map_err(within("volume", &it.name))?;
        }
        for it in &source.shares {
            self.share(it).await.map_err(within("share", &it.name))?;
        }
        for it in &source.databases {
            self.database(it).await.map_err(within("database", &it.name))?;
        }
        self.workloads().await?;
        self.note_openstack_names();
        self.differences().await?;
        self.roles().await
    }

    fn note(&self, text: String) {
        self.notes.borrow_mut().push(text);
    }

    /// For a detail that this city may lack: a refusal is named, and the import goes on.
    fn attempt<T>(
        &self,
        what: &str,
        answer: std::result::Result<T, impl Into<CliError>>,
    ) -> Result<Option<T>> {
        match answer.map_err(Into::into) {
            Err(error)
                if matches!(error.exit, Exit::Usage | Exit::NotFound | Exit::Denied | Exit::Refused) =>
            {
                let why = if error.why.is_empty() { error.what } else { error.why.join("; ") };
                // A repeated import skips a complete object, and would not find this out again.
                self.app.out.talk(format!("warning: {what} is not imported"));
                self.note(format!("{what} is not imported: {why}"));
                Ok(None)
            }
            other => other.map(Some),
        }
    }

    fn project_id(&self) -> Option<String> {
        Some(self.project.id.clone())
    }

    fn is_marked(&self, labels: &BTreeMap<String, String>) -> bool {
        labels.get(LABEL).is_some_and(|value| value.starts_with(self.mark))
    }

    fn progress<T>(&self, found: Option<T>, labels: impl Fn(&T) -> &BTreeMap<String, String>) -> Progress<T> {
        match found {
            None => Progress::Missing,
            Some(it) if labels(&it).get(LABEL).is_some_and(|value| value == self.mark) => Progress::Complete,
            Some(it) => Progress::Incomplete(it),
        }
    }

    async fn progress_of<T: ResourceKind>(&self, source: &Resource<T>) -> Result<Progress<Resource<T>>> {
        let there = found(self.client.get_resource::<T>(&source.name, Some(&self.project.id)).await)?;
        if there.as_ref().is_some_and(|it| !self.is_marked(&it.labels)) {
            return Err(CliError::new(
                Exit::Refused,
                "name_taken",
                "the project has another one of this name",
            ));
        }
        Ok(self.progress(there, |it| &it.labels))
    }

    fn incomplete_label(&self) -> BTreeMap<String, String> {
        BTreeMap::from([(LABEL.into(), format!("{}-incomplete", self.mark))])
    }

    /// With `id` if that is free, and otherwise with a new one.
    async fn create_with_id<T>(
        &self,
        id: Option<&str>,
        create: impl AsyncFn(String) -> std::result::Result<T, ClientError>,
    ) -> Result<T> {
        if let Some(id) = id.filter(|_| self.keeps_ids) {
            match create(id.into()).await {
                Err(error) if error.code() == "id_taken" => {}
                answer => return Ok(answer?),
            }
        }
        Ok(create(uuid::Uuid::now_v7().to_string()).await?)
    }

    /// `request` is what only its kind has, and the wanted id.
    async fn create<T: ResourceKind>(
        &self,
        source: &Resource<T>,
        request: &T::Create,
    ) -> Result<Resource<T>> {
        self.app.out.detail(format!("creating {} {}", T::WORD, source.name));
        let mut request = json!(request);
        request["name"] = json!(source.name);
        request["project"] = json!(self.project.id);
        request["labels"] = json!(self.incomplete_label());
        let create = async |id: String| {
            let mut request = request.clone();
            request["id"] = json!(id);
            self.client.create_resource::<Labelled<T>>(&request).await
        };
        let made = self.create_with_id(request["id"].as_str(), create).await?;
        Ok(self.client.get_resource(&made.id, None).await?)
    }

    /// Creates it if it is missing. None: it is complete.
    async fn begin<T: ResourceKind>(
        &self,
        source: &Resource<T>,
        request: &T::Create,
    ) -> Result<Option<Resource<T>>> {
        match self.progress_of(source).await? {
            Progress::Missing => self.create(source, request).await.map(Some),
            Progress::Incomplete(it) => Ok(Some(it)),
            Progress::Complete => Ok(None),
        }
    }

    /// For a kind that is complete when it is created.
    async fn ensure<T: ResourceKind>(&self, source: &Resource<T>, request: &T::Create) -> Result<()> {
        let ensured = async {
            let Some(made) = self.begin(source, request).await? else { return Ok(()) };
            self.finish(source.into(), &made.id).await
        };
        ensured.await.map_err(within(T::WORD, &source.name))
    }

    /// Gives the object `id` what all kinds have, and marks it as complete.
    async fn finish(&self, source: Head<'_>, id: &str) -> Result<()> {
        let (client, kind) = (self.client, source.collection.trim_end_matches('s').replace('-', "_"));
        if let Some(class) = self.source.data_classes.get(source.id) {
            let set = v1::DataClassSet { kind: kind.clone(), name: id.into(), class: Some(class.clone()) };
            let what = format!("the data class of {kind} {}", source.name);
            self.attempt(&what, client.set_data_class(&self.project.id, &set).await)?;
        }
        if let Some(it) = source.annotations.filter(|it| it.description.is_some() || !it.metadata.is_empty())
        {
            let metadata =
                it.metadata.iter().map(|(key, value)| (key.clone(), Some(value.clone()))).collect();
            let change = v1::AnnotationsChange { description: it.description.clone(), metadata };
            client.annotate(&kind, id, None, &change).await?;
        }
        if source.is_protected {
            client.set_protection(source.collection, id, true).await?;
        }
        let mut labels: v1::LabelsSet =
            source.labels.iter().map(|(key, value)| (key.clone(), Some(value.clone()))).collect();
        labels.insert(LABEL.into(), Some(self.mark.into()));
        client.label::<Value>(source.collection, id, None, &labels).await?;
        Ok(())
    }

    /// The network of that name, or none for the project's own.
    fn network_of(&self, network: Option<&v1::Reference>) -> Option<String> {
        network.filter(|it| self.source.has_network(it)).map(|it| it.name.clone())
    }
}
