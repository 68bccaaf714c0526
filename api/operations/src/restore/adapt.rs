//! Adapts saved settings for a restore in place, a restored copy or a test restore.

use std::{
    collections::{BTreeMap, BTreeSet},
    mem::take,
    net::{IpAddr, Ipv4Addr},
};

use scp_api_core::{call::derived, run::Run};
use scp_client::{problem::Code, v1::Problem};
use scp_model::{
    Digest, ImageId, Kind, Level, Name, OperationId, ProjectId, ResourceId, ResourceKey, ServiceActivity,
    Subject, VmId,
    app::{
        App, Scale,
        source::{AppSource, SourceUpdates},
    },
    backup::saved::{SavedRecord, SavedSpec},
    database::{Database, Encryption},
    network::{
        IpRange,
        node::{Mac, Rule, Source},
        spec::{Port, PortForward, SecurityGroup, Subnet},
    },
    operation::OperationKind,
    resource::{Spec, activity::activation_command},
    site::{Front, Site},
    unit::sandbox::Power,
    vm::{VmSpec, hardware::CdDrive},
    volume::Flattening,
};

use super::{Purpose, Request, data::unreadable, load::Loaded, note, select::title};
use crate::texts;

pub(super) struct Adapter<'a> {
    pub run: &'a Run,
    pub request: &'a Request,
    pub loaded: &'a Loaded,
    pub ids: &'a BTreeMap<Subject, Subject>,
    pub operation: OperationId,
}

/// Returns the site settings for a restored copy, without the original's host names.
fn copy_site(saved: &Site) -> Site {
    Site { allows_http: saved.allows_http, access: saved.access.clone(), ..Site::default() }
}

impl Adapter<'_> {
    fn is_proof(&self) -> bool {
        self.request.purpose == Purpose::Proof
    }

    /// Whether the restored copy is attached to the same networks as the original.
    fn shares_networks(&self) -> bool {
        !self.is_proof() && !self.request.is_of_project()
    }

    fn say(&self, text: impl Into<String>) {
        if !self.is_proof() {
            note(self.run, text);
        }
    }

    fn saved(&self, kind: Kind, id: ResourceId) -> Option<&SavedRecord> {
        self.loaded.records.get(&Subject::Resource(ResourceKey { kind, id }))
    }

    /// Names an object of a restored copy. In a copy of `market` named `market-old`, `market-files` becomes
    /// `market-old-files`, and `ledger` becomes `market-old-ledger`.
    fn name_of_copy(&self, record: &SavedRecord) -> Result<Name, Problem> {
        let old = record.name.as_str();
        let root = &self.request.object;
        let text = match &self.request.purpose {
            Purpose::Copy(new) if record.subject == root.subject => new.to_string(),
            Purpose::Copy(new) if self.shares_networks() => match old.strip_prefix(root.name.as_str()) {
                Some(rest) => format!("{new}{rest}"),
                None => format!("{new}-{old}"),
            },
            Purpose::Copy(_) | Purpose::Return => old.to_owned(),
            Purpose::Proof => format!("proof-{:08x}-{old}", self.operation.0.as_u128() as u32),
        };

        // Fall back to the id if the new name would be too long.
        let name = Name::new(text).or_else(|_| Name::new(self.present(record.subject).id()));
        name.map_err(|error| Problem::invalid_field("as", error.to_string()))
    }

    /// Refuses a copy that would use a volume or database of its original, and a test restore that would use
    /// the original's network.
    pub fn check_separation(&self, record: &SavedRecord) -> Result<(), Problem> {
        let mut used: BTreeSet<ResourceKey> = match &record.spec {
            SavedSpec::Resource(spec) => spec.uses(),
            SavedSpec::Vm { control, .. } => {
                control.root.into_iter().map(|id| ResourceKey { kind: Kind::Volume, id }).collect()
            }
            SavedSpec::Project(_) | SavedSpec::Keypair(_) | SavedSpec::Image(_) => return Ok(()),
        };

        used.retain(|used| {
            matches!(used.kind, Kind::Volume | Kind::Database)
                || (used.kind == Kind::Network && self.is_proof())
        });

        let Some(shared) = used.into_iter().find(|used| self.id(used.kind, used.id) == used.id) else {
            return Ok(());
        };

        Err(Problem::new(Code::NotFound, texts::cannot_be_copied(&title(record)))
            .reason(texts::uses_which_backups_time_lack(&shared.kind.word(), &shared.id))
            .remedy(texts::choose_another_backup_with_or().colon(&"scpctl backup list")))
    }

    pub fn make_copy(&self, record: &mut SavedRecord) -> Result<(), Problem> {
        self.check_separation(record)?;
        record.name = self.name_of_copy(record)?;
        record.is_protected = false;
        if ServiceActivity::applies_to(record.subject) {
            record.activity = if self.request.is_of_project() {
                ServiceActivity::QuietWithProject
            } else {
                ServiceActivity::Quiet
            };
        }

        // Drop the copy's labels unless a whole project is restored, because load balancers and scripts
        // select by label and would pick up the copy.
        if !self.request.is_of_project() {
            record.labels.clear();
        }

        let name = &record.name;
        let subject = record.subject;
        match &mut record.spec {
            SavedSpec::Project(_) | SavedSpec::Keypair(_) | SavedSpec::Image(_) => {}
            SavedSpec::Vm { spec, control } => {
                control.is_locked = false;
                self.copy_vm(name, spec);
            }
            SavedSpec::Resource(Spec::App(app)) => {
                // The original's links must not open the copy, which has none of its visitors.
                app.admin_only = None;
                self.copy_app(name, app);
            }
            SavedSpec::Resource(Spec::Port(port)) if self.shares_networks() => self.copy_port(port),
            SavedSpec::Resource(Spec::Network(network)) => network.external = None,
            SavedSpec::Resource(Spec::Subnet(subnet)) => self.unbridge(subject, subnet),
            SavedSpec::Resource(Spec::Volume(volume)) => {
                if self.shares_networks()
                    && let Some(share) = &mut volume.share
                {
                    share.address = None;
                }

                if self.is_proof() {
                    // Make the test VM own the disk, so that the disk is deleted with the VM. The operation's
                    // cleanup alone is not enough, because a running VM is deleted only after that cleanup.
                    let vm = volume.vm.filter(|vm| Subject::Vm(*vm) == self.request.object.subject);
                    volume.replicas = 1;
                    record.made_for = vm;
                }
            }
            SavedSpec::Resource(Spec::Database(database)) => {
                database.outside = None;
                database.kept_moments.clear();
                if self.shares_networks() {
                    database.addresses.clear();
                }
                if self.is_proof() {
                    database.members = 1;
                }
                self.say(texts::database_has_users_passwords_inner(&name).period());
            }
            SavedSpec::Resource(Spec::LoadBalancer(balancer)) => match &mut balancer.front {
                Front::Http(site) => *site = copy_site(site),
                Front::Tcp(port) => *port = None,
                Front::Private(_) | Front::Closed => {}
            },
            SavedSpec::Resource(_) => {}
        }

        Ok(())
    }

    fn other_mac(&self, old: Mac) -> Mac {
        let id = derived(self.operation.0, &[old.as_slice()]);
        let mut mac: Mac = *id.as_bytes().last_chunk().expect("an id has 16 bytes");
        // Make the address locally administered and unicast.
        mac[0] = (mac[0] & 0xfc) | 0x02;
        mac
    }

    fn copy_vm(&self, name: &Name, spec: &mut VmSpec) {
        spec.name = name.clone();
        spec.mac = self.other_mac(spec.mac);
        spec.power = if self.is_proof() { Power::Running } else { Power::Stopped };

        if !self.request.is_of_project() {
            spec.affinity = None;
            spec.anti_affinity = None;
        }
        self.say(texts::vm_stays_stopped_because_would(&name).colon(&format!("scpctl vm start {name}")));
    }

    fn copy_port(&self, port: &mut Port) {
        port.mac = port.mac.map(|mac| self.other_mac(mac));
        port.addresses.clear();
        port.options.address_pairs.clear();
        port.options.has_exact_addresses = false;
    }

    /// Gives the copy of a bridged subnet an address range that RFC 2544 reserves for tests, because only a
    /// bridged network may use the LAN's range.
    fn unbridge(&self, subject: Subject, subnet: &mut Subnet) {
        let network = self.saved(Kind::Network, subnet.network).map(|record| &record.spec);
        if subnet.range.is_ipv4()
            && matches!(network, Some(SavedSpec::Resource(Spec::Network(saved))) if saved.external.is_some())
        {
            let number = self.ids.range(..subject).count() as u8;
            let range =
                IpRange::new(Ipv4Addr::new(198, 18, number, 0).into(), 24).expect("it has no host bits");
            self.say(format!(
                "warning: the copy is not bridged to {}, and has {range} instead",
                subnet.range
            ));
            *subnet = Subnet { network: subnet.network, range, gateway: None, options: Default::default() };
        }
    }

    /// Returns the addresses at which a restored copy could reach the original project's databases. Empty for
    /// a test restore, whose networks have no router.
    fn addresses_of_databases(&self) -> Vec<IpAddr> {
        let state = &self.run.call.state;
        let mut reachable = Vec::<IpAddr>::new();
        for resource in state.resources_and_trash_of(Kind::Database) {
            let Spec::Database(Database { addresses, outside, .. }) = &resource.spec else { continue };
            let is_original = resource.project == Some(self.request.home())
                && state.restorer_of(Subject::Resource(resource.key())).is_none_or(|other| {
                    other.id != self.operation && !other.work.is(OperationKind::BackupProof)
                });
            if is_original && !self.is_proof() {
                if self.shares_networks() {
                    reachable.extend(addresses.iter().copied());
                }
                if let Some(address) = outside.as_ref().and_then(|outside| outside.address) {
                    reachable.push(IpAddr::V4(address));
                }
            }
        }

        reachable
    }

    /// Below level 5 the state cannot store that a copy is quiet. The copy then loses its cron jobs and a Procfile's workers,
    /// and stays stopped, because a request can make it send mail.
    fn disarm(&self, name: &Name, app: &mut App) {
        for (job, cron_job) in take(&mut app.cron) {
            self.say(
                texts::app_does_not_get_cron(&name, &job, &cron_job.schedule)
                    .colon(&"scpctl app cron add --help"),
            );
        }

        if self.is_proof() {
            return;
        }

        if !app.template.program.is_composed() {
            for worker in take(&mut app.template.program.services).into_keys() {
                app.template.env.retain(|variable, _| !variable.contains('/'));
                self.say(texts::app_does_not_get_worker(&name, &worker).period());
            }
        }

        app.power = Power::Stopped;
        self.say(texts::app_stays_stopped_because_services(&name).colon(&format!("scpctl app start {name}")));
    }

    fn copy_app(&self, name: &Name, app: &mut App) {
        // Omit the default route if the original application had no host name.
        let omits_default_route =
            self.is_proof() || (app.site.omits_default_route && app.site.routes.is_empty());
        app.site = Site { omits_default_route, ..copy_site(&app.site) };

        if self.is_proof() {
            app.scale = Scale { min: 1, max: 1 };
            app.power = Power::Running;
        }
        if self.run.call.state.level < Level::FIFTH {
            self.disarm(name, app);
        }

        let originals = self.addresses_of_databases();
        if !originals.is_empty() && !app.template.databases.is_empty() && !app.template.program.is_composed()
        {
            self.say(texts::app_reaches_databases_at_localhost(&name).period());
        }

        let project = self.loaded.records.get(&Subject::Project(self.request.project));
        for binding in app.template.databases.values_mut() {
            binding.former_hosts.retain(|host| host.parse::<IpAddr>().is_err());
            binding.former_hosts.extend(originals.iter().map(ToString::to_string));
            let Some((database, project)) = self.saved(Kind::Database, binding.database).zip(project) else {
                continue;
            };
            let host = format!("{}.db", database.name);
            binding.former_hosts.extend([format!("{host}.{}.internal", project.name), host]);

            // The original may have had other names, before the backup or since.
            let state = &self.run.call.state;
            let living = state.resources.get(&ResourceKey { kind: Kind::Database, id: binding.database });
            for host in living.map(|living| state.database_hosts(living)).unwrap_or_default() {
                if !binding.former_hosts.contains(&host) {
                    binding.former_hosts.push(host);
                }
            }
        }
    }

    /// Applies the changes that every newly created object needs.
    pub fn prepare(&self, record: &mut SavedRecord) -> Result<(), Problem> {
        let state = &self.run.call.state;
        let subject = record.subject;
        let title = title(record);
        let source = self.loaded.sources.get(&subject).map(|(source, _)| &source.backup);

        if state.project_of(subject) == Some(self.request.project) {
            record.class = state.residency.data_classes.get(&subject).copied();
        }
        super::class::follow_successors(state, self.request.home(), record);
        if self.request.purpose == Purpose::Return && state.trashed(subject).is_some() {
            self.say(texts::trash_has_as_was_at(&title).colon(&"scpctl trash list"));
        }

        if let SavedSpec::Resource(spec) = &record.spec
            && spec.site().is_some_and(|site| site.access.is_public())
            && state.name_of(subject).is_none()
        {
            self.say(texts::warning_public_as_in_backup(&title));
        }

        if state.level < Level::FIFTH {
            record.activity = ServiceActivity::Normal;
        }
        if record.activity.is_quiet() && self.request.in_place.is_none() {
            self.say_quiet(record);
        }

        if let Some(annotations) = &mut record.annotations {
            annotations.display_name.take_if(|display_name| display_name.stands_for != record.name);
        }

        match (&mut record.spec, subject) {
            // If the id of the VM or its root disk changes, cloud-init treats the VM as new. Clear the
            // first-boot settings, so that they are not applied again.
            (SavedSpec::Vm { spec, control }, _)
                if control.root.is_some_and(|id| {
                    (self.present(subject), self.id(Kind::Volume, id)) != (subject, id)
                }) =>
            {
                spec.setup.root_password_hash = None;
                if !take(&mut spec.user_data).is_empty() {
                    self.say(format!(
                        "warning: {title} has a new id and no user data, which cloud-init would run again"
                    ));
                }
            }
            (SavedSpec::Resource(Spec::App(app)), _) => self.stop_following(&record.name, &mut app.source),
            (SavedSpec::Resource(Spec::Port(port)), _) => port.vm = None,
            (SavedSpec::Resource(Spec::Volume(volume)), Subject::Resource(key)) => {
                let saved = source.and_then(|source| source.volumes().remove(&key.id));
                volume.size_mib =
                    volume.size_mib.max(saved.map_or(0, |volume| volume.size_bytes.div_ceil(1 << 20)));
                volume.vm = None;
                volume.is_root = false;
                volume.flattening = Flattening::Off;
                volume.is_encrypted |= state.keys.is_enabled();
            }
            (SavedSpec::Resource(Spec::Database(database)), _) => {
                let saved = self.run.call.made(source)?.database().map_err(unreadable)?;
                database.resources.disk_mib = database.resources.disk_mib.max(saved.resources.disk_mib);
                database.secret = Digest(rand::random());
                database.encryption =
                    if state.keys.is_enabled() { Encryption::FromCreation } else { Encryption::Off };
            }
            _ => {}
        }

        Ok(())
    }

    /// The follower has agreed only to updates of the original, and the saved versions may lack one that has failed since.
    fn stop_following(&self, name: &Name, source: &mut AppSource) {
        source.versions.clear();
        source.problem = None;
        if !matches!(source.updates, SourceUpdates::Follow(_)) {
            return;
        }

        source.updates = SourceUpdates::Notify;
        if self.request.in_place.is_none() {
            let follow = format!("scpctl app source set {name} --updates follow");
            self.say(texts::restored_app_does_not_follow(&name).colon(&follow));
        }
    }

    /// Names the command that activates a quiet object. One command activates all parts of a copy.
    fn say_quiet(&self, record: &SavedRecord) {
        let (subject, name) = match &self.request.purpose {
            Purpose::Copy(new) => (self.request.object.subject, new),
            Purpose::Return | Purpose::Proof => (record.subject, &record.name),
        };
        self.say(texts::restored_quietly(&name).colon(&activation_command(subject, name.as_str())));
    }

    pub fn present(&self, saved: Subject) -> Subject {
        self.ids.get(&saved).copied().unwrap_or(saved)
    }

    pub fn project(&self) -> ProjectId {
        let saved = self.request.project;
        if let Subject::Project(id) = self.present(Subject::Project(saved)) { id } else { saved }
    }

    fn id(&self, kind: Kind, id: ResourceId) -> ResourceId {
        let saved = Subject::Resource(ResourceKey { kind, id });
        if let Subject::Resource(key) = self.present(saved) { key.id } else { id }
    }

    fn ids(&self, kind: Kind, all: &BTreeSet<ResourceId>) -> BTreeSet<ResourceId> {
        all.iter().map(|id| self.id(kind, *id)).collect()
    }

    fn vm(&self, saved: VmId) -> VmId {
        if let Subject::Vm(id) = self.present(Subject::Vm(saved)) { id } else { saved }
    }

    fn image(&self, saved: ImageId) -> ImageId {
        if let Subject::Image(id) = self.present(Subject::Image(saved)) { id } else { saved }
    }

    pub fn replace_ids(&self, record: &mut SavedRecord) {
        let saved = record.subject;
        record.subject = self.present(saved);
        record.made_for = record.made_for.map(|vm| self.vm(vm));
        record.code = record.code.map(|code| self.image(code));

        match &mut record.spec {
            SavedSpec::Project(_) | SavedSpec::Keypair(_) | SavedSpec::Image(_) => {}
            SavedSpec::Vm { spec, control } => {
                spec.project = self.project();
                spec.image = self.image(spec.image);
                if let CdDrive::Loaded(image) = &mut spec.hardware.cd_drive {
                    *image = self.image(*image);
                }
                control.root = control.root.map(|id| self.id(Kind::Volume, id));
                control.devices.retain(|device| self.ids.contains_key(&Subject::Resource(*device)));
                for device in &mut control.devices {
                    device.id = self.id(device.kind, device.id);
                }
            }
            SavedSpec::Resource(spec) => self.replace_ids_in(spec),
        }

        // Give the rules new ids too, because OpenStack's API finds a rule by its id alone.
        if record.subject != saved
            && let SavedSpec::Resource(Spec::SecurityGroup(group)) = &mut record.spec
        {
            let other = |id: ResourceId| ResourceId(derived(id.0, &[self.operation.0.as_bytes().as_slice()]));
            group.rules_by_id =
                take(&mut group.rules_by_id).into_iter().map(|(id, rule)| (other(id), rule)).collect();
        }
    }

    fn replace_ids_in(&self, spec: &mut Spec) {
        let network = |id| self.id(Kind::Network, id);
        let port = |id| self.id(Kind::Port, id);
        match spec {
            Spec::Subnet(subnet) => subnet.network = network(subnet.network),
            Spec::Router(router) => {
                router.networks = self.ids(Kind::Network, &router.networks);
                let interfaces = take(&mut router.options.interfaces).into_iter();
                router.options.interfaces =
                    interfaces.map(|(subnet, at)| (self.id(Kind::Subnet, subnet), at.map(port))).collect();
            }
            Spec::SecurityGroup(group) => self.replace_peers(group),
            Spec::Port(port) => {
                port.network = network(port.network);
                port.groups = self.ids(Kind::SecurityGroup, &port.groups);
            }
            Spec::FloatingIp(floating) => {
                floating.port = floating.port.map(port);
                floating.forwards = floating
                    .forwards
                    .iter()
                    .map(|forward| PortForward { port: port(forward.port), ..*forward })
                    .collect();
            }
            Spec::Volume(volume) => {
                volume.image = volume.image.map(|id| self.image(id));
                if let Some(share) = &mut volume.share {
                    share.network = share.network.map(network);
                }
            }
            Spec::Database(database) => database.network = database.network.map(network),
            Spec::App(app) => {
                app.network = app.network.map(network);
                app.groups = app.groups.as_ref().map(|all| self.ids(Kind::SecurityGroup, all));

                // An unconfirmed release stays closed under its package's new id.
                if let Some(record) = &mut app.admin_only {
                    record.package = self.image(record.package);
                }

                let template = &mut app.template;
                template.package = self.image(template.package);
                for binding in template.databases.values_mut() {
                    binding.database = self.id(Kind::Database, binding.database);
                }
                for mount in &mut template.mounts {
                    mount.share = self.id(Kind::Volume, mount.share);
                }
                if let Some(persistence) = &mut template.persistence {
                    persistence.share = self.id(Kind::Volume, persistence.share);
                }
            }
            Spec::LoadBalancer(balancer) => {
                balancer.members = balancer.members.iter().map(|id| self.vm(*id)).collect();
                if let Front::Private(front) = &mut balancer.front {
                    front.network = network(front.network);
                    front.vip_port = front.vip_port.map(port);
                }
            }
            Spec::IscsiExport(export) => {
                export.volume = self.id(Kind::Volume, export.volume);
                export.network = export.network.map(network);
            }
            Spec::ExternalNetwork(_)
            | Spec::Network(_)
            | Spec::Treaty(_)
            | Spec::Alert(_)
            | Spec::BackupSchedule(_)
            | Spec::Certificate(_)
            | Spec::AppSettings(_)
            | Spec::ServerGroup(_) => {}
        }
    }

    fn replace_peers(&self, group: &mut SecurityGroup) {
        let peer = |saved: Source| match saved {
            Source::Range(_) => saved,
            Source::Group(id) => Source::Group(self.id(Kind::SecurityGroup, id)),
            Source::GroupIn(id, family) => Source::GroupIn(self.id(Kind::SecurityGroup, id), family),
        };

        group.rules =
            group.rules.iter().map(|rule| Rule { from: peer(rule.from), protocol: rule.protocol }).collect();
        for rule in group.rules_by_id.values_mut() {
            rule.peer = rule.peer.map(peer);
        }
    }
}
