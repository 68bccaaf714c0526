//! Resolves a fault's target to servers when the fault starts.

use anyhow::{Context, Result};
use rand::seq::IndexedRandom;
use scp_servers::wait_until;

use super::Run;
use crate::{
    city::{CLIENTS, SOON, Testbed},
    database,
    scenario::Target,
    vms, volume,
};

impl Run {
    pub(super) fn others(&self, targets: &[String]) -> Vec<String> {
        self.city.members.keys().filter(|name| !targets.contains(name)).cloned().collect()
    }

    pub(super) fn choose(&mut self, target: &Target) -> Result<Vec<String>> {
        let members: Vec<_> = self.city.members.keys().cloned().collect();
        let led = |city: &Testbed| {
            let leader = wait_until(SOON, || city.leader());
            leader.context("nobody leads the city")
        };

        Ok(match target {
            Target::Leader => vec![led(&self.city)?],
            Target::Follower => {
                let leader = led(&self.city)?;
                let followers: Vec<_> = members.into_iter().filter(|name| *name != leader).collect();
                vec![followers.choose(&mut self.random).context("the city has one node only")?.clone()]
            }
            Target::Random => {
                vec![members.choose(&mut self.random).context("the city has no nodes")?.clone()]
            }
            Target::All | Target::Each => members,
            Target::VmNode => {
                let node = wait_until(SOON, || vms::node(&self.city));
                vec![node.context("nobody says where the VM is")?]
            }
            Target::Primary => {
                let node = wait_until(SOON, || database::primary(&self.city));
                vec![node.context("nobody says who takes the database's writes")?]
            }
            Target::Standby => {
                let primary = self.choose(&Target::Primary)?;
                vec![
                    self.others(&primary)
                        .choose(&mut self.random)
                        .context("the city has one node only")?
                        .clone(),
                ]
            }
            Target::PrimaryAndLeader => {
                let primary = wait_until(SOON, || database::primary(&self.city));
                let primary = primary.context("nobody says who takes the database's writes")?;
                let mut others = members.into_iter().filter(|name| *name != primary);
                let leader = led(&self.city)?;
                let second = others.find(|name| leader == primary || *name == leader);
                std::iter::once(primary).chain(second).collect()
            }
            Target::CopyNode => {
                vec![wait_until(SOON, || volume::copy_node(&self.city)).context("there is no other copy")?]
            }
            Target::Clients => vec![CLIENTS.into()],
            Target::Majority => {
                let leader = led(&self.city)?;
                let count = members.len() / 2 + 1;
                let others = members.into_iter().filter(|name| *name != leader);
                std::iter::once(leader.clone()).chain(others).take(count).collect()
            }
            Target::Named(name) => vec![name.clone()],
        })
    }
}
