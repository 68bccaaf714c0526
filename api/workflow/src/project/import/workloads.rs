//! Imports VMs, applications, and the addresses and load balancers in front of them.

use scp_client::v1::{self, Resource};
use scp_formats::push::{Binding, Owner, WantedDatabase};
use scp_model::site::BALANCER_PORTS;

use super::{CommonFields, Import, Progress, found, within};
use crate::{Result, flavor::fitting_flavor, project::description::Item, wait};

/// The routes that the user added: all except the last, which is the automatic host name under the city's domain.
pub(super) fn own_routes(routes: &[String]) -> &[String] {
    routes.split_last().map_or(routes, |(_, own)| own)
}

impl Import<'_> {
    pub(super) async fn workloads(&self) -> Result<()> {
        let source = self.source;
        for keypair in &source.keypairs {
            self.keypair(keypair).await.map_err(within("keypair", &keypair.name))?;
        }

        for group in &source.server_groups {
            let request = v1::ServerGroupCreate {
                id: None,
                name: group.name.clone(),
                project: None,
                policy: group.spec.policy,
            };
            self.ensure(group, &request).await?;
        }

        for vm in &source.vms {
            self.vm(vm).await.map_err(within("vm", &vm.name))?;
        }

        for app in &source.apps {
            self.application(app).await.map_err(within("app", &app.name))?;
        }

        for floating_ip in &source.floating_ips {
            self.attempt(&format!("floating IP {}", floating_ip.name), self.floating_ip(floating_ip).await)?;
        }

        for balancer in &source.load_balancers {
            self.load_balancer(balancer).await.map_err(within("lb", &balancer.name))?;
        }

        Ok(())
    }

    async fn keypair(&self, source: &v1::Keypair) -> Result<()> {
        let existing = found(self.client.get_keypair(&source.name, Some(&self.project.id)).await)?;
        let imported = match self.progress(existing, |existing| &existing.labels) {
            Progress::Missing => {
                let request = v1::KeypairCreate {
                    id: None,
                    name: source.name.clone(),
                    project: self.project_id(),
                    public_key: source.public_key.clone(),
                };
                self.client.create_keypair(&request).await?
            }
            Progress::Incomplete(imported) => imported,
            Progress::Complete => return Ok(()),
        };

        let common = CommonFields {
            collection: "keypairs",
            id: &source.id,
            name: &source.name,
            labels: &source.labels,
            annotations: source.annotations.as_ref(),
            is_protected: false,
        };
        self.finish(common, &imported.id).await
    }

    fn has_vm(&self, vm: &v1::Reference) -> bool {
        self.source
            .vms
            .iter()
            .any(|exported| exported.id == vm.id && self.source.disks_of(exported).is_some())
    }

    async fn vm(&self, source: &v1::Vm) -> Result<()> {
        let name = &source.name;
        let Some(disks) = self.source.disks_of(source) else {
            self.note(format!("vm {name} is not imported: the disk that it boots from is missing"));
            return Ok(());
        };
        self.note_vm(source, disks.len());

        let existing = found(self.client.get_vm(name, Some(&self.project.id)).await)?;
        let imported = match self.progress(existing, |existing| &existing.labels) {
            Progress::Missing => {
                self.host.say(format!("Creating vm {name}."));
                let request = self.vm_request(source, &disks).await?;
                let create = |id: String| {
                    let request = v1::VmCreate { id: Some(id), ..request.clone() };
                    async move {
                        self.client.create_with::<v1::Vm>("vms", &request, self.creation_query("vms")).await
                    }
                };
                self.create_with_id(Some(&source.id), create).await?
            }
            Progress::Incomplete(imported) => imported,
            Progress::Complete => return Ok(()),
        };

        let common = CommonFields {
            collection: "vms",
            id: &source.id,
            name,
            labels: &source.labels,
            annotations: source.annotations.as_ref(),
            is_protected: source.protected,
        };
        self.finish(common, &imported.id).await
    }

    fn note_vm(&self, source: &v1::Vm, disks: usize) {
        let cd = source.hardware.cdrom.as_ref();
        let differences = [
            (source.user_data_bytes > 0, "its user data is not applied again, and is in secrets.json"),
            (disks < source.volumes.len(), "a volume is missing"),
            (source.zone.is_some(), "it is not bound to a zone"),
            (source.locked || source.paused, "it is neither locked nor paused"),
            (
                cd.is_some_and(|cd| !self.source.images.iter().any(|image| image.id == cd.id)),
                "its CD drive is empty",
            ),
            (self.keypairs_of(source).count() < source.ssh_keys.len(), "an SSH key is only on its disk"),
        ];

        for (applies, difference) in differences {
            if applies {
                self.note(format!("vm {}: {difference}", source.name));
            }
        }
    }

    fn keypairs_of(&self, vm: &v1::Vm) -> impl Iterator<Item = String> {
        let keypairs = vm
            .ssh_keys
            .iter()
            .filter_map(|key| self.source.keypairs.iter().find(|keypair| keypair.public_key == *key));
        keypairs.map(|keypair| keypair.name.clone())
    }

    /// Builds the request for a VM. Omits the user data, because cloud-init may take the VM for a new
    /// instance, and run it again on a disk that already has data.
    async fn vm_request(&self, source: &v1::Vm, disks: &[&Resource<v1::Volume>]) -> Result<v1::VmCreate> {
        let exported = &source.hardware;
        let size = |resources: &v1::Resources| (resources.vcpus, resources.memory_mib);
        let cd =
            exported.cdrom.as_ref().and_then(|cd| self.source.images.iter().find(|image| image.id == cd.id));
        let hardware = v1::HardwareChange {
            firmware: Some(exported.firmware),
            disk_bus: Some(exported.disk_bus),
            nic_model: Some(exported.nic_model),
            secure_boot: Some(exported.secure_boot),
            tpm: Some(exported.tpm),
            clock: Some(exported.clock),
            time_zone: (exported.clock == v1::GuestClock::Local)
                .then(|| exported.time_zone.clone().unwrap_or_default()),
            cd_drive: Some(exported.cd_drive),
            cdrom: cd.map(|image| image.name.clone()),
            boot: Some(exported.boot),
            update_cas: None,
        };

        let flavor = match found(self.client.get_flavor(&source.flavor).await)? {
            Some(same) if size(&same.resources) == size(&source.resources) => same.id,
            Some(_) | None => fitting_flavor(source.resources, "ask", self.host).await?,
        };

        let mut volumes = disks.iter().map(|disk| v1::VmVolume {
            volume: disk.name.clone(),
            delete_with_vm: disk.spec.boots && !source.has_boot_volume,
        });

        let ports = self.source.ports_of(source).into_iter();
        Ok(v1::VmCreate {
            name: source.name.clone(),
            project: self.project_id(),
            flavor,
            hardware,
            keypairs: self.keypairs_of(source).collect(),
            anti_affinity: source.anti_affinity.clone(),
            affinity: source.affinity.clone(),
            restart: source.restart,
            power: if self.starts_nothing() { v1::Power::Stopped } else { source.power },
            ports: ports
                .map(|port| v1::VmPort { port: Some(port.name.clone()), ..Default::default() })
                .collect(),
            boot_volume: volumes.next(),
            volumes: volumes.collect(),
            labels: self.incomplete_label(),
            ..Default::default()
        })
    }

    fn lacks_data(&self, app: &v1::App) -> bool {
        let mut shares = app.mounts.iter().map(|mount| &mount.share).chain(&app.persistent_share);
        app.databases
            .iter()
            .any(|database| !self.source.databases.iter().any(|db| db.id == database.database.id))
            || shares.any(|name| !self.source.shares.iter().any(|share| share.name == *name))
    }

    async fn application(&self, source: &Resource<v1::App>) -> Result<()> {
        let client = self.client;
        let spec = &source.spec;
        let name = &source.name;
        if self.lacks_data(spec) {
            self.note(format!("app {name} is not imported: one of its databases or shares is missing"));
            return Ok(());
        }

        let progress = self.progress_of(source).await?;
        if !matches!(progress, Progress::Missing) {
            self.restart_if_failed(name).await?;
        }

        let imported = match progress {
            Progress::Missing => {
                self.host.say(format!("Creating app {name}."));
                let network = self.network_of(spec.network.as_ref());
                let settings = self.app_settings(source).await?;
                self.create(source, &v1::AppCreate { network, settings, ..Default::default() }).await?
            }
            Progress::Incomplete(imported) => imported,
            Progress::Complete => return Ok(()),
        };

        let routes = if spec.default_route { own_routes(&spec.routes) } else { &spec.routes };
        for route in routes {
            let change = v1::AppChange { add_routes: vec![route.clone()], ..Default::default() };
            let added = client.change_resource::<v1::App>(&imported.id, None, &change).await;
            self.attempt(&format!("the route {route}"), added)?;
        }

        for v1::AppServiceRoute { route, target, .. } in &spec.service_routes {
            let add_service_routes = [(route.clone(), target.clone())].into();
            let change = v1::AppChange { add_service_routes, ..Default::default() };
            let added = client.change_resource::<v1::App>(&imported.id, None, &change).await;
            self.attempt(&format!("the route {route}"), added)?;
        }
        for v1::AppPort { published, port, target, allow, .. } in &spec.ports {
            let publish =
                v1::AppPortPublish { target: target.clone(), port: Some(*port), allow: allow.clone() };
            let change = v1::AppChange { publish: vec![publish], ..Default::default() };
            let added = client.change_resource::<v1::App>(&imported.id, None, &change).await;
            self.attempt(&format!("the published port {published} of {name}"), added)?;
        }

        self.finish(source.into(), &imported.id).await
    }

    /// Gives an application whose first release has failed another try.
    async fn restart_if_failed(&self, name: &str) -> Result<()> {
        let imported = self.client.get_resource::<v1::App>(name, Some(&self.project.id)).await?;
        if imported.spec.phase == v1::AppPhase::Failed {
            let change = v1::AppChange { restart: true, ..Default::default() };
            self.client.change_resource::<v1::App>(&imported.id, None, &change).await?;
        }
        Ok(())
    }

    /// Builds an application's settings, and creates a user for it in each of its databases.
    async fn app_settings(&self, source: &Resource<v1::App>) -> Result<v1::AppChange> {
        let client = self.client;
        let spec = &source.spec;
        let item = if spec.program.needs_build { Item::Built(source) } else { Item::Package(source) };
        let package = self.files.provide(item).await?;

        let owner = Owner::new(&source.name, None, self.project_id(), &spec.program);
        let mut binds = Vec::new();
        for bound in &spec.databases {
            let database =
                client.get_resource::<v1::Database>(&bound.database.name, Some(&self.project.id)).await?;

            // Keep the user's name, on which its grants depend. A user of several applications can have only one password.
            let bindings = self.source.apps.iter().flat_map(|app| &app.spec.databases);
            let uses =
                bindings.filter(|other| other.database.id == bound.database.id && other.user == bound.user);

            let has_own_user = uses.count() == 1;

            // As at a push, a city that cannot check a Compose file's logins yet accepts any.
            let checks_logins = client.app_settings().await?.checks_logins;
            let stated = self.request.app_logins.get(&source.name).and_then(|all| all.get(&bound.engine));
            let wanted = WantedDatabase {
                user: has_own_user.then(|| bound.user.clone()),
                schema: Some(bound.schema.clone()),
                any_login: Some(bound.any_login || stated.is_some() && !checks_logins),
                until_logins_found: bound.any_login && !bound.any_login_stated && checks_logins,
                logins: if checks_logins { stated.cloned().unwrap_or_default() } else { Vec::new() },
                scheme: bound.scheme.clone(),
                ..Default::default()
            };

            let Binding { change, bind, .. } = owner.binding(&wanted, &database);
            client.change_resource::<v1::Database>(&database.id, None, &change.unwrap_or_default()).await?;
            wait::database(self.host, client, &database.id).await?;
            binds.push(bind);
        }

        let variables = self.request.app_variables.get(&source.name).into_iter().flatten();
        let is_stopped =
            self.starts_nothing() || matches!(spec.phase, v1::AppPhase::Stopped | v1::AppPhase::Stopping);
        // The level at which a city keeps services quiet is also the first with sources.
        let watched = self.request.app_sources.get(&source.name).cloned().map(|watched| {
            // An export's author must not make the city deploy with the importer's permissions.
            let updates = watched.updates.filter(|updates| *updates != v1::AppUpdates::Follow);
            Box::new(v1::AppSourceChange { updates, ..watched })
        });
        let (watched, commit) = if self.can_be_quiet { (watched, spec.live_commit()) } else { (None, None) };

        Ok(v1::AppChange {
            package: Some(package),
            commit,
            source: watched,
            // Do not build the exported release again, because a second build could install other versions of its dependencies.
            program: Some(v1::AppProgram { needs_build: false, build_command: None, ..spec.program.clone() }),
            runtime_version: spec.runtime_version.clone().or_else(|| original_version(&spec.program)),
            packages: Some(spec.packages.clone()).filter(|packages| !packages.is_empty()),
            serving: spec.serving.clone(),
            stated: Some(spec.stated.clone()).filter(|stated| !stated.is_empty()),
            env: variables.map(|(name, value)| (name.clone(), Some(value.clone()))).collect(),
            time_zone: Some(spec.time_zone.as_deref().unwrap_or(scp_model::settings::region::UTC).into()),
            locale: Some(spec.locale.clone().unwrap_or_default()),
            memory_mib: Some(spec.memory_mib),
            vcpus: Some(spec.vcpus),
            bind: binds,
            mounts: Some(spec.mounts.clone()),
            persistent_share: spec.persistent_share.clone(),
            inherited_directories: spec.inherited_directories.clone(),
            min_instances: Some(spec.min_instances),
            max_instances: Some(spec.max_instances),
            running: Some(!is_stopped),
            default_route: Some(spec.default_route),
            staff_only: spec.staff_only.clone().or_else(|| self.stays_public(spec)),
            allow_http: Some(spec.allow_http),
            security_groups: Some(spec.security_groups.iter().map(|group| group.name.clone()).collect()),
            // The export may have a job that never runs, which would be refused as a new one.
            cron: spec
                .cron
                .clone()
                .into_iter()
                .filter(|(_, job)| !scp_model::app::cron::never_runs(&job.schedule))
                .collect(),
            ..Default::default()
        })
    }

    /// The rule to state for a public application, which would otherwise inherit that of another application of its data.
    fn stays_public(&self, app: &v1::App) -> Option<v1::StaffOnly> {
        let has_data = !app.databases.is_empty() || !app.mounts.is_empty() || app.persistent_share.is_some();
        let has_rules = self.source.apps.iter().any(|other| other.spec.staff_only.is_some());
        if !has_data || !has_rules {
            return None;
        }
        Some(v1::StaffOnly { groups: Some(Vec::new()), networks: Some(Vec::new()) })
    }

    /// Imports a floating IP. It gets a new address, because the old one belongs to the exporting city.
    async fn floating_ip(&self, source: &Resource<v1::FloatingIp>) -> Result<()> {
        let spec = &source.spec;
        let client = self.client;
        let external =
            found(client.get_resource::<v1::ExternalNetwork>(&spec.external_network.name, None).await)?;

        let port = spec.port.as_ref().map(|port| port.name.clone());
        let request = v1::FloatingIpCreate {
            external_network: external.map(|network| network.id),
            port,
            ..Default::default()
        };

        let Some(imported) = self.begin(source, &request).await? else { return Ok(()) };
        for forward in &spec.forwards {
            if imported.spec.forwards.iter().any(|existing| existing.port == forward.port) {
                continue;
            }

            let vm = forward.vm.as_ref().map(|vm| vm.name.clone()).unwrap_or_default();
            let request = v1::PortForwardCreate { port: forward.port.clone(), vm, to: Some(forward.to) };
            let change = v1::FloatingIpChange { forward: vec![request], ..Default::default() };
            let changed = client.change_resource::<v1::FloatingIp>(&imported.id, None, &change).await;
            self.attempt(&format!("port {} of floating IP {}", forward.port, source.name), changed)?;
        }

        self.finish(source.into(), &imported.id).await
    }

    async fn load_balancer(&self, source: &Resource<v1::LoadBalancer>) -> Result<()> {
        let spec = &source.spec;
        let is_selected = |member: &v1::Reference| {
            let has_labels =
                |vm: &v1::Vm| spec.selector.iter().all(|(key, value)| vm.labels.get(key) == Some(value));
            !spec.selector.is_empty() && self.source.vms.iter().any(|vm| vm.id == member.id && has_labels(vm))
        };

        let members = spec.members.iter().filter(|member| self.has_vm(member) && !is_selected(member));
        let everybody = || vec![scp_model::network::IpRange::ALL_IPV4.to_string()];
        let settings = v1::LoadBalancerChange {
            member_port: Some(spec.member_port),
            add_members: members.map(|member| member.name.clone()).collect(),
            selector: Some(spec.selector.clone()),
            health_path: spec.health_path.clone(),
            sticky: Some(spec.sticky),
            staff_only: spec.staff_only.clone(),
            allow: (spec.protocol == "tcp").then(|| spec.allow.clone().unwrap_or_else(everybody)),
            allow_http: Some(spec.allow_http),
            round_robin: Some(spec.round_robin),
            monitor: spec.monitor.clone(),
            ..Default::default()
        };

        let network = self.network_of(spec.network.as_ref());
        if network.is_none() && spec.network.is_some() {
            self.note(format!("lb {} is not imported: its network is missing", source.name));
            return Ok(());
        }

        // A load balancer without a private network listens on the city's shared routers. Keep its exported port only if it is in
        // the range that tenants may choose; other ports need an operator. The port may still be taken in this city.
        let port = spec.port.filter(|port| network.is_some() || BALANCER_PORTS.contains(port));
        let mut request = v1::LoadBalancerCreate {
            protocol: spec.protocol.clone(),
            port,
            network,
            vip_port: spec.vip_port.as_ref().map(|port| port.name.clone()),
            settings,
            ..Default::default()
        };

        let mut imported = self.begin(source, &request).await;
        if imported.is_err() && request.network.is_none() && request.port.is_some() {
            request.port = None;
            imported = self.begin(source, &request).await;
        }

        let Some(imported) = imported? else { return Ok(()) };
        for route in own_routes(&spec.routes) {
            let change = v1::LoadBalancerChange { add_routes: vec![route.clone()], ..Default::default() };
            let added = self.client.change_resource::<v1::LoadBalancer>(&imported.id, None, &change).await;
            self.attempt(&format!("the route {route}"), added)?;
        }

        self.finish(source.into(), &imported.id).await
    }
}

/// The runtime version to assume for an export of release 0.3, which names none.
fn original_version(program: &v1::AppProgram) -> Option<String> {
    let runtime = scp_model::app::Runtime::from_word(&program.runtime)?;
    let software = scp_model::unit::root::Software::Language(runtime);
    Some(software.original()?.name().to_string())
}
