//! The part of the demo about applications: an unchanged PHP shop with MySQL and uploads.
//!
//! ```text
//! app push ─ customers order and upload ─ a second release ─ a broken one ─ rollback
//!     router address, share, primary and an instance on one server ─ kill -9 ─ nothing acknowledged is lost
//! ```
//! All figures are what customers outside the city saw.

mod customers;
pub mod third_party;
pub mod wordpress;

use std::{fs, process::Command, time::Instant};

use anyhow::{Context, Result, bail, ensure};
use scp_servers::{City, SOON, now, pause};
use serde_json::Value;

use self::customers::Customers;
use super::{
    SERVERS,
    common::{create_public_network, other_than, server_of},
    timeline::{Timeline, seconds},
};
use crate::cargo;

pub use self::customers::Browser;

const CLIENT: &str = "10.77.0.201";
/// Number of orders before the server is killed, and again after. Both phases are needed to reach the demo's goal of 500 orders.
const ORDERS_EACH_SIDE: usize = 280;
/// Minimum interval between polls with `scpctl`.
const ASK_EVERY: std::time::Duration = std::time::Duration::from_millis(200);
const ROUTER_FOLLOWS_WITHIN: std::time::Duration = std::time::Duration::from_secs(5);

/// A deployed shop, with its customers.
pub struct Shop {
    pub browser: Browser,
    customers: Customers,
    /// Orders that were acknowledged before a server was killed.
    orders_before: usize,
}

pub fn alone(city: &mut City, timeline: &mut Timeline) -> Result<()> {
    super::found(city, timeline)?;
    let mut shop = Shop::open_with(city, timeline, &["--instances", "2", "--disposable"])?;
    shop.deploy(city, timeline)?;

    let server = shop.gather(city, timeline, |_| Ok(()))?;
    shop.prepare_for_loss()?;

    let killed_at = timeline.reached(format!("kill -9 for everything on {server}"));
    city.power_off(server)?;
    shop.close(city, timeline, server, killed_at)?;
    city.start(server)?;

    let is_back = || (city.ask(server, &["status"]).ok()?["nodes_up"] == 3).then_some(());
    until(is_back).with_context(|| format!("{server} does not come back"))?;
    timeline.reached(format!("{server} is back in the city"));
    Ok(())
}

fn until<T>(mut found: impl FnMut() -> Option<T>) -> Option<T> {
    scp_servers::retry(SOON, ASK_EVERY, || found().ok_or(())).ok()
}

fn text(value: &Value) -> String {
    value.as_str().unwrap_or_default().to_owned()
}

/// Returns the servers that run a healthy instance of the live release, or `None` while instances are missing.
pub(super) fn servers_of(city: &City, asked: &str, name: &str) -> Option<Vec<String>> {
    let app = city.ask(asked, &["app", "show", name]).ok().filter(|app| app["phase"] == "running")?;
    let healthy = app["instances"].as_array()?.iter().filter(|instance| instance["phase"] == "healthy");
    Some(healthy.map(|instance| text(&instance["node"]["name"])).collect())
}

/// Collects diagnostics about the router's IP address from the city, its servers and the client. They are
/// returned as text for the error, because CI keeps only the end of a log.
fn diagnosis(city: &City, witness: &str, browser: &Browser) -> String {
    let shown = |command: Result<Command>| {
        command.and_then(|mut it| scp_servers::output(&mut it)).unwrap_or_else(|error| format!("{error:#}"))
    };
    let on = |server: &str, line: &str| shown(city.command(server, &["sh", "-c", line]));
    let mut neighbours = browser.client.command("ip");
    neighbours.args(["neighbour", "show", &browser.address]);

    let overview = "cat /proc/loadavg; scpctl status | head -n 12; scpctl events | tail -n 25";
    let own = format!(
        "ip -brief link show eth0; ip route show table local {}; ss -Hltn sport 443",
        browser.address
    );

    let server = |name: &str| {
        let log = city.servers.run.dir.join(name).join("scpd.log");
        format!(
            "{name}: {}",
            on(name, &format!("{own}; grep -E 'WARN|ERROR' {} | tail -n 6 | cut -c -250", log.display()))
        )
    };

    [on(witness, overview), shown(Ok(neighbours))]
        .into_iter()
        .chain(SERVERS.map(server))
        .collect::<Vec<_>>()
        .join("\n")
}

/// Puts a version of the shop into the servers' directory, as a ZIP with a top folder.
pub fn pack(city: &City, name: &str, change: impl Fn(String) -> String) -> Result<()> {
    let (from, dir) = (cargo::root().join("examples"), city.share().join(name));
    scp_servers::run(Command::new("cp").arg("-r").arg(from.join("shop")).arg(&dir))?;
    fs::write(dir.join("index.php"), change(fs::read_to_string(dir.join("index.php"))?))?;
    fs::copy(from.join("shop.sql"), city.share().join("shop.sql"))?;

    scp_servers::run(Command::new("zip").current_dir(city.share()).args([
        "-qrm",
        &format!("{name}.zip"),
        name,
    ]))
}

impl Shop {
    /// Pushes the shop as the README does, with a new database.
    pub fn open(city: &City, timeline: &mut Timeline) -> Result<Self> {
        Self::open_with(city, timeline, &[])
    }

    pub fn open_with(city: &City, timeline: &mut Timeline, flags: &[&str]) -> Result<Self> {
        create_public_network(city)?;
        pack(city, "shop", |page| page)?;
        pack(city, "shop-2", |page| page.replace("VERSION = 1", "VERSION = 2"))?;

        let words =
            ["app", "push", "shop.zip", "--name", "shop", "--db", "mysql", "--import", "shop.sql", "--wait"];
        let words = [&words, flags].concat();
        let begun = timeline.reached(format!("scpctl {}", words.join(" ")));
        let app = city.ask("n1", &words)?;
        city.write("ca.pem", city.scpctl("n1", &["app", "ca"])?)?;

        let client = city.servers.outsider("customer", CLIENT)?;
        let (host, address) = (text(&app["routes"][0]), text(&app["router_addresses"][0]));
        let browser = Browser { client, host, address, dir: city.share() };
        let page = browser.get("/").context("the shop does not answer after its push")?;
        ensure!(page.contains("Pastéis de Águeda"), "the shop lacks the products of its dump: {page}");

        let at = timeline
            .reached(format!("the shop answers at {}, from its imported database", text(&app["url"])));
        timeline.measure("app_push_s", seconds(at - begun));
        Ok(Self { customers: Customers::start(browser.clone()), browser, orders_before: 0 })
    }

    /// Lifts the limit on the number of orders, for a long scenario.
    pub fn keep_ordering(&self) {
        self.customers.keep_ordering();
    }

    /// The errors of the customers' requests so far.
    pub fn failures(&self) -> Vec<String> {
        self.customers.ledger().failures
    }

    /// Waits until the shop shows this version. The router's node may apply a release after the node that answered `scpctl`.
    fn shows(&self, version: u32) -> Result<()> {
        let (expected, begun) = (format!("Version {version},"), now());
        loop {
            let page = self.browser.get("/")?;
            if page.contains(&expected) {
                return Ok(());
            }
            ensure!(begun.elapsed() < ROUTER_FOLLOWS_WITHIN, "the shop is not at version {version}: {page}");
            pause(ASK_EVERY);
        }
    }

    /// Deploys a second release and a broken one, and rolls back, while customers keep ordering.
    fn deploy(&self, city: &City, timeline: &mut Timeline) -> Result<()> {
        let deployed = self.push_releases(city, timeline);
        let failures = self.failures();
        timeline.measure("app_deploy_failed_requests", failures.len());
        let first = failures.first().map_or_else(String::new, |why| format!(", the first with: {why}"));
        timeline.reached(format!("{} requests failed during those deployments{first}", failures.len()));
        deployed
    }

    fn push_releases(&self, city: &City, timeline: &mut Timeline) -> Result<()> {
        city.scpctl("n2", &["app", "push", "shop-2.zip", "--name", "shop", "--wait"])?;
        self.shows(2)?;
        timeline.reached("the second release serves");
        pack(city, "shop-3", |page| page.replace("const VERSION = 1;", "const VERSION = ;"))?;

        let Err(refusal) = city.scpctl("n3", &["app", "push", "shop-3.zip", "--name", "shop", "--wait"])
        else {
            pause(std::time::Duration::from_secs(2));
            bail!("a release with a syntax error was deployed");
        };

        ensure!(refusal.to_string().contains("syntax error"), "the push does not show the cause: {refusal}");
        self.shows(2)?;

        let begun = timeline
            .reached("a broken release is refused with PHP's own message; the second one keeps serving");
        city.scpctl("n1", &["app", "rollback", "shop"])?;
        self.shows(1)?;

        let at = timeline.reached("scpctl app rollback: the first release serves");
        timeline.measure("app_rollback_s", seconds(at - begun));
        Ok(())
    }

    /// Briefly drains all servers except that of the database's primary, and returns that server. It then
    /// also has the router's address, the share, an instance, and whatever `meanwhile` creates.
    pub fn gather(
        &self,
        city: &City,
        timeline: &mut Timeline,
        meanwhile: impl FnOnce(&mut Timeline) -> Result<()>,
    ) -> Result<&'static str> {
        let server = server_of(&city.ask("n1", &["db", "show", "shop"])?["primary"])?;
        let others: Vec<&str> = SERVERS.into_iter().filter(|other| *other != server).collect();
        others
            .iter()
            .try_for_each(|other| city.scpctl(server, &["node", "drain", other, "--yes"]).map(drop))?;

        let is_there =
            |words: &[&str], field: &str| city.ask(server, words).is_ok_and(|it| it[field]["name"] == server);
        let has_all = || {
            is_there(&["app", "settings"], "address_on")
                && is_there(&["share", "show", "shop-files"], "written_on")
                && is_there(&["db", "show", "shop"], "primary")
                && servers_of(city, server, "shop").is_some_and(|on| on.iter().any(|it| it == server))
        };

        until(|| has_all().then_some(()))
            .with_context(|| format!("the shop's parts do not move to {server}"))?;
        meanwhile(timeline)?;
        others.iter().try_for_each(|other| city.scpctl(server, &["node", "uncordon", other]).map(drop))?;

        let is_spread = || servers_of(city, server, "shop").is_some_and(|on| on.len() == 1 || on[0] != on[1]);
        let survives =
            || city.ask(server, &["status"]).is_ok_and(|status| status["survives"].as_u64() >= Some(1));
        until(|| (is_spread() && survives()).then_some(()))
            .context("the city does not become redundant again")?;
        ensure!(has_all(), "the shop's parts have not stayed on {server}");

        timeline.reached(format!(
            "{server} has the router's address, the share, the database's primary and an instance"
        ));
        Ok(server)
    }

    /// Waits for an order and an upload after that moment, and checks that no acknowledged one is lost.
    pub fn works_after(&self, moment: Instant) -> Result<()> {
        let is_later = |all: &[(Instant, u64)]| all.last().is_some_and(|(at, _)| *at > moment);
        let ledger = until(|| {
            Some(self.customers.ledger()).filter(|it| is_later(&it.orders) && is_later(&it.uploads))
        });
        let ledger = ledger.context("the shop does not return")?;
        let lost = (ledger.lost_orders(&self.browser)?, ledger.lost_uploads(&self.browser)?);
        ensure!(lost == (0, 0), "orders and uploads were lost: {lost:?}");

        Ok(())
    }

    pub fn prepare_for_loss(&mut self) -> Result<()> {
        until(|| (self.customers.orders() >= ORDERS_EACH_SIDE).then_some(()))
            .context("the shop takes no orders")?;
        self.customers.expect_outage();
        self.orders_before = self.customers.orders();
        Ok(())
    }

    /// Waits for the shop to recover from the loss of a server, and checks that it has every acknowledged order and upload.
    pub fn close(self, city: &City, timeline: &mut Timeline, lost: &str, killed_at: Instant) -> Result<()> {
        let witness = other_than(lost);
        let has_recovered = || {
            let ledger = self.customers.ledger();
            let has_uploads = ledger.uploads.iter().filter(|(at, _)| *at > killed_at).count() > 10;
            (has_uploads && ledger.orders.len() >= self.orders_before + ORDERS_EACH_SIDE).then_some(())
        };

        let (recovered, end) = (until(has_recovered), now());
        let ledger = self.customers.end();
        let outage = ledger.longest_gap(killed_at, end);
        timeline.measure("app_outage_s", seconds(outage));
        timeline.measure("app_acked_orders", ledger.orders.len());
        recovered.with_context(|| {
            let since = |all: &[(Instant, u64)]| all.iter().filter(|(at, _)| *at > killed_at).count();
            let (orders, uploads, last) = (since(&ledger.orders), since(&ledger.uploads), ledger.failures.last());
            let seen = diagnosis(city, witness, &self.browser);
            format!("the shop does not recover from the loss of {lost}: {orders} orders and {uploads} uploads since; {last:?}\n{seen}")
        })?;
        timeline.reached_at(killed_at + outage, "the shop takes orders and uploads again");

        let on = until(|| servers_of(city, witness, "shop")).context("the lost instance is not replaced")?;
        timeline.reached(format!("the shop runs on {}", on.join(" and ")));
        timeline.measure("app_lost_orders", ledger.lost_orders(&self.browser)?);
        timeline.measure("app_lost_uploads", ledger.lost_uploads(&self.browser)?);

        let (orders, uploads) = (ledger.orders.len(), ledger.uploads.len());
        timeline
            .reached(format!("the shop is compared with {orders} acknowledged orders and {uploads} uploads"));
        Ok(())
    }
}
