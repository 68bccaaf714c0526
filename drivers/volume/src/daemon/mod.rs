//! The process of one replica in the platform's own format (`scpd volume-store`). It serves an [`scp_store::Replica`].
//!
//! ```text
//!  head, gate ──NBD──▶ serve.rs ───┐
//!  scpd, gate ──JSON─▶ control.rs ─┼─▶ the store ─▶ io_uring, or threads
//!                      upkeep.rs ──┘   recovery, cleaning, scrubbing; writes RUN/VOLUME/copy.json
//! ```
//! The first control request opens the file, and carries the key. The process exits when the store has failed or another
//! program has replaced the file's contents; `scpd` then checks the file and starts a new process.

pub(crate) mod control;
mod serve;
mod upkeep;

use std::{
    cell::{Cell, RefCell},
    fs, io,
    os::unix::fs::PermissionsExt,
    path::{Path, PathBuf},
    rc::Rc,
    time::Duration,
};

use rustix::fs::{FlockOperation, flock};
use scp_model::{Epoch, fact::ReplicaFile};
use scp_store::{
    Cipher, Replica, Store,
    disk::{Disk, Engine, FileDisk},
};
use serde::{Deserialize, Serialize};
use tokio::{
    net::UnixListener,
    sync::{Notify, watch},
    task::spawn_local,
};

/// `scpd` may end between starting the process and sending the key.
const OPENED_WITHIN: Duration = Duration::from_secs(20);

/// What the process is started with.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Config {
    pub(crate) file: PathBuf,
    /// A raw file.
    pub(crate) image: Option<PathBuf>,
    pub(crate) socket: PathBuf,
    pub(crate) control: PathBuf,
    pub(crate) status: PathBuf,
    /// Shared by all replicas of the node, so that only one is scrubbed at a time.
    pub(crate) scrub_lock: PathBuf,
    /// The files may have been copied while they were in use. A resync then does not rely on their checksums.
    pub(crate) is_modified: bool,
}

struct Daemon {
    config: Config,
    replica: Replica,
    engine: Engine,
    /// For `fstat`.
    file: fs::File,
    /// The head that may write.
    head: Cell<Option<Epoch>>,
    newest_head: Cell<Epoch>,
    /// Rises whenever the head's connections are cut.
    cuts: watch::Sender<u64>,
    /// Requests of heads that have started and not completed.
    in_flight: watch::Sender<usize>,
    check_requested: Notify,
    published: Cell<Option<ReplicaFile>>,
    /// Why the process must exit.
    failure: RefCell<Option<String>>,
}

fn listen(socket: &Path) -> io::Result<UnixListener> {
    let listener = UnixListener::bind(socket)?;
    fs::set_permissions(socket, fs::Permissions::from_mode(0o600))?;
    Ok(listener)
}

/// Needs a `LocalSet`.
pub(crate) async fn run(config: Config) -> io::Result<()> {
    scp_host::keys::forbid_core_dumps();
    let control = listen(&config.control)?;
    let first = tokio::time::timeout(OPENED_WITHIN, control::accept_open(&control)).await;
    let (key, mut opener) = first.map_err(|_| io::Error::other("nobody has opened the replica"))??;
    let opened = Daemon::open(config, key.map(|key| Rc::new(Cipher::new(&key)))).await;
    let started = opened.and_then(|daemon| {
        daemon.publish()?;
        Ok((listen(&daemon.config.socket)?, Rc::new(daemon)))
    });
    control::respond(&mut opener, &started).await?;
    let (clients, daemon) = started?;
    spawn_local(control::serve(control, daemon.clone()));
    spawn_local(serve::accept(clients, daemon.clone()));
    spawn_local(upkeep::scrub(daemon.clone()));
    upkeep::run(&daemon).await
}

impl Daemon {
    async fn open(config: Config, cipher: Option<Rc<Cipher>>) -> io::Result<Self> {
        let engine = Engine::io_uring().unwrap_or_else(|error| {
            tracing::info!(%error, "io_uring is not available; threads are used instead");
            Engine::threads()
        });
        let file = fs::File::options().read(true).write(true).open(&config.file)?;
        // Writes that the previous process has submitted can outlive it. They keep its lock until they have completed.
        flock(&file, FlockOperation::LockExclusive)?;
        let image = match &config.image {
            Some(image) => Some(Rc::new(FileDisk::new(fs::File::open(image)?, &engine)?) as Rc<dyn Disk>),
            None => None,
        };
        let store = Store::open(Rc::new(FileDisk::new(file.try_clone()?, &engine)?), image, cipher).await?;
        Ok(Self {
            config,
            replica: Replica::new(store),
            engine,
            file,
            head: Cell::new(None),
            newest_head: Cell::new(Epoch(0)),
            cuts: watch::Sender::new(0),
            in_flight: watch::Sender::new(0),
            check_requested: Notify::new(),
            published: Cell::new(None),
            failure: RefCell::new(None),
        })
    }

    fn store(&self) -> &Store {
        self.replica.store()
    }

    /// Cuts the connections of the present head, waits until its requests have completed, and only then admits the next one.
    async fn serve(&self, head: Option<Epoch>) -> io::Result<()> {
        if head.is_some_and(|head| head < self.newest_head.get()) {
            return Err(io::Error::other("a newer head has been served"));
        }
        self.newest_head.set(head.unwrap_or(self.newest_head.get()));
        self.head.set(None);
        if !scp_mutant::on("old-head-served") {
            self.cuts.send_modify(|cuts| *cuts += 1);
        }
        let cut = *self.cuts.borrow();
        self.in_flight.subscribe().wait_for(|count| *count == 0).await.map(drop).map_err(io::Error::other)?;
        if *self.cuts.borrow() != cut {
            return Err(io::Error::other("a later request has named another head"));
        }
        self.head.set(head);
        Ok(())
    }
}
