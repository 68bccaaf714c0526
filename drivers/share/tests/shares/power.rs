//! A share on a test server that loses its power.

use std::{
    fs::{self, File},
    os::unix::fs::FileExt,
    process::Command,
};

use rustix::process::Signal;
use scp_servers::{Options, Servers};
use scp_share::{Config, Shares};

use crate::rig::{ROUTER, Rig, volume, wait_until};

const NODE: &str = "--play-node";
const OWNER: &str = "--play-owner";

/// Runs as one of the test's child processes, if the arguments request that.
pub fn play(arguments: &[String]) -> bool {
    match arguments.first().map(String::as_str) {
        Some(NODE) => write_to_a_frozen_head(),
        Some(OWNER) => std::mem::forget(server_with_a_share()),
        _ => return false,
    }
    true
}

fn write_to_a_frozen_head() {
    let mut rig = Rig::new();
    let program = std::env::current_exe().unwrap();
    rig.nodes[0] =
        Shares::new(Config { program, run: "/run/scp/shares".into(), router_socket: ROUTER.into() });

    let server = rig.share(32);
    let dir = rig.mount(0, server.volume);
    fs::write(dir.join("first"), "written").unwrap();
    rig.signal_head(&server, Signal::STOP);
    fs::write("/run/ready", "").unwrap();
    fs::write(dir.join("second"), "waits").unwrap();
}

/// Starts a server with a share. Also returns a sysfs file that is readable while its loop device exists.
fn server_with_a_share() -> (Servers, File) {
    let mut servers = Servers::build(&Options { count: 1, libvirt: false }).unwrap();
    let server = servers.get("n1").unwrap();
    server.start().unwrap();

    let mut node = server.command(std::env::current_exe().unwrap()).unwrap();
    server.spawn("node", node.arg(NODE)).unwrap();
    wait_until("the share is in use", || server.path("/run/ready").unwrap().exists());

    let device =
        fs::read_to_string(server.path(&format!("/run/scp/shares/server-{}/device", volume(1))).unwrap());
    let backing = File::open(device.unwrap().replace("/dev/", "/sys/block/") + "/loop/backing_file").unwrap();
    assert!(share_processes() >= 5);
    (servers, backing)
}

fn share_processes() -> usize {
    let lines =
        fs::read_dir("/proc").unwrap().flatten().filter_map(|it| fs::read(it.path().join("cmdline")).ok());
    let words = ["ganesha.nfsd\0", "rpcbind\0", "share-export\0", "share-guard\0", "share-client\0"];
    lines.filter(|line| words.iter().any(|word| String::from_utf8_lossy(line).contains(word))).count()
}

pub fn a_power_cut_leaves_nothing_behind(_: &mut Rig) {
    let (mut servers, backing) = server_with_a_share();
    servers.get("n1").unwrap().kill_everything().unwrap();
    assert_eq!(share_processes(), 0);
    wait_until("the loop device is free", || backing.read_at(&mut [0; 1], 0).is_err());
    servers.end().unwrap();

    assert!(Command::new(std::env::current_exe().unwrap()).arg(OWNER).status().unwrap().success());
    wait_until("abandoned servers are removed", || scp_servers::Run::all().unwrap().is_empty());
    assert_eq!(share_processes(), 0);
}
