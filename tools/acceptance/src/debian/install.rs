//! The Debian test's steps on one server: install, upgrade and purge, as `docs/operating` describes.

use anyhow::{Context, Result};
use scp_servers::Operator;

use super::{
    city,
    server::{Server, WITHIN_S},
};

pub const APT: &str = "DEBIAN_FRONTEND=noninteractive apt-get -qq";

/// Installs the current packages, and checks that they start no PostgreSQL, MariaDB or dnsmasq service.
pub fn packages(server: &mut Server) -> Result<()> {
    server.type_in(&format!("{APT} install /mnt/*.deb"))?;
    server.type_in("! ps -C postgres,mariadbd,dnsmasq")?;
    server.type_in("systemctl is-active scpd").map(drop)
}

/// Checks that `scpctl init` refuses a daemon option, such as `--data-dir`, if `scpd` already runs without
/// it, and that the command suggested in the error fixes that. Leaves the server without a city.
pub fn init_with_options(server: &mut Server) -> Result<()> {
    const INIT: &str = "scpctl init --city trial --country PT";
    const OPTIONS: [&str; 3] = ["--data-dir ./x", "--config x.toml", "--listen 192.0.2.99"];

    server.type_in("ip address add 192.0.2.99/24 dev eth0 && echo 'zone = \"attic\"' > x.toml")?;
    // Stop `scpd`, so that the first option is tested with a daemon that `init` starts through systemd.
    server.type_in("systemctl stop scpd")?;

    for option in OPTIONS {
        let refusal = server.refuses(&format!("{INIT} {option}"), "scpd runs already")?;
        let remedy = refusal.lines().find_map(|line| line.split_once("repeat this command: "));
        server.type_in(remedy.with_context(|| format!("no command is named: {refusal}"))?.1)?;
    }

    server.shows(&format!("{INIT} {}", OPTIONS.join(" ")), "scpctl join 192.0.2.99")?;
    server.shows("scpctl node list", "attic")?;
    server.type_in("test -d /root/x/raft && test ! -e /x")?;

    server
        .type_in("systemctl stop scpd && rm -r x /etc/default/scpd && ip address del 192.0.2.99/24 dev eth0")
        .map(drop)
}

/// Installs the old release as its documents describe, and creates a city with the VM `old`.
pub fn release_with_a_city(server: &mut Server) -> Result<()> {
    server.type_in("cp /mnt/scpd /mnt/scpctl /usr/local/bin && cp /mnt/scpd.service /etc/systemd/system/")?;
    server.type_in(&format!("echo 'SCPD_FLAGS=--listen {}' > /etc/default/scpd", server.address))?;
    server.type_in("systemctl daemon-reload && systemctl enable --now scpd")?;
    server.until("test -S /run/scp/scpd.sock")?;
    server.init("agueda", "PT", &[])?;
    server.type_in("scpctl image add /mnt/guest.qcow2 --name guest --public --wait")?;
    server.type_in("scpctl image add /mnt/tiny.img --name tiny --public --wait")?;

    // Use a small flavor, because the emulated servers are small.
    server.type_in("scpctl flavor create mini --vcpus 1 --memory 256MiB --disk 1GiB")?;
    server
        .type_in(&format!("scpctl vm create old --image tiny --flavor mini --wait --timeout {WITHIN_S}"))?;
    city::has_started(server, "old", 1)
}

/// Installs the current packages over the old release, which must be stopped first. Checks that the flags
/// stay and the VM keeps running.
pub fn upgrade(server: &mut Server) -> Result<()> {
    const GUEST: &str = "pgrep --full 'qemu-system.*guest='";

    let process = server.type_in(GUEST)?;
    server.type_in(&format!("scpctl node cordon {}", server.name))?;

    let install = format!("{APT} install --no-install-recommends /mnt/*.deb");
    server.shows(&format!("! {install}"), "systemctl stop scpd")?;
    server.type_in("systemctl stop scpd")?;
    server.shows(&install, "installed by hand")?;

    server.type_in("rm -f /etc/systemd/system/scpd.service /usr/local/bin/scpd /usr/local/bin/scpctl")?;
    server.type_in("hash -r && systemctl reenable scpd && systemctl restart scpd")?;
    server.until("scpctl events | grep level_raised")?;
    server.shows("pgrep --list-full scpd", &format!("/usr/bin/scpd --listen {}", server.address))?;
    server.until(&format!("scpctl node uncordon {}", server.name))?;
    server.until("scpctl vm list | grep 'old.*running'")?;
    server.shows(GUEST, &process).map(drop)
}

/// Checks that a non-interactive purge keeps the running VM and the data.
pub fn purge_keeps_vm_and_data(server: &mut Server) -> Result<()> {
    server.shows(&format!("{APT} purge scpd"), "/var/lib/scp was not removed")?;
    server.shows("virsh list", "running")?;
    server.type_in("test -d /var/lib/scp/raft && test ! -e /etc/default/scpd").map(drop)
}

/// Checks that a purge removes the data on request, even with a running guest and a volume disk mounted below it.
pub fn purge_removes_data_on_request(server: &mut Server) -> Result<()> {
    server.type_in("echo 'scpd scpd/remove-data boolean true' | debconf-set-selections")?;
    server.type_in(&format!("{APT} purge scpd"))?;
    server.type_in("test ! -e /var/lib/scp && ! virsh list --all | grep scp-")?;
    server.type_in("! pgrep --list-full 'scpd|qemu'").map(drop)
}
