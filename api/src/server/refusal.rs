//! What the state refuses, in the words of whoever asked: names in place of ids, and a remedy that works when it is pasted.

use scp_model::{ImageId, Kind, ProjectId, Rejection, ResourceKey, Subject, vm::VmPhase, volume::Volume};
use scp_state::State;

use super::{
    authorize::{Action, Scope},
    call::Call,
    naming::Asked,
    problem::{Code, quota_command},
};
use crate::v1::Problem;

/// So many are named; of more it is said how many.
const NAMED_MAX: usize = 3;

impl Call {
    /// Why something was refused that is to have that name, or is of that project.
    pub(crate) fn refused(
        &self,
        (asked, project): (Option<&Asked>, Option<ProjectId>),
        rejection: Rejection,
    ) -> Problem {
        let state = &*self.state;
        match &rejection {
            Rejection::NameTaken { name, .. } if is_going(state, asked, name) => Problem::new(
                Code::NameTaken,
                format!("the VM {name} that had this name is still being deleted"),
            )
            .remedy(format!(
                "Repeat this when it is gone; this waits for it: scpctl vm delete {name} --wait"
            )),
            Rejection::QuotaExceeded { resource, used, asked: more, .. } => {
                let project = asked.and_then(Asked::project).or(project);
                let project = project.and_then(|project| project_name(state, project));
                let wanted = used.saturating_add(*more);
                let command = quota_command(project.as_deref().unwrap_or("PROJECT"), *resource, wanted);
                Problem::from(rejection).remedy(format!(
                    "Delete something, or ask an administrator for a larger quota: {command}"
                ))
            }
            Rejection::InUse { subject: Subject::Image(image), .. } => self.image_in_use(*image, rejection),
            Rejection::InUse { subject: Subject::Resource(key), .. } if key.kind == Kind::Volume => {
                volume_in_use(state, *key, rejection)
            }
            Rejection::NotFound { subject }
            | Rejection::IdTaken { subject }
            | Rejection::InUse { subject, .. }
            | Rejection::Changed { subject }
            | Rejection::WrongState { subject, .. } => with_name(state, *subject, rejection),
            Rejection::NotInitialised
            | Rejection::AlreadyInitialised
            | Rejection::NameTaken { .. }
            | Rejection::Invalid { .. }
            | Rejection::StalePlan { .. }
            | Rejection::StaleEpoch { .. }
            | Rejection::TokenUnknown
            | Rejection::TokenExpired
            | Rejection::TokenUsed
            | Rejection::ProtocolTooFar { .. }
            | Rejection::BrakeEngaged { .. }
            | Rejection::Forbidden { .. }
            | Rejection::LimitReached { .. }
            | Rejection::DataForbidden { .. }
            | Rejection::DataMisplaced { .. }
            | Rejection::DiskNeeded { .. }
            | Rejection::NoRoom { .. }
            | Rejection::KeyReused => rejection.into(),
        }
    }

    /// By which VMs, as far as the asker may see them.
    fn image_in_use(&self, image: ImageId, rejection: Rejection) -> Problem {
        let users = self.state.compute.vms.values().filter(|vm| vm.spec.image == image);
        let (seen, hidden): (Vec<_>, Vec<_>) =
            users.partition(|vm| self.allowed(Action::VmRead, Scope::Project(vm.spec.project)));
        let problem = with_name(&self.state, Subject::Image(image), rejection);
        if seen.is_empty() {
            return problem;
        }
        let mut names: Vec<String> = seen.iter().take(NAMED_MAX).map(|vm| vm.spec.name.to_string()).collect();
        let more = seen.len() + hidden.len() - names.len();
        if more > 0 {
            names.push(format!("{more} more"));
        }
        let reason = format!("VMs that began as it: {}", names.join(", "));
        problem.reason(reason).remedy(format!("Delete them first: scpctl vm delete {}", seen[0].spec.name))
    }
}

/// With the command that frees it from its VM, where that alone holds it.
fn volume_in_use(state: &State, key: ResourceKey, rejection: Rejection) -> Problem {
    let subject = Subject::Resource(key);
    let problem = with_name(state, subject, rejection);
    let remedy = || {
        let (volume, name) = (state.spec_of::<Volume>(key.id)?, name_of(state, subject)?);
        let vm = &state.compute.vms.get(&volume.vm?)?.spec.name;
        problem.detail.ends_with(&format!("by vm {vm}")).then(|| match volume.is_root {
            true => format!("The VM boots from it, and it goes with the VM: scpctl vm delete {vm}"),
            false => format!("Unmount it in the guest, then: scpctl volume detach {name}"),
        })
    };
    Problem { remedy: remedy().or(problem.remedy.clone()), ..problem }
}

/// Whether the name is that of a VM that is on its way out.
fn is_going(state: &State, asked: Option<&Asked>, name: &str) -> bool {
    let Some(Subject::Vm(id)) = asked.and_then(|asked| state.named(asked.scope, name)) else { return false };
    state.compute.vms.get(&id).is_some_and(|vm| vm.status.phase == VmPhase::Deleting)
}

fn project_name(state: &State, project: ProjectId) -> Option<String> {
    Some(state.tenancy.projects.get(&project)?.name.to_string())
}

/// The problem with the thing's name wherever its id would stand.
fn with_name(state: &State, subject: Subject, rejection: Rejection) -> Problem {
    let problem = Problem::from(rejection);
    let (id, Some(name)) = (subject.id(), name_of(state, subject)) else { return problem };
    let named = |text: String| text.replace(&id, &name);
    Problem { detail: named(problem.detail), remedy: problem.remedy.map(named), ..problem }
}

fn name_of(state: &State, subject: Subject) -> Option<String> {
    let name = match subject {
        Subject::City | Subject::JoinToken(_) => return None,
        Subject::Node(id) => &state.nodes.get(&id)?.profile.name,
        Subject::Department(id) => &state.tenancy.departments.get(&id)?.name,
        Subject::Project(id) => &state.tenancy.projects.get(&id)?.name,
        Subject::User(id) => &state.tenancy.users.get(&id)?.name,
        Subject::Keypair(id) => &state.tenancy.keypairs.get(&id)?.name,
        Subject::Flavor(id) => &state.compute.flavors.get(&id)?.name,
        Subject::Image(id) => &state.compute.images.get(&id)?.name,
        Subject::Vm(id) => &state.compute.vms.get(&id)?.spec.name,
        Subject::Resource(key) => &state.resources.get(&key)?.name,
        Subject::ApiToken(id) => &state.tenancy.api_tokens.get(&id)?.name,
    };
    Some(name.to_string())
}
