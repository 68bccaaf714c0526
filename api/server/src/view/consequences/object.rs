//! How a consequence names an object, and whether the caller may read it.

use std::fmt;

use scp_api_core::{
    authorize::{Action, Scope},
    view::project_reference,
};
use scp_model::{
    Kind, Name, ProjectId, ResourceId, ResourceKey, Subject, Text, UserId, image::Visibility, texts as terms,
    volume::Volume,
};
use scp_state::{NameScope, State};

use super::{Report, lifecycle::Existence};
use crate::{texts, v1};

/// An object of any kind. It displays as its kind and name, but only if the caller may read it.
pub(super) struct Object {
    pub(super) kind: &'static str,
    pub(super) id: String,
    pub(super) name: String,
    pub(super) project: Option<v1::Reference>,
    pub(super) title: Text,
    pub(super) is_readable: bool,
}

impl Object {
    pub(super) fn key(&self) -> (&'static str, String) {
        (self.kind, self.id.clone())
    }

    /// The object's wire form; `None` for the city.
    pub(super) fn affected(&self) -> Option<v1::AffectedObject> {
        if self.kind == Subject::City.kind() {
            return None;
        }

        Some(v1::AffectedObject {
            kind: self.kind.to_owned(),
            id: self.id.clone(),
            name: self.name.clone(),
            project: self.project.clone(),
        })
    }
}

impl fmt::Display for Object {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.is_readable {
            fmt::Display::fmt(&self.title, f)
        } else {
            fmt::Display::fmt(&texts::hidden_object(), f)
        }
    }
}

impl Report<'_> {
    /// An object under its present name, or under its future name if it appears.
    pub(super) fn object(&self, subject: Subject) -> Object {
        let is_present = Existence::of(self.before, subject) == Existence::Live;
        let is_gone = Existence::of(self.after, subject) == Existence::Absent;
        let state = if is_present || is_gone { self.before } else { self.after };

        let name = state.name_of(subject).map_or_else(|| subject.id(), Name::to_string);
        let project = state.project_of(subject).filter(|project| subject != Subject::Project(*project));
        let project = project.map(|project| project_reference(state, project));

        let mut title = title(state, subject, &name);
        if let Some(project) = &project
            && self.has_namesake(state, subject, &name)
        {
            title = terms::object_in_project(&title, &project.name);
        }

        let is_readable = self.may_read(state, subject);
        Object { kind: subject.kind(), id: subject.id(), name, project, title, is_readable }
    }

    pub(super) fn resource(&self, kind: Kind, id: ResourceId) -> Object {
        self.object(Subject::Resource(ResourceKey { kind, id }))
    }

    /// An object of the city that is no [`Subject`], and whose name is its id.
    pub(super) fn city_object(&self, kind: &'static str, name: String, title: Text, read: Action) -> Object {
        let is_readable = self.call.allowed(read, Scope::City);
        Object { kind, id: name.clone(), name, project: None, title, is_readable }
    }

    /// Whether the caller can read an object of the same kind and name in another project.
    fn has_namesake(&self, state: &State, subject: Subject, name: &str) -> bool {
        let scope = |project: ProjectId| match subject {
            Subject::Vm(_) => Some(NameScope::Vms(project)),
            Subject::Image(_) => Some(NameScope::Images(project)),
            Subject::Keypair(_) => Some(NameScope::Keypairs(project)),
            Subject::Resource(key) => Some(NameScope::Resources(key.kind, Some(project))),
            _ => None,
        };

        let own = state.project_of(subject);
        let others = state.tenancy.projects.keys().copied().filter(|project| Some(*project) != own);
        let mut namesakes = others.filter_map(|project| state.named(scope(project)?, name));
        namesakes.any(|namesake| self.may_read(state, namesake))
    }

    fn may_read(&self, state: &State, subject: Subject) -> bool {
        let scope = state.project_of(subject).map_or(Scope::City, Scope::Project);
        let may = |action| self.call.allowed(action, scope);
        match subject {
            Subject::City => true,
            Subject::Node(_) => may(Action::NodeRead),
            Subject::JoinToken(_) => may(Action::JoinTokenManage),
            Subject::Department(_) => may(Action::DepartmentRead),
            Subject::Project(_) => may(Action::ProjectRead),
            Subject::Keypair(_) => may(Action::KeypairRead),
            Subject::Flavor(_) => may(Action::FlavorRead),
            Subject::Vm(_) => may(Action::VmRead),
            Subject::User(id) => self.may_read_user(id),
            Subject::ApiToken(id) => {
                let token = state.tenancy.api_tokens.get(&id);
                token.is_some_and(|token| self.call.allowed(Action::UserRead, Scope::User(token.user)))
            }
            Subject::Image(id) => {
                let image = state.compute.images.get(&id);
                may(Action::ImageRead) || image.is_some_and(|image| image.visibility == Visibility::Public)
            }
            Subject::Resource(_) if scope != Scope::City => may(Action::ResourceRead),
            Subject::Resource(key) if key.kind == Kind::Alert => may(Action::AlertManage),
            Subject::Resource(_) => may(Action::CityResourceRead),
        }
    }

    /// A project's managers know the names of its users.
    fn may_read_user(&self, id: UserId) -> bool {
        let versions = [self.before, self.after].into_iter().filter_map(|state| state.tenancy.users.get(&id));
        let mut projects = versions.flat_map(|user| user.grants.keys());
        self.call.allowed(Action::UserRead, Scope::User(id))
            || projects.any(|project| self.call.allowed(Action::GrantManage, Scope::Project(*project)))
    }
}

fn title(state: &State, subject: Subject, name: &str) -> Text {
    let is_share = |id| state.spec_of::<Volume>(id).is_some_and(|volume| volume.share.is_some());
    match subject {
        Subject::Vm(_) => terms::named_virtual_machine(&name),
        Subject::Resource(ResourceKey { kind: Kind::App, .. }) => terms::named_application(&name),
        Subject::Resource(ResourceKey { kind: Kind::Volume, id }) if is_share(id) => {
            terms::named_share(&name)
        }
        Subject::Image(id) => match state.compute.images.get(&id) {
            Some(image) if image.is_archive => texts::titled_file(&name),
            Some(image) if image.is_in_replicas() || image.snapshot.is_some() => {
                texts::titled_snapshot(&name)
            }
            Some(_) | None => terms::named_image(&name),
        },
        other => titled(other, &name),
    }
}

/// The state's own titles are frozen, and write abbreviations in lower case.
pub(super) fn titled(subject: Subject, name: &dyn fmt::Display) -> Text {
    match subject {
        Subject::ApiToken(_) => texts::titled_api_token(name),
        Subject::Resource(ResourceKey { kind: Kind::FloatingIp, .. }) => texts::titled_floating_ip(name),
        Subject::Resource(ResourceKey { kind: Kind::IscsiExport, .. }) => texts::titled_iscsi_export(name),
        other => scp_state::titled(other.kind(), name),
    }
}
