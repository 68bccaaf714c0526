//! The catalog: the platform's services, on the node that the client reached, and those that administrators registered.

use reqwest::Url;
use scp_model::{
    ProjectId, UserId,
    tenancy::directory::{CatalogEndpoint, CatalogService, Entry, EntryKind, HOME_REGION},
};
use scp_state::State;
use serde_json::{Value, json};

use crate::{Fault, Os, Reply, Result, hex, ok};

const INTERFACES: [&str; 3] = ["public", "internal", "admin"];
const PROJECT: &str = "%(project_id)s";

/// Type, name and path of each service. Cinder has two types, because clients look for either.
const SERVICES: [(&str, &str, &str); 8] = [
    ("identity", "keystone", "/identity"),
    ("compute", "nova", "/compute/v2.1"),
    ("image", "glance", "/image"),
    ("network", "neutron", "/networking"),
    ("block-storage", "cinder", "/volume/v3"),
    ("volumev3", "cinderv3", "/volume/v3/%(project_id)s"),
    ("database", "trove", "/database/v1.0/%(project_id)s"),
    ("load-balancer", "octavia", "/load-balancer"),
];

/// The id of the service at this index of [`SERVICES`]. Its last byte is zero, and numbers the service's
/// endpoints in their ids.
fn service_id(at: usize) -> String {
    format!("{:032x}", (at + 1) << 8)
}

fn endpoints_of(service: usize, url: &str) -> impl Iterator<Item = Value> {
    INTERFACES.iter().enumerate().map(move |(at, interface)| {
        let id = format!("{:032x}", ((service + 1) << 8) + at + 1);
        json!({ "id": id, "interface": interface, "region": HOME_REGION, "region_id": HOME_REGION, "url": url })
    })
}

/// Substitutes the variables in a registered endpoint URL. Returns `None` if a variable is unknown, or if the
/// URL needs a project and `project` is `None`.
fn expanded(url: &str, user: UserId, project: Option<ProjectId>) -> Option<String> {
    let project = project.map(|project| project.0);
    let mut url = url.replace("$(", "%(");
    for (name, id) in [("user_id", Some(user.0)), ("project_id", project), ("tenant_id", project)] {
        if let Some(id) = id {
            url = url.replace(&format!("%({name})s"), &hex(id));
        }
    }

    if url.contains("%(") { None } else { Some(url) }
}

/// Builds a token's service catalog. Without a project, Keystone is the only platform service that accepts
/// the token.
pub(super) fn of(state: &State, origin: &str, user: UserId, project: Option<ProjectId>) -> Value {
    let usable = SERVICES.iter().enumerate().take(if project.is_some() { SERVICES.len() } else { 1 });
    let own = usable.map(|(at, (kind, name, path))| {
        let url = format!("{origin}{}", path.replace(PROJECT, &hex(project.unwrap_or_default().0)));
        let endpoints: Vec<_> = endpoints_of(at, &url).collect();
        json!({ "id": service_id(at), "type": kind, "name": name, "endpoints": endpoints })
    });
    let mut services: Vec<Value> = own.collect();

    for (service, entry) in state.entries(EntryKind::Service) {
        let Entry::Service(CatalogService { r#type: kind, name, enabled: true, .. }) = entry else {
            continue;
        };

        let mut endpoints = Vec::new();
        for (id, entry) in state.entries(EntryKind::Endpoint) {
            if let Entry::Endpoint(endpoint) = entry
                && endpoint.enabled
                && endpoint.service_id == service
                && let Some(url) = expanded(&endpoint.url, user, project)
            {
                let region = &endpoint.region_id;
                endpoints.push(json!({ "id": id, "interface": endpoint.interface, "region": region, "region_id": region, "url": url }));
            }
        }

        let name = name.as_deref().unwrap_or_default();
        services.push(json!({ "id": service, "type": kind, "name": name, "endpoints": endpoints }));
    }

    Value::Array(services)
}

pub(super) async fn show(os: Os) -> Reply {
    let links = json!({ "self": os.url(os.uri.path()), "next": null, "previous": null });
    ok(&json!({ "catalog": of(&os.state, &os.origin, os.user, super::token_project(&os)), "links": links }))
}

pub(super) fn own_services() -> Vec<Value> {
    let services = SERVICES.iter().enumerate().map(|(at, (kind, name, _))| {
        json!({ "id": service_id(at), "type": kind, "name": name, "description": "", "enabled": true })
    });
    services.collect()
}

pub(super) fn own_endpoints(origin: &str) -> Vec<Value> {
    let mut views = Vec::new();
    for (at, (_, _, path)) in SERVICES.iter().enumerate() {
        for mut view in endpoints_of(at, &format!("{origin}{path}")) {
            view["service_id"] = service_id(at).into();
            view["enabled"] = true.into();
            views.push(view);
        }
    }
    views
}

/// Validates a service that an administrator registers. It must not have the type of a built-in service,
/// because clients choose services by type and could pick the wrong one.
pub(super) fn check_service(service: &CatalogService) -> Result<()> {
    match service.r#type.trim() {
        "" => Err(Fault::bad_request("Invalid input for type: the service needs one.")),
        kind if SERVICES.iter().any(|(own, ..)| *own == kind) => {
            Err(Fault::conflict(format!("The platform itself has the service of the type {kind}.")))
        }
        _ => Ok(()),
    }
}

pub(super) fn check_endpoint(endpoint: &CatalogEndpoint) -> Result<()> {
    if (0..SERVICES.len()).any(|at| service_id(at) == endpoint.service_id) {
        return Err(Fault::forbidden("The endpoints of the platform's own services are immutable."));
    }
    if !INTERFACES.contains(&endpoint.interface.as_str()) {
        return Err(Fault::bad_request("Invalid input for interface: expected public, internal or admin."));
    }

    match expanded(&endpoint.url, UserId::default(), Some(ProjectId::default())) {
        Some(url) if Url::parse(&url).is_ok() => Ok(()),
        _ => Err(Fault::bad_request(
            "Invalid input for url: expected a URL whose only variables are %(project_id)s and %(user_id)s.",
        )),
    }
}
