//! Connects the city of `demo --keep` to the host: a browser opens the shop and the console, and the servers reach Debian's mirror.

use std::{
    fs::File,
    io,
    net::{Ipv4Addr, Shutdown, SocketAddr, TcpListener, TcpStream},
    os::{
        fd::{AsFd, OwnedFd},
        unix::process::CommandExt,
    },
    path::Path,
    process::{Command, Stdio},
    time::Duration,
};

use anyhow::{Context, Result};
use scp_servers::{City, Outsider, mirror};

/// Host name of the shop. Browsers resolve names below `localhost` themselves.
const SHOP_HOST: &str = "shop.localhost";
const SHOP_CLIENT: &str = "10.77.0.202";
/// Connect timeout, because a server that is switched off may not even refuse a connection.
const CONNECT_WITHIN: Duration = Duration::from_secs(2);

/// Forwards a local port to the shop, and returns its URL.
pub fn to_shop(city: &City) -> Result<String> {
    city.scpctl("n1", &["app", "route", "add", "shop", SHOP_HOST, "--allow-http"])?;
    let settings = city.ask("n1", &["app", "settings"])?;
    let router = settings["address"].as_str().context("the router has no address")?;
    let client = city.servers.outsider("browser", SHOP_CLIENT)?;
    let port = start(city, &client, listen([0])?, &[format!("{router}:80")])?;
    Ok(format!("http://{SHOP_HOST}:{port}/"))
}

/// Listens on the first of these ports that is free; 0 means any port.
pub fn listen(ports: impl IntoIterator<Item = u16>) -> Result<TcpListener> {
    let listener = ports.into_iter().find_map(|port| TcpListener::bind((Ipv4Addr::LOCALHOST, port)).ok());
    listener.context("no port of the loopback is free")
}

/// Starts a forwarding process, and returns its port. It runs in a namespace of the city's run, and ends with the run.
pub fn start(city: &City, from: &Outsider, listener: TcpListener, to: &[String]) -> Result<u16> {
    let port = listener.local_addr()?.port();
    let mut command = xtask(city, from)?;
    command.arg("forward").args(to).stdin(OwnedFd::from(listener));
    command.spawn().context("the forwarder cannot be started")?;
    Ok(port)
}

fn xtask(city: &City, on: &Outsider) -> Result<Command> {
    let mut command = on.command(&city.xtask()?);
    command.process_group(0).stdout(Stdio::null()).stderr(Stdio::null());
    Ok(command)
}

/// Starts the Debian mirror, from which the city builds its runtimes. The process ends with the city's run.
pub fn to_mirror(city: &City) -> Result<()> {
    let mut command = xtask(city, &mirror::machine(&city.servers)?)?;
    command.arg("mirror").arg(&city.servers.run.dir).stdin(File::open("/proc/self/ns/net")?);
    command.spawn().context("the mirror cannot be started")?;
    city.scpctl("n1", &["app", "settings", "set", "--registry", &format!("debian={}", mirror::URL)]).map(drop)
}

/// Serves the mirror. Standard input must be the host's network namespace.
pub fn serve_mirror(dir: &Path) -> Result<()> {
    let listener = mirror::listen()?;
    scp_servers::inside(Path::new("/proc/self/fd/0"), || mirror::serve(&listener, dir))
}

/// Accepts connections on the listening socket passed as standard input, and forwards each to the first
/// address in `to` that accepts it.
pub fn run(to: &[SocketAddr]) -> Result<()> {
    let listener = TcpListener::from(io::stdin().as_fd().try_clone_to_owned()?);
    for client in listener.incoming().flatten() {
        let to = to.to_vec();
        std::thread::spawn(move || {
            let server = to.iter().find_map(|to| TcpStream::connect_timeout(to, CONNECT_WITHIN).ok());
            let server = server.ok_or(io::ErrorKind::ConnectionRefused)?;
            client.set_nodelay(true).and(server.set_nodelay(true))?;

            let copy = |mut from: &TcpStream, mut to: &TcpStream| {
                io::copy(&mut from, &mut to).and(to.shutdown(Shutdown::Write))
            };
            std::thread::scope(|scope| {
                scope.spawn(|| copy(&client, &server));
                copy(&server, &client)
            })
        });
    }

    Ok(())
}
