//! Imports networks, subnets, routers, security groups and ports, with their addresses.

use scp_client::v1::{self, Resource};

use super::{Import, Progress, within};
use crate::Result;

/// Returns the rules without their ids, for use in a request.
fn without_ids(rules: &[v1::GroupRule]) -> Vec<v1::GroupRule> {
    rules.iter().map(|rule| v1::GroupRule { id: None, ..rule.clone() }).collect()
}

impl Import<'_> {
    pub(super) async fn networks(&self) -> Result<()> {
        let source = self.source;
        for network in &source.networks {
            if network.spec.external_network.is_some() {
                self.note(format!(
                    "network {} is not imported, nor are its subnets and ports: it is bridged to a LAN of the other city",
                    network.name
                ));
                continue;
            }

            let request = v1::NetworkCreate { settings: network.spec.settings.clone(), ..Default::default() };
            self.ensure(network, &request).await?;
        }

        for subnet in &source.subnets {
            if !source.has_network(&subnet.spec.network) {
                continue;
            }

            let request = v1::SubnetCreate {
                network: subnet.spec.network.name.clone(),
                range: subnet.spec.range.clone(),
                gateway: Some(subnet.spec.gateway.clone()).filter(|gateway| !gateway.is_empty()),
                settings: subnet.spec.settings.clone(),
                ..Default::default()
            };
            self.ensure(subnet, &request).await?;
        }

        for group in &source.security_groups {
            let request =
                v1::SecurityGroupCreate { admits_members: group.spec.admits_members, ..Default::default() };
            self.begin(group, &request).await.map_err(within("security group", &group.name))?;
        }

        for port in &source.ports {
            if !source.has_network(&port.spec.network) {
                continue;
            }

            let request = v1::PortCreate {
                id: Some(port.id.clone()),
                network: port.spec.network.name.clone(),
                mac: Some(port.spec.mac.clone()),
                security_groups: port.spec.security_groups.iter().map(|group| group.name.clone()).collect(),
                settings: port.spec.settings.clone(),
                ..Default::default()
            };
            self.ensure(port, &request).await?;
        }

        for router in &source.routers {
            self.import_router(router).await.map_err(within("router", &router.name))?;
        }

        Ok(())
    }

    /// Imports a group's rules. A rule can name any group, so all groups are created first.
    pub(super) async fn rules(&self, source: &Resource<v1::SecurityGroup>) -> Result<()> {
        let Progress::Incomplete(imported) = self.progress_of(source).await? else { return Ok(()) };
        let wanted = without_ids(&source.spec.all_rules);
        let present = without_ids(&imported.spec.all_rules);
        let change = v1::SecurityGroupChange {
            add_rules: wanted.iter().filter(|rule| !present.contains(rule)).cloned().collect(),
            remove_rules: present.iter().filter(|rule| !wanted.contains(rule)).cloned().collect(),
            ..Default::default()
        };

        if change != v1::SecurityGroupChange::default() {
            self.client.change_resource::<v1::SecurityGroup>(&imported.id, None, &change).await?;
        }

        self.finish(source.into(), &imported.id).await
    }

    async fn import_router(&self, source: &Resource<v1::Router>) -> Result<()> {
        let export = self.source;
        let router = &source.spec;
        let is_connected =
            |subnet: &&Resource<v1::Subnet>| router.subnets.iter().any(|connected| connected.id == subnet.id);
        let is_whole = |network: &&v1::Reference| {
            export.has_network(network)
                && export
                    .subnets
                    .iter()
                    .filter(|subnet| subnet.spec.network.id == network.id)
                    .all(|subnet| is_connected(&subnet))
        };

        let networks = router.networks.iter().filter(is_whole).map(|network| network.name.clone()).collect();
        let request = v1::RouterCreate { networks, no_way_out: !router.way_out, ..Default::default() };
        let Some(imported) = self.begin(source, &request).await? else { return Ok(()) };

        let subnets = export
            .subnets
            .iter()
            .filter(is_connected)
            .filter(|subnet| export.has_network(&subnet.spec.network));
        let missing = subnets
            .filter(|subnet| !imported.spec.subnets.iter().any(|connected| connected.name == subnet.name));
        let change = v1::RouterChange {
            connect_subnets: missing
                .map(|subnet| v1::RouterInterface { subnet: subnet.name.clone(), port: None })
                .collect(),
            settings: v1::RouterSettings { external_network: None, ..router.settings.clone() },
            ..Default::default()
        };

        self.client.change_resource::<v1::Router>(&imported.id, None, &change).await?;
        self.finish(source.into(), &imported.id).await
    }
}
