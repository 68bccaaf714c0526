//! The version documents of all services. Clients read them without a token.

use axum::{Router, http::StatusCode, routing::get};
use serde_json::{Value, json};

use super::{Cloud, Origin, Service, ok, reply};

/// The `updated` date of every version. Clients require one, and do not interpret it.
const UPDATED: &str = "2026-01-01T00:00:00Z";

#[derive(Clone, Copy)]
struct Version {
    id: &'static str,
    path: &'static str,
    status: &'static str,
    /// The only supported microversion; `None` if the service has no microversions.
    microversion: Option<&'static str>,
    media_type: Option<&'static str>,
}

const fn current(id: &'static str, path: &'static str) -> Version {
    Version { id, path, status: "CURRENT", microversion: None, media_type: None }
}

const KEYSTONE: Version = Version {
    status: "stable",
    media_type: Some("application/vnd.openstack.identity-v3+json"),
    ..current("v3.14", "/identity/v3")
};
const NOVA: Version = Version {
    microversion: Some("2.1"),
    media_type: Some("application/vnd.openstack.compute+json;version=2.1"),
    ..current("v2.1", "/compute/v2.1")
};
const NOVA_LEGACY: Version =
    Version { id: "v2.0", path: "/compute/v2", status: "SUPPORTED", microversion: Some(""), ..NOVA };
const CINDER: Version = Version {
    microversion: Some("3.0"),
    media_type: Some("application/vnd.openstack.volume+json;version=3"),
    ..current("v3.0", "/volume/v3")
};

/// Each service's root, the status of its document, and its versions.
const ROOTS: [(&str, StatusCode, &[Version]); 7] = [
    ("/identity", StatusCode::MULTIPLE_CHOICES, &[KEYSTONE]),
    ("/compute", StatusCode::OK, &[NOVA_LEGACY, NOVA]),
    ("/image", StatusCode::MULTIPLE_CHOICES, &[current("v2.5", "/image/v2")]),
    ("/networking", StatusCode::OK, &[current("v2.0", "/networking/v2.0")]),
    ("/volume", StatusCode::MULTIPLE_CHOICES, &[CINDER]),
    ("/database", StatusCode::OK, &[current("v1.0", "/database/v1.0")]),
    ("/load-balancer", StatusCode::OK, &[current("v2.0", "/load-balancer/v2")]),
];

impl Version {
    fn view(&self, origin: &str) -> Value {
        let links = json!([{ "rel": "self", "href": format!("{origin}{}/", self.path) }]);
        let mut view = json!({ "id": self.id, "status": self.status, "updated": UPDATED, "links": links });
        if let Some(microversion) = self.microversion {
            view["version"] = microversion.into();
            view["min_version"] = microversion.into();
        }
        if let Some(media_type) = self.media_type {
            view["media-types"] = json!([{ "base": "application/json", "type": media_type }]);
        }

        view
    }

    fn document(&self, origin: &str) -> Value {
        match Service::of(self.path) {
            Some(Service::Volume) => json!({ "versions": [self.view(origin)] }),
            Some(Service::Network) => {
                let resources = ["network", "subnet", "port"].map(|name| {
                    let links = json!([{ "rel": "self", "href": format!("{origin}{}/{name}s", self.path) }]);
                    json!({ "name": name, "collection": format!("{name}s"), "links": links })
                });
                json!({ "resources": resources })
            }
            _ => json!({ "version": self.view(origin) }),
        }
    }
}

fn root(path: &str, versions: &[Version], origin: &str) -> Value {
    let mut views: Vec<Value> = versions.iter().map(|version| version.view(origin)).collect();
    match Service::of(path) {
        Some(Service::Identity) => return json!({ "versions": { "values": views } }),
        // Omit `media-types`, which Nova's version list does not have.
        Some(Service::Compute) => {
            for view in views.iter_mut().filter_map(Value::as_object_mut) {
                view.remove("media-types");
            }
        }
        _ => {}
    }

    json!({ "versions": views })
}

pub(super) fn routes() -> Router<Cloud> {
    let mut router = Router::new();
    for (path, status, versions) in ROOTS {
        let list =
            get(move |Origin(origin): Origin| async move { reply(status, &root(path, versions, &origin)) });
        router = router.route(path, list.clone()).route(&format!("{path}/"), list);
        for version in versions {
            let show = get(move |Origin(origin): Origin| async move { ok(&version.document(&origin)) });
            router = router.route(version.path, show.clone()).route(&format!("{}/", version.path), show);
        }
    }
    router
}
