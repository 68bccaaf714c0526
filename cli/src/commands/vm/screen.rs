//! `scpctl vm screen`: a VM's screen at a local port, for any VNC viewer.
//!
//! ```text
//!   viewer ── 127.0.0.1:PORT ── this command ── any node ── the VM's node ── QEMU's VNC server
//! ```
//! Each viewer is a session of its own, which the city authorises and audits. The port has no password, so on Linux it admits
//! only the user who runs `scpctl`, and root.

use std::{
    fs,
    net::{Ipv4Addr, SocketAddr},
    os::unix::fs::MetadataExt,
};

use scp_client::client::ClientError;
use tokio::task::JoinSet;

use crate::{
    app::App,
    commands::tunnel::Tunnel,
    error::{CliError, Exit, Result},
};

#[derive(Debug, clap::Args)]
pub struct Args {
    /// Name or id of the VM
    #[arg(value_name = "VM")]
    pub name: String,
    /// The port on 127.0.0.1 [default: any free port]
    #[arg(long, value_name = "PORT", value_parser = clap::value_parser!(u16).range(1..))]
    pub listen: Option<u16>,
}

pub async fn run(args: &Args, app: &App) -> Result<()> {
    let client = app.client().await?;
    let vm = client.get_vm(&args.name, app.within(&args.name).as_deref()).await?;
    let tunnel = Tunnel::open(args.listen.unwrap_or(0)).await?;

    // Connect once now, so that a refusal is reported immediately and not when a viewer connects.
    let _ = client.screen(&vm.id, None).await?.input.close().await;
    let port = tunnel.port;
    app.out.talk(format!(
        "The screen of {} is at 127.0.0.1:{port} until Ctrl-C. Open it with a VNC viewer: vncviewer 127.0.0.1::{port}",
        vm.name
    ));

    let mut viewers = JoinSet::new();
    loop {
        tokio::select! {
            (stream, peer) = tunnel.accept() => {
                if cfg!(target_os = "linux") && !is_own(peer, port) {
                    app.out.talk("warning: a connection from another user of this machine was refused");
                    continue;
                }
                let client = client.clone();
                let id = vm.id.clone();
                let _ = stream.set_nodelay(true);
                viewers.spawn(async move { client.screen(&id, None).await?.carry(stream).await });
            }
            Some(Ok(ended)) = viewers.join_next() => match ended {
                Ok(()) => {}
                Err(ClientError::Lost { why, .. }) => app.out.talk(format!("A viewer was disconnected: {why}")),
                Err(error) => match CliError::from(error) {
                    error if error.exit == Exit::Denied => return Err(error),
                    error => app.out.talk(format!("A viewer could not be connected: {}", error.what)),
                },
            },
        }
    }
}

/// Whether the socket that has connected to `port` belongs to this user or to root.
fn is_own(peer: SocketAddr, port: u16) -> bool {
    let SocketAddr::V4(peer) = peer else { return false };

    // Format addresses as `/proc/net/tcp` does, in native byte order. An IPv4-mapped address in
    // `/proc/net/tcp6` ends with the same text.
    let printed = |ip: Ipv4Addr, port: u16| format!("{:08X}:{port:04X}", u32::from_ne_bytes(ip.octets()));
    let from = printed(*peer.ip(), peer.port());
    let to = printed(Ipv4Addr::LOCALHOST, port);
    let tables = ["/proc/net/tcp", "/proc/net/tcp6"].map(|path| fs::read_to_string(path).unwrap_or_default());
    let owner = tables.iter().flat_map(|table| table.lines()).find_map(|line| {
        // Match only established sockets (state 01), because the kernel lists a closed socket as owned by the root user.
        match line.split_whitespace().collect::<Vec<_>>()[..] {
            [_, local, remote, "01", _, _, _, uid, ..] if local.ends_with(&from) && remote.ends_with(&to) => {
                uid.parse::<u32>().ok()
            }
            _ => None,
        }
    });
    owner.is_some_and(|owner| owner == 0 || fs::metadata("/proc/self").is_ok_and(|own| own.uid() == owner))
}
