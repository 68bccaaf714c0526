//! Runs `scpd` as a separate process.

use std::{
    path::{Path, PathBuf},
    process::{Child, Command, Stdio},
    sync::OnceLock,
    time::Duration,
};

use scp_api::client::Client;
use tokio::time::Instant;

use super::{PATIENCE, subnet::Subnet};

/// One subnet for the whole process, so that a restarted server keeps its address.
static SUBNET: OnceLock<Subnet> = OnceLock::new();

/// A running `scpd`, which is stopped when the test ends, even by a failure.
pub struct Scpd {
    pub child: Child,
    pub socket: PathBuf,
}

impl Drop for Scpd {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

impl Scpd {
    /// Starts server `number` in `dir`, and waits until its local socket responds.
    pub async fn start(dir: &Path, number: u8) -> Self {
        Self::start_with(dir, number, &[]).await
    }

    /// Like `start`, with the given environment variables.
    pub async fn start_with(dir: &Path, number: u8, variables: &[(&str, &Path)]) -> Self {
        let log = std::fs::File::options().create(true).append(true).open(dir.join("scpd.log"));
        let listen = SUBNET.get_or_init(Subnet::claim).address(number).to_string();
        let socket = dir.join("sock");
        let mut command = Command::new(program());
        command.arg("--data-dir").arg(dir.join("data")).arg("--socket").arg(&socket);
        command.args(["--listen", &listen, "--name", &format!("n{number}"), "--accelerator", "none"]);
        command.envs(variables.iter().copied());
        command.arg("--log-json").stdin(Stdio::null()).stdout(Stdio::null()).stderr(log.expect("a log"));
        let mut scpd = Self { child: command.spawn().expect("scpd starts"), socket };
        let deadline = Instant::now() + PATIENCE;
        while tokio::net::UnixStream::connect(&scpd.socket).await.is_err() {
            assert!(Instant::now() < deadline, "scpd does not listen");
            assert!(scpd.child.try_wait().expect("it can be asked").is_none(), "scpd exited immediately");
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
        scpd
    }

    /// Returns a client that acts as the server's root.
    pub fn client(&self) -> Client {
        Client::unix(&self.socket).expect("a client").with_deadline(PATIENCE)
    }
}

/// Path of `scpd`. It belongs to the package `scp-daemon`, and cargo puts it above the directory of the tests.
pub fn program() -> PathBuf {
    let test = std::env::current_exe().expect("the test has a path");
    let path = test.ancestors().nth(2).expect("the test is in deps/").join("scpd");
    assert!(path.exists(), "scpd is not built: cargo nextest run --workspace --test scpd");
    path
}
