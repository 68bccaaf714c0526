//! A Debian mirror for the servers, which reach nothing outside their network.
//!
//! It fetches each file with apt from this machine's own mirror, so the machine's proxy and credentials apply.
//! `/stale` in place of `/debian` is a mirror without the security updates since the last point release.

use std::{
    fs::{self, File},
    io::{self, BufRead, BufReader, Write},
    net::{TcpListener, TcpStream},
    path::Path,
    process::Command,
    sync::{
        LazyLock,
        atomic::{AtomicU64, Ordering},
    },
    thread,
};

use anyhow::{Context, Result};

use crate::{Outsider, Servers, output};

const ADDRESS: &str = "10.77.0.250";
/// The mirror's URL, for `scpctl app settings set --registry debian=URL`.
pub const URL: &str = "http://10.77.0.250/debian";
/// Each directory of the mirror, and the label of the archive behind it.
const ARCHIVES: [(&str, &str); 4] = [
    ("/debian/", "Debian"),
    ("/debian-security/", "Debian-Security"),
    ("/stale/", "Debian"),
    (STALE_SECURITY, "Debian"),
];
const STALE_SECURITY: &str = "/stale-security/";

/// Adds the mirror's machine to the servers' network.
pub fn machine(servers: &Servers) -> Result<Outsider> {
    servers.outsider("mirror", ADDRESS)
}

/// Opens the mirror's listener. Must be called in the network namespace of [`machine`].
pub fn listen() -> Result<TcpListener> {
    TcpListener::bind((ADDRESS, 80)).context("the mirror cannot listen")
}

/// Serves until the process ends. Must be called in this machine's own network namespace. Downloads pass through `dir`.
pub fn serve(listener: &TcpListener, dir: &Path) {
    thread::scope(|scope| {
        for client in listener.incoming().flatten() {
            scope.spawn(move || answer_requests(&client, dir));
        }
    });
}

/// Starts the mirror in a background thread.
pub fn start(servers: &Servers) -> Result<()> {
    let (listener, dir) = (machine(servers)?.inside(listen)??, servers.run.dir.clone());
    thread::spawn(move || serve(&listener, &dir));
    Ok(())
}

fn answer_requests(mut client: &TcpStream, dir: &Path) -> io::Result<()> {
    client.set_nodelay(true)?;
    for line in BufReader::new(client).lines() {
        let line = line?;
        let ["GET", path, _] = line.split(' ').collect::<Vec<_>>()[..] else { continue };
        let path = upstream_path(path);
        let url = ARCHIVES.iter().find_map(|(prefix, label)| {
            Some(format!("{}{}", archive_url(label)?, path.strip_prefix(prefix)?))
        });
        match url.and_then(|url| download(&url, dir)) {
            Some(mut file) => {
                write!(client, "HTTP/1.1 200 OK\r\nContent-Length: {}\r\n\r\n", file.metadata()?.len())?;
                io::copy(&mut file, &mut client)?;
            }
            None => client.write_all(b"HTTP/1.1 404 Not Found\r\nContent-Length: 0\r\n\r\n")?,
        }
    }

    Ok(())
}

/// Maps a request's path to the upstream mirror. To withhold security updates, `/stale` serves the suite
/// `X-updates` in place of `X-security`; apt accepts its signature.
fn upstream_path(path: &str) -> String {
    match path.strip_prefix(STALE_SECURITY).filter(|rest| rest.starts_with("dists/")) {
        Some(rest) => format!("{STALE_SECURITY}{}", rest.replacen("-security/", "-updates/", 1)),
        None => path.to_owned(),
    }
}

fn archive_url(label: &str) -> Option<&'static str> {
    // Cache this list, because apt needs over a second of processor time for it.
    static TARGETS: LazyLock<String> = LazyLock::new(|| {
        output(Command::new("apt-get").args(["indextargets", "--format", "$(LABEL)|$(REPO_URI)"]))
            .unwrap_or_default()
    });
    TARGETS.lines().find_map(|line| line.strip_prefix(label)?.strip_prefix('|'))
}

/// Downloads a file. Packages never change, so they are cached for other servers and root file systems.
fn download(url: &str, dir: &Path) -> Option<File> {
    static DOWNLOADS: AtomicU64 = AtomicU64::new(0);

    let kept = url.rsplit('/').next().filter(|name| name.ends_with(".deb")).map(|name| dir.join(name));
    if let Some(Ok(file)) = kept.as_ref().map(File::open) {
        return Some(file);
    }

    let path = dir.join(format!("download-{}", DOWNLOADS.fetch_add(1, Ordering::Relaxed)));
    let mut command = Command::new("/usr/lib/apt/apt-helper");
    command
        .args(["-o", "APT::Sandbox::User=root", "-o", "Acquire::Retries=2", "download-file", url])
        .arg(&path);

    let file = output(&mut command).ok().and_then(|_| File::open(&path).ok());
    let _ = kept
        .filter(|_| file.is_some())
        .map_or_else(|| fs::remove_file(&path), |kept| fs::rename(&path, kept));
    file
}
