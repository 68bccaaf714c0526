//! `project.json`: the project's objects as the v1 API shows them, and the files that hold their data.

use std::collections::{BTreeMap, BTreeSet};

use scp_client::{
    client::{Client, collect},
    v1::{self, Resource, ResourceKind},
};
use scp_model::Name;
use serde::{Deserialize, Serialize};

use crate::{Error, Exit, Result};

/// Version of the export format. It is raised when an older `scpctl` would import an export wrongly.
pub const FORMAT: u32 = 1;
/// Format version of an export with a staff-only site. It makes release 0.3 refuse the export, instead of
/// importing the site as public.
pub const STAFF_ONLY_FORMAT: u32 = 2;
/// Format version of an export with a TCP load balancer that admits only some networks, which release 0.4 would open to all.
pub const SOURCES_FORMAT: u32 = 3;

#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Description {
    pub format: u32,
    pub project: v1::Project,
    pub data_rules: v1::DataRules,
    /// Data classes, keyed by object id.
    pub data_classes: BTreeMap<String, String>,
    pub roles: BTreeMap<String, v1::ProjectRole>,
    pub keypairs: Vec<v1::Keypair>,
    pub networks: Vec<Resource<v1::Network>>,
    pub subnets: Vec<Resource<v1::Subnet>>,
    pub routers: Vec<Resource<v1::Router>>,
    pub security_groups: Vec<Resource<v1::SecurityGroup>>,
    pub ports: Vec<Resource<v1::Port>>,
    pub floating_ips: Vec<Resource<v1::FloatingIp>>,
    pub server_groups: Vec<Resource<v1::ServerGroup>>,
    pub images: Vec<v1::Image>,
    pub volumes: Vec<Resource<v1::Volume>>,
    pub shares: Vec<Resource<v1::Volume>>,
    pub databases: Vec<Resource<v1::Database>>,
    pub vms: Vec<v1::Vm>,
    pub apps: Vec<Resource<v1::App>>,
    pub load_balancers: Vec<Resource<v1::LoadBalancer>>,
    /// For each exported file's path, the time of its data, or at which the export started reading it.
    pub taken_at: BTreeMap<String, v1::Time>,
    /// For each running application's name, the instant of its release, settings, files and databases, if they share one.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub instants: BTreeMap<String, v1::Time>,
    /// Whether the shares' archives have [the owners](scp_formats::owners) of containers' files. Those of release 0.4 lack them.
    #[serde(default)]
    pub has_owners: bool,
    pub not_exported: Vec<String>,
    /// The [services](Self::services) that a direct import has created, and that its operation only waits for. No export has any.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub awaited: BTreeSet<String>,
}

/// The logins of the Compose services that managed databases replace, by application and engine.
pub type AppLogins = BTreeMap<String, BTreeMap<String, Vec<v1::StatedLogin>>>;

/// The contents of `secrets.json`, keyed by the names of applications and VMs.
#[derive(Default, Serialize, Deserialize)]
pub struct Secrets {
    pub app_variables: BTreeMap<String, BTreeMap<String, String>>,
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub app_logins: AppLogins,
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub app_sources: BTreeMap<String, v1::AppSourceChange>,
    pub user_data_base64: BTreeMap<String, String>,
}

impl Secrets {
    pub fn add_app(&mut self, name: &str, secrets: v1::AppEnv) {
        self.app_variables.insert(name.to_owned(), secrets.env);
        self.app_sources.extend(secrets.source.map(|source| (name.to_owned(), source)));
        for binding in secrets.databases.into_iter().filter(|binding| !binding.stated.is_empty()) {
            self.app_logins.entry(name.to_owned()).or_default().insert(binding.engine, binding.stated);
        }
    }
}

/// A data file of the export.
#[derive(Clone, Copy)]
pub enum Item<'a> {
    Image(&'a v1::Image),
    Volume(&'a Resource<v1::Volume>),
    Share(&'a Resource<v1::Volume>),
    /// One logical database of a managed database.
    Dump(&'a Resource<v1::Database>, &'a str),
    /// The live release, as it was pushed.
    Package(&'a Resource<v1::App>),
    /// The live release with the dependencies that its build installed.
    Built(&'a Resource<v1::App>),
}

impl Item<'_> {
    pub fn path(self) -> String {
        match self {
            Self::Image(image) => {
                format!("images/{}.{}", image.name, if image.is_iso { "iso" } else { "qcow2" })
            }
            Self::Volume(volume) => format!("volumes/{}.qcow2", volume.name),
            Self::Share(share) => format!("shares/{}.tar", share.name),
            Self::Dump(database, inner) => {
                let ending = if database.spec.engine == "mysql" { "sql" } else { "dump" };
                format!("databases/{}/{inner}.{ending}", database.name)
            }
            Self::Package(app) => format!("apps/{}/package.tar.zst", app.name),
            Self::Built(app) => format!("apps/{}/built.tar.zst", app.name),
        }
    }

    /// The `KIND/NAME` of the object that this file belongs to, as given to `--without`.
    pub fn object(self) -> String {
        match self {
            Self::Image(image) => format!("image/{}", image.name),
            Self::Volume(volume) => format!("volume/{}", volume.name),
            Self::Share(share) => format!("share/{}", share.name),
            Self::Dump(database, _) => format!("database/{}", database.name),
            Self::Package(app) | Self::Built(app) => format!("app/{}", app.name),
        }
    }

    /// Returns a fingerprint of the item's object. A resumed export compares it to detect that an already
    /// downloaded file is outdated.
    pub fn version(self) -> String {
        match self {
            Self::Image(image) if image.in_replicas => image.id.clone(),
            Self::Image(image) => image.digest.clone(),
            Self::Volume(volume) | Self::Share(volume) => format!("{} {}", volume.id, volume.spec.size_mib),
            Self::Dump(database, _) => database.id.clone(),
            Self::Package(app) | Self::Built(app) => format!("{} {:?}", app.id, app.spec.release),
        }
    }
}

fn query(project: &str) -> v1::ListQuery {
    v1::ListQuery { project: Some(project.into()), limit: Some(v1::LIMIT_MAX), ..Default::default() }
}

/// Lists a project's resources of one kind, ordered by id.
pub async fn list<T: ResourceKind>(client: &Client, project: &str) -> Result<Vec<Resource<T>>> {
    Ok(collect(query(project), |query| client.list_resources::<T>(query)).await?)
}

pub async fn list_vms(client: &Client, project: &str) -> Result<Vec<v1::Vm>> {
    Ok(collect(query(project), |query| client.list_vms(query)).await?)
}

pub async fn list_keypairs(client: &Client, project: &str) -> Result<Vec<v1::Keypair>> {
    Ok(collect(query(project), |query| client.list_keypairs(query)).await?)
}

/// Lists a project's images, excluding those shared by other projects.
pub async fn list_images(client: &Client, project: &str) -> Result<Vec<v1::Image>> {
    let images = collect(query(project), |query| client.list_images(query)).await?;
    Ok(images.into_iter().filter(|image| image.project.id == project).collect())
}

/// Removes the first object that matches. Returns whether there was one.
fn remove<T>(objects: &mut Vec<T>, matches: impl Fn(&T) -> bool) -> bool {
    let Some(index) = objects.iter().position(matches) else { return false };
    objects.remove(index);
    true
}

/// Validates the names of all objects of one kind. The names identify the objects, and are used in file paths
/// and command arguments.
fn check_names<'a>(kind: &str, names: impl IntoIterator<Item = &'a String>) -> Result<()> {
    let mut seen = BTreeSet::new();
    for name in names {
        let why = match Name::new(name) {
            Err(error) => error.to_string(),
            Ok(_) if !seen.insert(name) => "it occurs twice".into(),
            Ok(_) => continue,
        };
        return Err(Error::usage(format!("{name:.80} cannot be the name of a {kind}")).because(why));
    }

    Ok(())
}

fn names<T>(resources: &[Resource<T>]) -> impl Iterator<Item = &String> {
    resources.iter().map(|resource| &resource.name)
}

impl Description {
    pub async fn read(client: &Client, project: v1::Project, parts: &v1::ProjectExport) -> Result<Self> {
        let id = &project.id.clone();
        let volumes = list::<v1::Volume>(client, id).await?;
        let (shares, volumes) = volumes.into_iter().partition(|volume| volume.spec.share.is_some());

        // Skip the network ports of application instances, because they are created and deleted with the instances.
        let mut ports = list::<v1::Port>(client, id).await?;
        ports.retain(|port| port.spec.app.is_none());

        // Skip the temporary copies of other exports.
        let mut databases = list::<v1::Database>(client, id).await?;
        databases.retain(|database| database.name != v1::ExportCopy::name(&database.id));

        let apps = list::<v1::App>(client, id).await?;
        let load_balancers = list::<v1::LoadBalancer>(client, id).await?;
        let is_restricted = apps.iter().any(|app| app.spec.staff_only.is_some())
            || load_balancers.iter().any(|balancer| balancer.spec.staff_only.is_some());
        let format = if load_balancers.iter().any(|balancer| balancer.spec.allow.is_some()) {
            SOURCES_FORMAT
        } else if is_restricted {
            STAFF_ONLY_FORMAT
        } else {
            FORMAT
        };

        Ok(Self {
            format,
            project,
            data_rules: client.get_data_rules(id).await?.rules,
            data_classes: parts.data_classes.clone(),
            roles: parts.roles.clone(),
            keypairs: list_keypairs(client, id).await?,
            networks: list(client, id).await?,
            subnets: list(client, id).await?,
            routers: list(client, id).await?,
            security_groups: list(client, id).await?,
            ports,
            floating_ips: list(client, id).await?,
            server_groups: list(client, id).await?,
            images: list_images(client, id).await?,
            volumes,
            shares,
            databases,
            vms: list_vms(client, id).await?,
            apps,
            load_balancers,
            taken_at: BTreeMap::new(),
            instants: BTreeMap::new(),
            has_owners: true,
            not_exported: Vec::new(),
            awaited: BTreeSet::new(),
        })
    }

    /// The project without roles and objects, and with the names of its services.
    pub fn emptied(&self) -> Self {
        Self {
            format: self.format,
            project: self.project.clone(),
            data_rules: self.data_rules.clone(),
            data_classes: BTreeMap::new(),
            roles: BTreeMap::new(),
            keypairs: Vec::new(),
            networks: Vec::new(),
            subnets: Vec::new(),
            routers: Vec::new(),
            security_groups: Vec::new(),
            ports: Vec::new(),
            floating_ips: Vec::new(),
            server_groups: Vec::new(),
            images: Vec::new(),
            volumes: Vec::new(),
            shares: Vec::new(),
            databases: Vec::new(),
            vms: Vec::new(),
            apps: Vec::new(),
            load_balancers: Vec::new(),
            taken_at: BTreeMap::new(),
            instants: BTreeMap::new(),
            has_owners: self.has_owners,
            not_exported: Vec::new(),
            awaited: self.services(),
        }
    }

    /// The objects that an import waits for, each as `COLLECTION/NAME`.
    pub fn services(&self) -> BTreeSet<String> {
        fn paths<T: ResourceKind>(resources: &[Resource<T>]) -> impl Iterator<Item = String> {
            names(resources).map(|name| format!("{}/{name}", T::PATH))
        }

        let mut services = self.awaited.clone();
        services.extend(paths(&self.shares).chain(paths(&self.databases)));
        services.extend(paths(&self.apps).chain(paths(&self.load_balancers)));
        services.extend(self.vms.iter().map(|vm| format!("vms/{}", vm.name)));
        services
    }

    pub fn check_names(&self) -> Result<()> {
        check_names("project", [&self.project.name])?;
        check_names("department", [&self.project.department.name])?;
        check_names("user", self.roles.keys())?;
        check_names("keypair", self.keypairs.iter().map(|keypair| &keypair.name))?;
        check_names("network", names(&self.networks))?;
        check_names("subnet", names(&self.subnets))?;
        check_names("router", names(&self.routers))?;

        check_names("security group", names(&self.security_groups))?;
        check_names("port", names(&self.ports))?;
        check_names("floating IP", names(&self.floating_ips))?;
        check_names("server group", names(&self.server_groups))?;
        check_names("image", self.images.iter().map(|image| &image.name))?;
        check_names("volume", names(&self.volumes).chain(names(&self.shares)))?;
        check_names("database", names(&self.databases))?;

        for database in &self.databases {
            check_names("database", &database.spec.databases)?;
            check_names("database user", &database.spec.users)?;
        }
        check_names("VM", self.vms.iter().map(|vm| &vm.name))?;
        check_names("application", names(&self.apps))?;
        check_names("load balancer", names(&self.load_balancers))
    }

    pub fn items(&self) -> Vec<Item<'_>> {
        let mut items = Vec::new();
        for app in &self.apps {
            items.push(Item::Package(app));
            if app.spec.program.needs_build {
                items.push(Item::Built(app));
            }
        }

        for database in &self.databases {
            items.extend(database.spec.databases.iter().map(|inner| Item::Dump(database, inner)));
        }
        items.extend(self.shares.iter().map(Item::Share));
        items.extend(self.volumes.iter().map(Item::Volume));
        items.extend(self.images.iter().map(Item::Image));
        items
    }

    /// Removes the object that `KIND/NAME` names.
    pub fn leave_out(&mut self, object: &str) -> Result<()> {
        let (kind, name) = object.split_once('/').unwrap_or_default();
        let is_found = match kind {
            "image" => remove(&mut self.images, |image| image.name == name),
            "volume" => remove(&mut self.volumes, |volume| volume.name == name),
            "share" => remove(&mut self.shares, |share| share.name == name),
            "database" | "db" => remove(&mut self.databases, |database| database.name == name),
            "vm" => remove(&mut self.vms, |vm| vm.name == name),
            "app" => remove(&mut self.apps, |app| app.name == name),
            "lb" => remove(&mut self.load_balancers, |balancer| balancer.name == name),
            _ => {
                return Err(Error::usage(format!("--without {object} is not KIND/NAME"))
                    .remedy("the kinds are app, database, image, lb, share, vm and volume"));
            }
        };

        if !is_found {
            return Err(Error::not_found(format!("the project has no {kind} {name}")));
        }
        Ok(())
    }

    /// The exported volumes of a VM, in the guest's order. `None` if its boot volume is not exported.
    pub fn disks_of(&self, vm: &v1::Vm) -> Option<Vec<&Resource<v1::Volume>>> {
        let disks =
            vm.volumes.iter().filter_map(|disk| self.volumes.iter().find(|volume| volume.id == disk.id));
        let disks: Vec<_> = disks.collect();
        let has_boot_volume = disks.first().is_some_and(|disk| disk.spec.boots);
        has_boot_volume.then_some(disks)
    }

    /// The ports of a VM, in the guest's order.
    pub fn ports_of(&self, vm: &v1::Vm) -> Vec<&Resource<v1::Port>> {
        let own = self
            .ports
            .iter()
            .filter(|port| port.spec.vm.as_ref().is_some_and(|attached| attached.id == vm.id));
        let mut ports: Vec<_> = own.filter(|port| self.has_network(&port.spec.network)).collect();
        // The port with the VM's own MAC address comes first.
        ports.sort_by_key(|port| (port.spec.mac != vm.mac, &port.id));
        ports
    }

    /// Whether the network can be imported. One that is bridged to a LAN of the exporting city cannot.
    pub fn has_network(&self, network: &v1::Reference) -> bool {
        self.networks.iter().any(|other| other.name == network.name && other.spec.external_network.is_none())
    }

    /// Removes the objects that have no data yet, and lists them with everything else that the export omits.
    pub async fn note_omissions(&mut self, client: &Client) -> Result<()> {
        let id = &self.project.id;
        let notes = &mut self.not_exported;
        for image in self.images.extract_if(.., |image| image.pending.is_some()) {
            notes.push(format!("image {}: it has no data", image.name));
        }

        let is_unreleased = |app: &v1::App| app.release.is_none() && app.next_release.is_none();
        for app in self.apps.extract_if(.., |app| is_unreleased(&app.spec)) {
            notes.push(format!("app {}: it has no live release", app.name));
        }

        for app in &self.apps {
            notes.push(format!("app {}: its logs, and its releases other than the live one", app.name));
            if app.spec.source.as_ref().is_some_and(|source| source.has_login()) {
                notes.push(format!("app {}: the token or deploy key of its git repository", app.name));
            }
        }

        for database in &self.databases {
            notes.push(format!(
                "database {}: its backups, its log, and the passwords of its users",
                database.name
            ));
        }

        for vm in &self.vms {
            notes.push(vm_omissions(vm, &self.volumes));
        }

        for certificate in list::<v1::Certificate>(client, id).await? {
            notes.push(format!(
                "certificate of {}: private keys do not leave the city",
                certificate.spec.host
            ));
        }

        for schedule in list::<v1::BackupSchedule>(client, id).await? {
            notes.push(format!(
                "backup schedule {}, and its backups in {}",
                schedule.name, schedule.spec.folder
            ));
        }

        for export in list::<v1::IscsiExport>(client, id).await? {
            notes.push(format!("iSCSI export {} of volume {}", export.name, export.spec.volume.name));
        }

        for entry in collect(query(id), |query| client.list_trash(query)).await? {
            notes.push(format!("{} {}: it is in the trash", entry.kind, entry.name));
        }

        notes.push("users' passwords, second factors and API tokens".into());
        notes.push(format!(
            "events, metrics and the audit log. For the log: scpctl audit export audit.txt --project {}",
            self.project.name
        ));
        Ok(())
    }

    /// Fails if an application has a release that is not live yet. The export would otherwise combine the
    /// live release's package with the newer release's settings.
    pub fn require_settled(&self) -> Result<()> {
        let Some(app) = self.apps.iter().find(|app| app.spec.next_release.is_some()) else { return Ok(()) };
        let name = &app.name;
        let project = &self.project.name;
        Err(Error::new(Exit::Refused, "no_live_release", format!("app {name} has a release that is not live yet"))
            .remedy(format!(
                "repeat the export when it is, or add --without app/{name}: scpctl app releases {name} --project {project}"
            )))
    }
}

fn vm_omissions(vm: &v1::Vm, volumes: &[Resource<v1::Volume>]) -> String {
    let is_boot_disk =
        |disk: &v1::Reference| volumes.iter().any(|volume| volume.id == disk.id && volume.spec.boots);

    let mut lacks = Vec::new();
    if !vm.volumes.iter().any(is_boot_disk) {
        lacks.push("the disk that it boots from, which is ephemeral or left out");
    }
    if vm.hardware.tpm {
        lacks.push("the keys in its TPM");
    }
    if vm.hardware.firmware == v1::Firmware::Uefi {
        lacks.push("its UEFI variables");
    }
    lacks.push("its console log");

    format!("vm {}: {}", vm.name, lacks.join("; "))
}
