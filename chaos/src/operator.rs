//! Manual recovery by an operator: after all servers got new addresses, or after a majority is lost.

use std::{fs, path::Path, time::Duration};

use anyhow::{Context, Result};
use rustix::process::Signal;
use scp_client::local::LocalLocate;
use scp_servers::{pause, wait_until};

use crate::city::{DATA_DIR, MESH_PORT, SOON, Testbed};

/// Another address of the same network, which no other server has.
fn elsewhere(address: &str) -> Option<String> {
    let (network, number) = address.rsplit_once('.')?;
    let number: u8 = number.parse().ok()?;
    Some(format!("{network}.{}", if number >= 110 { number - 100 } else { number + 100 }))
}

/// Restarts all servers with new addresses, then gives the others the first server's address.
pub fn renumber(city: &mut Testbed, servers: &[String]) -> Result<()> {
    for name in servers {
        city.signal(name, Signal::TERM)?;
    }

    for name in servers {
        city.wait_for_end(name)?;
        let server = city.servers.get(name)?;
        let address = elsewhere(&server.address).context("an address of a server is one of IPv4")?;
        server.set_address(&address)?;
    }

    for name in servers {
        city.spawn_scpd(name)?;
    }

    let (first, others) = servers.split_first().context("nobody has an address")?;
    city.wait_for_scpd(first)?;
    let address = format!("{}:{MESH_PORT}", city.server(first)?.address);
    for name in others {
        city.wait_for_scpd(name)?;
        let order = LocalLocate { node: first.clone(), address: address.clone() };
        city.ask(name, |client| async move { client.local_locate(&order).await })?;
    }

    Ok(())
}

/// Pause between the destruction of two servers, so that the survivors receive every acknowledged change.
const BETWEEN_LOSSES: Duration = Duration::from_secs(2);

/// Destroys servers and their disks, one after the other, until the quorum is lost. One survivor continues
/// alone, and new servers replace the lost ones.
pub fn lose(city: &mut Testbed, servers: &[String]) -> Result<()> {
    let mut lost = Vec::new();
    for name in servers {
        city.signal(name, Signal::KILL)?;
        city.wait_for_end(name)?;
        empty(&city.server(name)?.path(DATA_DIR)?)?;
        let id = city.members.remove(name).with_context(|| format!("{name} is not in the city"))?;
        lost.push((name.clone(), id));
        pause(BETWEEN_LOSSES);
    }

    let left = city.members.keys().next().context("nobody is left")?.clone();
    city.ask(&left, |client| async move { client.local_recover().await })?;

    for (name, id) in &lost {
        city.remove_lost(&left, id).with_context(|| format!("{name} cannot be removed"))?;
    }

    for (name, _) in &lost {
        city.spawn_scpd(name)?;
        city.wait_for_scpd(name)?;
        city.join(name)?;
    }

    Ok(())
}

/// Empties a data directory, as on a new server.
pub fn empty(dir: &Path) -> Result<()> {
    for entry in fs::read_dir(dir).context("the data directory cannot be listed")?.flatten() {
        let path = entry.path();
        let removed = if path.is_dir() { fs::remove_dir_all(&path) } else { fs::remove_file(&path) };
        removed.with_context(|| format!("{} cannot be removed", path.display()))?;
    }
    Ok(())
}

impl Testbed {
    /// Removes a node that is lost, as soon as the city knows that it is down.
    pub fn remove_lost(&self, by: &str, id: &str) -> Result<()> {
        let mut last = None;
        let removed = wait_until(SOON, || {
            let answer = self.ask(by, |client| async move { client.remove_node(id, true).await });
            answer.map_err(|error| last = Some(error)).ok()
        });
        removed.map(drop).ok_or_else(|| last.unwrap_or_else(|| anyhow::anyhow!("no answer")))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_server_gets_an_address_of_its_own_and_the_old_one_back() {
        assert_eq!(elsewhere("10.77.0.11").as_deref(), Some("10.77.0.111"));
        assert_eq!(elsewhere("10.77.0.111").as_deref(), Some("10.77.0.11"));
    }
}
