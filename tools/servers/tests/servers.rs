//! Tests the emulated servers: namespaces, power cuts, and cleanup after a run's owner was killed.

use std::{
    os::unix::fs::MetadataExt,
    path::Path,
    process::{Command, Stdio},
    time::Duration,
};

use scp_servers::{Options, Run, Servers, output, run, wait_until};

/// Timeout for waits that take milliseconds. It is generous, because the machine may be loaded.
const SOON: Duration = Duration::from_secs(60);

fn two() -> Servers {
    Servers::build(&Options { count: 2, libvirt: false })
        .expect("servers can be built: root and iproute2 are there")
}

fn namespaces_of(run: &Run) -> usize {
    let list = output(Command::new("ip").args(["netns", "list"])).expect("namespaces can be listed");
    list.lines().filter(|line| line.starts_with(&format!("scp-{}-", run.id))).count()
}

#[test]
fn a_power_cut_loses_run_and_keeps_the_disks() {
    let mut servers = two();
    let n1 = servers.get("n1").expect("was built");
    n1.start().expect("switches on");
    run(n1.command("sh").expect("is on").args(["-c", "echo disk >/var/lib/scp/file; echo ram >/run/file"]))
        .expect("both can be written");
    let mut sleeper = n1.command("sleep").expect("is on");
    let pid = n1.spawn("sleeper", sleeper.arg("1000")).expect("starts");
    let is_inside = || n1.pids().expect("/proc is readable").contains(&pid).then_some(());
    assert!(wait_until(SOON, is_inside).is_some(), "the sleeper runs on the server");
    assert!(!Path::new("/run/file").exists(), "the server's /run is not the machine's");

    assert_eq!(n1.kill_everything().expect("all die"), 2, "the anchor and the sleeper");
    assert!(!n1.is_on());
    assert_eq!(n1.pids().expect("/proc is readable"), [0_u32; 0]);

    n1.start().expect("switches on again");
    let seen =
        output(n1.command("sh").expect("is on").args(["-c", "cat /var/lib/scp/file; ls /run/file || true"]));
    assert_eq!(seen.expect("the disk is there"), "disk\n");
    servers.end().expect("ends");
}

#[test]
fn a_power_cut_and_a_standstill_reach_what_runs_in_networks_of_the_servers_own() {
    let mut servers = two();
    let n1 = servers.get("n1").expect("was built");
    n1.start().expect("switches on");
    run(n1.command("ip").expect("is on").args(["netns", "add", "tenant"])).expect("has networks of its own");
    assert!(!Path::new("/run/netns/tenant").exists(), "its networks are not the machine's");
    let ip =
        |words: &str| output(n1.command("ip").expect("is on").args(words.split(' '))).expect("has links");
    ip("link add tunnel type veth peer name ext netns tenant");
    ip("neigh add proxy 10.77.0.200 dev eth0");
    ip("rule add priority 530 lookup 53000");
    let mut daemon = n1.command("nsenter").expect("is on");
    let pid = n1.spawn("daemon", daemon.args(["--net=/run/netns/tenant", "sleep", "1000"])).expect("starts");
    let network = || std::fs::metadata(format!("/proc/{pid}/ns/net")).map(|meta| meta.ino()).ok();
    let is_apart =
        || network().is_some_and(|network| network != n1.namespace_inode() && network != own_network());
    assert!(wait_until(SOON, || is_apart().then_some(())).is_some(), "the daemon has a network of its own");

    let state = || {
        let stat = std::fs::read_to_string(format!("/proc/{pid}/stat")).unwrap_or_default();
        stat.rsplit_once(") ").and_then(|(_, rest)| rest.chars().next())
    };
    n1.set_frozen(true).expect("stands still");
    assert!(wait_until(SOON, || (state() == Some('T')).then_some(())).is_some(), "it stands still too");
    n1.set_frozen(false).expect("goes on");
    assert!(wait_until(SOON, || (state() == Some('S')).then_some(())).is_some(), "it goes on too");

    assert_eq!(n1.kill_everything().expect("all die"), 2, "the anchor and the daemon");
    assert_eq!(state(), None, "nothing is left of it, nor of its network");
    n1.start().expect("switches on again");
    let ip =
        |words: &str| output(n1.command("ip").expect("is on").args(words.split(' '))).expect("has links");
    for (words, traces) in [("link", "tunnel"), ("neigh show proxy", "10.77"), ("rule", "53000")] {
        assert!(!ip(words).contains(traces), "the kernel remembers: {}", ip(words));
    }
    assert!(ip("rule").contains("lookup main"));
    servers.end().expect("ends");
}

#[test]
fn a_power_cut_reaches_a_sandbox_that_is_still_starting() {
    let mut servers = two();
    servers.servers.iter_mut().for_each(|server| server.start().expect("switches on"));

    let n1 = servers.get("n1").expect("was built");
    let script = "unshare --net --mount sh -c 'sleep 100 >/dev/null 2>&1 & echo $!'";
    let pid = output(n1.command("sh").expect("is on").args(["-c", script])).expect("starts");
    n1.kill_everything().expect("all die");
    assert!(!Path::new(&format!("/proc/{}/ns/mnt", pid.trim())).exists());
    assert!(servers.get("n2").expect("was built").is_on());
}

/// Not a real test: the next test runs it as a child process, to serve its emulated disk.
#[test]
fn a_drive_that_serves_an_image() {
    if std::env::var_os("SCP_SERVERS_DRIVE").is_some() {
        scp_servers::drive::serve().expect("serves");
    }
}

#[test]
fn an_own_disk_can_be_slow_or_full_and_loses_unsynced_data() {
    let mut servers = two();
    let n1 = servers.get("n1").expect("was built");
    let program = std::env::current_exe().expect("the test knows itself").display().to_string();
    n1.add_own_disk(&["env", "SCP_SERVERS_DRIVE=1", &program, "a_drive_that_serves"]).expect("is created");
    n1.start().expect("switches on");
    let shell = |server: &scp_servers::Server, script: &str| {
        output(server.command("sh")?.args(["-c", &format!("cd /var/lib/scp && {script}")]))
    };
    n1.fill_disk().expect("is filled");
    assert!(shell(n1, "head -c 65536 /dev/zero >synced").is_err());
    n1.free_disk().expect("is freed");

    let delay = Duration::from_millis(250);
    n1.set_sync_delay(delay).expect("is slowed");
    for script in ["echo first >synced && sync synced", "echo again | dd of=synced conv=notrunc oflag=dsync"]
    {
        let started = scp_servers::now();
        shell(n1, script).expect("has space");
        assert!(started.elapsed() >= delay, "{script}");
    }
    n1.set_sync_delay(Duration::ZERO).expect("is fast");

    shell(n1, "echo lost >unsynced").expect("has space");
    n1.kill_everything().expect("all die");
    n1.start().expect("switches on again");
    assert_eq!(shell(n1, "cat synced unsynced || true").expect("is mounted"), "again\n");
}

fn own_network() -> u64 {
    std::fs::metadata("/proc/self/ns/net").expect("is readable").ino()
}

#[test]
fn servers_reach_each_other_until_the_cable_is_pulled() {
    let mut servers = two();
    for name in ["n1", "n2"] {
        servers.get(name).expect("was built").start().expect("switches on");
    }

    let address = servers.get("n2").expect("was built").address.clone();
    let n1 = servers.get("n1").expect("was built");
    let hostname = output(&mut n1.command("hostname").expect("is on")).expect("has a name");
    assert_eq!(hostname.trim(), "n1");

    // Test reachability by ARP, which needs no daemon: a reached neighbour has an entry with a hardware address.
    let reaches = |server: &scp_servers::Server| {
        let script = format!("exec 3<>/dev/udp/{address}/9 && echo >&3; ip neigh show {address}");
        let seen = output(server.command("bash").expect("is on").args(["-c", &script])).unwrap_or_default();
        seen.contains("lladdr") && !seen.contains("FAILED")
    };
    assert!(wait_until(SOON, || reaches(n1).then_some(())).is_some(), "n2 is reached over the bridge");

    n1.set_cable(false).expect("is pulled");
    run(n1.command("ip").expect("is on").args(["neigh", "flush", "dev", "eth0"])).expect("flushes");
    assert!(!reaches(n1), "nothing is reached without a cable");

    n1.set_cable(true).expect("is plugged in");
    assert!(wait_until(SOON, || reaches(n1).then_some(())).is_some(), "n2 is reached again");
}

/// Not a real test: the next test runs it as a child process, which builds servers and is then killed.
#[test]
fn an_owner_that_waits_to_be_killed() {
    if std::env::var_os("SCP_SERVERS_OWNER").is_none() {
        return;
    }

    let mut servers = two();
    let n1 = servers.get("n1").expect("was built");
    n1.start().expect("switches on");
    run(n1.command("ip").expect("is on").args(["netns", "add", "tenant"])).expect("has networks of its own");

    let mut daemon = n1.command("nsenter").expect("is on");
    let pid = n1.spawn("daemon", daemon.args(["--net=/run/netns/tenant", "sleep", "1000"])).expect("starts");
    println!("pid {pid}");
    println!("run {}", servers.run.id);
    let _ = std::io::stdin().read_line(&mut String::new());
}

#[test]
fn nothing_is_left_of_a_run_whose_owner_is_killed() {
    let mut owner = Command::new(std::env::current_exe().expect("the test knows itself"))
        .args(["--exact", "an_owner_that_waits_to_be_killed", "--nocapture"])
        .env("SCP_SERVERS_OWNER", "1")
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .spawn()
        .expect("the owner starts");
    let stdout = std::io::BufReader::new(owner.stdout.take().expect("is a pipe"));
    let mut lines = std::io::BufRead::lines(stdout).map_while(Result::ok);
    let mut told = |what: &str| {
        lines.find_map(|line| Some(line.split_once(what)?.1.to_string()).filter(|told| !told.contains(' ')))
    };
    let daemon = told("pid ").expect("the owner says what runs in a network of the server's own");
    let id = told("run ").expect("the owner says which run it built");
    let run = Run { dir: scp_servers::runs_dir().join(&id), id };
    assert_eq!(namespaces_of(&run), 3, "two servers and their network");

    owner.kill().expect("is killed");
    owner.wait().expect("ends");

    assert!(wait_until(SOON, || (namespaces_of(&run) == 0).then_some(())).is_some(), "namespaces remain");
    assert!(wait_until(SOON, || (!run.dir.exists()).then_some(())).is_some(), "the disks remain");
    let network = Path::new("/proc").join(daemon).join("ns/net");
    assert!(!network.exists(), "a network of a server's own remains");
}
