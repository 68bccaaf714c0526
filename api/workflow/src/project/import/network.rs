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
        self.host.say("Importing networks and security groups.".into());
        for it in &source.networks {
            if it.spec.external_network.is_some() {
                self.note(format!(
                    "network {} is not imported, nor are its subnets and ports: it is bridged to a LAN of the other city",
                    it.name
                ));
                continue;
            }
            self.ensure(it, &v1::NetworkCreate { settings: it.spec.settings.clone(), ..Default::default() })
                .await?;
        }
        for it in source.subnets.iter().filter(|it| source.has_network(&it.spec.network)).collect::<Vec<_>>()
        {
            let request = v1::SubnetCreate {
                network: it.spec.network.name.clone(),
                range: it.spec.range.clone(),
                gateway: Some(it.spec.gateway.clone()).filter(|it| !it.is_empty()),
                settings: it.spec.settings.clone(),
                ..Default::default()
            };
            self.ensure(it, &request).await?;
        }
        for it in &source.security_groups {
            let request =
                v1::SecurityGroupCreate { admits_members: it.spec.admits_members, ..Default::default() };
            self.begin(it, &request).await.map_err(within("security group", &it.name))?;
        }
        for it in source.ports.iter().filter(|it| source.has_network(&it.spec.network)).collect::<Vec<_>>() {
            let request = v1::PortCreate {
                id: Some(it.id.clone()),
                network: it.spec.network.name.clone(),
                mac: Some(it.spec.mac.clone()),
                security_groups: it.spec.security_groups.iter().map(|it| it.name.clone()).collect(),
                settings: it.spec.settings.clone(),
                ..Default::default()
            };
            self.ensure(it, &request).await?;
        }
        for it in &source.routers {
            self.router(it).await.map_err(within("router", &it.name))?;
        }
        Ok(())
    }

    /// Imports a group's rules. A rule can name any group, so all groups are created first.
    pub(super) async fn rules(&self, source: &Resource<v1::SecurityGroup>) -> Result<()> {
        let Progress::Incomplete(made) = self.progress_of(source).await? else { return Ok(()) };
        let (wanted, present) = (without_ids(&source.spec.all_rules), without_ids(&made.spec.all_rules));
        let change = v1::SecurityGroupChange {
            add_rules: wanted.iter().filter(|rule| !present.contains(rule)).cloned().collect(),
            remove_rules: present.iter().filter(|rule| !wanted.contains(rule)).cloned().collect(),
            ..Default::default()
        };
        if change != v1::SecurityGroupChange::default() {
            self.client.change_resource::<v1::SecurityGroup>(&made.id, None, &change).await?;
        }
        self.finish(source.into(), &made.id).await
    }

    async fn router(&self, source: &Resource<v1::Router>) -> Result<()> {
        let (all, router) = (self.source, &source.spec);
        let is_connected =
            |subnet: &&Resource<v1::Subnet>| router.subnets.iter().any(|it| it.id == subnet.id);
        let is_whole = |network: &&v1::Reference| {
            all.has_network(network)
                && all
                    .subnets
                    .iter()
                    .filter(|it| it.spec.network.id == network.id)
                    .all(|it| is_connected(&it))
        };
        let networks = router.networks.iter().filter(is_whole).map(|it| it.name.clone()).collect();
        let request = v1::RouterCreate { networks, no_way_out: !router.way_out, ..Default::default() };
        let Some(made) = self.begin(source, &request).await? else { return Ok(()) };
        let subnets = all.subnets.iter().filter(is_connected).filter(|it| all.has_network(&it.spec.network));
        let missing = subnets.filter(|it| !made.spec.subnets.iter().any(|there| there.name == it.name));
        let change = v1::RouterChange {
            connect_subnets: missing
                .map(|it| v1::RouterInterface { subnet: it.name.clone(), port: None })
                .collect(),
            settings: v1::RouterSettings { external_network: None, ..router.settings.clone() },
            ..Default::default()
        };
        self.client.change_resource::<v1::Router>(&made.id, None, &change).await?;
        self.finish(source.into(), &made.id).await
    }
}
