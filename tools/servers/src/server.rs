//! One emulated server: powering it on and off, and running processes in it.

use std::{
    fs,
    io::{BufRead, BufReader},
    os::{fd::AsRawFd, unix::process::CommandExt},
    path::{Path, PathBuf},
    process::{Child, Command, Stdio},
};

use anyhow::{Context, Result, bail};
use rustix::process::Signal;

use crate::{
    command::run as run_command,
    daemons,
    processes::{self, Inside},
    run,
    run::Run,
    system,
};

/// A server's private directories. They are stored on its disks, and mounted at their usual paths.
const OWN_DIRS: [&str; 4] = ["/var/lib/scp", "/var/lib/libvirt", "/var/log/libvirt", "/var/cache/libvirt"];

/// Script that sets up the mount namespace, reports readiness, and holds it open. `$1`: the disks, `$2`: the name.
///
/// /sys is remounted, because a sysfs shows the network namespace of the process that mounted it; the cgroup mounts
/// below it are carried over. /dev/kvm gets the owner that udev gives it on a real server. Otherwise libvirt, which
/// probes QEMU as QEMU's user, always finds its cache outdated, and takes half a minute to define a VM.
const ANCHOR: &str = r#"
set -eu
disks=$1 name=$2
hostname "$name"
mount -t tmpfs -o mode=755 tmpfs /run
mkdir -p /run/lock /run/scp /run/sys
mount -t sysfs sysfs /run/sys
mount --rbind /sys/fs/cgroup /run/sys/fs/cgroup
mount --rbind /run/sys /sys
for dir in /var/lib/scp /var/lib/libvirt /var/log/libvirt /var/cache/libvirt /etc/libvirt; do
    if [ -d "$disks$dir" ]; then mount --bind "$disks$dir" "$dir"; fi
done
if [ -c /dev/kvm ] && getent group kvm >/dev/null; then
    mknod -m 660 /run/kvm c $((0x$(stat -c %t /dev/kvm))) $((0x$(stat -c %T /dev/kvm)))
    chown root:kvm /run/kvm
    mount --bind /run/kvm /dev/kvm
fi
exec 0</dev/null
echo on
exec >/dev/null 2>&1
exec sleep infinity
"#;

/// Script that removes the network state which a power cut would lose: added links, addresses and routing
/// rules. The server's own link and address stay, and so do packet filters, which belong to the test.
const FORGET: &str = r#"
for link in $(ip -o link show | cut -d' ' -f2 | cut -d: -f1 | cut -d@ -f1); do
    case $link in lo | eth0) ;; *) ip link delete "$link" 2>/dev/null ;; esac
done
ip neigh show proxy | while read -r address _ device _; do ip neigh delete proxy "$address" dev "$device"; done
ip -4 route flush table local proto boot
ip rule flush
ip rule add priority 32766 lookup main
ip rule add priority 32767 lookup default
"#;

/// Script that deletes the tunnels in a network namespace. Unclosed connections can keep the namespace alive
/// for minutes, during which its tunnel ids could not be reused.
const FORGET_TUNNELS: &str = r#"
for link in $(ip -o link show type vxlan | cut -d' ' -f2 | cut -d: -f1 | cut -d@ -f1); do ip link delete "$link"; done
"#;

/// One emulated server.
#[derive(Debug)]
pub struct Server {
    pub name: String,
    /// The server's address on the shared network.
    pub address: String,
    namespace: String,
    /// Inode of the network namespace.
    inode: u64,
    disks: PathBuf,
    libvirt: bool,
    /// Child processes started on the server, which must be reaped when it is killed.
    children: Vec<Child>,
}

impl Server {
    pub(crate) fn new(run: &Run, name: &str, address: &str, libvirt: bool) -> Result<Self> {
        let namespace = run.namespace(name);
        let inode = processes::namespace_of(&Path::new("/run/netns").join(&namespace))
            .with_context(|| format!("namespace {namespace} does not exist"))?;
        let disks = run.dir.join(name);
        Ok(Self {
            name: name.into(),
            address: address.into(),
            namespace,
            inode,
            disks,
            libvirt,
            children: vec![],
        })
    }

    /// Path of the server's network namespace.
    pub fn network(&self) -> PathBuf {
        Path::new("/run/netns").join(&self.namespace)
    }

    /// Inode of the network namespace, as [`crate::VmProcess::namespace`] shows it.
    pub fn namespace_inode(&self) -> u64 {
        self.inode
    }

    /// The host directory that holds the server's files, such as its `/var/lib/scp`.
    pub fn disks(&self) -> &Path {
        &self.disks
    }

    /// Switches the server on: creates its namespaces, then starts the daemons.
    pub fn start(&mut self) -> Result<()> {
        if self.anchor().is_some() {
            bail!("server {} is on already", self.name);
        }

        self.make_disks()?;
        self.set_cable(true)?;
        self.start_anchor()?;

        if self.has_own_disk() {
            let drive = self.mount_own_disk()?;
            self.children.push(drive);
        }
        if self.libvirt {
            daemons::start(self)?;
        }

        Ok(())
    }

    fn make_disks(&self) -> Result<()> {
        for dir in OWN_DIRS {
            let own = self.disks.join(dir.trim_start_matches('/'));
            fs::create_dir_all(&own).with_context(|| format!("{} cannot be made", own.display()))?;
            // Create the mount point on the host. A real node's existing directory is left unchanged.
            fs::create_dir_all(dir).with_context(|| format!("{dir} cannot be made"))?;
        }

        if self.libvirt {
            daemons::configure(&self.disks)?;
        }

        Ok(())
    }

    fn start_anchor(&mut self) -> Result<()> {
        let log =
            fs::File::create(self.disks.join("anchor.log")).context("the anchor's log cannot be made")?;
        let mut child = Command::new("nsenter")
            .arg(format!("--net=/run/netns/{}", self.namespace))
            .args(["unshare", "--mount", "--uts", "--propagation", "private", "sh", "-c"])
            .args([&format!("{}{ANCHOR}", system::ENTER), "anchor"])
            .arg(&self.disks)
            .arg(&self.name)
            .stdin(Stdio::null())
            .stdout(Stdio::piped())
            .stderr(log)
            .process_group(0)
            .spawn()
            .context("the server's namespaces cannot be made")?;

        let mut line = String::new();
        let stdout = child.stdout.take().expect("stdout was asked to be a pipe");
        BufReader::new(stdout).read_line(&mut line).context("the anchor does not answer")?;

        let pid = child.id();
        self.children.push(child);
        if line != "on\n" {
            let said = fs::read_to_string(self.disks.join("anchor.log")).unwrap_or_default();
            bail!("server {} cannot be switched on: {}", self.name, said.trim());
        }

        let began = processes::began(pid).context("the anchor is gone")?;
        run::write(&self.disks.join("anchor"), &format!("{pid} {began}"))
    }

    /// Pid of the process that holds the namespaces; `None` if the server is off.
    fn anchor(&self) -> Option<u32> {
        // Also require a mount namespace. If another `Server` handle in this process started the anchor
        // process, it remains a zombie after being killed.
        run::read_process(&self.disks.join("anchor"))
            .filter(|pid| fs::read_link(format!("/proc/{pid}/ns/mnt")).is_ok())
    }

    pub fn is_on(&self) -> bool {
        self.anchor().is_some()
    }

    /// Translates a path on the server to a path on the host. Works only while the server is on.
    pub fn path(&self, inside: &str) -> Result<PathBuf> {
        let anchor = self.anchor().with_context(|| format!("server {} is off", self.name))?;
        Ok(PathBuf::from(format!("/proc/{anchor}/root{inside}")))
    }

    /// Builds a command that runs on the server, in its root directory.
    pub fn command(&self, program: impl AsRef<std::ffi::OsStr>) -> Result<Command> {
        let anchor = self.anchor().with_context(|| format!("server {} is off", self.name))?;
        let mut command = Command::new("nsenter");
        command.args(["--target", &anchor.to_string(), "--net", "--mount", "--uts", "--"]);
        command.arg(program);
        Ok(command)
    }

    /// Starts a daemon on the server, with its output in `NAME.log` on the server's disks. It has its own
    /// process group, so our Ctrl-C does not reach it.
    pub fn spawn(&mut self, name: &str, command: &mut Command) -> Result<u32> {
        let path = self.disks.join(format!("{name}.log"));
        let child = crate::command::spawn_logged(command.process_group(0), &path)
            .with_context(|| format!("{name} cannot be started on {}", self.name))?;
        let pid = child.id();
        self.children.push(child);
        Ok(pid)
    }

    fn inside(&self) -> Inside {
        Inside::new(self.inode, self.anchor())
    }

    /// Lists all processes of the server, including those in nested network namespaces.
    pub fn pids(&self) -> Result<Vec<u32>> {
        self.inside().pids()
    }

    /// Sends SIGSTOP to every process of the server.
    pub fn stop_processes(&self) -> Result<()> {
        self.inside().signal(Signal::STOP)
    }

    /// Simulates a power cut: disconnects the server's network link, and kills all its processes. Returns the number killed.
    pub fn kill_everything(&mut self) -> Result<usize> {
        self.set_cable(false)?;
        let (inside, nested) = (self.inside(), self.nested_networks());
        if self.has_own_disk() {
            // Stop all processes first: in a real power cut, none would see the disk fail.
            inside.signal(Signal::STOP)?;
            self.kill_drive()?;
        }

        let killed = inside.kill()?;
        drop(inside);

        for mut child in self.children.drain(..) {
            // Kill children directly too, because one that was still entering the namespace was not found there.
            child.kill().context("a process of the server cannot be killed")?;
            child.wait().context("a killed process cannot be waited for")?;
        }

        let network = format!("--net=/run/netns/{}", self.namespace);
        run_command(Command::new("nsenter").args([&network, "sh", "-c", FORGET]))?;

        for namespace in nested {
            let network = format!("--net=/proc/{}/fd/{}", std::process::id(), namespace.as_raw_fd());
            // Ignore a failure: the file in `/run/netns` may not have had a namespace mounted on it yet.
            let _ = run_command(Command::new("nsenter").args([&network, "sh", "-c", FORGET_TUNNELS]));
        }

        Ok(killed)
    }

    /// Opens the named network namespaces that were created on the server.
    fn nested_networks(&self) -> Vec<fs::File> {
        let names = self.path("/run/netns").into_iter().flat_map(fs::read_dir).flatten().flatten();
        names.filter_map(|name| fs::File::open(name.path()).ok()).collect()
    }

    /// Freezes or resumes the whole server. While it is frozen, all its processes and VMs are stopped, and
    /// its kernel opens no connections.
    pub fn set_frozen(&self, frozen: bool) -> Result<()> {
        let rules = match frozen {
            true => {
                "add table inet frozen; add chain inet frozen input { type filter hook input priority 0; }; \
                 add rule inet frozen input tcp flags & (syn | ack) == syn drop"
            }
            false => "delete table inet frozen",
        };

        run_command(self.command("nft")?.arg(rules))?;
        self.inside().signal(if frozen { Signal::STOP } else { Signal::CONT })
    }

    /// Changes the server's address, as a new network would, without notifying its processes.
    pub fn set_address(&mut self, address: &str) -> Result<()> {
        let change = |verb, address: &str| {
            let words = ["-n", &self.namespace, "address", verb, &format!("{address}/24"), "dev", "eth0"];
            run_command(Command::new("ip").args(words))
        };

        // Delete the old address first, because deleting it also removes secondary addresses in its range.
        change("delete", &self.address)?;
        change("add", address)?;
        self.address = address.into();
        Ok(())
    }

    /// Pulls the network cable, or plugs it in again.
    pub fn set_cable(&self, plugged: bool) -> Result<()> {
        let way = if plugged { "up" } else { "down" };
        run_command(Command::new("ip").args(["-n", &self.switch(), "link", "set", &self.name, way]))
    }

    /// Limits the server's link in both directions, or removes the limit.
    pub fn set_link_rate(&self, mbit_per_s: Option<u32>) -> Result<()> {
        for (namespace, link) in [(self.switch(), self.name.as_str()), (self.namespace.clone(), "eth0")] {
            let change = match mbit_per_s {
                Some(rate) => format!("replace dev {link} root tbf rate {rate}mbit burst 128kb latency 50ms"),
                None => format!("delete dev {link} root"),
            };
            run_command(Command::new("tc").args(["-n", &namespace, "qdisc"]).args(change.split(' ')))?;
        }
        Ok(())
    }

    /// The name of the network namespace that has the bridge.
    pub(crate) fn switch(&self) -> String {
        format!("{}-net", self.namespace.rsplit_once('-').expect("namespaces are named scp-RUN-NAME").0)
    }
}
