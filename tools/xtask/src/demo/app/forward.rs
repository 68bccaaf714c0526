//! A port on this machine's loopback that leads to the router of a kept city, so that a browser can open the shop.

use std::{
    io,
    net::{Ipv4Addr, Shutdown, SocketAddr, TcpListener, TcpStream},
    os::{
        fd::{AsFd, OwnedFd},
        unix::process::CommandExt,
    },
    process::Stdio,
};

use anyhow::{Context, Result};

use super::text;
use crate::demo::City;

/// Browsers resolve names below `localhost` themselves.
const HOST: &str = "shop.localhost";
const ADDRESS: &str = "10.77.0.202";

/// Returns the shop's URL. The process is in a namespace of the city's run, and ends with that.
pub fn start(city: &City) -> Result<String> {
    city.scpctl("n1", &["app", "route", "add", "shop", HOST, "--allow-http"])?;
    let router = text(&city.ask("n1", &["app", "settings"])?["address"]);
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).context("no port of the loopback is free")?;
    let url = format!("http://{HOST}:{}/", listener.local_addr()?.port());
    // A copy: the next build replaces this program.
    let program = city.bin().join("xtask");
    std::fs::copy("/proc/self/exe", &program).context("this program cannot be copied")?;
    let mut command = city.servers.outsider("browser", ADDRESS)?.command(&program.to_string_lossy());
    command.args(["forward", &format!("{router}:80")]).stdin(OwnedFd::from(listener)).process_group(0);
    command.stdout(Stdio::null()).stderr(Stdio::null()).spawn().context("the forwarder cannot be started")?;
    Ok(url)
}

/// Forwards the connections of the listener that is standard input.
pub fn run(to: SocketAddr) -> Result<()> {
    let listener = TcpListener::from(io::stdin().as_fd().try_clone_to_owned()?);
    for client in listener.incoming().flatten() {
        std::thread::spawn(move || {
            let router = TcpStream::connect(to)?;
            let copy = |mut from: &TcpStream, mut to: &TcpStream| {
                io::copy(&mut from, &mut to).and(to.shutdown(Shutdown::Write))
            };
            std::thread::scope(|scope| {
                scope.spawn(|| copy(&client, &router));
                copy(&router, &client)
            })
        });
    }
    Ok(())
}
