//! Runs `scpd` as a separate process.

use std::{
    path::{Path, PathBuf},
    process::Command,
    sync::OnceLock,
};

use scp_client::{
    client::Client,
    local::{LocalInit, LocalInitialised},
};
use scp_servers::LoopbackNode;

use super::{PASSWORD, PATIENCE, subnet::Subnet};

/// One subnet for the whole process, so that a restarted server keeps its address.
static SUBNET: OnceLock<Subnet> = OnceLock::new();

/// A running `scpd`, which is stopped when the test ends, even by a failure.
pub struct Scpd(pub LoopbackNode);

impl Scpd {
    /// Starts server `number` in `dir`, and waits until its local socket responds.
    pub async fn start(dir: &Path, number: u8) -> Self {
        Self::start_with(dir, number, &[]).await
    }

    /// Like `start`, with the given environment variables.
    pub async fn start_with(dir: &Path, number: u8, variables: &[(&str, &Path)]) -> Self {
        let address = SUBNET.get_or_init(Subnet::claim).address(number).to_string();
        let (mut command, dir) = (Command::new(program()), dir.to_owned());
        command.arg("--log-json").envs(variables.iter().copied());
        let start = move || LoopbackNode::start(command, &dir, &address, number.into());
        Self(
            tokio::task::spawn_blocking(start).await.expect("the start does not panic").expect("scpd starts"),
        )
    }

    /// Founds a city. Unlike `scpctl init`, this does not enable encryption.
    pub async fn init(&self) -> LocalInitialised {
        let request = LocalInit {
            city: "agueda".into(),
            country: "PT".into(),
            node_name: None,
            zone: None,
            admin_password: Some(PASSWORD.into()),
        };
        self.client().local_init(&request).await.expect("the city is founded")
    }

    /// Returns a client that acts as the server's root user.
    pub fn client(&self) -> Client {
        Client::unix(&self.0.socket).expect("a client").with_deadline(PATIENCE)
    }
}

/// Path of `scpd`. It belongs to the package `scp-daemon`, and cargo puts it in a directory above the tests.
pub fn program() -> PathBuf {
    let test = std::env::current_exe().expect("the test has a path");
    let mut candidates = test.ancestors().map(|dir| dir.join("scpd"));
    candidates
        .find(|path| path.is_file())
        .expect("scpd is not built: cargo nextest run --workspace --test scpd")
}
