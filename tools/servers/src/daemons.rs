//! A server's own libvirt: its configuration and daemons, started as systemd would on a real server.

use std::{fs, io, path::Path, time::Duration};

use anyhow::{Context, Result, bail};

use crate::{clock, run, server::Server};

/// The daemons in start order. virtlogd is first, because libvirtd hands it the guests' consoles.
const DAEMONS: [(&str, &str); 2] =
    [("virtlogd", "/run/libvirt/virtlogd-sock"), ("libvirtd", "/run/libvirt/libvirt-sock")];

/// Generous timeout for a daemon's start, which takes seconds on a loaded machine.
const READY_WITHIN: Duration = Duration::from_secs(60);

/// libvirt's cache of QEMU's capabilities, on a server's disks.
const CAPABILITIES: &str = "var/cache/libvirt/qemu/capabilities";
/// Where the host saves libvirt's cache of QEMU's capabilities, so that new servers need not probe QEMU
/// again. libvirt validates the cache. Probing takes 8 s where `/dev/kvm` exists but does not work.
const SAVED_CAPABILITIES: &str = "/var/cache/scp-servers/qemu-capabilities";

/// Saves a server's cache of QEMU's capabilities. A failure is harmless: a later server then probes QEMU itself.
pub(crate) fn save_capabilities(disks: &Path) {
    let _ = copy_capabilities(&disks.join(CAPABILITIES), Path::new(SAVED_CAPABILITIES));
}

/// Copies the cache. Each file appears atomically, because runs start and end concurrently.
fn copy_capabilities(from: &Path, to: &Path) -> io::Result<()> {
    let files = fs::read_dir(from)?;
    fs::create_dir_all(to)?;
    let part = to.join(format!("{}-{:?}.part", std::process::id(), std::thread::current().id()));
    for file in files.flatten().filter(|file| file.path().extension().is_some_and(|it| it == "xml")) {
        fs::copy(file.path(), &part)?;
        fs::rename(&part, to.join(file.file_name()))?;
    }

    Ok(())
}

/// Gives the server its own, initially empty `/etc/libvirt`. The daemons thus use their built-in defaults,
/// autostart no network, and see none of the host's VMs.
pub(crate) fn configure(disks: &Path) -> Result<()> {
    if !disks.join(CAPABILITIES).exists() {
        // Ignore a failure: no saved cache exists before the first run has ended.
        let _ = copy_capabilities(Path::new(SAVED_CAPABILITIES), &disks.join(CAPABILITIES));
    }

    let etc = disks.join("etc/libvirt");
    fs::create_dir_all(etc.join("qemu")).context("/etc/libvirt cannot be made")?;

    // The server has no polkit, so the socket's file mode restricts it to root.
    run::write(&etc.join("libvirtd.conf"), "auth_unix_rw = \"none\"\nunix_sock_rw_perms = \"0700\"\n")
}

/// Starts the daemons and waits until each listens.
pub(crate) fn start(server: &mut Server) -> Result<()> {
    for (daemon, socket) in DAEMONS {
        let mut command = server.command(daemon)?;
        server.spawn(daemon, &mut command)?;
        let socket = server.path(socket)?;
        if clock::wait_until(READY_WITHIN, || socket.exists().then_some(())).is_none() {
            let log = fs::read_to_string(server.disks().join(format!("{daemon}.log"))).unwrap_or_default();
            bail!("{daemon} does not come up on {}: {}", server.name, log.trim());
        }
    }
    Ok(())
}
