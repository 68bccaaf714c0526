//! Finds the resource that a request names.

use std::{net::Ipv4Addr, str::FromStr};

use scp_model::{Kind, ProjectId, ResourceId, ResourceKey, network::spec::FloatingIp, resource::Resource};
use scp_state::State;

use super::{actions, scope};
use crate::{
    call::Call,
    problem::{Code, shown},
    v1::Problem,
};

impl Call {
    /// Finds a resource among those that the caller may see.
    pub fn find_resource(&self, kind: Kind, text: &str, project: Option<&str>) -> Result<&Resource, Problem> {
        let (read, _) = actions(kind);
        // Ignore the project for city-wide kinds, because clients send their context's project with every
        // name.
        let project = project.filter(|_| !kind.about().is_of_city);
        let within = project.map(|text| self.find_project(text)).transpose()?.map(|project| project.id);
        let visible = |it: &&Resource| {
            !it.is_trashed()
                && self.allowed(read, scope(it.project))
                && within.is_none_or(|project| it.project == Some(project))
        };
        let by_id = ResourceId::from_str(text)
            .ok()
            .and_then(|id| self.state.resources.get(&ResourceKey { kind, id }));
        if let Some(found) = by_id.map(|found| &**found).filter(visible) {
            return Ok(found);
        }
        let owners: Vec<Option<ProjectId>> = match (kind.about().is_of_city, within) {
            (true, _) => vec![None],
            (false, Some(project)) => vec![Some(project)],
            (false, None) => self.projects(read).into_iter().map(Some).collect(),
        };
        let named = owners.iter().filter_map(|owner| self.state.find_resource(kind, *owner, text));
        let mut found: Vec<&Resource> = named.filter(visible).collect();
        if found.is_empty() && kind == Kind::FloatingIp {
            found.extend(floating_at(&self.state, text).map(|(it, _)| it).filter(visible));
        }
        match found[..] {
            [] => Err(Problem::not_found(kind.word(), text)),
            [found] => Ok(found),
            [_, _, ..] => {
                let word = kind.word().replace('_', " ");
                let what = format!("{} projects have a {word} {}", found.len(), shown(text));
                Err(Problem::new(Code::Ambiguous, what)
                    .remedy("Name the project (scpctl --project PROJECT), or give the id."))
            }
        }
    }
}

/// Finds a floating IP by its address, which is how people remember it.
pub(super) fn floating_at<'a>(state: &'a State, text: &str) -> Option<(&'a Resource, &'a FloatingIp)> {
    let address: Ipv4Addr = text.parse().ok()?;
    state.each::<FloatingIp>().find(|(_, floating)| floating.address == Some(address))
}
