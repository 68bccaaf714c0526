//! Which certificate serves a host name. An upload serves every name of its own project that it covers, and none of another.

use std::collections::BTreeSet;

use scp_model::{
    Kind,
    resource::{Of, Resource},
    site::Certificate,
};

use crate::State;

impl State {
    /// The certificate that the router presents for a host name: its own by ACME, or else the latest upload that covers it.
    /// `None` means the city's CA.
    pub fn serving_certificate<'a>(&'a self, host: &'a str) -> Option<(&'a Resource, &'a Certificate)> {
        let own = self.certificate_of(host).filter(|(_, certificate)| certificate.issued.is_some());
        if own.is_some_and(|(_, certificate)| certificate.is_acme && !certificate.is_interim) {
            return own;
        }
        let Some(project) = self.takers_of(host).find_map(|(_, taker)| taker.project) else { return own };

        let uploads = self.resources_in(project, Kind::Certificate).filter_map(|resource| {
            let certificate = Certificate::of(&resource.spec)?;
            let upload = certificate.upload.as_ref().filter(|upload| upload.covers(host))?;
            Some(((upload.at, certificate.host == host), (resource, certificate)))
        });
        uploads.max_by_key(|(rank, _)| *rank).map(|(_, latest)| latest).or(own)
    }

    /// The host names of the routes for which the router presents this certificate.
    pub fn hosts_served_by(&self, resource: &Resource) -> BTreeSet<&str> {
        let Some(certificate) = Certificate::of(&resource.spec) else { return BTreeSet::new() };
        let is_covered = |host: &str| {
            certificate.host == host || certificate.upload.as_ref().is_some_and(|upload| upload.covers(host))
        };
        let is_served =
            |host: &str| self.serving_certificate(host).is_some_and(|(serving, _)| serving.id == resource.id);

        let routes = self.derived.resources.hosts.iter().filter(|(_, path, _)| path.is_some());
        routes.map(|(host, ..)| host.as_str()).filter(|host| is_covered(host) && is_served(host)).collect()
    }

    /// Whether later uploads serve all of this certificate's host names, so that its expiry does not matter.
    pub fn is_superseded(&self, resource: &Resource, certificate: &Certificate) -> bool {
        let serving = self.serving_certificate(&certificate.host);
        !certificate.is_acme
            && serving.is_some_and(|(serving, _)| serving.id != resource.id)
            && self.hosts_served_by(resource).is_empty()
    }
}
