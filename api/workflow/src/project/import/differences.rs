//! Compares the imported objects with the exported ones. It reads the city, so it also covers what an interrupted import did.

use scp_client::v1::{self, EncryptionState, Resource, ResourceKind};
use scp_model::app::Runtime;

use super::{Import, workloads::own_routes};
use crate::{Result, project::description};

const LOST_OWNERS: &str = "its volumes' files belong to the image's USER, or else to user 1000, and the files outside volumes \
    are in /.earlier-images. If it cannot write, run chown in its shell: scpctl app shell --help";

fn lost_encryption(before: EncryptionState, now: EncryptionState) -> Option<String> {
    let is_lost = before != EncryptionState::Unencrypted && now == EncryptionState::Unencrypted;
    is_lost.then(|| "it is not encrypted at rest".into())
}

fn changed<T: PartialEq + std::fmt::Display>(what: &str, before: T, now: T) -> Option<String> {
    (before != now).then(|| format!("{what} is {now} instead of {before}"))
}

fn routes(before: &[String], now: &[String], addresses: &[String]) -> Vec<Option<String>> {
    let describe = |route: &String| match now.contains(route) {
        true => format!("{route} has to resolve to {}, and needs its certificate", addresses.join(" or ")),
        false => format!("it lacks the route {route}"),
    };
    before.iter().map(describe).map(Some).collect()
}

impl Import<'_> {
    /// Calls `compare` with each exported object and its imported counterpart.
    async fn compare<T: ResourceKind>(
        &self,
        kind: &str,
        exported: &[Resource<T>],
        compare: impl Fn(&Resource<T>, &Resource<T>) -> Vec<Option<String>>,
    ) -> Result<()> {
        for now in description::list::<T>(self.client, &self.project.id).await? {
            let Some(before) = exported.iter().find(|resource| resource.name == now.name) else { continue };
            for difference in compare(before, &now).into_iter().flatten() {
                self.note(format!("{kind} {}: {difference}", now.name));
            }
        }
        Ok(())
    }

    pub(super) async fn differences(&self) -> Result<()> {
        self.compare_data().await?;
        self.compare_addresses().await?;

        for now in description::list_vms(self.client, &self.project.id).await? {
            let Some(before) = self.source.vms.iter().find(|vm| vm.name == now.name) else { continue };
            let size = |vm: &v1::Vm| (vm.resources.vcpus, vm.resources.memory_mib);
            if size(before) != size(&now) {
                self.note(format!("vm {}: it has the flavor {}, of another size", now.name, now.flavor));
            }
        }

        Ok(())
    }

    pub(super) fn note_openstack_names(&self) {
        fn of<T>(all: &[Resource<T>]) -> impl Iterator<Item = (&String, &Option<v1::Annotations>)> {
            all.iter().map(|resource| (&resource.name, &resource.annotations))
        }

        let source = self.source;
        let networks = of(&source.networks)
            .chain(of(&source.subnets))
            .chain(of(&source.routers))
            .chain(of(&source.ports));
        let others =
            of(&source.security_groups).chain(of(&source.floating_ips)).chain(of(&source.server_groups));
        let services = of(&source.volumes).chain(of(&source.databases)).chain(of(&source.load_balancers));
        let all = (networks.chain(others).chain(services))
            .chain(source.vms.iter().map(|vm| (&vm.name, &vm.annotations)))
            .chain(source.images.iter().map(|image| (&image.name, &image.annotations)));

        let has_names = |annotations: &v1::Annotations| {
            annotations.display_name.is_some() || !annotations.tags.is_empty()
        };
        let named: Vec<&str> = all
            .filter(|(_, annotations)| annotations.as_ref().is_some_and(has_names))
            .map(|(name, _)| name.as_str())
            .collect();
        if !named.is_empty() {
            self.note(format!(
                "display names and tags of OpenStack's API are not imported: {}",
                named.join(", ")
            ));
        }
    }

    async fn compare_data(&self) -> Result<()> {
        let volume = |before: &Resource<v1::Volume>, now: &Resource<v1::Volume>| {
            let is_data_disk = !before.spec.boots && before.spec.share.is_none();
            let image = if now.spec.encryption == EncryptionState::Unencrypted {
                now.spec.image.as_ref()
            } else {
                None
            };

            let has_limit =
                |volume: &v1::Volume| volume.iops_limit.is_some() || volume.mib_per_s_limit.is_some();
            let has_lost_limits = has_limit(&before.spec) && !has_limit(&now.spec);
            let has_new_id = is_data_disk && before.id != now.id;
            let address = |volume: &v1::Volume| {
                volume.share.as_ref().and_then(|share| share.address.clone()).unwrap_or_default()
            };

            vec![
                lost_encryption(before.spec.encryption, now.spec.encryption),
                has_new_id.then(|| "it has a new id, and so a new name in a guest".into()),
                image.map(|image| format!("it depends on the image {}", image.name)),
                has_lost_limits.then(|| "it has no limits".into()),
                changed("its size in MiB", before.spec.size_mib, now.spec.size_mib),
                changed("its address", address(&before.spec), address(&now.spec)),
            ]
        };

        self.compare("volume", &self.source.volumes, volume).await?;
        self.compare("share", &self.source.shares, volume).await?;

        let database = |before: &Resource<v1::Database>, now: &Resource<v1::Database>| {
            let before = &before.spec;
            let now = &now.spec;
            vec![
                lost_encryption(before.encryption, now.encryption),
                changed("the number of members", before.wanted_members, now.wanted_members),
                changed("its address", before.addresses.join(" and "), now.addresses.join(" and ")),
                (before.public.is_some() && now.public.is_none()).then(|| "it has no public address".into()),
            ]
        };
        self.compare("database", &self.source.databases, database).await
    }

    async fn compare_addresses(&self) -> Result<()> {
        let source = self.source;
        let router = |before: &Resource<v1::Router>, _: &Resource<v1::Router>| {
            let external =
                before.spec.settings.external_network.as_ref().filter(|network| !network.is_empty());
            vec![external.map(|network| format!("its external network {network} belongs to the other city"))]
        };
        self.compare("router", &source.routers, router).await?;

        let floating = |before: &Resource<v1::FloatingIp>, now: &Resource<v1::FloatingIp>| {
            let is_lost = |forward: &&v1::PortForward| {
                !now.spec.forwards.iter().any(|there| there.port == forward.port)
            };
            let lost = before.spec.forwards.iter().filter(is_lost);
            let lost = lost.map(|forward| Some(format!("it does not forward {}", forward.port)));
            lost.chain([changed("its address", &before.spec.address, &now.spec.address)]).collect()
        };
        self.compare("floating IP", &source.floating_ips, floating).await?;

        let application = |before: &Resource<v1::App>, now: &Resource<v1::App>| {
            let before = &before.spec;
            let now = &now.spec;
            let own = if before.default_route { own_routes(&before.routes) } else { &before.routes };
            let is_listed = before.published_release.is_some() || before.origin.is_some();
            let catalog = is_listed.then(|| "it is not published, and has no origin in a catalog".into());
            let has_owners = now.program.runtime == Runtime::Oci.word() && now.persistent_share.is_some();
            let owners = has_owners.then(|| LOST_OWNERS.to_owned());
            [routes(own, &now.routes, &now.router_addresses), vec![catalog, owners]].concat()
        };
        self.compare("app", &source.apps, application).await?;

        let balancer = |before: &Resource<v1::LoadBalancer>, now: &Resource<v1::LoadBalancer>| {
            let before = &before.spec;
            let now = &now.spec;
            let mut all = routes(own_routes(&before.routes), &now.routes, &now.router_addresses);
            if let (Some(before), Some(now)) = (before.port, now.port) {
                all.push(changed("its port", before, now));
            }
            if let (Some(before), Some(now)) = (&before.address, &now.address) {
                all.push(changed("its address", before, now));
            }
            all
        };
        self.compare("lb", &source.load_balancers, balancer).await
    }
}
