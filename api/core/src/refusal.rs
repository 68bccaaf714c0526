//! Formats state machine rejections for the caller: names instead of ids, and a remedy that works when pasted.
//! The message names nothing that the caller may not see.

use std::collections::BTreeSet;

use scp_client::{
    problem::{Code, quota_command},
    shell::quoted,
    v1::Problem,
};
use scp_model::{
    ImageId, Kind, Name, ProjectId, Rejection, ResourceKey, Subject, Text,
    app::App,
    message,
    network::spec::Router,
    rejection::QuotaResource,
    resource::{Of, Resource, Spec},
    vm::VmPhase,
    volume::{Flattening, Volume},
};
use scp_state::{State, titled};

use super::{
    authorize::{Action, Scope},
    call::Call,
    naming::Asked,
    resolve::Scoped,
};
use crate::texts;

/// Maximum number of objects that are named; further ones are only counted.
const NAMED_MAX: usize = 3;
/// The same for a list of objects that the caller has to work through.
const USERS_NAMED_MAX: usize = 10;

/// How many of `count` items a list names. A single remaining item is named too, because "and 1 more" is no shorter.
fn named_count(count: usize, named_max: usize) -> usize {
    if count > named_max + 1 { named_max } else { count }
}

impl Call {
    /// The remedy for a project whose files have reached its share of a server's disk.
    pub(crate) fn how_to_free_space(&self, project: ProjectId) -> Text {
        let project = project_name(&self.state, project).unwrap_or_else(|| project.to_string());
        texts::ask_for_space_or_delete_files().colon(&format!("scpctl project files {project}"))
    }

    /// Turns a rejection into a problem, using the requested name and the project of the object, if given.
    pub fn refused(
        &self,
        asked: Option<&Asked>,
        project: Option<ProjectId>,
        rejection: Rejection,
    ) -> Problem {
        let state = &*self.state;
        let rejection = self.concealed(rejection);
        match &rejection {
            Rejection::NameTaken { kind, name } => name_taken(state, asked, kind, name, &rejection),
            Rejection::QuotaExceeded { resource, limit, used, asked: more } => {
                let project = asked.and_then(Asked::project).or(project);
                let wanted = used.saturating_add(*more);
                let trashed_mib = project.map_or(0, |project| trashed_files_mib(state, project));

                let project = project.and_then(|project| project_name(state, project));
                let command = quota_command(project.as_deref().unwrap_or("PROJECT"), *resource, wanted);
                let is_trash_at_fault = trashed_mib >= wanted.saturating_sub(*limit).max(1);
                let remedy = match project {
                    Some(project) if *resource == QuotaResource::DiskMib && is_trash_at_fault => {
                        texts::purge_trash_or_ask_for_quota(&project, &command)
                    }
                    Some(project) if *resource == QuotaResource::DiskMib => {
                        texts::delete_volumes_or_files_or_ask(&project, &command)
                    }
                    _ => scp_model::texts::delete_something_or_ask_administrator(&command),
                };
                Problem::from(rejection).remedy(remedy)
            }
            Rejection::Coded { message, .. } if *message == message::trash_holds_space() => {
                trash_holds_space()
            }
            Rejection::Coded { message, .. } if *message == message::trash_is_full() => {
                Problem::from(rejection).remedy(
                    texts::purge_what_no_longer_needed().colon(&"scpctl trash list; scpctl trash purge NAME"),
                )
            }
            Rejection::InUse { subject: Subject::Image(image), .. } => self.image_in_use(*image, rejection),
            Rejection::InUse { subject: Subject::Resource(key), by } if key.kind == Kind::Volume => {
                volume_in_use(state, *key, by)
            }
            Rejection::InUse { subject: Subject::Resource(key), .. } if key.kind == Kind::Database => {
                database_in_use(state, *key, rejection)
            }
            Rejection::InUse { subject: subject @ Subject::Resource(key), by } if self.sees(*subject) => {
                let users = state
                    .users_of(*key)
                    .filter(|user| user.key() != *key && user.spec.kind() != Kind::Subnet);
                let users: BTreeSet<Subject> = users.map(user_subject).collect();
                let remedy = disconnection(state, *key, &users).unwrap_or_else(|| {
                    texts::delete_or_detach_first(&self.named(users).unwrap_or_else(|| by.clone().into()))
                });
                with_name(state, *subject, rejection).remedy(remedy)
            }
            Rejection::InUse { subject: subject @ Subject::Project(project), by } if self.sees(*subject) => {
                let users = self.named(contents(state, *project)).unwrap_or_else(|| by.clone().into());
                with_name(state, *subject, rejection).remedy(texts::delete_or_detach_first(&users))
            }
            Rejection::NotFound { subject }
            | Rejection::IdTaken { subject }
            | Rejection::InUse { subject, .. }
            | Rejection::Changed { subject }
            | Rejection::Protected { subject }
            | Rejection::WrongState { subject, .. } => match self.sees(*subject) {
                true => with_name(state, *subject, rejection),
                false => rejection.into(),
            },
            Rejection::NotInitialised
            | Rejection::AlreadyInitialised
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
            | Rejection::ApprovalNeeded { .. }
            | Rejection::Coded { .. }
            | Rejection::KeyReused => rejection.into(),
        }
    }

    /// Lists the objects that the caller may see, and counts the others. `None` if the caller sees none.
    fn named(&self, subjects: BTreeSet<Subject>) -> Option<Text> {
        let seen = subjects.iter().filter(|subject| self.sees(**subject));
        let titles = seen.filter_map(|subject| title(&self.state, *subject));
        let titles: Vec<Text> = titles.take(named_count(subjects.len(), USERS_NAMED_MAX)).collect();
        if titles.is_empty() {
            return None;
        }

        let list = Text::joined(&titles, scp_model::texts::list);
        let others = subjects.len() - titles.len();
        Some(if others == 0 { list } else { scp_model::texts::more(&list, &others) })
    }

    /// Whether the caller may know the subject's name.
    fn sees(&self, subject: Subject) -> bool {
        let within = self.state.project_of(subject).map_or(Scope::City, Scope::Project);
        match subject {
            Subject::City | Subject::Department(_) | Subject::Flavor(_) | Subject::JoinToken(_) => true,
            Subject::Node(_) => self.allowed(Action::NodeRead, within),
            Subject::Project(_) => self.allowed(Action::ProjectRead, within),
            Subject::User(user) => self.allowed(Action::UserRead, Scope::User(user)),
            Subject::ApiToken(id) => {
                let token = self.state.tenancy.api_tokens.get(&id);
                token.is_some_and(|token| self.allowed(Action::ApiTokenManage, Scope::User(token.user)))
            }
            Subject::Image(id) => {
                let is_public = self.state.compute.images.get(&id).is_some_and(Scoped::is_public);
                is_public || self.allowed(Action::ImageRead, within)
            }
            Subject::Resource(key) if key.kind == Kind::Alert => {
                self.allowed(crate::resource::actions(key.kind, self.state.project_of(subject)).read, within)
            }
            Subject::Resource(key) if key.kind.about().is_of_city => true,
            Subject::Keypair(_) | Subject::Vm(_) | Subject::Resource(_) => {
                self.allowed(Action::ResourceRead, within)
            }
        }
    }

    /// Removes from a rejection the names of resources that the caller may not see. Servers, public images
    /// and external networks are shared by all projects, so a rejection can name another tenant's resource
    /// that uses them. In the rejection's text, that resource appears as `KIND NAME`, before any comma.
    pub fn concealed(&self, rejection: Rejection) -> Rejection {
        let is_hidden = |kind: Kind, name: &str| {
            let mut named = self.state.resources_of(kind).filter(|resource| resource.name.as_str() == name);
            !self.allowed(Action::ResourceRead, Scope::City)
                && !named.any(|resource| self.sees(Subject::Resource(resource.key())))
        };

        match rejection {
            Rejection::InUse { subject, by } if is_shared(subject) => {
                let (user, rest) = by.split_at(by.find(',').unwrap_or(by.len()));
                let (word, name) = user.rsplit_once(' ').unwrap_or_default();
                let kind = Kind::ALL.into_iter().find(|kind| kind.word() == word.replace(' ', "_"));
                let by = match kind.is_some_and(|kind| is_hidden(kind, name)) {
                    true => format!("a {word} of another project{rest}"),
                    false => by,
                };
                Rejection::InUse { subject, by }
            }
            Rejection::DiskNeeded { disk, volume, is_faulty } if is_hidden(Kind::Volume, volume.as_str()) => {
                // Use a placeholder, because the suggested command takes the volume's name as an argument.
                let volume = Name::new("VOLUME").expect("letters are a name");
                Rejection::DiskNeeded { disk, volume, is_faulty }
            }
            other => other,
        }
    }

    /// Names the VMs that use the image, as far as the caller may see them.
    fn image_in_use(&self, image: ImageId, rejection: Rejection) -> Problem {
        let users = self.state.compute.vms.values().filter(|vm| vm.spec.images().any(|used| used == image));
        let (seen, hidden): (Vec<_>, Vec<_>) =
            users.partition(|vm| self.allowed(Action::VmRead, Scope::Project(vm.spec.project)));
        let problem = with_name(&self.state, Subject::Image(image), rejection);
        if seen.is_empty() {
            let reads_image =
                |volume: &Volume| volume.image == Some(image) && volume.flattening == Flattening::Off;
            let reader = self.state.each::<Volume>().find(|(_, volume)| reads_image(volume));
            let Some((resource, volume)) = reader else { return problem };
            if !hidden.is_empty() || !self.sees(Subject::Resource(resource.key())) {
                return problem;
            }

            let name = &resource.name;
            if volume.is_encrypted {
                return problem.remedy(format!(
                    "The volume still reads from it. To copy its data into the volume: scpctl volume encrypt {name}"
                ));
            }

            return problem.remedy(format!(
                "The volume was created from it or reverted to it, and still reads from it. To free the image, stop the \
                 volume's VM, then: scpctl image create {name}-base --from-volume {name} && scpctl volume revert {name} {name}-base --purge"
            ));
        }

        if let Some(vm) = seen.iter().find(|vm| vm.spec.base_image() != Some(image)) {
            let name = &vm.spec.name;
            let reason = format!("it is in the CD drive of {name}");
            return problem.reason(reason).remedy(format!("Eject it first: scpctl vm eject {name}"));
        }

        let count = seen.len() + hidden.len();
        let mut names: Vec<String> =
            seen.iter().take(named_count(count, NAMED_MAX)).map(|vm| vm.spec.name.to_string()).collect();
        let more = count - names.len();
        if more > 0 {
            names.push(format!("{more} more"));
        }

        let reason = format!("VMs created from it: {}", names.join(", "));
        problem.reason(reason).remedy(format!(
            "Keep it, or delete those VMs with their boot disks: scpctl vm delete {}",
            seen[0].spec.name
        ))
    }
}

/// The refusal of something that would fit if the trash were empty. It names no entry, because most may belong to other projects.
pub fn trash_holds_space() -> Problem {
    Problem::new(Code::NoRoom, message::trash_holds_space())
        .remedy(texts::choose_smaller_size_or_purge().colon(&"scpctl trash list -A; scpctl trash purge NAME"))
}

fn title(state: &State, subject: Subject) -> Option<Text> {
    let is_share =
        |key: ResourceKey| state.spec_of::<Volume>(key.id).is_some_and(|volume| volume.share.is_some());
    let kind = match subject {
        Subject::Resource(key) if key.kind == Kind::Volume && is_share(key) => "share",
        _ => subject.kind(),
    };
    Some(titled(kind, state.name_of(subject)?))
}

/// The remedy for a network that only its router uses. Other networks may need that router.
fn disconnection(state: &State, network: ResourceKey, users: &BTreeSet<Subject>) -> Option<Text> {
    let Some(&Subject::Resource(router)) = users.first() else { return None };
    if network.kind != Kind::Network || router.kind != Kind::Router || users.len() > 1 {
        return None;
    }

    let spec = state.spec_of::<Router>(router.id)?;
    let command = format!("scpctl router disconnect {} {}", router.id, network.id);
    spec.networks.contains(&network.id).then(|| texts::disconnect_from_router_first().colon(&command))
}

/// The object that users know a resource by: a VM's port stands for the VM.
fn user_subject(user: &Resource) -> Subject {
    match &user.spec {
        Spec::Port(port) => port.vm.map_or(Subject::Resource(user.key()), Subject::Vm),
        _ => Subject::Resource(user.key()),
    }
}

/// The objects that keep a project from being deleted, without those that are deleted with a VM.
fn contents(state: &State, project: ProjectId) -> BTreeSet<Subject> {
    let vms = state.compute.vms.values().filter(|vm| vm.spec.project == project);
    let keypairs = state.tenancy.keypairs.values().filter(|keypair| keypair.project == project);
    let images = state.compute.images.values().filter(|image| image.project == project);
    let images = images.filter(|image| !image.is_deleted && !image.is_archive);

    let kinds = [Kind::Port, Kind::FloatingIp, Kind::Volume, Kind::Database, Kind::App, Kind::LoadBalancer];
    let resources = kinds.into_iter().flat_map(|kind| state.resources_of(kind));
    let resources =
        resources.filter(|resource| resource.project == Some(project) && resource.made_for.is_none());

    let mut all: BTreeSet<Subject> = resources.map(user_subject).collect();
    all.extend(vms.map(|vm| Subject::Vm(vm.id)));
    all.extend(images.map(|image| Subject::Image(image.id)));
    all.extend(keypairs.map(|keypair| Subject::Keypair(keypair.id)));
    all
}

/// Whether resources of any project can use the subject.
fn is_shared(subject: Subject) -> bool {
    let is_of_city = matches!(subject, Subject::Resource(key) if key.kind.about().is_of_city);
    is_of_city || matches!(subject, Subject::Node(_) | Subject::Image(_))
}

/// Builds the problem for a volume in use. If only its VM uses it, the remedy has the command that detaches
/// it.
fn volume_in_use(state: &State, key: ResourceKey, by: &str) -> Problem {
    let subject = Subject::Resource(key);
    if let Some((vm, stop)) = by.split_once(", which runs: ") {
        let by = scp_model::texts::list(&vm, &scp_model::texts::which_runs()).into();
        return with_name(state, subject, Rejection::InUse { subject, by }).remedy(texts::stop_first(&stop));
    }

    let problem = with_name(state, subject, Rejection::InUse { subject, by: by.to_owned() });
    if let Some((export, _)) = state.export_of(key.id) {
        return problem
            .remedy(format!("Log the initiator out, then: scpctl iscsi-export delete {}", export.name));
    }
    if state.is_share_in_use(key.id) {
        let name = state.name_of(subject).map_or_else(|| subject.id(), Name::to_string);
        let share = scp_model::texts::named_share(&name);
        let detail = scp_model::texts::in_use_by(&share, &by);
        return share_in_use(state, key, Problem { detail, ..problem });
    }

    match how_to_detach(state, key, &problem) {
        Some(remedy) => Problem { remedy: Some(remedy), ..problem },
        None => problem,
    }
}

/// The remedy for a volume that its own VM uses. `None` if the problem names another user.
fn how_to_detach(state: &State, key: ResourceKey, problem: &Problem) -> Option<Text> {
    let volume = state.spec_of::<Volume>(key.id)?;
    let name = state.name_of(Subject::Resource(key))?;
    let vm = &state.compute.vms.get(&volume.vm?)?.spec.name;
    if !problem.detail.ends_with(&format!("by vm {vm}")) {
        return None;
    }

    if volume.is_root {
        Some(texts::vm_boots_from_goes_with().colon(&format!("scpctl vm delete {vm}")))
    } else {
        Some(texts::unmount_in_guest_then().colon(&format!("scpctl volume detach {name}")))
    }
}

/// Adds the commands that unmount a share from the application that the problem names.
fn share_in_use(state: &State, key: ResourceKey, problem: Problem) -> Problem {
    let is_named = |user: &&Resource| problem.detail.ends_with(&format!("by app {}", user.name));
    let commands = state.users_of(key).filter(is_named).find_map(|user| unmount_commands(user, key));
    match commands {
        Some(commands) => Problem { remedy: Some(format!("Unmount it first: {commands}").into()), ..problem },
        None => problem,
    }
}

/// The commands after which `user` no longer uses the share. `None` if it is not an application.
fn unmount_commands(user: &Resource, share: ResourceKey) -> Option<String> {
    let template = &App::of(&user.spec)?.template;
    let mut commands = Vec::new();
    for mount in template.mounts.iter().filter(|mount| mount.share == share.id) {
        commands.push(format!("scpctl app unmount {} {} --wait", user.name, quoted(&mount.path)));
    }
    if template.persistence.as_ref().is_some_and(|persistence| persistence.share == share.id) {
        commands.push(format!("scpctl app mode {} disposable", user.name));
    }
    Some(commands.join("; "))
}

/// Builds the problem for a database in use, with the command that unbinds it from an application.
fn database_in_use(state: &State, key: ResourceKey, rejection: Rejection) -> Problem {
    let problem = with_name(state, Subject::Resource(key), rejection);
    let Some(app) = state.users_of(key).find(|user| App::of(&user.spec).is_some()) else { return problem };
    let Some(name) = state.name_of(Subject::Resource(key)) else { return problem };

    let command = format!("scpctl app unbind {} {name} --wait", app.name);
    problem.remedy(texts::unbind_first().colon(&command))
}

fn name_taken(
    state: &State,
    asked: Option<&Asked>,
    kind: &str,
    name: &str,
    rejection: &Rejection,
) -> Problem {
    if is_vm_being_deleted(state, asked, name) {
        return Problem::new(Code::NameTaken, texts::vm_had_name_still_being(&name)).remedy(format!(
            "Repeat this when it is gone; this waits for it: scpctl vm delete {name} --wait"
        ));
    }
    if kind == Kind::IscsiExport.word() {
        return Problem::new(Code::NameTaken, format!("the iSCSI export {name} exists already"))
            .remedy(format!("See its volume and portal: scpctl iscsi-export show {name}"));
    }

    let problem = Problem::from(rejection.clone());
    match kind.contains('_') {
        true => Problem { detail: problem.detail.with_replaced(kind, &kind.replace('_', " ")), ..problem },
        false => problem,
    }
}

/// Whether the name is that of a VM that is being deleted.
fn is_vm_being_deleted(state: &State, asked: Option<&Asked>, name: &str) -> bool {
    let Some(Subject::Vm(id)) = asked.and_then(|asked| state.named(asked.scope, name)) else { return false };
    state.compute.vms.get(&id).is_some_and(|vm| vm.status.phase == VmPhase::Deleting)
}

/// What the files that only the trash keeps count against a project's disk quota.
fn trashed_files_mib(state: &State, project: ProjectId) -> u64 {
    let is_trashed = |id| state.is_trashed(Subject::Resource(ResourceKey { kind: Kind::App, id }));
    let trashed = state.files_of(project).filter(|file| {
        let apps: Vec<_> = state.releases_using(file.id).map(|(app, _)| app).collect();
        if apps.is_empty() {
            return file.is_deleted
                && state.trash_of(project).flat_map(Resource::images).any(|id| id == file.id);
        }
        apps.into_iter().all(is_trashed)
    });
    trashed.map(|file| state.counted_mib(file)).sum()
}

fn project_name(state: &State, project: ProjectId) -> Option<String> {
    Some(state.tenancy.projects.get(&project)?.name.to_string())
}

/// Builds the problem with the subject's name in place of its ID.
fn with_name(state: &State, subject: Subject, rejection: Rejection) -> Problem {
    let problem = Problem::from(rejection);
    let name = if subject != Subject::City { state.name_of(subject) } else { None };
    let Some(name) = name else { return problem };
    let id = subject.id();
    let named = |text: Text| text.with_replaced(&id, name.as_str());
    Problem { detail: named(problem.detail), remedy: problem.remedy.map(named), ..problem }
}
