//! A second city, of one server, installs an example that the first has published.

use std::{fs, path::Path};

use anyhow::{Context, Result, ensure};
use scp_servers::{City, SOON, pause, wait_until};

use super::site::Site;
use crate::demo::app::Browser;

/// The fourth server, which does not join the first city.
const SERVER: &str = "n4";
const HOME: &str = "agueda";
const TREATY: &str = "treaty-with-valladolid";

/// Installs the market example in the second city with its own database dump, and runs the same checks as in the first city.
pub fn install_market(city: &City, original: &Site, screenshots: &Path) -> Result<()> {
    let steps = [
        (SERVER, "init --city valladolid --country ES".to_owned()),
        ("n1", "federate invite valladolid --allow status,apps --data personal --until 2099-12-31 --controller Águeda".to_owned()),
        (SERVER, format!("federate accept {TREATY}.txt --controller Valladolid --yes")),
        ("n1", format!("federate accept {TREATY}.signed.txt --yes")),
        ("n1", "app publish market --yes".to_owned()),
        (SERVER, "db create market --engine mysql --members 1 --memory 512MiB --storage 2GiB --wait".to_owned()),
    ];
    let scpctl = |server: &str, line: &str| city.scpctl(server, &line.split(' ').collect::<Vec<_>>());
    steps.iter().try_for_each(|(server, line)| scpctl(server, line).map(drop))?;
    let is_linked = || {
        pause(std::time::Duration::from_secs(1));
        scpctl(SERVER, &format!("--city {HOME} status")).ok()
    };
    wait_until(SOON, is_linked).context("the cities do not reach each other")?;
    scpctl(
        SERVER,
        &format!(
            "app install {HOME}:market --db market --import market/data/market.sql --db-setting sql_mode= --wait"
        ),
    )?;
    let installed = city.ask(SERVER, &["app", "show", "market"])?;
    ensure!(installed["origin"]["city"] == HOME, "its origin is {}", installed["origin"]);

    // The host name is the same in both cities; the address and the CA differ.
    let (dir, screenshots) = (city.share().join("valladolid"), screenshots.join("valladolid"));
    [&dir, &screenshots].into_iter().try_for_each(fs::create_dir_all)?;
    fs::write(dir.join("ca.pem"), scpctl(SERVER, "app ca")?)?;
    let address = installed["router_addresses"][0].as_str().context("the router has no address")?.to_owned();
    Site { pilot: original.pilot, browser: Browser { address, dir, ..original.browser.clone() } }
        .check(&screenshots)
}
