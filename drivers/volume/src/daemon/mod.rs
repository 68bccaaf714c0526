//! Serves one replica in the platform's own format: as a process (`scpd volume-store`), or inside the volume's head.
//!
//! ```text
//!  head, gate ──NBD──▶ serve.rs ───┐
//!  the own head ─────▶ direct.rs ──┤
//!  scpd, gate ──JSON─▶ control.rs ─┼─▶ the store ─▶ io_uring, or threads
//!                      upkeep.rs ──┘   recovery, cleaning, scrubbing; writes RUN/VOLUME/copy.json
//! ```
//! The first control request opens the file, and carries the key. The daemon ends when the store has failed or another
//! program has replaced the file's contents; `scpd` then checks the file and starts a new process.

pub(crate) mod control;
pub(crate) mod direct;
mod image;
mod serve;
mod settlement;
pub(crate) mod snapshots;
mod upkeep;

use std::{
    cell::{Cell, RefCell},
    fs, io,
    os::unix::fs::{OpenOptionsExt, PermissionsExt},
    path::{Path, PathBuf},
    rc::Rc,
    time::Duration,
};

use rustix::{
    fs::{FlockOperation, flock},
    io::Errno,
};
use scp_host::file::ignore_missing;
use scp_model::Epoch;
use scp_replica_file::{
    Cipher, NO_WITNESSES, Replica, Store,
    disk::{Disk, Engine, FileDisk},
};
use serde::{Deserialize, Serialize};
use tokio::{
    net::UnixListener,
    sync::{Notify, watch},
    task::spawn_local,
};

use crate::{disks::place, native::Status, snapshots::files::Directory};

/// Timeout for the open request, because `scpd` may exit between starting the process and sending the key.
const OPENED_WITHIN: Duration = Duration::from_secs(20);
/// How often the lock on the file is tried.
const LOCK_INTERVAL: Duration = Duration::from_millis(1);

/// The startup configuration of the process.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct Config {
    pub(crate) file: PathBuf,
    /// The base image, a raw file.
    pub(crate) image: Option<PathBuf>,
    pub(crate) socket: PathBuf,
    pub(crate) control: PathBuf,
    pub(crate) status: PathBuf,
    pub(crate) journal: PathBuf,
    /// Lock file shared by all replicas of the node, so that only one is scrubbed at a time.
    pub(crate) scrub_lock: PathBuf,
    /// Whether the replica's files may be a copy that was made while they were in use. If so, a resync does
    /// not rely on their checksums.
    pub(crate) is_modified: bool,
}

/// All that is needed to open the replica. Not `Debug`, because of the key.
#[derive(Clone, Serialize, Deserialize)]
pub(crate) struct Opening {
    pub(crate) config: Config,
    pub(crate) key: Option<Vec<u8>>,
}

struct Daemon {
    config: Config,
    /// The key, retained for a head that takes the replica over.
    key: Option<Vec<u8>>,
    replica: Replica,
    image: Option<image::Image>,
    engine: Engine,
    /// The replica's file, for `fstat`.
    file: fs::File,
    /// The head that may write.
    head: Cell<Option<Epoch>>,
    newest_head: Cell<Epoch>,
    /// Counter that increases whenever the daemon disconnects its head.
    cuts: watch::Sender<u64>,
    /// Requests of heads that have started and not completed.
    in_flight: watch::Sender<usize>,
    settlement: settlement::Activity,
    check_requested: Notify,
    wanted: RefCell<Option<snapshots::Wanted>>,
    wanted_arrived: Notify,
    /// Reference count of the tasks that read, receive or remove a durable snapshot. While there are any, the
    /// replica is not handed over to a head's process.
    snapshot_users: Rc<()>,
    /// Notified for each request, which ends the long pause of an idle replica.
    used: Notify,
    published: RefCell<Option<Status>>,
    /// Why the daemon must end.
    failure: RefCell<Option<String>>,
    /// A request has ended the daemon. `ended` is notified once that request is answered.
    is_ending: Cell<bool>,
    ended: Notify,
}

fn listen(socket: &Path) -> io::Result<UnixListener> {
    // Replace a previous daemon's socket by renaming, so that it is never missing: other processes infer the
    // replica's format from its existence.
    let new = socket.with_extension("tmp");
    ignore_missing(fs::remove_file(&new))?;
    let listener = UnixListener::bind(&new)?;
    fs::set_permissions(&new, fs::Permissions::from_mode(0o600))?;
    fs::rename(new, socket).map(|()| listener)
}

/// Must run within a `LocalSet`.
pub(crate) async fn run(config: Config) -> io::Result<()> {
    scp_host::keys::forbid_core_dumps();
    if let Some(dir) = config.scrub_lock.parent() {
        scp_host::background::join(dir)?;
    }

    let control = listen(&config.control)?;
    let first = scp_host::patience::timeout(OPENED_WITHIN, control::accept_open(&control)).await;
    let (key, mut opener) = first.map_err(|_| io::Error::other("nobody has opened the replica"))??;
    let started = Daemon::start(Opening { config, key }).await;
    control::respond(&mut opener, started.as_ref().map(|_| None)).await?;
    started?.run(control).await
}

/// A replica inside its head's process. It ends when its `LocalSet` is dropped.
pub(crate) struct Hosted {
    daemon: Rc<Daemon>,
    control: UnixListener,
}

impl Hosted {
    /// Opens the replica that another daemon has handed over, and serves it to the same head.
    pub(crate) async fn start(opening: Opening, head: Epoch) -> io::Result<(Self, direct::Connector)> {
        let daemon = Daemon::start(opening).await?;
        daemon.serve(Some(head)).await?;
        let control = listen(&daemon.config.control)?;
        let connector = direct::listen(daemon.clone());
        Ok((Self { daemon, control }, connector))
    }

    pub(crate) async fn run(self) -> io::Result<()> {
        self.daemon.run(self.control).await
    }
}

/// Locks the file. Writes that the previous daemon submitted can outlive it, and keep its lock until they
/// have completed.
pub(crate) async fn lock(file: &fs::File) -> io::Result<()> {
    let locked = async {
        loop {
            match flock(file, FlockOperation::NonBlockingLockExclusive) {
                Err(Errno::WOULDBLOCK) => tokio::time::sleep(LOCK_INTERVAL).await,
                result => return result.map_err(io::Error::from),
            }
        }
    };

    let locked = scp_host::patience::timeout(OPENED_WITHIN, locked).await;
    locked.map_err(|_| io::Error::other("the previous process is still writing to the file"))?
}

impl Daemon {
    async fn start(opening: Opening) -> io::Result<Rc<Self>> {
        let daemon = Rc::new(Self::open(opening).await?);
        daemon.publish().await?;
        spawn_local(serve::accept(listen(&daemon.config.socket)?, daemon.clone()));
        Ok(daemon)
    }

    async fn run(self: Rc<Self>, control: UnixListener) -> io::Result<()> {
        spawn_local(control::serve(control, self.clone()));
        spawn_local(upkeep::scrub(self.clone()));
        spawn_local(snapshots::run(self.clone()));
        tokio::select! {
            failed = upkeep::run(&self) => failed,
            () = self.ended.notified() => Ok(()),
        }
    }

    async fn open(Opening { config, key }: Opening) -> io::Result<Self> {
        let bytes = key.as_deref().map(<&[u8; 64]>::try_from).transpose();
        let bytes = bytes.map_err(|_| io::Error::other("the key does not have 64 bytes"))?;
        let cipher = bytes.map(|bytes| Rc::new(Cipher::new(bytes)));

        let engine = Engine::io_uring().unwrap_or_else(|error| {
            tracing::info!(%error, "io_uring is not available; threads are used instead");
            Engine::threads()
        });

        let file = fs::File::options().read(true).write(true).open(&config.file)?;
        lock(&file).await?;

        let image = config.image.as_deref().map(|path| image::Image::open(path, &engine)).transpose()?;
        let base = image.as_ref().map(|image| image.disk.clone() as Rc<dyn Disk>);
        let mut store =
            Store::open(Rc::new(FileDisk::new(file.try_clone()?, &engine)?), base, cipher).await?;
        if image.is_some() {
            let mut options = fs::File::options();
            options.read(true).write(true).create(true).truncate(false).mode(0o600);
            store.use_journal(options.open(&config.journal)?).await?;
        }

        if config.is_modified {
            // The file may have been restored, so clear its list of witnesses (replicas that may correct its
            // unverified blocks). They may have received writes that this file has lost.
            store.record_witnesses(NO_WITNESSES).await?;
        }

        let place = place::dir_of_file(config.file.parent().ok_or(io::ErrorKind::InvalidInput)?);
        let replica = Replica::open(store, Box::new(Directory { place, engine: engine.clone() })).await?;
        Ok(Self {
            config,
            key,
            replica,
            image,
            engine,
            file,
            head: Cell::new(None),
            newest_head: Cell::new(Epoch(0)),
            cuts: watch::Sender::new(0),
            in_flight: watch::Sender::new(0),
            settlement: settlement::Activity::default(),
            check_requested: Notify::new(),
            wanted: RefCell::new(None),
            wanted_arrived: Notify::new(),
            snapshot_users: Rc::new(()),
            used: Notify::new(),
            published: RefCell::new(None),
            failure: RefCell::new(None),
            is_ending: Cell::new(false),
            ended: Notify::new(),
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

    /// Cuts the head off and stores everything, so that another process can open the file.
    async fn hand_over(&self, head: Epoch) -> io::Result<Opening> {
        let serves_snapshot = self.replica.snapshot().is_some() || Rc::strong_count(&self.snapshot_users) > 1;
        if self.head.get() != Some(head) || serves_snapshot || self.replica.is_tracking() {
            return Err(io::Error::other("the replica serves another head, a snapshot or a conversion"));
        }

        self.serve(None).await?;
        let stored = async { self.store().clean_all().await.and(self.store().checkpoint().await) };
        if let Err(error) = stored.await {
            return self.serve(Some(head)).await.and(Err(error));
        }

        self.is_ending.set(true);
        Ok(Opening { config: self.config.clone(), key: self.key.clone() })
    }
}
