//! Fake sandboxed jobs, which speak the real protocol to the operation's runner but run no program.

use std::{
    io,
    sync::{Arc, Mutex},
};

use async_trait::async_trait;
use futures::channel::mpsc::{UnboundedSender, unbounded};
use scp_api::Api;
use scp_api_core::shared::Options;
use scp_backend::{Duplex, JobConnections, Jobs};
use scp_model::ResourceId;
use scp_workflow::{
    dump::{Load, Purpose},
    job::{
        Checkpoint, Job, Outcome,
        sandboxed::{Ask, JobParameters},
        source::NewestVersion,
    },
};
use serde::de::DeserializeOwned;
use tokio::io::{AsyncReadExt, AsyncWriteExt, DuplexStream, duplex};

use super::backups::FakeRestores;
use crate::city::{CHEAP, TestCluster};

pub const ROW: &str = "INSERT INTO citizen VALUES ('Ana');\n";
/// The newest commit of every branch.
pub const COMMIT: &str = "1111111111111111111111111111111111111111";

#[derive(Debug, Clone)]
pub struct FakeJobs {
    /// The only input that a job accepts, and the output of every export.
    pub dump: String,
    /// The passwords that the jobs were given.
    pub passwords: Arc<Mutex<Vec<String>>>,
    /// The id of the target database or share, recorded once for each time that data was loaded into it.
    loaded: Arc<Mutex<Vec<String>>>,
}

/// The socket of a job's runner.
struct Socket(UnboundedSender<io::Result<Box<dyn Duplex>>>);

impl Socket {
    async fn open(&self, ask: Ask) -> Option<DuplexStream> {
        let (mut own, runners) = duplex(64 << 10);
        let line = serde_json::to_string(&ask).expect("it is plain data") + "\n";
        own.write_all(line.as_bytes()).await.ok()?;
        self.0.unbounded_send(Ok(Box::new(runners))).ok()?;
        Some(own)
    }

    async fn read(&self, ask: Ask) -> Option<String> {
        let mut reply = String::new();
        self.open(ask).await?.read_to_string(&mut reply).await.ok()?;
        Some(reply)
    }

    async fn request<T: DeserializeOwned>(&self, ask: Ask) -> Option<T> {
        serde_json::from_str(&self.read(ask).await?).ok()
    }
}

impl FakeJobs {
    pub fn new(rows: usize) -> Self {
        Self { dump: ROW.repeat(rows), passwords: Arc::default(), loaded: Arc::default() }
    }

    /// The API of a node that runs these jobs.
    pub fn api(&self, cluster: &Arc<TestCluster>) -> Api {
        let options = Options {
            password_cost: CHEAP,
            jobs: Some(Arc::new(self.clone())),
            restores: Some(Arc::new(FakeRestores(cluster.clone()))),
            ..Options::default()
        };
        Api::new(cluster.clone(), options)
    }

    pub fn loads_into(&self, id: &str) -> usize {
        self.loaded.lock().expect("no panic").iter().filter(|it| *it == id).count()
    }

    /// Runs the fake job. It ends without a result if the runner closes a connection, or sends anything other
    /// than the expected dump.
    async fn run(self, socket: Socket) -> Option<()> {
        let JobParameters { job, input_bytes } = socket.request(Ask::Order).await?;
        if job.has_input() {
            let input = socket.read(Ask::Input(0)).await?;
            (input == self.dump && input.len() as u64 == input_bytes).then_some(())?;
        }
        if let Some(login) = job.login() {
            self.passwords.lock().expect("no panic").extend(login.password.clone());
            socket.open(Ask::Tunnel).await?.read_u8().await.ok()?;
        }

        let mut outcome = Outcome::default();
        match job {
            Job::Source(_) if !job.has_output() => {
                outcome.newest = Some(NewestVersion { id: COMMIT.into(), ..NewestVersion::default() });
            }
            Job::ImportDump(login, load) => self.import(&socket, login.id, load).await?,
            Job::ExportDump(_) | Job::Source(_) => {
                socket.open(Ask::Output).await?.write_all(self.dump.as_bytes()).await.ok()?
            }
            // Do not count a repeated unpack as a second load, because tar would just overwrite the same files.
            Job::UnpackShare(id) if self.loads_into(&id) > 0 => {}
            Job::UnpackShare(id) => self.loaded.lock().expect("no panic").push(id),
        }

        socket.request(Ask::End(Ok(outcome), Default::default())).await
    }

    /// Simulates a PostgreSQL import, including its checkpoints. If the runner loses those checkpoints, the dump is loaded twice.
    async fn import(&self, socket: &Socket, database: String, load: Load) -> Option<()> {
        let publishes = load.purpose == Purpose::Import;
        let save = |value: &str| Ask::Save(Checkpoint { value: value.into(), publishes });

        let is_committed = match load.checkpoint.as_deref() {
            Some("committing") => self.loads_into(&database) > 0,
            other => other == Some("done"),
        };
        if !is_committed {
            socket.request::<()>(save("committing")).await?;
            self.loaded.lock().expect("no panic").push(database);
        }

        socket.request(save("done")).await
    }
}

#[async_trait]
impl Jobs for FakeJobs {
    fn missing_package(&self) -> Option<&'static str> {
        None
    }

    async fn start(&self, _: Option<ResourceId>) -> io::Result<JobConnections> {
        let (sender, connections) = unbounded();
        tokio::spawn(self.clone().run(Socket(sender)));
        Ok(Box::pin(connections))
    }
}
