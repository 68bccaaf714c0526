//! Benchmarks writes to an encrypted volume with two replicas against Ceph RBD and a plain file, with `fio`.
//!
//! ```text
//!   ours    fio ─▶ head with replica ══TLS═▶ gate ─▶ replica       the real driver on two nodes; encrypted
//!   qcow2   the same, with the replicas of release 0.2: no checksums, not encrypted
//!   ceph    fio ─▶ OSD ─▶ OSD                   BlueStore on files; no encryption, and every write is durable
//!   file    fio ─▶ one file                     direct I/O
//! ```
//! Targets are filled once, then runs alternate; results are medians. *Synced* means a flush after each write. CPU time is that
//! of the target's processes and, separately, of `fio` with its start. The kernel's own threads are not counted. Rates need an idle machine.
//!
//! Everything runs in a network and a process tree of its own, which needs root. The files are in `/var/tmp`. `SCP_BENCH_SCPD`
//! names a program for the volumes' processes, and `SCP_BENCH_LOADS` a part of the names of the loads to run.

#[path = "../tests/store/pair.rs"]
mod pair;

use std::{
    collections::{BTreeMap, BTreeSet},
    env,
    error::Error,
    fs,
    path::{Path, PathBuf},
    process::Command,
    time::Duration,
};

use scp_model::{
    Epoch, Op, ProjectId, ResourceId,
    encryption::keys::KeyName,
    op::{EnsureHead, EnsureReplica, HeadReplica, Serves, StorageOrder},
    volume::ReplicaFormat,
};
use scp_vm::{Driver, domain_xml::EXPORT, process};
use scp_volume::{gate, snapshots::SnapshotTag};
use serde_json::{Value, json};
use tokio::{runtime::Runtime, time::Instant};

use self::pair::{Home, Node};

type Result<T> = std::result::Result<T, Box<dyn Error>>;

#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

/// Environment variable that is set inside the benchmark's namespaces.
const INSIDE: &str = "SCP_BENCH_INSIDE";
const OURS: ResourceId = ResourceId::from_u128(1);
const QCOW2: ResourceId = ResourceId::from_u128(2);
const EPOCH: Epoch = Epoch(1);
const SIZE_MIB: u64 = 256;
const TURNS: usize = 3;
const RUN_S: u64 = 2;
const SIDES: [&str; 4] = ["ours", "qcow2", "ceph", "file"];
/// The workloads: name, `fio`'s options, the baseline to compare with, and the goal for the ratio of our rate to the baseline's.
const LOADS: [(&str, &str, &str, Option<f64>); 5] = [
    ("synced_4k_depth_1", "--rw=randwrite --bs=4k --iodepth=1 --fsync=1", "ceph", None),
    ("synced_4k_depth_16", "--rw=randwrite --bs=4k --iodepth=16 --fsync=1", "ceph", Some(10.0)),
    ("plain_4k_depth_1", "--rw=randwrite --bs=4k --iodepth=1", "file", None),
    ("plain_4k_depth_16", "--rw=randwrite --bs=4k --iodepth=16", "file", Some(0.25)),
    ("sequence_1m", "--rw=write --bs=1m --iodepth=4", "qcow2", Some(1.5)),
];
/// Idle time after which a replica has cleaned its regions and dropped their checksums from memory.
const IDLE_AFTER: Duration = Duration::from_secs(25);
const IDLE_MIB_MAX: f64 = 32.0;

/// A cluster of one monitor and two OSDs in the current directory. It creates the image `v`, of `$1` MiB.
const CEPH: &str = r#"
id=$(cat /proc/sys/kernel/random/uuid)
cat > ceph.conf <<END
[global]
fsid = $id
mon_host = v2:127.0.0.1:3300
public_addr = 127.0.0.1
cluster_addr = 127.0.0.1
ms_bind_msgr1 = false
auth_cluster_required = none
auth_service_required = none
auth_client_required = none
mon_data = $PWD/mon
osd_data = $PWD/osd\$id
run_dir = $PWD
crash_dir = $PWD
log_file = $PWD/\$name.log
mon_cluster_log_to_file = false
mon_data_avail_crit = 1
osd_pool_default_size = 2
osd_pool_default_pg_autoscale_mode = off
osd_crush_chooseleaf_type = 0
bluestore_block_size = 4294967296
bluestore_debug_enforce_settings = ssd
rbd_cache = false
END
export CEPH_CONF=$PWD/ceph.conf
start() { name=$1; shift; "$@" > "$name.out" 2>&1 & echo "$! $(cut -d' ' -f22 /proc/$!/stat)" > "$name.pid"; }
monmaptool --create --fsid "$id" --addv a "[v2:127.0.0.1:3300]" map
ceph-mon --mkfs -i a --monmap map
start mon ceph-mon -f -i a --public-addr v2:127.0.0.1:3300
for _ in 0 1; do
    osd=$(cat /proc/sys/kernel/random/uuid) && number=$(timeout 60 ceph osd new "$osd") && mkdir "osd$number"
    ceph-osd -i "$number" --mkfs --osd-uuid "$osd"
    start "osd$number" ceph-osd -f -i "$number"
done
timeout 60 ceph osd pool create rbd 16
timeout 120 rbd create v --size "$1" --image-feature layering
"#;

struct NothingElse;

#[async_trait::async_trait]
impl gate::Others for NothingElse {
    async fn open(&self, _: &str) -> std::io::Result<Box<dyn gate::Stream>> {
        Err(std::io::Error::other("there are only volumes here"))
    }
}

fn main() -> Result<()> {
    // The driver also starts this executable as the head, the gateway and the replica processes.
    let arguments: Vec<String> = env::args().skip(1).collect();
    if let Some(ended) = scp_volume::run(&arguments, |_| Box::new(NothingElse)) {
        return Ok(ended?);
    }
    if env::var_os(INSIDE).is_none() {
        return enter();
    }

    let (home, runtime) = (Home(tempfile::tempdir_in("/var/tmp")?), Runtime::new()?);
    let dir = home.0.path();
    let program = env::var_os("SCP_BENCH_SCPD").map_or_else(env::current_exe, |scpd| Ok(scpd.into()))?;
    let nodes = runtime.block_on(async { pair::nodes(dir, &program) })?;
    let sides = [
        runtime.block_on(start_volume(&nodes, OURS, ReplicaFormat::Encrypted))?,
        runtime.block_on(start_volume(&nodes, QCOW2, ReplicaFormat::Qcow2))?,
        start_ceph(dir)?,
        Side { options: "--ioengine=libaio --direct=1 --filename=plain".into(), pid_files: Vec::new() },
    ];

    measure(&sides, dir)?;
    runtime.block_on(async { tokio::time::sleep(IDLE_AFTER).await });
    measure_memory(&nodes)?;
    measure_snapshots(&runtime, &nodes, &sides[0], dir)
}

/// Runs this program again in namespaces, which end with it.
fn enter() -> Result<()> {
    let mut unshare = Command::new("unshare");
    unshare.args(["--net", "--pid", "--fork", "--kill-child", "--mount-proc"]);
    unshare.args(["sh", "-ec", r#"ip link set lo up; "$0""#]).arg(env::current_exe()?);

    // Use the same allocator setting as `scpd`.
    unshare.envs([("MIMALLOC_PURGE_DELAY", "10000"), ("MIMALLOC_ARENA_PURGE_MULT", "1")]);
    let status = unshare.env(INSIDE, "1").status()?;
    if status.success() {
        Ok(())
    } else {
        Err(format!("the benchmark failed ({status}); it needs root").into())
    }
}

/// A benchmark target that `fio` writes to: our volume, or a baseline.
struct Side {
    options: String,
    pid_files: Vec<PathBuf>,
}

impl Side {
    /// The target's running processes. A head and its local replica share one.
    fn processes(&self) -> Result<BTreeSet<PathBuf>> {
        let dir = |file: &PathBuf| {
            let pid =
                process::find(file).ok_or_else(|| format!("the process of {} has ended", file.display()))?;
            Ok(format!("/proc/{}", pid.as_raw_nonzero()).into())
        };
        self.pid_files.iter().map(dir).collect()
    }

    /// The CPU time of the target's processes, and that of every `fio` that has ended.
    fn cpu_us(&self) -> Result<[f64; 2]> {
        // In proc(5), fields 14 and 15 are a process's own times, and 16 and 17 those of its children. A tick has 10 ms.
        let us = |process: &Path, field: usize| -> Result<f64> {
            let stat = fs::read_to_string(process.join("stat"))?;
            let fields = stat.rsplit(") ").next().unwrap_or_default().split(' ').skip(field - 3);
            fields.take(2).map(|ticks| Ok(ticks.parse::<f64>()? * 10_000.0)).sum()
        };
        let own = self.processes()?.iter().map(|process| us(process, 14)).sum::<Result<f64>>()?;
        Ok([own, us("/proc/self".as_ref(), 16)?])
    }
}

async fn start_volume(nodes: &[Node; 2], volume: ResourceId, format: ReplicaFormat) -> Result<Side> {
    let home = &nodes[0];
    for node in nodes {
        let order = EnsureReplica {
            accepted: None,
            volume,
            epoch: EPOCH,
            disk: None,
            size_mib: SIZE_MIB,
            base: None,
            file: None,
            serves: Some(Serves { epoch: EPOCH, node: home.config.me }),
            required: None,
            is_dormant: false,
            key: Some(KeyName { project: ProjectId::from_u128(1), resource: volume }),
            storage: StorageOrder { format, ..StorageOrder::default() },
        };
        node.driver.carry_out(&Op::EnsureReplica(Box::new(order))).await?;
    }

    let replicas = nodes.iter().map(|Node { config, .. }| {
        (config.me, HeadReplica { epoch: EPOCH, address: config.gate.ip(), is_in_sync: true, is_away: false })
    });

    let head = EnsureHead {
        volume,
        epoch: EPOCH,
        revision: 1,
        size_mib: SIZE_MIB,
        replicas: replicas.collect(),
        required: Default::default(),
        opened_as: None,
        damaged: Default::default(),
        limits: Default::default(),
    };
    home.driver.carry_out(&Op::EnsureHead(Box::new(head))).await?;

    let socket = home.config.paths.guest_socket(volume);
    let listens = async {
        while !socket.exists() {
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
    };
    tokio::time::timeout(Duration::from_secs(20), listens).await.map_err(|_| "a head does not come up")?;

    let options = format!("--ioengine=nbd --uri=nbd+unix:///{EXPORT}?socket={}", socket.display());
    let gates = nodes.iter().map(|node| node.config.paths.run.join("gate.pid"));
    Ok(Side { options, pid_files: own_pid_files(nodes, volume).into_iter().chain(gates).collect() })
}

/// The pid files of the head and both replicas.
fn own_pid_files(nodes: &[Node; 2], volume: ResourceId) -> Vec<PathBuf> {
    let replicas = nodes.iter().map(|node| node.config.paths.copy_pid(volume));
    replicas.chain([nodes[0].config.paths.head_pid(volume)]).collect()
}

fn start_ceph(dir: &Path) -> Result<Side> {
    let mut shell = Command::new("sh");
    let done = shell.args(["-ec", CEPH, "sh", &SIZE_MIB.to_string()]).current_dir(dir).output()?;
    if !done.status.success() {
        return Err(format!("Ceph does not start: {}", String::from_utf8_lossy(&done.stderr)).into());
    }
    let pid_files = ["mon.pid", "osd0.pid", "osd1.pid"].map(|name| dir.join(name)).into();
    Ok(Side { options: "--ioengine=rbd --pool=rbd --rbdname=v".into(), pid_files })
}

/// Returns the writes per second, and the target's and `fio`'s CPU time per write.
fn fio(side: &Side, load: &str, dir: &Path) -> Result<[f64; 3]> {
    let before = side.cpu_us()?;
    let (rate, writes) = run_fio(side, load, dir)?;
    let after = side.cpu_us()?;
    Ok([rate, (after[0] - before[0]) / writes, (after[1] - before[1]) / writes])
}

/// Returns the writes per second, and the total number of writes.
fn run_fio(side: &Side, load: &str, dir: &Path) -> Result<(f64, f64)> {
    let options =
        format!("--name=bench --thread --size={SIZE_MIB}m --output-format=json {} {load}", side.options);
    let mut fio = Command::new("fio");
    let done =
        fio.args(options.split(' ')).env("CEPH_CONF", dir.join("ceph.conf")).current_dir(dir).output()?;
    if !done.status.success() {
        return Err(format!("fio {options}: {}", String::from_utf8_lossy(&done.stderr)).into());
    }

    // Skip the message that `fio`'s NBD engine prints before the JSON.
    let begins = done.stdout.iter().position(|byte| *byte == b'{').unwrap_or_default();
    let report: Value = serde_json::from_slice(&done.stdout[begins..])?;
    let number = |name: &str| report["jobs"][0]["write"][name].as_f64().ok_or("fio reports no result");
    Ok((number("iops")?, number("total_ios")?))
}

fn measure(sides: &[Side; 4], dir: &Path) -> Result<()> {
    for side in sides {
        run_fio(side, "--rw=write --bs=1m --end_fsync=1", dir)?;
    }

    let wanted = env::var("SCP_BENCH_LOADS").unwrap_or_default();
    for (name, load, peer, goal) in LOADS.into_iter().filter(|load| load.0.contains(&wanted)) {
        let mut results: [Vec<[f64; 3]>; 4] = Default::default();
        for _ in 0..TURNS {
            for (side, results) in sides.iter().zip(&mut results) {
                results.push(fio(side, &format!("{load} --time_based --runtime={RUN_S}"), dir)?);
            }
        }

        let [rates, cpu, fio_cpu] = [0, 1, 2].map(|column| {
            let median = |results: &Vec<[f64; 3]>| {
                let mut values: Vec<f64> = results.iter().map(|result| result[column]).collect();
                values.sort_by(f64::total_cmp);
                values[TURNS / 2].round()
            };
            SIDES.into_iter().zip(results.iter().map(median)).collect::<BTreeMap<_, _>>()
        });

        let value = rates["ours"] / rates[peer];
        let measure = json!({
            "name": name, "value": value, "unit": format!("times {peer}"), "goal": goal, "met": goal.map(|goal| value >= goal),
            "writes_per_s": rates, "cpu_us_per_write": cpu, "fio_cpu_us_per_write": fio_cpu,
        });
        println!("{measure}");
    }

    Ok(())
}

/// Measures each load once: without a snapshot, directly after one, and when all chunks have been saved.
fn measure_snapshots(runtime: &Runtime, nodes: &[Node; 2], ours: &Side, dir: &Path) -> Result<()> {
    let wanted = env::var("SCP_BENCH_LOADS").unwrap_or_default();
    let peers: Vec<_> = nodes.iter().map(|node| (node.config.me, node.config.gate.ip())).collect();
    for (id, (name, load, ..)) in (1..).zip(LOADS).filter(|(_, load)| load.0.contains(&wanted)) {
        // Make at most one pass over the volume per run, so that a sequential load writes no chunk twice.
        let rate = || run_fio(ours, &format!("{load} --runtime={RUN_S}"), dir).map(|result| result.0.round());
        let (without, started) = (rate()?, Instant::now());
        runtime.block_on(
            nodes[0].driver.take_snapshot(SnapshotTag { id, index: 0 }, &[(OURS, peers.clone())]),
        )?;

        let (take_s, first) = (started.elapsed().as_secs_f64(), rate()?);
        run_fio(ours, "--rw=write --bs=1m --iodepth=4 --end_fsync=1", dir)?;
        let saved = rate()?;
        let measure = json!({
            "name": format!("{name}_under_snapshot"), "value": first / without, "unit": "times without", "goal": null, "met": null,
            "writes_per_s": { "without": without, "new_snapshot": first, "all_saved": saved }, "take_s": take_s,
        });

        println!("{measure}");
        nodes.iter().try_for_each(|node| runtime.block_on(remove_snapshot(node)))?;
    }

    Ok(())
}

async fn remove_snapshot(node: &Node) -> Result<()> {
    let count = || node.driver.snapshots(OURS).map(|held| held.len());
    if count() != Some(1) {
        return Err("a replica has lost its snapshot".into());
    }

    node.driver.keep_snapshots(OURS, 0, &[]).await?;
    let removed = async {
        while count() != Some(0) {
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
    };
    Ok(tokio::time::timeout(Duration::from_secs(20), removed).await?)
}

/// The proportional set size of the head and both replicas.
fn measure_memory(nodes: &[Node; 2]) -> Result<()> {
    let mut mib = 0.0;
    for process in (Side { options: String::new(), pid_files: own_pid_files(nodes, OURS) }).processes()? {
        let memory = fs::read_to_string(process.join("smaps_rollup"))?;
        let kib =
            memory.split_whitespace().skip_while(|word| *word != "Pss:").nth(1).ok_or("there is no Pss")?;
        mib += kib.parse::<f64>()? / 1024.0;
    }

    let (name, met) = ("idle_volume_memory", mib <= IDLE_MIB_MAX);
    println!("{}", json!({ "name": name, "value": mib, "unit": "MiB", "goal": IDLE_MIB_MAX, "met": met }));
    Ok(())
}
