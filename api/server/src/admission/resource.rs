//! The interface of a resource kind, its permissions, and the lookup of a resource that a request names.

use std::{net::Ipv4Addr, str::FromStr};

use scp_model::{
    Kind, ProjectId, ResourceId, ResourceKey, VmId,
    network::spec::FloatingIp,
    resource::{Of, Resource, Spec},
};
use scp_state::State;
use serde::de::DeserializeOwned;
use utoipa::ToSchema;

use crate::{
    authorize::{Action, Scope},
    call::Call,
    invalid::{Invalid, Unusable},
    problem::{Code, shown},
    v1::{self, NewResource, Problem, ResourceKind},
};

/// A kind of resource, as the API serves it.
pub trait Served: Of + Clone + Send + Sync {
    type View: ResourceKind<Create = Self::Create, Change = Self::Change> + ToSchema + Send;
    type Create: DeserializeOwned + ToSchema + Send;
    type Change: DeserializeOwned + ToSchema + Send;

    fn view(&self, state: &State, resource: &Resource) -> Self::View;

    /// Completes the view of a single resource with information that is not in the replicated state.
    fn complete(
        _call: &Call,
        _resource: &Resource,
        _view: &mut Self::View,
    ) -> impl Future<Output = ()> + Send {
        async {}
    }

    /// Like [`Self::complete`], for a page of a list.
    fn complete_page(
        _call: &Call,
        _page: &mut [v1::Resource<Self::View>],
    ) -> impl Future<Output = ()> + Send {
        async {}
    }

    /// The spec after the change.
    fn changed(&self, look: &Look<'_>, body: &Self::Change, invalid: &mut Invalid) -> Option<Spec>;

    /// Whether the change reverts a volume, in which case the response waits for the revert.
    fn is_revert(_body: &Self::Change) -> bool {
        false
    }

    /// Whether a revert gives up the volume's present contents.
    fn purges(_body: &Self::Change) -> bool {
        false
    }

    /// Refuses a change that the state would accept, but that destroys data by mistake.
    fn is_safe_change(
        &self,
        _state: &State,
        _resource: &Resource,
        _after: &Self,
        _body: &Self::Change,
    ) -> Result<(), Problem> {
        Ok(())
    }

    /// Checks the permissions that a change needs beyond the right to manage this kind. `after` is `None` for
    /// a deletion.
    fn may_become(&self, _call: &Call, _after: Option<&Self>) -> Result<(), Problem> {
        Ok(())
    }
}

/// A resource kind whose spec can be built from the creation request alone.
pub trait Made: Served {
    fn head(body: &Self::Create) -> NewResource<'_>;

    /// The requested spec. Invalid fields are added to `invalid`, and `None` is returned.
    fn asked(look: &Look<'_>, body: &Self::Create, invalid: &mut Invalid) -> Option<Spec>;

    /// Completes the spec with facts from outside the replicated state, or refuses a creation that they show to be impossible.
    fn prepare_creation(
        _spec: &mut Spec,
        _id: ResourceId,
        _call: &Call,
    ) -> impl Future<Output = Result<(), Problem>> + Send {
        async { Ok(()) }
    }

    /// Checks the permissions that creation needs beyond the right to manage this kind.
    fn may_be_made(&self, _call: &Call) -> Result<(), Problem> {
        Ok(())
    }
}

/// Resolves the names in a request to objects of the same project, or of the city.
pub struct Look<'a> {
    pub state: &'a State,
    pub project: Option<ProjectId>,
    /// The resource that the request changes; `None` if it creates one.
    pub changed: Option<ResourceId>,
}

impl<'a> Look<'a> {
    pub fn new(state: &'a State, project: Option<ProjectId>) -> Self {
        Self { state, project, changed: None }
    }

    pub fn find(&self, kind: Kind, text: &str) -> Result<ResourceId, Unusable> {
        let of_city = || self.state.find_resource(kind, None, text);
        let found = self.state.find_resource(kind, self.project, text).or_else(of_city);
        found.map(|found| found.id).ok_or_else(|| Unusable::missing(kind.word(), text))
    }

    pub(crate) fn find_vm(&self, text: &str) -> Result<VmId, Unusable> {
        let vm = self.project.and_then(|project| self.state.find_vm(project, text));
        vm.map(|vm| vm.id).ok_or_else(|| Unusable::missing("vm", text))
    }
}

/// The permissions needed to see and to change a resource of a project, or of the city.
pub(crate) fn actions(kind: Kind, owner: Option<ProjectId>) -> (Action, Action) {
    match (kind, kind.about().is_of_city) {
        // Even reading alerts needs the right to manage them, because webhook URLs are secrets.
        (Kind::Alert, _) if owner.is_some() => (Action::ResourceManage, Action::ResourceManage),
        (Kind::Alert, _) => (Action::AlertManage, Action::AlertManage),
        (Kind::Treaty, _) => (Action::CityResourceRead, Action::TreatyManage),
        (_, true) => (Action::CityResourceRead, Action::CityResourceManage),
        (_, false) => (Action::ResourceRead, Action::ResourceManage),
    }
}

pub(crate) fn scope(project: Option<ProjectId>) -> Scope {
    project.map_or(Scope::City, Scope::Project)
}

impl Call {
    /// Finds a resource among those that the caller may see.
    pub fn find_resource(&self, kind: Kind, text: &str, project: Option<&str>) -> Result<&Resource, Problem> {
        if kind == Kind::Alert {
            return self.find_alert(text, project);
        }

        let (read, _) = actions(kind, None);

        // Ignore the project for city-wide kinds, because clients send their context's project with every
        // name.
        let project = project.filter(|_| !kind.about().is_of_city);
        let within = project.map(|text| self.find_project(text)).transpose()?.map(|project| project.id);
        let visible = |resource: &&Resource| {
            !resource.is_trashed()
                && self.allowed(read, scope(resource.project))
                && within.is_none_or(|project| resource.project == Some(project))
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
            found.extend(floating_at(&self.state, text).map(|(resource, _)| resource).filter(visible));
        }

        the_only(&found, kind, text)
    }

    /// Finds an alert: that of the given project, or else the city's, or else, if no project is given, any project's.
    fn find_alert(&self, text: &str, project: Option<&str>) -> Result<&Resource, Problem> {
        let within = project.map(|text| self.find_project(text)).transpose()?.map(|project| project.id);
        let find = |owner: Option<ProjectId>| {
            let found = self.state.find_resource(Kind::Alert, owner, text)?;
            self.allowed(actions(Kind::Alert, owner).0, scope(owner)).then_some(found)
        };

        let found: Vec<&Resource> = match find(within).or_else(|| find(None)) {
            Some(found) => vec![found],
            None if within.is_some() => Vec::new(),
            None => {
                self.projects(Action::ResourceManage).into_iter().filter_map(|id| find(Some(id))).collect()
            }
        };
        the_only(&found, Kind::Alert, text)
    }
}

fn the_only<'a>(found: &[&'a Resource], kind: Kind, text: &str) -> Result<&'a Resource, Problem> {
    match *found {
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

/// Finds a floating IP by its address, which is how people remember it.
pub(crate) fn floating_at<'a>(state: &'a State, text: &str) -> Option<(&'a Resource, &'a FloatingIp)> {
    let address: Ipv4Addr = text.parse().ok()?;
    state.each::<FloatingIp>().find(|(_, floating)| floating.address == Some(address))
}
