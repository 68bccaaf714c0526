//! The services: their path prefixes, microversions and response headers.

use axum::http::{HeaderMap, HeaderValue, header};
use scp_client::problem::shown;

use super::{Fault, Result};

const API_VERSION: &str = "openstack-api-version";
const NOVA_API_VERSION: &str = "x-openstack-nova-api-version";

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Service {
    Identity,
    Compute,
    Image,
    Network,
    Volume,
    Database,
    LoadBalancer,
}

impl Service {
    /// The service to which a path belongs.
    pub(crate) fn of(path: &str) -> Option<Self> {
        Some(match path.split('/').nth(1)? {
            "identity" => Self::Identity,
            "compute" => Self::Compute,
            "image" => Self::Image,
            "networking" => Self::Network,
            "volume" => Self::Volume,
            "database" => Self::Database,
            "load-balancer" => Self::LoadBalancer,
            _ => return None,
        })
    }

    /// The service's name in `OpenStack-API-Version`, and its only microversion.
    fn microversion(self) -> Option<(&'static str, &'static str)> {
        match self {
            Self::Compute => Some(("compute", "2.1")),
            Self::Volume => Some(("volume", "3.0")),
            Self::Identity | Self::Image | Self::Network | Self::Database | Self::LoadBalancer => None,
        }
    }

    pub(super) fn check_microversion(self, headers: &HeaderMap) -> Result<()> {
        let Some((name, supported)) = self.microversion() else { return Ok(()) };

        let lines = headers.get_all(API_VERSION).into_iter().filter_map(|line| line.to_str().ok());
        let mut items = lines.flat_map(|line| line.split(',')).filter_map(|item| item.trim().split_once(' '));
        let legacy =
            || if self == Self::Compute { headers.get(NOVA_API_VERSION)?.to_str().ok() } else { None };
        let named = items.find(|(service, _)| service.eq_ignore_ascii_case(name));
        let requested = named.map(|(_, version)| version.trim()).or_else(legacy).unwrap_or(supported);
        if requested == supported || requested == "latest" {
            return Ok(());
        }

        let is_number = |text: &str| text.parse::<u32>().is_ok();
        match requested.split_once('.') {
            Some((major, minor)) if is_number(major) && is_number(minor) => Err(Fault::new(
                406,
                format!(
                    "Version {requested} is not supported by the API. Minimum is {supported} and maximum is {supported}."
                ),
            )),
            _ => Err(Fault::bad_request(format!("The API version {} is not MAJOR.MINOR.", shown(requested)))),
        }
    }

    pub(super) fn add_headers(self, headers: &mut HeaderMap, request_id: HeaderValue) {
        if let Some((name, version)) = self.microversion() {
            let value = HeaderValue::try_from(format!("{name} {version}")).expect("the table is plain text");
            headers.insert(API_VERSION, value);
            headers.append(header::VARY, HeaderValue::from_static("OpenStack-API-Version"));
            headers.insert("x-compute-request-id", request_id.clone());
            if self == Self::Compute {
                headers.insert(NOVA_API_VERSION, HeaderValue::from_static(version));
                headers.append(header::VARY, HeaderValue::from_static("X-OpenStack-Nova-API-Version"));
            }
        }
        headers.insert("x-openstack-request-id", request_id);
    }
}
