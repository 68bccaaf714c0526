//! The table of Debian packages that each step needs, and their installation.
//!
//! # Guarantees
//! - Packages that are already installed cost one `dpkg-query`; nothing is done twice.
//! - No service is started. Debian enables services for the next boot; those in `NETWORK_SERVICES` are disabled again.
//! - The missing packages are named before apt runs. apt's output goes to a log, whose end is shown if it fails.
//! - A package is downgraded to the Debian release's version only when apt cannot install a missing package beside the newer
//!   one (`qemu-utils` from backports conflicts with the release's `qemu-system-x86`). The downgrade is announced first.
//! - No other package is removed. A conflict is an error that names both sides.

use std::{
    fs,
    path::Path,
    process::Command,
    time::{Duration, SystemTime},
};

use anyhow::{Context, Result, bail};
use scp_servers::output;

use crate::{logged, progress};

/// A step that needs packages.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Step {
    /// Compiling the workspace.
    Build,
    /// Building the guest image.
    Guest,
    /// Running servers with virtual machines.
    Servers,
    /// Testing applications of all runtimes, beyond the PHP of the demo.
    Runtimes,
    /// Making the images of the Compose demo.
    Compose,
    /// Running a standard Debian installation in emulated servers.
    Debian,
    /// Destroying and rebuilding a city, and measuring its backups.
    Disaster,
    /// Compiling the fuzz targets.
    Fuzz,
    /// Linting the files that are not Rust.
    Verify,
    /// Benchmarking against etcd.
    BesideEtcd,
    /// Benchmarking the router against HAProxy.
    BesideHaproxy,
    /// Benchmarking databases against Patroni.
    BesidePatroni,
    /// Benchmarking volumes against Ceph.
    BesideCeph,
    /// Benchmarking against serf.
    BesideSerf,
    /// Opening pages in tests.
    Browser,
    /// Opening the console in a second browser.
    Firefox,
    /// Generating a client from the OpenAPI document.
    OpenApi,
    /// Running OpenStack's clients, and building their guest.
    OpenStack,
    /// Interrupting imports.
    Operations,
    /// Causing outages, and receiving their alerts.
    Outages,
    /// Making Debian packages.
    Package,
    /// Building the installation medium for servers.
    Iso,
    /// Deploying the examples that run in VMs.
    Pilots,
    /// Serving and using a city of the newest release during its upgrade.
    ReleaseUpgrade,
    /// Searching servers for a project's data.
    Sovereignty,
    /// Running a town hall's own services.
    Townhall,
    /// Making a signed repository of packages.
    Upgrade,
}

/// All required packages, as step, name and reason. Names have no version: the machine's release chooses it.
const TABLE: &[(Step, &str, &str)] = &[
    (Step::BesideCeph, "ceph-common", "creates Ceph's pool and image"),
    (Step::BesideCeph, "ceph-mon", "the peer that volumes are measured beside"),
    (Step::BesideCeph, "ceph-osd", "stores Ceph's replicas"),
    (Step::BesideCeph, "fio", "writes to volumes and to their peers"),
    (Step::BesideCeph, "iproute2", "the benchmark's own network"),
    (Step::BesideCeph, "util-linux", "unshare, for a network and a process tree of its own"),
    (Step::BesideEtcd, "etcd-server", "the peer that the city is measured beside"),
    (Step::BesideEtcd, "strace", "counts both sides' syncs"),
    (Step::BesideHaproxy, "haproxy", "the peer that the router is measured beside"),
    (Step::BesideHaproxy, "iproute2", "the benchmark's own network"),
    (Step::BesideHaproxy, "wrk", "sends requests to both"),
    (Step::BesidePatroni, "etcd-server", "where Patroni agrees"),
    (Step::BesidePatroni, "haproxy", "finds Patroni's primary"),
    (Step::BesidePatroni, "patroni", "the peer that databases are measured beside"),
    (Step::BesidePatroni, "python3-etcd", "Patroni's way to etcd"),
    (Step::BesideSerf, "iproute2", "the benchmark's own network"),
    (Step::BesideSerf, "nftables", "counts both sides' bytes, and loses packets"),
    (Step::BesideSerf, "serf", "the peer that gossip is measured beside"),
    (Step::BesideSerf, "util-linux", "unshare, for a network and a process tree of its own"),
    (Step::Browser, "chromium", "opens the pages of runs, in tests"),
    (Step::Browser, "chromium-headless-shell", "drives the console, in half of the full browser's time"),
    (Step::Build, "gcc", "links Rust programs and compiles the C inside crates"),
    (Step::Build, "libc6-dev", "headers for gcc"),
    (Step::Build, "libvirt-dev", "headers of libvirt, for the compute driver"),
    (Step::Build, "pkg-config", "finds libvirt"),
    (Step::Compose, "libwrap0", "a library of sshd, which is only unpacked"),
    (Step::Compose, "nginx", "the web server of the Compose demo"),
    (Step::Compose, "redis-server", "the queue of the Compose demo"),
    (Step::Debian, "e2fsprogs", "makes the disks of a Debian server without mounting them"),
    (Step::Debian, "mmdebstrap", "installs Debian into a directory"),
    (Step::Debian, "wireguard-tools", "configures encrypted tunnels, on Debian's kernel"),
    (Step::Disaster, "jq", "reads scpctl's JSON in the steps"),
    (Step::Disaster, "libwrap0", "a library of sshd, which is only unpacked"),
    (Step::Disaster, "openssl", "makes a certificate, and the password hash of the SFTP account"),
    (Step::Disaster, "python3", "writes and compares volumes"),
    (Step::Firefox, "firefox-esr", "opens the console, in tests"),
    (Step::Fuzz, "g++", "compiles libFuzzer"),
    (Step::Guest, "cpio", "packs the guest's initramfs"),
    (Step::Guest, "dosfstools", "makes the guest's FAT file system"),
    (Step::Guest, "dropbear-bin", "the guest's SSH server"),
    (Step::Guest, "isolinux", "boots the guest's CD"),
    (Step::Guest, "kmod", "finds the kernel modules that the guest needs"),
    (Step::Guest, "libglib2.0-0", "a library of the guest's qemu-ga"),
    (Step::Guest, "libnuma1", "a library of the guest's qemu-ga"),
    (Step::Guest, "libudev1", "a library of the guest's qemu-ga"),
    (Step::Guest, "liburing2", "a library of the guest's qemu-ga"),
    (Step::Guest, "mtools", "fills the guest's disk without mounting it"),
    (Step::Guest, "qemu-utils", "makes the guest's qcow2"),
    (Step::Guest, "syslinux", "boots the guest's kernel"),
    (Step::Guest, "syslinux-common", "boot record for the guest's disk"),
    (Step::Guest, "xorriso", "makes the guest's CD"),
    (Step::Guest, "xz-utils", "unpacks the kernel's modules"),
    (Step::Guest, "zstd", "compresses the guest's initramfs"),
    (Step::Iso, "debian-archive-keyring", "verifies Debian's packages"),
    (Step::Iso, "dosfstools", "makes the medium's EFI partition"),
    (Step::Iso, "mmdebstrap", "installs Debian into a directory"),
    (Step::Iso, "mtools", "fills the EFI partition without mounting it"),
    (Step::Iso, "squashfs-tools", "compresses the system"),
    (Step::Iso, "xorriso", "writes the ISO"),
    (Step::OpenApi, "python3-venv", "a place for the tools that read the API's description"),
    (Step::OpenStack, "fdisk", "adds the root partition of the guest"),
    (Step::OpenStack, "iputils-ping", "tempest pings floating IPs"),
    (Step::OpenStack, "openssh-client", "logs in to guests"),
    (Step::OpenStack, "python3-venv", "holds OpenStack's clients, tempest and Ansible"),
    (Step::Operations, "jq", "reads scpctl's JSON in the demo's steps"),
    (Step::Operations, "python3", "generates the dump"),
    (Step::Outages, "jq", "reads scpctl's JSON in the demo's steps"),
    (Step::Outages, "openssl", "makes the certificates of the routes, the relay and the directory"),
    (Step::Outages, "postfix", "receives the alerts"),
    (Step::Outages, "python3", "runs the visitors"),
    (Step::Outages, "slapd", "the directory of the staff"),
    (Step::Package, "debhelper", "makes packages of what was built"),
    (Step::Pilots, "fdisk", "partitions the disk of the examples' Debian guest"),
    (Step::Pilots, "libpostgresql-jdbc-java", "compiles the example planning"),
    (Step::Pilots, "openssh-client", "installs the examples in their VMs"),
    (Step::ReleaseUpgrade, "jq", "reads scpctl's JSON in the demo's steps"),
    (Step::ReleaseUpgrade, "openssl", "makes the certificates of the relay and the directory"),
    (Step::ReleaseUpgrade, "postfix", "the mail relay"),
    (Step::ReleaseUpgrade, "slapd", "the directory of the staff"),
    (Step::Runtimes, "bind9", "a DNS server for tests of ACME"),
    (Step::Runtimes, "bind9-dnsutils", "writes and reads the records of DNS-01 challenges"),
    (Step::Runtimes, "composer", "installs PHP's dependencies"),
    (Step::Runtimes, "dbconfig-sqlite3", "lets glewlwyd be installed without a database server"),
    (Step::Runtimes, "default-jdk-headless", "the Java runtime, and compiles the servlets of tests"),
    (Step::Runtimes, "docker-registry", "a registry of OCI images for tests"),
    (Step::Runtimes, "dropbear-bin", "the SSH server of a git repository in tests"),
    (Step::Runtimes, "git", "fetches applications, and serves them in tests"),
    (Step::Runtimes, "glewlwyd", "an OpenID provider for tests"),
    (Step::Runtimes, "jq", "reads scpctl's JSON in the scripts of third-party applications"),
    (Step::Runtimes, "ldap-utils", "changes the LDAP directory of tests"),
    (Step::Runtimes, "nodejs", "the Node runtime of applications; too old to build the console"),
    (Step::Runtimes, "npm", "installs the dependencies of Node applications"),
    (Step::Runtimes, "openssl", "makes certificates in the router's tests"),
    (Step::Runtimes, "pebble", "an ACME server for tests"),
    (Step::Runtimes, "python3-venv", "the Python runtime"),
    (Step::Runtimes, "rsync", "copies to shares, in tests"),
    (Step::Runtimes, "samba-ad-dc", "an Active Directory for tests"),
    (Step::Runtimes, "samba-ad-provision", "creates that directory"),
    (Step::Runtimes, "skopeo", "pulls OCI images"),
    (Step::Runtimes, "slapd", "an LDAP directory for tests"),
    (Step::Runtimes, "sqlite3", "creates glewlwyd's database"),
    (Step::Runtimes, "squid", "the outbound proxy in tests"),
    (Step::Runtimes, "tomcat-jakartaee-migration", "converts WARs that use javax"),
    (Step::Runtimes, "tomcat10-common", "serves WARs"),
    (Step::Servers, "busybox", "the tools of the tests' images and tenant networks; busybox-static does too"),
    (Step::Servers, "catatonit", "the first process of an instance's sandbox"),
    (Step::Servers, "conntrack", "ends connections of a floating address that has moved"),
    (Step::Servers, "curl", "asks the API as other programs do, in tests"),
    (Step::Servers, "debian-archive-keyring", "verifies the packages of those runtimes"),
    (Step::Servers, "dnsmasq-base", "DHCP and DNS of tenant networks"),
    (Step::Servers, "e2fsprogs", "file systems of shares and instances"),
    (Step::Servers, "ethtool", "completes checksums for Open vSwitch's userspace datapath"),
    (Step::Servers, "fdisk", "partitions disks, in the tests of backups"),
    (Step::Servers, "fuse3", "fusermount, with which restic mounts backups"),
    (Step::Servers, "golang-github-containers-common", "which system calls a sandbox may make"),
    (Step::Servers, "iproute2", "network namespaces and bridges, of servers and of tenants"),
    (Step::Servers, "iptables", "NFQUEUE, by which chaos delays packets"),
    (Step::Servers, "keepalived", "moves a shared address, in the tests of tenant networks"),
    (Step::Servers, "libapache2-mod-php", "the PHP runtime, with Apache"),
    (Step::Servers, "libfaketime", "moves the clocks of servers in chaos"),
    (Step::Servers, "libvirt-clients", "virsh, to look at a server by hand"),
    (Step::Servers, "libvirt-daemon", "libvirtd and virtlogd of each server"),
    (Step::Servers, "libvirt-daemon-driver-qemu", "libvirt's way to QEMU"),
    (Step::Servers, "libvirt-daemon-system", "user and directories that libvirt runs QEMU with"),
    (Step::Servers, "mariadb-backup", "copies of a database that goes on"),
    (Step::Servers, "mariadb-client", "a client of databases, and what reads their logs"),
    (Step::Servers, "mariadb-server-core", "an engine of databases"),
    (Step::Servers, "media-types", "Apache's content types"),
    (Step::Servers, "mmdebstrap", "builds runtimes that the machine lacks"),
    (Step::Servers, "msmtp", "sendmail in sandboxes"),
    (Step::Servers, "nfs-ganesha", "serves shares"),
    (Step::Servers, "nfs-ganesha-vfs", "serves shares from ext4"),
    (Step::Servers, "nftables", "packet filters of the servers"),
    (Step::Servers, "ntfs-3g", "reads single files from backups of NTFS disks"),
    (Step::Servers, "openssh-client", "logs in to guests and SFTP targets"),
    (Step::Servers, "openvswitch-switch", "the second back end of tunnels"),
    (Step::Servers, "ovmf", "starts guests by UEFI"),
    (Step::Servers, "php-apcu", "a part of the PHP runtime"),
    (Step::Servers, "php-bcmath", "a part of the PHP runtime"),
    (Step::Servers, "php-cli", "a part of the PHP runtime"),
    (Step::Servers, "php-curl", "a part of the PHP runtime"),
    (Step::Servers, "php-gd", "a part of the PHP runtime"),
    (Step::Servers, "php-intl", "a part of the PHP runtime"),
    (Step::Servers, "php-ldap", "a part of the PHP runtime"),
    (Step::Servers, "php-mbstring", "a part of the PHP runtime"),
    (Step::Servers, "php-mysql", "a part of the PHP runtime"),
    (Step::Servers, "php-pgsql", "a part of the PHP runtime"),
    (Step::Servers, "php-sqlite3", "a part of the PHP runtime"),
    (Step::Servers, "php-xml", "a part of the PHP runtime"),
    (Step::Servers, "php-zip", "a part of the PHP runtime"),
    (Step::Servers, "postgresql", "an engine of databases"),
    (Step::Servers, "postgresql-client", "psql, a client of databases"),
    (Step::Servers, "postgresql-postgis", "an extension that dumps use, in tests"),
    (Step::Servers, "procps", "looks at processes"),
    (Step::Servers, "qemu-block-extra", "an iSCSI initiator that needs no kernel module, in tests"),
    (Step::Servers, "qemu-system-x86", "runs virtual machines"),
    (Step::Servers, "qemu-utils", "qemu-img, for disks of virtual machines"),
    (Step::Servers, "restic", "keeps backups of volumes"),
    (Step::Servers, "rpcbind", "nfs-ganesha needs it for NFS 3"),
    (Step::Servers, "runc", "runs database members apart from the server"),
    (Step::Servers, "swtpm-tools", "emulates the TPM of a VM"),
    (Step::Servers, "sysbench", "a client of databases that stays connected, and ends at its first error"),
    (Step::Servers, "tgt", "exports volumes over iSCSI"),
    (Step::Servers, "util-linux", "nsenter and unshare"),
    (Step::Servers, "xfsprogs", "file systems of database members"),
    (Step::Servers, "zip", "packs applications"),
    (Step::Servers, "zstd", "makes backups of databases small"),
    (Step::Sovereignty, "jq", "reads scpctl's JSON in the demo's steps"),
    (Step::Sovereignty, "python3-cryptography", "decrypts the servers' files, independently of the platform"),
    (Step::Townhall, "libwrap0", "a library of sshd, which is only unpacked"),
    (Step::Townhall, "nginx", "the reverse proxy in front of the city"),
    (Step::Townhall, "postfix", "the mail relay"),
    (Step::Upgrade, "dpkg-dev", "indexes a repository of packages"),
    (Step::Upgrade, "gnupg", "signs that repository"),
    (Step::Verify, "php-cli", "checks the examples' PHP"),
    (Step::Verify, "python3-venv", "holds ruff and mypy, which check the examples' Python"),
    (Step::Verify, "shellcheck", "checks the examples' scripts"),
    (Step::Verify, "systemd", "systemd-analyze, which checks scpd's unit file"),
];

/// Package lists older than this are fetched again before anything is installed: Debian removes a
/// version from its mirrors some time after the next one is there.
const LISTS_AGE_MAX: Duration = Duration::from_secs(24 * 3600);

/// Package families whose members must have matching versions: apt cannot mix them.
const FAMILIES: [&str; 2] = ["qemu-*", "libvirt*"];

/// Services that would listen on the machine after its next boot. Tests start their own instances.
const NETWORK_SERVICES: &str = "docker-registry etcd glewlwyd haproxy named nfs-ganesha nginx nmbd postfix redis-server \
    samba-ad-dc slapd smbd squid tgt winbind";

pub fn names(step: Step) -> Vec<&'static str> {
    TABLE.iter().filter(|(it, _, _)| *it == step).map(|(_, name, _)| *name).collect()
}

/// Installs what the steps need and this machine lacks.
pub fn install(steps: &[Step]) -> Result<()> {
    let needed = TABLE.iter().filter(|(step, _, _)| steps.contains(step));
    let mut missing: Vec<_> = needed.filter(|(_, name, _)| !is_installed(name)).collect();
    missing.dedup_by_key(|(_, name, _)| *name);
    if missing.is_empty() {
        return Ok(());
    }
    let names: Vec<_> = missing.iter().map(|(_, name, _)| (*name).to_string()).collect();
    require_apt(&names)?;
    progress!("installing Debian packages: {}", names.join(" "));
    update_lists()?;
    let words = plan(names)?;

    let enabled_before = enabled_services();
    let installed = install_now(&words);
    for service in enabled_services().into_iter().filter(|it| !enabled_before.contains(it)) {
        if let Err(error) = systemctl("disable", service) {
            progress!(
                "warning: {service} starts at the next boot ({error:#}). Run: systemctl disable {service}"
            );
        }
    }
    installed.context("apt could not install what is missing")?;
    let needed = TABLE.iter().filter(|(step, _, _)| steps.contains(step)).map(|(_, name, _)| name);
    match needed.into_iter().find(|name| !is_installed(name)) {
        Some(name) => bail!("apt ended well, but {name} is not installed"),
        None => Ok(()),
    }
}

/// Returns apt's arguments for installing these packages: their names, and the downgrades that they need.
fn plan(names: Vec<String>) -> Result<Vec<String>> {
    if simulate(&names, &["--no-remove"]).is_ok() {
        return Ok(names);
    }

    let downgrades = newer_than_the_release()?;
    let words = [names, downgrades.clone()].concat();
    let simulation = simulate(&words, &[]).context("apt cannot install what is missing")?;
    let (of_families, others): (Vec<_>, Vec<_>) =
        removed(&simulation).into_iter().partition(|name| is_of_family(name));
    if !others.is_empty() {
        let installed = others.join(" ");
        bail!(
            "nothing was installed, because apt would remove {installed}:\n{}\
             Use another machine. If this one can do without them, run `apt-get remove {installed}` and repeat the command",
            conflicts(&words, &others)?
        );
    }

    if !downgrades.is_empty() {
        progress!(
            "apt refuses beside packages that are newer than this Debian release; these go back to it:"
        );
        progress!("    {}", downgrades.join(" "));
    }
    for name in of_families {
        progress!("apt removes {name}, which does not go with that");
    }
    Ok(words)
}

fn is_of_family(name: &str) -> bool {
    FAMILIES.iter().any(|family| name.starts_with(family.trim_end_matches('*')))
}

/// Returns apt's lines about why `words` cannot be installed while `installed` stay.
fn conflicts(words: &[String], installed: &[&str]) -> Result<String> {
    let refusal = apt_install(words, &["--simulate"]).args(installed).env("LC_ALL", "C").output();
    let refusal = refusal.context("apt-get could not be started")?;
    let text = String::from_utf8_lossy(&refusal.stdout);
    Ok(text
        .split_inclusive('\n')
        .filter(|line| line.contains(" Conflicts: ") || line.contains(" Breaks: "))
        .collect())
}

fn systemctl(verb: &str, service: &str) -> Result<String> {
    output(Command::new("systemctl").env("SYSTEMD_OFFLINE", "1").args([verb, service]))
}

fn enabled_services() -> Vec<&'static str> {
    NETWORK_SERVICES.split_whitespace().filter(|it| systemctl("is-enabled", it).is_ok()).collect()
}

fn is_installed(name: &str) -> bool {
    let asked = output(Command::new("dpkg-query").args(["-W", "-f", "${db:Status-Status}\n", name]));
    asked.is_ok_and(|statuses| statuses.lines().any(|status| status == "installed")) || is_provided(name)
}

/// Whether another package already provides this one. NodeSource's `nodejs` includes `npm`, and conflicts with Debian's.
fn is_provided(name: &str) -> bool {
    let all = output(Command::new("dpkg-query").args(["-W", "-f", "${db:Status-Status} ${Provides}\n"]));
    let all = all.unwrap_or_default();
    let mut provided =
        all.lines().filter_map(|line| line.strip_prefix("installed ")).flat_map(|it| it.split(", "));
    provided.any(|it| it.split(' ').next() == Some(name))
}

/// Fails with instructions if packages cannot be installed on this machine.
fn require_apt(names: &[String]) -> Result<()> {
    if output(Command::new("apt-get").arg("--version")).is_err() {
        bail!(
            "this machine has no apt-get. Use Debian 12 or 13, for example in a VM; Ubuntu LTS is untested"
        );
    }

    if output(Command::new("id").arg("-u"))?.trim() != "0" {
        bail!("only root can install packages. As root: apt-get install {}", names.join(" "));
    }

    Ok(())
}

/// Fetches the package lists if they are missing or old, and therefore at most once per run.
pub fn update_lists() -> Result<()> {
    let fresh = fs::read_dir("/var/lib/apt/lists").into_iter().flatten().flatten().any(|entry| {
        let is_list = entry.file_name().to_string_lossy().contains("_Packages");
        let changed = fs::metadata("/var/lib/apt/lists").and_then(|meta| meta.modified());
        let age = changed.ok().and_then(|time| SystemTime::now().duration_since(time).ok());
        is_list && age.is_some_and(|age| age < LISTS_AGE_MAX)
    });

    if fresh {
        return Ok(());
    }

    progress!("fetching Debian's package lists");
    scp_servers::run(Command::new("apt-get").args(["--quiet", "update"]))
}

fn apt_install(words: &[String], options: &[&str]) -> Command {
    let mut command = Command::new("apt-get");
    command.env("DEBIAN_FRONTEND", "noninteractive");
    command.args(["install", "--yes", "--no-install-recommends", "--allow-downgrades"]);
    command.args(options).args(words);
    command
}

/// Simulates an installation. Returns apt's plan, or an error if apt refuses.
fn simulate(words: &[String], options: &[&str]) -> Result<String> {
    output(apt_install(words, options).arg("--simulate"))
}

/// Returns the packages that a simulated apt run removes and does not reinstall.
fn removed(simulation: &str) -> Vec<&str> {
    let named = |line: &str| simulation.lines().any(|other| other.starts_with(&format!("Inst {line} ")));
    let names = simulation.lines().filter_map(|line| line.strip_prefix("Remv ")?.split(' ').next());
    names.filter(|name| !named(name)).collect()
}

/// Installs the packages.
fn install_now(words: &[String]) -> Result<()> {
    // Packages must not start their daemons on the host. The tests start them on each emulated server.
    let mut command = apt_install(words, &[]);
    command.env("RUNLEVEL", "1").env("SYSTEMD_OFFLINE", "1");
    logged::run("apt", &mut command)
}

/// Finds installed packages of the families whose version is in no configured archive. Returns each as
/// `NAME=VERSION`, with the newest available version.
fn newer_than_the_release() -> Result<Vec<String>> {
    let list = Command::new("dpkg-query")
        .args(["-W", "-f", "${db:Status-Status} ${Package} ${Version}\n"])
        .args(FAMILIES)
        .output()
        .context("dpkg-query could not be started")?;

    let mut back = Vec::new();
    for line in String::from_utf8_lossy(&list.stdout).lines() {
        let ["installed", name, version] = line.split(' ').collect::<Vec<_>>()[..] else { continue };
        let offered = output(Command::new("apt-cache").args(["madison", name]))?;
        if let Some(newest) = version_to_go_back_to(&offered, version) {
            back.push(format!("{name}={newest}"));
        }
    }
    Ok(back)
}

/// Returns the newest version in the output of `apt-cache madison`, or `None` if it also lists the installed one.
fn version_to_go_back_to(offered: &str, installed: &str) -> Option<String> {
    let versions: Vec<_> = offered
        .lines()
        .filter(|line| line.ends_with("Packages"))
        .filter_map(|line| Some(line.split('|').nth(1)?.trim()))
        .collect();
    if versions.contains(&installed) {
        return None;
    }

    versions.first().map(|version| (*version).to_string())
}

/// Downloads a package and unpacks it into a directory, without installing it.
pub fn unpack(name: &str, into: &Path) -> Result<()> {
    fs::create_dir_all(into).with_context(|| format!("{} cannot be made", into.display()))?;
    update_lists()?;

    // Download as root, or apt warns that its own user cannot write here. The download is still verified.
    let options = ["-o", "APT::Sandbox::User=root", "--quiet", "download", name];
    scp_servers::run(Command::new("apt-get").current_dir(into).args(options))?;

    let archive = fs::read_dir(into)?
        .flatten()
        .map(|entry| entry.path())
        .find(|path| path.extension().is_some_and(|extension| extension == "deb"))
        .with_context(|| format!("apt-get downloaded no archive of {name}"))?;
    scp_servers::run(Command::new("dpkg-deb").arg("-x").arg(&archive).arg(into))?;
    fs::remove_file(&archive).context("the unpacked archive cannot be removed")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_package_of_a_step_is_listed_once_and_in_order() {
        let keys: Vec<_> = TABLE.iter().map(|(step, name, _)| (format!("{step:?}"), *name)).collect();
        let mut sorted = keys.clone();
        sorted.sort();
        sorted.dedup();
        assert_eq!(keys, sorted);
    }

    #[test]
    fn a_downgrade_may_remove_only_members_of_its_families() {
        assert!(is_of_family("qemu-system-modules-opengl") && is_of_family("libvirt-daemon-common"));
        assert!(!is_of_family("busybox") && !is_of_family("exim4-base"));
    }

    #[test]
    fn what_a_simulation_removes_is_told() {
        let simulation =
            "Remv qemu-utils [1:10]\nRemv libfoo [2]\nInst libfoo [2] (1 Debian)\nConf libfoo (1)\n";
        assert_eq!(removed(simulation), ["qemu-utils"]);
    }

    #[test]
    fn a_version_that_no_archive_has_goes_back_to_the_newest_on_offer() {
        let offered = "qemu-utils | 1:7.2+dfsg-7+deb12u18+b3 | http://mirror bookworm/main amd64 Packages\n\
                       qemu-utils | 1:7.2+dfsg-7+deb12u15 | http://mirror bookworm-security/main amd64 Packages\n";
        let back = version_to_go_back_to(offered, "1:10.0.2+ds-2~bpo12+1");
        assert_eq!(back.as_deref(), Some("1:7.2+dfsg-7+deb12u18+b3"));
        assert_eq!(version_to_go_back_to(offered, "1:7.2+dfsg-7+deb12u15"), None);
        assert_eq!(version_to_go_back_to("", "1:10"), None);
    }
}
