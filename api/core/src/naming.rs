//! Checks that a new name is unique regardless of case, and reports the conflicting name otherwise.

use scp_client::v1::Problem;
use scp_model::{Command, Name, ProjectId, Rejection, Subject};
use scp_state::{NameScope, State};

/// A requested name.
#[derive(Debug, Clone)]
pub struct Asked {
    pub(crate) scope: NameScope,
    name: Name,
    kind: &'static str,
    /// The object that gets the name, if it already exists.
    of: Option<Subject>,
}

impl Asked {
    /// Extracts the requested name from a command that names an object.
    pub fn of(state: &State, command: &Command) -> Option<Self> {
        if let Command::ChangeVm(change) = command {
            let name = change.name.clone()?;
            let vm = state.compute.vms.get(&change.vm)?;
            let scope = NameScope::Vms(vm.spec.project);
            return Some(Self { scope, name, kind: "vm", of: Some(Subject::Vm(vm.id)) });
        }

        if let Command::Rename(rename) = command {
            let subject = rename.subject;
            let scope = match subject {
                Subject::Project(id) => NameScope::Projects(state.tenancy.projects.get(&id)?.department),
                Subject::Resource(key) => NameScope::Resources(key.kind, state.project_of(subject)),
                _ => return None,
            };
            return Some(Self { scope, name: rename.name.clone(), kind: subject.kind(), of: Some(subject) });
        }

        if let Command::RestoreFromTrash(restore) = command {
            let entry = state.trashed(restore.subject)?;
            let scope = match restore.subject {
                Subject::Resource(key) => NameScope::Resources(key.kind, entry.project),
                Subject::Vm(_) => NameScope::Vms(entry.project?),
                Subject::City
                | Subject::Node(_)
                | Subject::JoinToken(_)
                | Subject::Department(_)
                | Subject::Project(_)
                | Subject::User(_)
                | Subject::Keypair(_)
                | Subject::Flavor(_)
                | Subject::Image(_)
                | Subject::ApiToken(_) => return None,
            };
            let name = restore.name.as_ref().unwrap_or(entry.trash_name()).clone();
            return Some(Self { scope, name, kind: restore.subject.kind(), of: None });
        }

        let (scope, name, kind) = match command {
            Command::CreateDepartment(create) => (NameScope::Departments, &create.name, "department"),
            Command::CreateProject(create) => {
                (NameScope::Projects(create.department), &create.name, "project")
            }
            Command::CreateUser(create) => (NameScope::Users, &create.name, "user"),
            Command::CreateApiToken(create) => (NameScope::ApiTokens(create.user), &create.name, "API token"),
            Command::CreateKeypair(create) => (NameScope::Keypairs(create.project), &create.name, "keypair"),
            Command::CreateFlavor(create) => (NameScope::Flavors, &create.name, "flavor"),
            Command::RegisterImage(register) => {
                (NameScope::Images(register.project), &register.name, "image")
            }
            Command::CreateImage(create) => (NameScope::Images(create.project), &create.name, "image"),
            Command::CreateVm(create) => (NameScope::Vms(create.spec.project), &create.spec.name, "vm"),
            Command::CreateResource(create) => {
                let kind = create.spec.kind();
                (NameScope::Resources(kind, create.project), &create.name, kind.word())
            }
            _ => return None,
        };

        Some(Self { scope, name: name.clone(), kind, of: None })
    }

    /// Checks that no other object has the name in a different letter case. Exact matches are left to the
    /// state, which checks them without a race, and recognises a retry for the same object.
    pub fn is_free_in_any_case(&self, state: &State) -> Result<(), Problem> {
        let Some(other) = state.name_in_another_case(self.scope, &self.name) else { return Ok(()) };

        // An object may change the case of its own name.
        if self.of.is_some() && state.named(self.scope, other.as_str()) == self.of {
            return Ok(());
        }
        if state.named(self.scope, self.name.as_str()).is_some() {
            return Ok(());
        }

        let kind = self.kind.to_owned();
        let name = other.to_string();
        let taken = Problem::from(Rejection::NameTaken { kind, name });
        let detail =
            format!("there is {other} already, and {} differs from it by capital letters alone", self.name);
        Err(Problem { detail: detail.into(), ..taken })
    }

    /// The project in which the name is requested.
    pub fn project(&self) -> Option<ProjectId> {
        match self.scope {
            NameScope::Nodes
            | NameScope::Departments
            | NameScope::Projects(_)
            | NameScope::Users
            | NameScope::ApiTokens(_)
            | NameScope::Flavors => None,
            NameScope::Keypairs(project) | NameScope::Images(project) | NameScope::Vms(project) => {
                Some(project)
            }
            NameScope::Resources(_, project) => project,
        }
    }
}
