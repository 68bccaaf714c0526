//! Queries of applications, shares and the router.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::LazyLock,
};

use scp_model::{
    ImageId, Kind, ResourceId, ResourceKey, Resources,
    app::{
        App, InstanceKey, Template,
        publication::Publication,
        settings::AppSettings,
        status::{AppStatus, Instance, Job},
    },
    network::spec::Port,
    resource::{Of, Resource},
    site::{Certificate, LoadBalancer, Route, Site},
    vm::Vm,
    volume::Volume,
};

use crate::State;

/// Memory of a build, in MiB. Compilers and package managers need more than most applications.
pub const BUILD_MEMORY_MIB: u64 = 1024;

/// The resources that an instance of a release uses on its node.
pub fn takes_of_instance(template: &Template, job: Job) -> Resources {
    let memory_mib = match job {
        Job::Build => template.memory_mib.max(BUILD_MEMORY_MIB),
        Job::Web(_) => template.total_memory_mib(),
        Job::Release => template.memory_mib,
        Job::Task(_) => template.memory_limits_mib().max().unwrap_or(template.memory_mib),
        // A job that only stages a release's files reserves no memory: it runs no tenant's program, and must
        // fit beside the old release's instance.
        Job::Stage => 0,
    };
    Resources { memory_mib, ..Resources::default() }
}

/// The share on whose server a job has to run.
pub fn local_share_of(template: &Template, job: Job) -> Option<ResourceId> {
    if job != Job::Build { template.local_share() } else { None }
}

/// An application's spec together with its status.
#[derive(Debug, Clone, Copy)]
pub struct AppRecord<'a> {
    pub resource: &'a Resource,
    pub spec: &'a App,
    pub status: &'a AppStatus,
}

impl<'a> AppRecord<'a> {
    /// The share whose file system an instance uses directly.
    pub fn local_share_of(self, instance: &Instance) -> Option<ResourceId> {
        local_share_of(&self.status.releases.get(&instance.release)?.template, instance.job)
    }

    /// The templates of the live release, of the next one, and of those that still have instances.
    pub fn active_templates(self) -> impl Iterator<Item = &'a Template> {
        let status = self.status;
        let numbers = status.live.into_iter().chain(status.next);
        let numbers = numbers.chain(status.instances.values().map(|instance| instance.release));
        numbers.filter_map(|number| Some(&status.releases.get(&number)?.template))
    }
}

impl State {
    /// The shares whose file system an application uses directly, on the share's server.
    pub fn local_apps(&self) -> BTreeMap<ResourceId, AppRecord<'_>> {
        let shares = |app| {
            AppRecord::active_templates(app).filter_map(move |template| Some((template.local_share()?, app)))
        };
        self.apps().flat_map(shares).collect()
    }

    /// Looks up an application, whether in use or in the trash.
    pub fn app(&self, id: ResourceId) -> Option<AppRecord<'_>> {
        let resource = self.resources.get(&ResourceKey { kind: Kind::App, id })?;
        Some(AppRecord { resource, spec: App::of(&resource.spec)?, status: self.apps.statuses.get(&id)? })
    }

    /// All applications in use.
    pub fn apps(&self) -> impl Iterator<Item = AppRecord<'_>> {
        self.resources_of(Kind::App).filter_map(|resource| self.app(resource.id))
    }

    /// The published applications. Their names are unique in the city.
    pub fn catalog(&self) -> impl Iterator<Item = (&Resource, &Publication)> {
        self.apps().filter_map(|app| Some((app.resource, app.spec.publication.as_deref()?)))
    }

    pub fn instance(&self, key: InstanceKey) -> Option<&Instance> {
        self.apps.statuses.get(&key.app)?.instances.get(&key.epoch)
    }

    /// The city's settings, or the defaults.
    pub fn app_settings(&self) -> &AppSettings {
        static DEFAULT: LazyLock<AppSettings> = LazyLock::new(AppSettings::default);
        self.spec_of::<AppSettings>(AppSettings::ID).unwrap_or(&DEFAULT)
    }

    /// A site's routes: its own first, and then its name below the city's domain. Those to other ports of services are omitted.
    pub fn routes_of(&self, site: &Site) -> Vec<Route> {
        let domain = &self.app_settings().domain;
        let mut routes: Vec<Route> = Vec::new();
        routes.extend(site.routes.iter().filter(|route| site.target_of(route).is_none()).cloned());
        if !site.omits_default_route
            && let Some(label) = &site.subdomain
        {
            routes.push(Route { host: format!("{label}.{domain}"), path: String::new() });
        }
        routes
    }

    /// The labels below the city's domain that the router serves.
    pub fn served_subdomains(&self) -> BTreeSet<String> {
        let sites =
            self.derived.resources.subdomains.values().filter_map(|key| self.resources.get(key)?.spec.site());
        sites.filter(|site| !site.omits_default_route).filter_map(|site| site.subdomain.clone()).collect()
    }

    /// A site's host names below the city's former domains, each with the present one to which it redirects.
    pub fn redirects_of(&self, site: &Site) -> BTreeMap<String, String> {
        let settings = self.app_settings();
        let Some(label) = &site.subdomain else { return BTreeMap::new() };
        if site.omits_default_route {
            return BTreeMap::new();
        }

        let domains = settings.former_domains.iter().filter(|former| former.subdomains.contains(label));
        domains
            .map(|former| (format!("{label}.{}", former.domain), format!("{label}.{}", settings.domain)))
            .collect()
    }

    /// The application or load balancer to which a former host name redirects.
    pub(crate) fn redirect_target(&self, host: &str) -> Option<&Resource> {
        let (label, _) = host.split_once('.')?;
        let resource = self.resources.get(self.derived.resources.subdomains.get(label)?)?;
        self.redirects_of(resource.spec.site()?).contains_key(host).then_some(&**resource)
    }

    /// The `Host` header of a health check.
    pub fn health_check_host(&self, site: &Site) -> String {
        self.routes_of(site)
            .into_iter()
            .next()
            .map_or("localhost".into(), |route| route.host.replace('*', "www"))
    }

    /// The resources that use a host name, each with the path of its route. The path is `None` for a certificate.
    pub fn takers_of<'a>(&'a self, host: &'a str) -> impl Iterator<Item = (Option<&'a str>, &'a Resource)> {
        let least = ResourceKey { kind: Kind::ALL[0], id: ResourceId::from_u128(0) };
        let from_host = self.derived.resources.hosts.range((host.to_owned(), None, least)..);
        let entries = from_host.take_while(move |(name, ..)| name == host);
        entries.filter_map(|(_, path, key)| Some((path.as_deref(), &**self.resources.get(key)?)))
    }

    pub fn certificate_of<'a>(&'a self, host: &'a str) -> Option<(&'a Resource, &'a Certificate)> {
        self.takers_of(host).find_map(|(_, resource)| Some((resource, Certificate::of(&resource.spec)?)))
    }

    /// The certificate of the console's host name.
    pub fn console_certificate(&self) -> Option<(&Resource, &Certificate)> {
        let resource = self.find_resource(Kind::Certificate, None, Certificate::OF_CONSOLE)?;
        Some((resource, Certificate::of(&resource.spec)?))
    }

    /// The archives that applications, those in the trash included, and the city's settings refer to.
    pub fn archives_in_use(&self) -> BTreeSet<ImageId> {
        let mut used: BTreeSet<ImageId> =
            self.app_settings().roots.values().map(|root| root.archive).collect();
        used.extend(self.apps.roots.values().filter_map(|root| Some(root.revision?.archive)));

        for (id, status) in &self.apps.statuses {
            let app = self.spec_of::<App>(*id);
            used.extend(app.map(|app| app.template.package));
            used.extend(app.and_then(|app| Some(app.publication.as_ref()?.package)));
            used.extend(status.instances.values().filter_map(Instance::root));
            for release in status.releases.values() {
                used.insert(release.template.package);
                used.extend(release.code);
                used.extend(release.root);
            }
        }
        used
    }

    /// Whether a volume is a share that is to be served.
    pub fn is_share_in_use(&self, id: ResourceId) -> bool {
        let resource = self
            .resources
            .get(&ResourceKey { kind: Kind::Volume, id })
            .filter(|resource| !resource.is_trashed());
        resource.and_then(|resource| Volume::of(&resource.spec)).is_some_and(|volume| volume.share.is_some())
    }

    /// The members of a load balancer.
    pub fn balanced_vms<'a>(&'a self, resource: &Resource, balancer: &'a LoadBalancer) -> Vec<&'a Vm> {
        let is_selected = |vm: &&Vm| {
            let labels = self.tenancy.labels.get(&scp_model::Subject::Vm(vm.id));
            labels.is_some_and(|labels| {
                balancer.selector.iter().all(|(key, value)| labels.get(key) == Some(value))
            })
        };

        let mut members: Vec<&Vm> =
            balancer.members.iter().filter_map(|id| self.compute.vms.get(id)).collect();
        if !balancer.selector.is_empty() {
            let others = self.compute.vms.values().filter(|vm| !balancer.members.contains(&vm.id));
            members.extend(others.filter(is_selected));
        }
        members.retain(|vm| Some(vm.spec.project) == resource.project && !vm.is_deleting());
        members
    }

    /// The network and the address at which load balancers reach a VM: its first port's, IPv4 if it has one.
    pub fn balanced_address(&self, vm: &Vm) -> Option<(ResourceId, std::net::IpAddr)> {
        // `false` sorts first, so these keys prefer the port with the VM's own MAC, and an IPv4 address.
        let (_, port) = self.ports_of(vm.id).min_by_key(|(_, port)| port.mac != Some(vm.spec.mac))?;
        let address = port.addresses.iter().min_by_key(|address| address.is_ipv6())?;
        Some((port.network, *address))
    }

    /// The port of an instance.
    pub fn port_of_instance(&self, instance: &Instance) -> Option<(ResourceId, &Port)> {
        instance.port.and_then(|id| Some((id, self.spec_of::<Port>(id)?)))
    }
}
