//! The [former names](scp_model::resource::former_name) under which clients still find a database or a share.

use scp_model::{
    Name,
    resource::{Resource, former_name::FormerName},
    tenancy::Project,
};

use crate::State;

impl State {
    /// A resource's name, and then each former one that no other resource of its kind and project has had since.
    pub fn dns_labels<'a>(&self, resource: &'a Resource) -> Vec<&'a Name> {
        let is_taken = |former: &FormerName| {
            let kind = resource.key().kind;
            resource.project.into_iter().flat_map(|project| self.resources_in(project, kind)).any(|other| {
                let is_later = |own: &FormerName| own.name == former.name && own.until > former.until;
                other.name == former.name || other.former_names.iter().any(is_later)
            })
        };

        let kept = resource.former_names.iter().filter(|former| !is_taken(former)).map(|former| &former.name);
        std::iter::once(&resource.name).chain(kept).collect()
    }

    /// All host names of a database, the [present one](Self::database_name) first.
    pub fn database_hosts(&self, resource: &Resource) -> Vec<String> {
        let project = resource.project.and_then(|project| self.tenancy.projects.get(&project));
        let domains = project.map(dns_domains).unwrap_or_default();

        let mut hosts = Vec::new();
        for label in self.dns_labels(resource) {
            hosts.extend(domains.iter().map(|domain| format!("{label}.db.{domain}")));
            hosts.push(format!("{label}.db"));
        }
        hosts
    }
}

/// A project's DNS domain, and then its former ones.
pub fn dns_domains(project: &Project) -> Vec<String> {
    let names = std::iter::once(&project.name).chain(project.former_names.iter().map(|former| &former.name));
    names.map(|name| format!("{name}.internal")).collect()
}
