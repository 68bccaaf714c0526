//! Builds the commands that create a restore's objects, and applies them to a copy of the state first.

use std::sync::Arc;

use scp_api_core::{
    call::{Call, derived},
    naming::Asked,
    run::Run,
};
use scp_backend::internal;
use scp_client::{problem::Code, v1::Problem};
use scp_model::{
    Command, DepartmentId, Kind, Level, Name, ProjectId, ResourceKey, Subject, Text,
    app::LastApp,
    backup::saved::{Restoration, RestoredDetails, SavedProject, SavedRecord, SavedSpec},
    command::{
        Amend, ChangeResource, CreateArchive, CreateDepartment, CreateImage, CreateKeypair, CreateProject,
        CreateResource, CreateVm,
    },
    image::Visibility,
    network::spec::FloatingIp,
    operation::{OperationFence, OperationKind},
    resource::{
        Spec,
        annotation::{AnnotationChange, Annotations},
    },
    texts as terms,
};
use scp_state::{NameScope, audit::subject_of};

use super::{
    load::Loaded,
    note,
    select::{Selection, title},
};
use crate::{
    admission::{
        image::data_keeps_policy,
        resource::{may_grant, may_open_port, may_use_ports},
    },
    texts,
};

pub(super) struct Creation {
    /// The commands, excluding those that an earlier attempt has committed.
    pub commands: Vec<Command>,
    /// A call for dry runs, whose copy of the state has the commands applied.
    pub rehearsal: Call,
    /// Base images that the project cannot use. The restored volumes contain a copy of their data, but do not reference them.
    pub copied: Vec<Subject>,
}

/// Whether the restore may continue if this record cannot be created. A lack of addresses, or a port in use,
/// must not prevent restoring the data.
fn is_optional(record: &SavedRecord) -> bool {
    match &record.spec {
        SavedSpec::Project(_) | SavedSpec::Vm { .. } => false,
        SavedSpec::Keypair(_) => true,
        SavedSpec::Image(image) => !image.is_archive,
        SavedSpec::Resource(spec) => matches!(
            spec.kind(),
            Kind::Router
                | Kind::FloatingIp
                | Kind::LoadBalancer
                | Kind::Certificate
                | Kind::IscsiExport
                | Kind::Alert
        ),
    }
}

/// Makes a newly created project inherit the data policies of other projects whose data is restored into it.
/// Otherwise the policy check would refuse the restore with no remedy, because an administrator cannot
/// tighten the rules of a project that does not exist yet.
fn inherit_policies(run: &Run, selection: &Selection, saved: &mut SavedProject) {
    let state = &run.call.state;
    let project = selection.project;
    let images = selection.new.iter().filter_map(|record| match &record.spec {
        SavedSpec::Resource(Spec::Volume(volume)) => volume.image,
        _ => None,
    });

    let unlinked: Vec<Subject> =
        images.filter(|id| state.usable_image(*id, project).is_err()).map(Subject::Image).collect();
    let own = saved.rules.clone().unwrap_or_default();
    let rules = state.inherited_rules(project, own.clone(), &unlinked);
    if rules != own {
        saved.rules = Some(rules);
        let warning = "warning: the project has data of another project, and gets that project's policy too";
        note(run, format!("{warning}; see: scpctl project policy {project}"));
    }
}

/// The application whose data a restored object holds.
fn last_app(run: &Run, record: &SavedRecord, selection: &Selection, loaded: &Loaded) -> Option<LastApp> {
    let state = &run.call.state;
    let original = selection.original(record.subject);
    if state.level < Level::FIFTH {
        return None;
    }

    // A backup of release 0.4 records no such application, but may have its settings.
    let of_former_release = || {
        let saved = loaded.records.values().filter_map(|other| as_user_of(other, original));
        LastApp::strictest(state.last_app_of_copy(original, Some(selection.project)).into_iter().chain(saved))
    };
    record.last_app.clone().or_else(of_former_release)
}

/// Describes the record as the last application of `data`, if it is an application that uses `data`.
fn as_user_of(record: &SavedRecord, data: Subject) -> Option<LastApp> {
    if let Subject::Resource(data) = data
        && let Subject::Resource(key) = record.subject
        && let SavedSpec::Resource(Spec::App(app)) = &record.spec
        && app.template.data().contains(&data)
    {
        return Some(LastApp { id: key.id, name: record.name.clone(), access: app.site.access.clone() });
    }
    None
}

fn annotated(saved: &Annotations) -> Box<AnnotationChange> {
    let attributes = saved.attributes.iter().map(|(key, value)| (key.clone(), Some(value.clone()))).collect();
    let change = AnnotationChange { attributes, ..AnnotationChange::default() }
        .display_name(saved.display_name.as_ref().map(|display_name| display_name.text.clone()))
        .description(Some(saved.description.clone()));
    Box::new(change.replace_metadata(saved.metadata.clone()).replace_tags(saved.tags.clone()))
}

/// The addresses and host names by which clients know a resource.
fn addresses(spec: &Spec) -> Vec<String> {
    let (inner, other) = match spec {
        Spec::Port(port) => (Some(&port.addresses), None),
        Spec::Database(database) => {
            (Some(&database.addresses), database.outside.as_ref().and_then(|outside| outside.address))
        }
        Spec::Volume(volume) => (None, volume.share.and_then(|share| share.address)),
        Spec::FloatingIp(floating) => (None, floating.address),
        _ => (None, None),
    };

    let mut all: Vec<String> = inner.into_iter().flatten().map(ToString::to_string).collect();
    all.extend(other.map(|address| address.to_string()));

    if let Some(site) = spec.site() {
        all.extend(site.routes.iter().map(ToString::to_string).chain(site.subdomain.clone()));
        all.extend(site.ports.iter().map(ToString::to_string));
    }
    all
}

/// Commits a restore's commands, and records for the owners of the `copied` images that `project` has their data. That record is
/// written after the project is created but before its objects, because a later attempt skips existing objects and would miss it.
pub(super) async fn commit(
    run: &mut Run,
    commands: Vec<Command>,
    mut copied: Vec<Subject>,
    project: ProjectId,
) -> Result<(), Problem> {
    for command in commands {
        if !matches!(subject_of(&command), Subject::Project(_) | Subject::Department(_)) {
            for source in std::mem::take(&mut copied) {
                run.call.list_copy(source, project).await?;
            }
        }
        run.commit(command).await?;
    }
    Ok(())
}

impl Creation {
    pub fn rehearse(run: &Run, selection: &Selection, loaded: &Loaded) -> Result<Self, Problem> {
        let mut creation = Self { commands: Vec::new(), rehearsal: run.step(), copied: Vec::new() };
        // Compare the project too, so that an id which another project has taken is refused, not mistaken for
        // an object from an earlier attempt.
        let is_created = |subject| run.call.state.project_of(subject) == Some(selection.project);
        for record in selection.new.iter().filter(|record| !is_created(record.subject)) {
            let Err(problem) = creation.create(run, record, selection, loaded) else { continue };
            let detail = Text::from(format!("{} cannot be restored", title(record))).colon(&problem.detail);
            if is_optional(record) {
                let explained = match &problem.reason {
                    Some(reason) => terms::remark(&detail, reason),
                    None => detail,
                };
                note(run, terms::warning_text(&explained));
            } else if problem.code == Code::NameTaken.text() {
                return Err(
                    Problem { detail, ..problem }.remedy(texts::choose_another_name_with_as().period())
                );
            } else {
                return Err(Problem { detail, ..problem });
            }
        }

        for record in selection.new.iter().chain(&selection.existing) {
            let Some(change) = creation.late_change(record, selection) else { continue };
            let amend = creation.amended(Command::ChangeResource(Box::new(change)));
            if let Err(problem) = creation.add(amend) {
                note(run, format!("warning: {} is incomplete: {}", title(record), problem.detail));
            }
        }

        for record in &selection.new {
            for missing in creation.missing(record) {
                note(
                    run,
                    format!("warning: {} returns without {missing}, which is in use or gone", title(record)),
                );
            }
        }

        Ok(creation)
    }

    fn amended(&self, command: Command) -> Amend {
        Amend {
            subject: subject_of(&command),
            tag: None,
            labels: Default::default(),
            command: Some(command),
            annotations: None,
            fence: self.rehearsal.fence,
            protects: false,
            activity: Default::default(),
            restores: None,
        }
    }

    fn add(&mut self, amend: Amend) -> Result<(), Problem> {
        let name = amend.command.as_ref().and_then(|command| Asked::of(&self.rehearsal.state, command));
        if let Some(name) = &name {
            name.is_free_in_any_case(&self.rehearsal.state)?;
        }

        let actor = self.rehearsal.actor();
        let command = Command::Amend(Box::new(amend));
        let applied = Arc::make_mut(&mut self.rehearsal.state).rehearse(actor, &command);
        applied.map_err(|rejection| self.rehearsal.refused(name.as_ref(), None, rejection))?;
        self.commands.push(command);
        Ok(())
    }

    fn create(
        &mut self,
        run: &Run,
        record: &SavedRecord,
        selection: &Selection,
        loaded: &Loaded,
    ) -> Result<(), Problem> {
        let original = selection.original(record.subject);
        // Fill a volume only if the backup contains it. A disk that was never written is not backed up,
        // because it equals its image.
        let fills = match (original, loaded.sources.get(&original)) {
            (Subject::Resource(key), Some((source, _))) => source.backup.volumes().contains_key(&key.id),
            _ => false,
        };

        let (mut command, mut details) = self.command(record, selection)?;
        if let RestoredDetails::Project(saved) = &mut details {
            inherit_policies(run, selection, saved);
        }

        if let Command::CreateResource(create) = &mut command {
            match &mut create.spec {
                Spec::Network(network) => may_grant(&self.rehearsal, network.external)?,
                Spec::Subnet(subnet) => {
                    may_grant(&self.rehearsal, self.rehearsal.state.bridged_to(subnet.network))?
                }
                Spec::LoadBalancer(balancer) => may_open_port(&self.rehearsal, balancer)?,
                // The data returns also for somebody who may not take a port. A warning names what is missing.
                Spec::App(app) => {
                    app.site.ports.retain(|port| may_use_ports(&self.rehearsal, &port.numbers()).is_ok())
                }
                Spec::Volume(volume) if fills => {
                    let call = &self.rehearsal;
                    let project = selection.project;
                    let image = volume.image.take_if(|id| call.state.usable_image(*id, project).is_err());
                    self.copied.extend(image.map(Subject::Image));

                    // Skip the policy check for a test restore, which another project's data policy must not block.
                    if let Some(id) = image
                        && !run.record().is_some_and(|record| record.work.is(OperationKind::BackupProof))
                    {
                        data_keeps_policy(call, Subject::Image(id), project)?;
                    }
                }
                _ => {}
            }
        }

        let last_app = last_app(run, record, selection, loaded);
        self.add(Amend {
            labels: record.labels.iter().map(|(key, value)| (key.clone(), Some(value.clone()))).collect(),
            annotations: record.annotations.as_ref().map(annotated),
            fence: self.rehearsal.fence.map(|fence| OperationFence { fills, ..fence }),
            protects: record.is_protected,
            activity: record.activity,
            restores: Some(Box::new(Restoration { class: record.class, details, last_app })),
            ..self.amended(command)
        })
    }

    fn command(
        &mut self,
        record: &SavedRecord,
        selection: &Selection,
    ) -> Result<(Command, RestoredDetails), Problem> {
        let name = record.name.clone();
        let project = selection.project;
        let visibility = Visibility::Private;
        let held_by = self.rehearsal.cluster().node();
        Ok(match (record.subject, record.spec.clone()) {
            (Subject::Project(id), SavedSpec::Project(saved)) => {
                let create = CreateProject {
                    id,
                    department: self.department(&saved.department)?,
                    name,
                    quota: saved.quota,
                };
                (Command::CreateProject(create), RestoredDetails::Project(saved))
            }
            (Subject::Keypair(id), SavedSpec::Keypair(key)) => {
                let create = CreateKeypair { id, project, name, public_key: key.into() };
                (Command::CreateKeypair(create), RestoredDetails::None)
            }
            (Subject::Image(id), SavedSpec::Image(saved)) if saved.is_archive => {
                let create = CreateArchive { id, project, name, visibility, content: saved.content, held_by };
                (Command::CreateArchive(Box::new(create)), RestoredDetails::None)
            }
            (Subject::Image(id), SavedSpec::Image(saved)) => {
                let content = saved.content;
                let firmware = saved.firmware;
                let origin = saved.origin;
                let create =
                    CreateImage { id, project, name, visibility, content, held_by, firmware, origin };
                (Command::CreateImage(Box::new(create)), RestoredDetails::Image(saved.settings))
            }
            (Subject::Vm(id), SavedSpec::Vm { spec, control }) => {
                let owned = selection.new.iter().filter_map(|record| match record.subject {
                    Subject::Resource(key) if record.made_for == Some(id) => Some(key),
                    _ => None,
                });
                let create = CreateVm { id, spec, attachments: None, volumes: Vec::new() };
                (Command::CreateVm(Box::new(create)), RestoredDetails::Vm { control, owned: owned.collect() })
            }
            (Subject::Resource(key), SavedSpec::Resource(spec)) => {
                let create = CreateResource { id: key.id, name, project: Some(project), spec };
                let details = RestoredDetails::Resource { made_for: record.made_for, code: record.code };
                (Command::CreateResource(Box::new(create)), details)
            }
            _ => return Err(internal("the settings in a backup do not match their object's kind")),
        })
    }

    fn department(&mut self, name: &Name) -> Result<DepartmentId, Problem> {
        if let Some(Subject::Department(id)) =
            self.rehearsal.state.named(NameScope::Departments, name.as_str())
        {
            return Ok(id);
        }

        let fence = self.rehearsal.made(self.rehearsal.fence)?;
        let id = DepartmentId(derived(fence.operation.0, &[b"department"]));
        self.add(self.amended(Command::CreateDepartment(CreateDepartment { id, name: name.clone() })))?;
        Ok(id)
    }

    /// Returns a follow-up change that adds the references to objects created later in the restore: a new
    /// security group's rules, or an unused floating IP's new ports.
    fn late_change(&self, record: &SavedRecord, selection: &Selection) -> Option<ChangeResource> {
        let (Subject::Resource(key), SavedSpec::Resource(saved)) = (record.subject, &record.spec) else {
            return None;
        };

        let state = &self.rehearsal.state;
        let present = self.rehearsal.state.resources.get(&key)?;
        let is_new = |kind, id| {
            selection.new.iter().any(|record| record.subject == Subject::Resource(ResourceKey { kind, id }))
        };
        let spec = match (saved.clone(), &present.spec) {
            (Spec::SecurityGroup(mut group), _) if is_new(key.kind, key.id) => {
                group.forget_groups(|id| !state.resources.contains_key(&ResourceKey { id, ..key }));
                Spec::SecurityGroup(group)
            }
            (Spec::FloatingIp(mut saved), Spec::FloatingIp(now)) if now.port.is_none() => {
                saved.forwards.retain(|forward| is_new(Kind::Port, forward.port));
                let port = saved.port.filter(|id| is_new(Kind::Port, *id));
                let forwards = &saved.forwards | &now.forwards;
                Spec::FloatingIp(FloatingIp { port, forwards, ..now.clone() })
            }
            _ => return None,
        };

        (spec != present.spec).then_some(ChangeResource { id: key.id, basis: present.generation, spec })
    }

    /// Lists the addresses, host names and devices that the restore could not give back to an object.
    fn missing(&self, record: &SavedRecord) -> Vec<String> {
        let state = &self.rehearsal.state;
        match (record.subject, &record.spec) {
            (Subject::Resource(key), SavedSpec::Resource(saved)) => {
                let present = addresses(state.resources.get(&key).map_or(saved, |resource| &resource.spec));
                addresses(saved).into_iter().filter(|address| !present.contains(address)).collect()
            }
            (Subject::Vm(id), SavedSpec::Vm { control, .. }) => {
                let volumes = state.volumes_of(id).map(|(volume, _)| volume.key());
                let ports = state.ports_of(id).map(|(port, _)| port.key());
                let present: Vec<ResourceKey> = volumes.chain(ports).collect();
                let missing = control.devices.iter().filter(|device| !present.contains(device));
                missing.map(|device| state.title(Subject::Resource(*device))).collect()
            }
            _ => Vec::new(),
        }
    }
}
