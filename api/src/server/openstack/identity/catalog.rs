//! The catalog, and the read-only domain, region, services and endpoints. Every URL is on the node that the client reached.

use scp_model::ProjectId;
use serde_json::{Value, json};

use super::{DOMAIN_ID, DOMAIN_NAME, links};
use crate::server::openstack::{Fault, Id, Os, Query, Reply, hex, ok};

const REGION: &str = "RegionOne";
const INTERFACES: [&str; 3] = ["public", "internal", "admin"];
const PROJECT: &str = "%(project_id)s";

/// Type, name and path. Cinder has two types, because clients look for either.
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

fn service_id(at: usize) -> String {
    format!("{:032x}", (at + 1) << 8)
}

fn endpoints_of(service: usize, url: &str) -> impl Iterator<Item = Value> {
    INTERFACES.iter().enumerate().map(move |(at, interface)| {
        let id = format!("{:032x}", ((service + 1) << 8) + at + 1);
        json!({ "id": id, "interface": interface, "region": REGION, "region_id": REGION, "url": url })
    })
}

/// A token's catalog. Without a project, only Keystone accepts the token.
pub(super) fn of(origin: &str, project: Option<ProjectId>) -> Value {
    let usable = SERVICES.iter().enumerate().take(if project.is_some() { SERVICES.len() } else { 1 });
    let entries = usable.map(|(at, (kind, name, path))| {
        let url = format!("{origin}{}", path.replace(PROJECT, &hex(project.unwrap_or_default().0)));
        let endpoints: Vec<_> = endpoints_of(at, &url).collect();
        json!({ "id": service_id(at), "type": kind, "name": name, "endpoints": endpoints })
    });
    entries.collect()
}

pub(super) async fn show(os: Os) -> Reply {
    let links = json!({ "self": os.url(os.uri.path()), "next": null, "previous": null });
    ok(&json!({ "catalog": of(&os.origin, super::token_project(&os)), "links": links }))
}

/// A collection that cannot be changed.
#[derive(Clone, Copy)]
pub(super) struct Fixed {
    pub(super) plural: &'static str,
    pub(super) singular: &'static str,
    pub(super) filters: &'static [&'static str],
    pub(super) views: fn(&Os) -> Vec<Value>,
}

impl Fixed {
    fn linked(&self, os: &Os) -> Vec<Value> {
        let mut views = (self.views)(os);
        for view in &mut views {
            view["links"] = links(os, self.plural, view["id"].as_str().unwrap_or_default());
        }
        views
    }

    pub(super) fn list(&self, os: &Os, query: Query) -> Reply {
        os.list(self.plural, query, self.linked(os), self.filters)
    }

    pub(super) fn show(&self, os: &Os, id: &Id) -> Reply {
        let view = self.linked(os).into_iter().find(|view| view["id"] == id.0.as_str());
        ok(&json!({ (self.singular): view.ok_or_else(|| Fault::not_found(self.singular, &id.0))? }))
    }
}

pub(super) const DOMAINS: Fixed = Fixed {
    plural: "domains",
    singular: "domain",
    filters: &["name", "enabled"],
    views: |os| {
        let city = os.state.city.as_ref().map(|city| city.name.as_str());
        let (tags, options) = (json!([]), json!({}));
        vec![json!({
            "id": DOMAIN_ID, "name": DOMAIN_NAME, "description": city, "enabled": true, "tags": tags, "options": options,
        })]
    },
};

pub(super) const REGIONS: Fixed = Fixed {
    plural: "regions",
    singular: "region",
    filters: &["parent_region_id"],
    views: |_| vec![json!({ "id": REGION, "description": "", "parent_region_id": null })],
};

pub(super) const SERVICE_LIST: Fixed = Fixed {
    plural: "services",
    singular: "service",
    filters: &["type", "name"],
    views: |_| {
        let services = SERVICES.iter().enumerate().map(|(at, (kind, name, _))| {
            json!({ "id": service_id(at), "type": kind, "name": name, "description": "", "enabled": true })
        });
        services.collect()
    },
};

pub(super) const ENDPOINTS: Fixed = Fixed {
    plural: "endpoints",
    singular: "endpoint",
    filters: &["service_id", "interface", "region_id"],
    views: |os| {
        let mut views = Vec::new();
        for (at, (_, _, path)) in SERVICES.iter().enumerate() {
            for mut view in endpoints_of(at, &os.url(path)) {
                (view["service_id"], view["enabled"]) = (service_id(at).into(), true.into());
                views.push(view);
            }
        }
        views
    },
};
