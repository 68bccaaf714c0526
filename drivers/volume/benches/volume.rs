//! Benchmarks writes to a volume with two replicas against a plain file and QEMU's `quorum`, with `fio`.
//!
//! ```text
//!   ours     fio ─▶ head ─┬─▶ replica            the real driver, on two nodes at 127.0.0.1 and 127.0.0.2
//!                         └══▶ gate ─▶ replica   TLS
//!   quorum   fio ─▶ quorum ─▶ two replicas       the same kind of replicas, both over unix sockets: no encryption cost
//!   file     fio ─▶ one file                     direct I/O
//! ```
//! Targets are filled once, then runs alternate; results are medians. *Synced* means a flush after each write. The files are
//! in `/var/tmp`.

use std::{
    error::Error,
    fs,
    net::{IpAddr, TcpListener},
    path::Path,
    process::Command,
    sync::Arc,
    time::{Duration, UNIX_EPOCH},
};

use scp_drivers::{Driver, domain_xml::EXPORT, process};
use scp_mesh::{
    Identity, IdentityDirectory,
    authority::{Authority, Subject},
};
use scp_model::{
    CityId, Epoch, Op, ResourceId, Timestamp,
    op::{EnsureHead, EnsureReplica, HeadReplica, Serves},
};
use scp_volume::{Config, Paths, Volumes, copy::export_of, gate};
use serde_json::{Value, json};

type Result<T> = std::result::Result<T, Box<dyn Error>>;

const OURS: ResourceId = ResourceId::from_u128(1);
const QUORUM: ResourceId = ResourceId::from_u128(2);
const EPOCH: Epoch = Epoch(1);
const SIZE_MIB: u64 = 256;
const TURNS: usize = 3;
/// Name, what fio is told, and how many times quorum's writes are to be reached.
const LOADS: [(&str, &str, Option<f64>); 5] = [
    ("synced_4k_depth_1", "--rw=randwrite --bs=4k --iodepth=1 --fsync=1", None),
    ("synced_4k_depth_16", "--rw=randwrite --bs=4k --iodepth=16 --fsync=1", Some(3.0)),
    ("plain_4k_depth_1", "--rw=randwrite --bs=4k --iodepth=1", None),
    ("plain_4k_depth_16", "--rw=randwrite --bs=4k --iodepth=16", None),
    ("sequence_1m", "--rw=write --bs=1m --iodepth=4", None),
];

struct NothingElse;

#[async_trait::async_trait]
impl gate::Others for NothingElse {
    async fn open(&self, _: &str) -> std::io::Result<Box<dyn gate::Stream>> {
        Err(std::io::Error::other("there are only volumes here"))
    }
}

fn main() -> Result<()> {
    // This program is head and gate, too.
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    if let Some(ended) = scp_volume::run(&arguments, |_| Box::new(NothingElse)) {
        return Ok(ended?);
    }
    let (dir, runtime) = (tempfile::tempdir_in("/var/tmp")?, tokio::runtime::Runtime::new()?);
    let measured = runtime.block_on(start(dir.path())).and_then(|sides| measure(&sides, dir.path()));
    runtime.block_on(end_all(dir.path()))?;
    measured
}

async fn end_all(dir: &Path) -> Result<()> {
    for entry in fs::read_dir(dir)? {
        let path = entry?.path();
        if path.is_dir() {
            Box::pin(end_all(&path)).await?;
        } else if path.extension().is_some_and(|extension| extension == "pid") {
            process::kill(&path).await?;
        }
    }
    Ok(())
}

fn nodes(dir: &Path) -> Result<Vec<(Config, Arc<Volumes>)>> {
    let now = Timestamp(UNIX_EPOCH.elapsed()?.as_millis().try_into()?);
    let authority = Authority::create(CityId::from_u128(1), &"bench".parse()?, now)?;
    let port = TcpListener::bind("127.0.0.1:0")?.local_addr()?.port();
    let node = |number: u8| {
        let (name, address) = (format!("n{number}"), IpAddr::from([127, 0, 0, number]));
        let dir = dir.join(&name);
        fs::create_dir(&dir)?;
        let directory = IdentityDirectory::open(dir.join("identity"))?;
        let key = directory.load_or_create_key()?;
        let subject = Subject { public_key: key.public_key(), name: name.parse()?, addresses: vec![address] };
        directory.store(&Identity::new(
            key,
            &authority.issue(&subject, now)?,
            authority.certificate_pem(),
        )?)?;
        let config = Config {
            paths: Paths { data: dir.join("volumes"), run: dir.join("run") },
            bases: dir.join("bases"),
            identity: dir.join("identity"),
            me: subject.node(),
            gate: (address, port).into(),
            program: std::env::current_exe()?,
        };
        Ok((config.clone(), Volumes::new(config)))
    };
    [1, 2].into_iter().map(node).collect()
}

/// Starts everything, and says how fio reaches ours, quorum and the file.
async fn start(dir: &Path) -> Result<[String; 3]> {
    let nodes = nodes(dir)?;
    let (home, driver) = &nodes[0];
    let serves = Some(Serves { epoch: EPOCH, node: home.me });
    for (_, driver) in &nodes {
        for volume in [OURS, QUORUM] {
            let order = EnsureReplica {
                accepted: None,
                volume,
                epoch: EPOCH,
                disk: None,
                size_mib: SIZE_MIB,
                base: None,
                file: None,
                serves,
                required: None,
                is_dormant: false,
            };
            driver.carry_out(&Op::EnsureReplica(Box::new(order))).await?;
        }
    }
    let replicas = nodes.iter().map(|(node, _)| {
        (node.me, HeadReplica { epoch: EPOCH, address: node.gate.ip(), is_in_sync: true, is_away: false })
    });
    let head = EnsureHead {
        volume: OURS,
        epoch: EPOCH,
        revision: 1,
        size_mib: SIZE_MIB,
        replicas: replicas.collect(),
        required: Default::default(),
        opened_as: None,
    };
    driver.carry_out(&Op::EnsureHead(Box::new(head))).await?;

    let sockets = [home.paths.guest_socket(OURS), dir.join("quorum.sock")];
    let children = nodes.iter().map(|(node, _)| {
        let server = json!({ "type": "unix", "path": node.paths.copy_socket(QUORUM) });
        json!({ "driver": "nbd", "server": server, "export": export_of(EPOCH) })
    });
    let children: Vec<Value> = children.collect();
    let tree = json!({ "driver": "quorum", "node-name": "all", "children": children, "vote-threshold": 2 });
    let mut quorum = Command::new("qemu-storage-daemon");
    quorum.args(["--blockdev", &tree.to_string()]);
    quorum.args(["--nbd-server", &format!("addr.type=unix,addr.path={}", sockets[1].display())]);
    quorum.args(["--export", &format!("type=nbd,id=all,node-name=all,name={EXPORT},writable=on")]);
    process::start(&quorum, &dir.join("quorum.pid"), &dir.join("quorum.log"))?;
    let listen = async {
        while !sockets.iter().all(|socket| socket.exists()) {
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
    };
    tokio::time::timeout(Duration::from_secs(20), listen).await.map_err(|_| "a head does not come up")?;
    let [ours, quorum] = sockets
        .map(|socket| format!("--ioengine=nbd --uri=nbd+unix:///{EXPORT}?socket={}", socket.display()));
    Ok([ours, quorum, "--ioengine=libaio --direct=1 --filename=plain".into()])
}

/// Writes a second.
fn fio(options: &str, dir: &Path) -> Result<f64> {
    let options = format!("--name=bench --size={SIZE_MIB}m --output-format=json {options}");
    let done = Command::new("fio").args(options.split(' ')).current_dir(dir).output()?;
    if !done.status.success() {
        return Err(format!("fio {options}: {}", String::from_utf8_lossy(&done.stderr)).into());
    }
    // Its NBD engine greets first.
    let begins = done.stdout.iter().position(|byte| *byte == b'{').unwrap_or_default();
    let report: Value = serde_json::from_slice(&done.stdout[begins..])?;
    Ok(report["jobs"][0]["write"]["iops"].as_f64().ok_or("fio tells no result")?)
}

fn measure(sides: &[String; 3], dir: &Path) -> Result<()> {
    for side in sides {
        fio(&format!("{side} --rw=write --bs=1m --end_fsync=1"), dir)?;
    }
    for (name, load, goal) in LOADS {
        let mut results: [Vec<f64>; 3] = Default::default();
        for _ in 0..TURNS {
            for (side, results) in sides.iter().zip(&mut results) {
                results.push(fio(&format!("{side} {load} --time_based --runtime=2"), dir)?);
            }
        }
        let [ours, quorum, file] = results.map(|mut results| {
            results.sort_by(f64::total_cmp);
            results[TURNS / 2].round()
        });
        let measure = json!({
            "name": name, "value": ours / quorum, "unit": "times quorum",
            "goal": goal, "met": goal.map(|goal| ours / quorum >= goal),
            "writes_per_s": { "ours": ours, "quorum": quorum, "file": file },
        });
        println!("{measure}");
    }
    Ok(())
}
