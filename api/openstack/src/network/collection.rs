//! Code shared by Neutron's collections: routes, bulk creation, the common attributes, and errors.

use std::{collections::BTreeMap, future::Future};

use axum::{Router, http::StatusCode, routing::get};
use scp_api_core::authorize::{Action, Scope};
use scp_model::{
    Kind, ProjectId, ResourceId, Subject,
    resource::{Resource, annotation::AnnotationChange},
};
use scp_state::NameScope;
use serde::{Deserialize, de::DeserializeOwned};
use serde_json::{Map, Value, json};

pub(super) use crate::merged;
use crate::{
    Cloud, Envelope, Fault, Id, Os, Query, Reply, Result, V1, created, empty, hex, input, list, ok, time,
};

/// Maximum number of objects in one bulk request. Each is a separate command, and all must fit the request's
/// time limit.
const BULK_MAX: usize = 200;
/// The fields that every collection can be filtered and sorted by.
const COMMON_FIELDS: [&str; 9] = [
    "id",
    "name",
    "description",
    "tags",
    "project_id",
    "tenant_id",
    "created_at",
    "updated_at",
    "revision_number",
];

/// A Neutron collection, such as networks or ports. A `body` argument is the request's JSON without its
/// wrapping key. Nova's proxy routes call these functions too.
pub(crate) trait Collection: 'static {
    const PATH: &str;
    /// The JSON key of one object. A list's key adds an `s`.
    const KEY: &str;
    /// Fields for filtering and sorting, in addition to the common ones.
    const FIELDS: &[&str];

    /// Every visible object. `projects` are those that the request filters by.
    fn views(os: &Os, query: &mut Query, projects: &[ProjectId]) -> Result<Vec<Value>>;
    fn view(os: &Os, id: &str) -> Result<Value>;
    /// Creates an item and returns its id.
    fn create(os: &mut Os, body: Value) -> impl Future<Output = Result<String>> + Send;
    fn update(os: &mut Os, id: &str, body: Value) -> impl Future<Output = Result<()>> + Send;
    fn delete(os: &mut Os, id: &str) -> impl Future<Output = Result<()>> + Send;
}

pub(super) fn routes<C: Collection>() -> Router<Cloud> {
    Router::new()
        .route(&format!("/{}", C::PATH), get(index::<C>).post(create::<C>))
        .route(&format!("/{}/{{id}}", C::PATH), get(show::<C>).put(update::<C>).delete(delete::<C>))
}

async fn index<C: Collection>(os: Os, mut query: Query) -> Reply {
    let named = [query.take_all("project_id"), query.take_all("tenant_id")].concat();
    let projects: Vec<ProjectId> = named.iter().filter_map(|text| text.parse().ok()).collect();
    let mut views = C::views(&os, &mut query, &projects)?;
    if !named.is_empty() {
        views.retain(|view| projects.iter().any(|project| view["project_id"] == hex(project.0)));
    }
    os.list(&format!("{}s", C::KEY), query, views, &[&COMMON_FIELDS[..], C::FIELDS].concat())
}

async fn show<C: Collection>(os: Os, Id(id): Id, mut query: Query) -> Reply {
    // Ignore other parameters: clients that look an object up by name or id also send their list filters.
    let fields = query.take_all("fields");
    ok(&json!({ (C::KEY): list::select(C::view(&os, &id)?, &fields) }))
}

async fn create<C: Collection>(mut os: Os, body: Envelope) -> Reply {
    let (key, body) = body.single()?;
    if key == C::KEY {
        let id = C::create(&mut os, body).await.map_err(classified)?;
        return created(&json!({ key: C::view(&os, &id)? }));
    }

    match body {
        Value::Array(bodies) if key.strip_suffix('s') == Some(C::KEY) => {
            create_in_bulk::<C>(os, key, bodies).await
        }
        _ => Err(Fault::bad_request(format!("The body needs the key '{0}' or '{0}s'.", C::KEY))),
    }
}

/// Creates several objects. If one fails, deletes those that were created before it.
async fn create_in_bulk<C: Collection>(mut os: Os, key: String, bodies: Vec<Value>) -> Reply {
    if !(1..=BULK_MAX).contains(&bodies.len()) {
        return Err(Fault::bad_request(format!("A bulk request has between 1 and {BULK_MAX} objects.")));
    }

    let mut ids = Vec::new();
    for body in bodies {
        match C::create(&mut os, body).await {
            Ok(id) => ids.push(id),
            Err(fault) => {
                for id in ids.iter().rev() {
                    C::delete(&mut os, id).await?;
                }
                return Err(classified(fault));
            }
        }
    }

    let views = ids.iter().map(|id| C::view(&os, id)).collect::<Result<Vec<_>>>()?;
    created(&json!({ key: views }))
}

async fn update<C: Collection>(mut os: Os, Id(id): Id, body: Envelope) -> Reply {
    C::view(&os, &id)?;
    C::update(&mut os, &id, body.open(C::KEY)?).await.map_err(classified)?;
    ok(&json!({ (C::KEY): C::view(&os, &id)? }))
}

async fn delete<C: Collection>(mut os: Os, Id(id): Id) -> Reply {
    C::delete(&mut os, &id).await?;
    empty(StatusCode::NO_CONTENT)
}

/// Substrings of the state's rejections, each with the Neutron conflict to report. Matching on text is safe:
/// the texts never change, because audit logs hash them.
const CONFLICTS: [(&str, &str); 8] = [
    (" is given to ", "IpAddressAlreadyAllocated"),
    (" is given already", "IpAddressAlreadyAllocated"),
    ("another port of the network has it", "MacAddressInUse"),
    ("contains the gateway", "GatewayConflictWithAllocationPools"),
    ("overlaps another pool", "OverlappingAllocationPools"),
    ("has a floating address already", "FloatingIPPortAlreadyAssociated"),
    ("without port security has neither", "PortSecurityPortHasSecurityGroup"),
    ("two ports cannot share it", "AddressPairInUse"),
];

pub(super) fn classified(fault: Fault) -> Fault {
    match CONFLICTS.iter().find(|(words, _)| fault.message.contains(words)) {
        Some((_, error_type)) => fault.with_status(409).of_type(error_type),
        None => fault,
    }
}

/// The attributes that every object has.
#[derive(Default, Deserialize)]
pub(super) struct Common {
    pub(super) name: Option<String>,
    pub(super) description: Option<String>,
    project_id: Option<String>,
    tenant_id: Option<String>,
    /// Attributes that the collection stores with the object. `None` removes one.
    #[serde(skip)]
    pub(super) attributes: BTreeMap<String, Option<String>>,
}

impl Common {
    /// Splits a body into the common attributes and the collection's own.
    pub(super) fn split<T: DeserializeOwned>(key: &str, body: Value) -> Result<(Self, T)> {
        let mut own: Map<String, Value> = input::typed(key, body)?;
        let common = ["name", "description", "project_id", "tenant_id"].map(|field| own.remove_entry(field));
        let common = Value::Object(common.into_iter().flatten().collect());
        Ok((input::typed(key, common)?, input::typed(key, Value::Object(own))?))
    }

    /// The owner of a new object: the project that the body names, else that of its `parent`, else the token's.
    pub(super) fn owner(&self, os: &Os, parent: Option<&Resource>) -> Result<ProjectId> {
        if let Some(project_id) = &self.project_id
            && let Some(tenant_id) = &self.tenant_id
            && project_id != tenant_id
        {
            return Err(Fault::bad_request("'project_id' and 'tenant_id' do not match."));
        }

        let named = self.project_id.as_deref().or(self.tenant_id.as_deref());
        let project = match (named, parent.and_then(|parent| parent.project)) {
            (None, Some(project)) => project,
            (named, Some(project)) if os.project_or_own(named)? != project => {
                return Err(Fault::unsupported("Using another project's network or security group"));
            }
            (named, _) => os.project_or_own(named)?,
        };
        may_manage(os, project)?;
        Ok(project)
    }

    pub(super) fn annotations(&self) -> AnnotationChange {
        let change = AnnotationChange { attributes: self.attributes.clone(), ..AnnotationChange::default() };
        change.display_name(self.name.clone()).description(self.description.clone())
    }

    /// Returns the annotation changes of an update, which cannot change the owner.
    pub(super) fn changes(&self) -> Result<AnnotationChange> {
        if self.project_id.is_some() || self.tenant_id.is_some() {
            return Err(read_only("project_id"));
        }
        Ok(self.annotations())
    }

    /// Creates a resource through its `/v1` route. The given body omits the name and the project, which this method adds.
    pub(super) async fn create(
        &self,
        os: &mut Os,
        kind: Kind,
        project: ProjectId,
        body: Value,
    ) -> Result<String> {
        let scope = NameScope::Resources(kind, Some(project));
        let request = |_: &Os, name: String| {
            let mut body = body.clone();
            body["name"] = name.into();
            body["project"] = project.to_string().into();
            Ok(V1::post(collection_path(kind), &body).annotations(self.annotations()))
        };
        Ok(os.create(scope, self.name.as_deref().unwrap_or_default(), request).await?.to_string())
    }

    /// Changes a resource and its annotations in one command.
    pub(super) async fn update(&self, os: &mut Os, kind: Kind, id: ResourceId, body: Value) -> Result<()> {
        let annotations = self.changes()?;
        os.change(|_| Ok(V1::patch(path(kind, id), &body).annotations(annotations.clone()))).await
    }
}

pub(super) fn may_manage(os: &Os, project: ProjectId) -> Result<()> {
    Ok(os.may(Action::ResourceManage, Scope::Project(project))?)
}

fn collection_path(kind: Kind) -> String {
    format!("/v1/{}s", kind.word().replace('_', "-"))
}

pub(super) fn path(kind: Kind, id: ResourceId) -> String {
    format!("{}/{id}", collection_path(kind))
}

pub(super) fn read_only(field: &str) -> Fault {
    Fault::bad_request(format!("Cannot update read-only attribute {field}."))
}

/// Takes pairs of a field name and whether the request uses that field in an unsupported way, and fails for the first such field.
pub(super) fn refuse(fields: &[(&str, bool)]) -> Result<()> {
    match fields.iter().find(|(_, is_requested)| *is_requested) {
        Some((field, _)) => Err(Fault::unsupported(&format!("This value of '{field}'"))),
        None => Ok(()),
    }
}

/// Whether a value is anything but null, false or empty.
pub(super) fn is_set(value: &Value) -> bool {
    match value {
        Value::Null => false,
        Value::Bool(is_true) => *is_true,
        Value::Number(_) => true,
        Value::String(text) => !text.is_empty(),
        Value::Array(items) => !items.is_empty(),
        Value::Object(fields) => !fields.is_empty(),
    }
}

/// Treats an empty string as absent, because clients send one for an ID or address that they do not have.
pub(super) fn given(text: Option<&str>) -> Option<&str> {
    text.filter(|text| !text.is_empty())
}

/// Deserialises an optional list field: `null` becomes an empty list, and an absent field is `None`.
pub(super) fn items<'de, T: Deserialize<'de>, D: serde::Deserializer<'de>>(
    from: D,
) -> Result<Option<Vec<T>>, D::Error> {
    Option::deserialize(from).map(|items| Some(items.unwrap_or_default()))
}

/// Builds a resource's view from the common attributes and the collection's `own` ones.
pub(super) fn view(os: &Os, resource: &Resource, own: Value) -> Value {
    let subject = Subject::Resource(resource.key());
    let annotations = os.state.annotations(subject);
    let project = resource.project.map(|project| hex(project.0)).unwrap_or_default();
    let common = json!({
        "id": resource.id.to_string(),
        "name": os.state.display_name(subject),
        "description": annotations.description,
        "tags": annotations.tags,
        "project_id": project,
        "tenant_id": project,
        "created_at": time::seconds(resource.created_at),
        "updated_at": time::seconds(os.updated_at(subject, resource.created_at)),
        "revision_number": resource.generation,
    });
    merged(common, own)
}

/// Builds the view of a part of a resource, which has no annotations of its own.
pub(super) fn part_view(os: &Os, whole: &Resource, id: ResourceId, own: Value) -> Value {
    let blank = json!({ "id": id.to_string(), "name": "", "description": "", "tags": [] });
    view(os, whole, merged(blank, own))
}
