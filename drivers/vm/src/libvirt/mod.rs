//! The libvirt driver for VMs.
//!
//! ```text
//!  Op ─▶ vm.rs (what to do next) ─▶ files.rs (overlay, seed)
//!                                ├▶ plug.rs (hot-plugged devices)
//!                                └▶ link.rs (threads, queue) ─▶ domain.rs (one step) ─▶ libvirtd ─▶ QEMU
//!  Fact ◀─ domain.rs (state and record, read back) ◀─ events.rs (something changed)
//! ```
//!
//! # Why domains are persistent and never autostart
//! A transient domain vanishes when its guest stops, along with its stop reason and its epoch: after a
//! restart, `scpd` could not distinguish a crash from a removal. So domains are persistent. They are
//! never marked autostart: after a power cut the server's libvirt has their definitions and starts none;
//! `scpd` reads them, reports them as crashed, and the state decides what runs where, by epoch.
//!
//! # Guarantees
//! - Guests keep running when `scpd` exits; a new `scpd` adopts them by their records and changes nothing.
//! - Two instances of one VM never run under one libvirtd: the VM's id is libvirt's UUID.
//! - A domain without a readable record of ours is reported as an orphan and never touched.
//! - Removal deletes the definition last: after a crash midway, the record still exists and the removal
//!   can be repeated.
//!
//! # Failure paths
//! - libvirtd restarts: calls fail as retryable, the connection is reopened, and all domains are observed
//!   again. Guests are not affected.
//! - `scpd` dies between start and the record's "running": the guest runs and is adopted; only its start
//!   time is missing.
//! - A second op on the same VM waits for the first.

mod domain;
mod events;
mod files;
pub(crate) mod guest_agent;
mod link;
mod migrate;
mod plug;
mod processor;
mod send;
mod vm;

use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex, Weak},
    time::Duration,
};

use async_trait::async_trait;
use bytes::Bytes;
use scp_model::{
    Fact, Op, Unit, VmId,
    node::{Compute, Orphan, processor::Processor},
    op::OpSubject,
    vm::migration::MigrationOp,
};
use tokio::{net::UnixStream, sync::mpsc};

use crate::{
    Driver, DriverError, Hypervisor, HypervisorConfig, VmStats,
    console::{self, ConsoleError, ConsoleStream, Consoles},
    disk::disk_error,
    domain_xml::{Server, domain_name, screen},
    freeze::FrozenGuest,
    probe::Accelerator,
};
use events::Wake;
use files::Files;
use link::Link;
use vm::Target;

/// Capacity of the event queue. An event that does not fit is dropped, and the next observation makes up for
/// it.
const EVENTS_MAX: usize = 256;
/// Delay between attempts to reconnect to libvirtd.
const RECONNECT_PAUSE: Duration = Duration::from_secs(1);

/// The hypervisor of a server, through libvirt.
pub struct Libvirt {
    link: Arc<Link>,
    files: Files,
    config: HypervisorConfig,
    server: Server,
    consoles: Consoles,
    senders: migrate::Senders,
    /// Held in shared mode while a guest's file system freeze is starting, because the marker file that shows
    /// the freeze may not exist yet.
    freezing: tokio::sync::RwLock<()>,
    processor: tokio::sync::OnceCell<Processor>,
    facts: mpsc::Sender<Fact>,
    events: Mutex<Option<mpsc::Receiver<Fact>>>,
    /// One lock per VM with an op in progress, so that the driver keeps ops in order even if its caller does
    /// not.
    turns: Mutex<BTreeMap<VmId, Weak<tokio::sync::Mutex<()>>>>,
}

impl Libvirt {
    /// Connects to the running libvirt daemon.
    pub async fn connect(config: HypervisorConfig, compute: &Compute) -> Result<Self, DriverError> {
        let doing = "connecting to libvirt";
        let accelerator = match compute {
            Compute::Kvm => Accelerator::Kvm,
            Compute::Tcg => Accelerator::Tcg,
            Compute::None { .. } | Compute::Off => {
                return Err(DriverError::terminal(doing, compute.why_not().unwrap_or_default()));
            }
        };

        let files = Files::new(&config);
        let prepared = files.clone();
        let cache = tokio::task::spawn_blocking(move || prepared.prepare_server()).await;
        let cache = cache.expect("preparing directories does not panic")?;
        let (wakes, woken) = mpsc::channel(EVENTS_MAX);
        let link = Arc::new(Link::start(config.uri.clone(), wakes)?);
        link.run(doing, |connect| connect.get_hyp_version()).await?;

        let (facts, events) = mpsc::channel(EVENTS_MAX);
        tokio::spawn(forward_events(Arc::downgrade(&link), woken, facts.clone()));
        Ok(Self {
            link,
            files,
            config,
            server: Server { accelerator, cache },
            consoles: Consoles::default(),
            senders: migrate::Senders::default(),
            freezing: tokio::sync::RwLock::default(),
            processor: tokio::sync::OnceCell::new(),
            facts,
            events: Mutex::new(Some(events)),
            turns: Mutex::default(),
        })
    }

    /// Waits until no other op on this VM is in progress.
    async fn turn(&self, vm: VmId) -> tokio::sync::OwnedMutexGuard<()> {
        let lock = {
            let mut turns = scp_host::lock(&self.turns);
            turns.retain(|_, lock| lock.strong_count() > 0);
            turns.get(&vm).and_then(Weak::upgrade).unwrap_or_else(|| {
                let lock = Arc::default();
                turns.insert(vm, Arc::downgrade(&lock));
                lock
            })
        };
        lock.lock_owned().await
    }

    async fn require_running(&self, vm: VmId) -> Result<(), ConsoleError> {
        let failed = |error: DriverError| ConsoleError::Failed { vm, why: error.to_string() };
        let found = self.link.run("opening a console", move |connect| domain::find(connect, vm)).await;
        match found.map_err(failed)? {
            Some(found) if found.record.is_ok() && found.state.is_active() => Ok(()),
            Some(found) if found.record.is_ok() => Err(ConsoleError::NotRunning { vm }),
            Some(_) | None => Err(ConsoleError::NotHere { vm }),
        }
    }

    fn has_op_in_progress(&self, vm: VmId) -> bool {
        let turns = scp_host::lock(&self.turns);
        turns.get(&vm).is_some_and(|lock| lock.strong_count() > 0)
    }

    /// Returns facts for the files of VMs that libvirt does not know, unless an op on them is in progress.
    async fn leftovers(&self, doing: &str) -> Result<Vec<Fact>, DriverError> {
        let files = self.files.clone();
        let vms = tokio::task::spawn_blocking(move || files.vms()).await.expect("listing does not panic");
        let mut facts = Vec::new();
        for vm in vms.map_err(|error| disk_error(doing, &error))? {
            let known = self.link.run(doing, move |connect| domain::find(connect, vm)).await?.is_some();
            if !known && !self.has_op_in_progress(vm) {
                let detail = "files of a VM that libvirt does not know".into();
                facts.push(Fact::Orphan(Orphan { name: format!("files of {}", domain_name(vm)), detail }));
            }
        }

        Ok(facts)
    }
}

/// Turns libvirt's events into facts until the driver is dropped.
async fn forward_events(link: Weak<Link>, mut woken: mpsc::Receiver<Wake>, facts: mpsc::Sender<Fact>) {
    let doing = "following libvirt's events";
    while let Some(wake) = woken.recv().await {
        let observed = match wake {
            Wake::Domain(vm) => {
                let Some(link) = link.upgrade() else { return };
                let fact = link.run(doing, move |connect| domain::fact_of(connect, vm)).await;
                fact.map(|fact| vec![fact.unwrap_or(Fact::VmGone { vm })])
            }
            Wake::Closed => observe_after_outage(&link, doing).await,
        };

        match observed {
            // Ignore a full or closed queue: the next observation reports these facts too.
            Ok(observed) => {
                for fact in observed {
                    let _ = facts.try_send(fact);
                }
            }
            Err(error) => tracing::debug!(%error, "a hint of libvirt came to nothing"),
        }
    }
}

/// Observes everything again as soon as libvirtd is back after an outage.
async fn observe_after_outage(link: &Weak<Link>, doing: &str) -> Result<Vec<Fact>, DriverError> {
    tracing::warn!("the connection to libvirt ended; guests go on running");
    loop {
        let Some(link) = link.upgrade() else { return Ok(Vec::new()) };
        match link.run(doing, domain::facts).await {
            Ok(facts) => {
                tracing::info!("libvirt is back");
                return Ok(facts);
            }
            Err(error) => tracing::debug!(%error, "libvirt is not back yet"),
        }

        drop(link);
        tokio::time::sleep(RECONNECT_PAUSE).await;
    }
}

#[async_trait]
impl Driver for Libvirt {
    async fn carry_out(&self, op: &Op) -> Result<Vec<Fact>, DriverError> {
        let is_send = matches!(op, Op::Migrate(op) if matches!(**op, MigrationOp::Send(_)));
        if let OpSubject::Unit(Unit::Vm(vm)) = op.subject()
            && !is_send
        {
            self.senders.abort(vm).await;
        }

        match op {
            Op::Migrate(op) => {
                let (vm, _) = op.key();
                let _turn = self.turn(vm).await;
                self.migrate(op).await
            }
            Op::EnsureVm(order) => {
                let _turn = self.turn(order.vm).await;
                self.ensure(order).await
            }
            Op::StopVm { vm, epoch, generation, grace_ms, reaction_ms } => {
                let _turn = self.turn(*vm).await;
                let target = Target { vm: *vm, epoch: *epoch, generation: *generation };
                self.stop(target, *grace_ms, reaction_ms.map(Duration::from_millis)).await
            }
            Op::RebootVm { vm, epoch, generation, reboots, grace_ms } => {
                let _turn = self.turn(*vm).await;
                let target = Target { vm: *vm, epoch: *epoch, generation: *generation };
                self.reboot(target, *reboots, *grace_ms).await
            }
            Op::RemoveVm { vm, epoch } => {
                let _turn = self.turn(*vm).await;
                self.remove(*vm, *epoch).await
            }
            Op::EnsureImage(_)
            | Op::RemoveImage { .. }
            | Op::EnsureReplica(_)
            | Op::EnsureHead(_)
            | Op::EnsureMember(_)
            | Op::EnsureInstance(_)
            | Op::StoreBuild(_)
            | Op::RemoveDisk { .. }
            | Op::RemoveUnit { .. } => {
                Err(DriverError::terminal("carrying out a VM op", "this op is about no VM"))
            }
        }
    }

    async fn observe(&self) -> Result<Vec<Fact>, DriverError> {
        let doing = "looking at the VMs";
        guest_agent::thaw_abandoned(&self.config);

        let mut facts = self.link.run(doing, domain::facts).await?;
        facts.extend(self.leftovers(doing).await?);
        facts.extend(self.senders.facts());

        let accelerator = self.server.accelerator;
        let read = || self.link.run(doing, move |connect| processor::read(connect, accelerator));
        // Without the processor fact, guests still run but cannot migrate live.
        if let Ok(processor) = self.processor.get_or_try_init(read).await {
            facts.push(Fact::Processor(processor.clone()));
        }
        Ok(facts)
    }

    fn events(&self) -> Option<mpsc::Receiver<Fact>> {
        scp_host::lock(&self.events).take()
    }
}

#[async_trait]
impl Hypervisor for Libvirt {
    async fn console(&self, vm: VmId) -> Result<ConsoleStream, ConsoleError> {
        self.require_running(vm).await?;
        self.consoles.attach(vm, &self.files.console_socket(vm)).await
    }

    async fn screen(&self, vm: VmId) -> Result<UnixStream, ConsoleError> {
        let failed = |why: String| ConsoleError::Failed { vm, why };
        self.require_running(vm).await?;
        let xml = self.link.run("opening a screen", move |connect| domain::xml(connect, vm)).await;
        let xml = xml.map_err(|error| failed(error.to_string()))?;
        let socket = screen::socket(&xml).map_err(|error| failed(crate::xml_fault(&error)))?;
        let socket = socket.ok_or(ConsoleError::NoScreen { vm })?;
        UnixStream::connect(socket).await.map_err(|error| failed(error.to_string()))
    }

    async fn console_log(&self, vm: VmId, bytes_max: u64) -> Result<Bytes, ConsoleError> {
        let failed = |why: String| ConsoleError::Failed { vm, why };
        let files = self.files.clone();
        let read = tokio::task::spawn_blocking(move || {
            // Use the log of the newest placement.
            let Some(epoch) = files.epochs(vm)?.into_iter().max() else { return Ok(None) };
            console::log_tail(&files.console_log(vm, epoch), bytes_max).map(Some)
        });
        let read: std::io::Result<Option<Bytes>> = read.await.expect("reading a log does not panic");
        read.map_err(|error| failed(error.to_string()))?.ok_or(ConsoleError::NotHere { vm })
    }

    async fn freeze(&self, vm: VmId) -> Option<FrozenGuest> {
        self.freeze_unless_sent(vm).await
    }

    async fn stats(&self, vm: VmId) -> Result<VmStats, DriverError> {
        let doing = format!("reading the usage of VM {vm}");
        let stats = self.link.run(&doing, move |connect| domain::stats(connect, vm)).await?;
        let (net_rx_bytes, net_tx_bytes) = self.config.connections.traffic(vm).await;
        Ok(VmStats { net_rx_bytes, net_tx_bytes, ..stats })
    }
}
