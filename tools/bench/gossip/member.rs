//! One benchmark member: a process with only the mesh, gossip and observer of a node.
//!
//! ```text
//!   stdin:  set VALUE      changes a fact of this member        down AT, up AT    as the log would deliver it
//!   stdout: set VALUE      the fact is now published            knows N           has the facts of N members
//!           seen AT VALUE  another member's fact has arrived    lives N           gossip's slow count of live members
//!           down AT, up AT the leader's verdict
//! ```

use std::{collections::BTreeMap, fs, path::Path, sync::Arc, time::Duration};

use anyhow::{Context, Result, bail};
use data_encoding::HEXLOWER;
use scp_bench::probe_service::ProbeService;
use scp_mesh::{
    Authority, Clock, Gossip, Identity, IdentityDirectory, Members, Mesh, MeshConfig, Observer, Ports,
    SystemClock,
    authority::Subject,
    gossip::{GossipConfig, cell::Roster},
    observe::{Seat, Watchlist},
};
use scp_model::{Name, NodeId, PublicKey};
use tokio::{
    io::{AsyncBufReadExt, BufReader},
    sync::watch,
};

use crate::{
    city::{CITY, LeaderState, Seated, Verdict},
    network,
    sides::Which,
};

const PORT: u16 = 7600;
const ZONES: usize = 4;
/// The list of all members, in the run's directory.
const LIST: &str = "members";
/// Key of the fact that is changed to measure update propagation.
const FACT: &str = "mark";
/// Interval at which facts are published, as on a real node.
const FACTS_INTERVAL: Duration = Duration::from_secs(2);

fn home(dir: &Path, at: usize) -> std::path::PathBuf {
    dir.join(format!("m{at}"))
}

/// Generates keys and certificates for `count` members, and the member list.
pub fn prepare(dir: &Path, count: usize) -> Result<()> {
    let now = SystemClock.now();
    let authority = Authority::create(CITY, &Name::new("bench")?, now)?;
    let mut list = String::new();
    for at in 0..count {
        let directory = IdentityDirectory::open(home(dir, at))?;
        let key = directory.load_or_create_key()?;
        let address = network::address(Which::Ours, at);
        let (public_key, name) = (key.public_key(), Name::new(format!("m{at}"))?);
        let subject = Subject { public_key, name, addresses: vec![address.into()] };
        let certificate = authority.issue(&subject, now)?;
        directory.store(&Identity::new(key, &certificate, authority.certificate_pem())?)?;
        list += &format!("{address}:{PORT} z{} {}\n", at % ZONES, HEXLOWER.encode(&public_key.0));
    }

    fs::write(dir.join(LIST), list).context("the list of members cannot be written")
}

fn parse(line: &str) -> Result<Seated> {
    let [address, zone, key] = line.split(' ').collect::<Vec<_>>()[..] else {
        bail!("a member is an address, a zone and a key: {line}");
    };
    let key = HEXLOWER.decode(key.as_bytes())?;
    let key: [u8; 32] = key.try_into().ok().context("an ed25519 key has 32 bytes")?;
    Ok(Seated { public_key: PublicKey(key), address: address.parse()?, zone: Name::new(zone)? })
}

/// Runs member number `at` until stdin ends.
pub fn run(dir: &Path, at: usize) -> Result<()> {
    let list = fs::read_to_string(dir.join(LIST))?;
    let seated: Vec<_> = list.lines().map(parse).collect::<Result<_>>()?;
    let identity = IdentityDirectory::open(home(dir, at))?.load()?.context("the member has an identity")?;
    let runtime = tokio::runtime::Builder::new_multi_thread().enable_all().build()?;
    runtime.block_on(live(&seated, at, identity))
}

async fn live(seated: &[Seated], at: usize, identity: Identity) -> Result<()> {
    let nodes: Vec<NodeId> = seated.iter().map(Seated::node).collect();
    let numbers: BTreeMap<NodeId, usize> =
        nodes.iter().enumerate().map(|(number, node)| (*node, number)).collect();

    let keys: Members = seated.iter().map(|seated| (seated.node(), seated.public_key)).collect();
    let (_members, members) = watch::channel(Some(Arc::new(keys)));
    let probe_service = Arc::new(ProbeService::default());
    let ports = Ports { service: probe_service.clone(), clock: Arc::new(SystemClock), members };
    let mesh = Mesh::start(MeshConfig { listen: seated[at].address }, identity, ports).await?;
    for seated in seated {
        mesh.set_address(seated.node(), Some(seated.address));
    }

    let seat = |seated: &Seated| Seat { node: seated.node(), zone: seated.zone.clone(), is_up: true };
    let seats = seated.iter().map(seat).collect();
    let watchlist = watch::Sender::new(Arc::new(Watchlist { seats, leader: Some(nodes[0]) }));

    let roster = Roster {
        members: nodes.iter().map(|node| (*node, true)).collect(),
        voters: nodes.iter().take(5).copied().collect(),
    };

    let roster = watch::Sender::new(Arc::new(roster));
    let transport: Arc<dyn scp_mesh::Transport> = Arc::new(mesh);
    let observer = Observer::start(transport.clone(), watchlist.subscribe());
    probe_service.open(observer.clone());

    let config = GossipConfig { city: CITY, incarnation: SystemClock.now().0 };
    let gossip = Gossip::start(config, transport, roster.subscribe());
    let lead = async {
        if at != 0 {
            return std::future::pending().await;
        }
        let tell = |verdict| match verdict {
            Verdict::Down(node) => println!("down {}", numbers[&node]),
            Verdict::Up(node) => println!("up {}", numbers[&node]),
        };
        LeaderState::new(seated)?.lead(observer, tell).await
    };

    tokio::select! {
        ended = lead => ended,
        ended = obey(&gossip, &nodes, &roster, &watchlist) => ended,
        () = watch(&gossip, &numbers) => Ok(()),
        () = speak(&gossip) => Ok(()),
    }
}

/// Publishes the same facts as `scpd`.
async fn speak(gossip: &Gossip) {
    let mut ticks = tokio::time::interval(FACTS_INTERVAL);
    let begun = tokio::time::Instant::now();
    loop {
        ticks.tick().await;
        let load = scp_node::peers::facts::load_percent().to_string();
        let facts = [("software", scp_node::startup::server::SOFTWARE.to_owned())];
        let gauges = [
            ("uptime_s", begun.elapsed().as_secs().to_string()),
            ("memory_mib_free", "131072".into()),
            ("disk_mib_free", "4194304".into()),
            ("load_percent", load),
        ];

        let facts = facts.map(|(key, value)| gossip.set_fact(key, value));
        let gauges = gauges.map(|(key, value)| gossip.set_gauge(key, value));
        if let Some(error) = facts.into_iter().chain(gauges).find_map(Result::err) {
            eprintln!("a fact cannot be published: {error}");
        }
    }
}

async fn watch(gossip: &Gossip, numbers: &BTreeMap<NodeId, usize>) {
    let mut view = gossip.view();
    let (mut known, mut live) = (0, 0);
    let mut seen: BTreeMap<NodeId, String> = BTreeMap::new();
    loop {
        let now = view.borrow_and_update().clone();
        let told = now.values().filter(|member| !member.facts.is_empty()).count();
        if known != told {
            known = told;
            println!("knows {told}");
        }

        let alive = now.values().filter(|member| member.alive).count();
        if live != alive {
            live = alive;
            println!("lives {alive}");
        }

        for (node, member) in &*now {
            let Some(value) = member.facts.get(FACT) else { continue };
            if seen.get(node) != Some(value) {
                println!("seen {} {value}", numbers[node]);
                seen.insert(*node, value.clone());
            }
        }

        if view.changed().await.is_err() {
            return;
        }
    }
}

async fn obey(
    gossip: &Gossip,
    nodes: &[NodeId],
    roster: &watch::Sender<Arc<Roster>>,
    watchlist: &watch::Sender<Arc<Watchlist>>,
) -> Result<()> {
    let mut lines = BufReader::new(tokio::io::stdin()).lines();
    while let Some(line) = lines.next_line().await? {
        let (word, rest) = line.split_once(' ').context("an order is a word and a value")?;
        let is_up = match word {
            "set" => {
                gossip.set_fact(FACT, rest)?;
                println!("set {rest}");
                continue;
            }
            "up" => true,
            "down" => false,
            _ => bail!("no order: {line}"),
        };

        let node = nodes.get(rest.parse::<usize>()?).context("a member has this number")?;
        roster.send_modify(|roster| {
            Arc::make_mut(roster).members.insert(*node, is_up);
        });
        watchlist.send_modify(|watchlist| Arc::make_mut(watchlist).mark(*node, is_up));
    }

    Ok(())
}
