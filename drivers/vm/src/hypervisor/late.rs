//! Stands in for a hypervisor that was unavailable when the server started, or whose probe had not ended.
//!
//! ```text
//!            every LOOK_AGAIN, and at each call if there are VMs
//!   absent ──────────────────────────────────────────────▶ found: all calls go to it
//!   no VMs: runs none, reports none, gives the reason
//!   VMs:    every call fails as retryable; VM state is not reported
//! ```
//! When the hypervisor is found, the receiver that [`open`](super::open) returned gets the server's new capabilities.
//!
//! During a slow probe the server reports emulation, so that it gets applications, volumes and databases. No op reaches libvirt
//! before the probe has ended.

use std::{
    io,
    sync::{Arc, Mutex, Weak},
    time::Duration,
};

use async_trait::async_trait;
use bytes::Bytes;
use futures::future::BoxFuture;
use scp_host::lock;
use scp_model::{Fact, Op, VmId, node::Compute};
use tokio::sync::{OnceCell, mpsc, watch};

use super::{Absent, Opened};
use crate::{
    Driver, DriverError, Hypervisor, VmStats,
    console::{ConsoleError, ConsoleStream},
};

/// Capacity of the event queue, the same as in the libvirt driver.
const EVENTS_MAX: usize = 256;
/// Retry interval: short enough for a user who has just installed libvirt, and negligible for a server that
/// never gets it.
const LOOK_AGAIN: Duration = Duration::from_secs(30);

/// One attempt to open the hypervisor.
pub(super) type Attempt = BoxFuture<'static, io::Result<Opened>>;
/// Starts an attempt.
pub(super) type Open = Box<dyn Fn() -> Attempt + Send + Sync>;

/// Whether the server still has VM files from an earlier run of `scpd`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Held {
    NoVms,
    /// The server has files of VMs. Until the hypervisor responds, the set of running VMs is unknown, not
    /// empty.
    Vms,
}

pub(super) struct Late {
    open: Open,
    held: Held,
    compute: watch::Sender<Compute>,
    is_probing: watch::Sender<bool>,
    found: OnceCell<Arc<dyn Hypervisor>>,
    event_sender: mpsc::Sender<Fact>,
    events: Mutex<Option<mpsc::Receiver<Fact>>>,
}

impl Late {
    /// Starts polling for the hypervisor. `reason` is why the first attempt to open it failed.
    pub(super) fn begin(open: Open, held: Held, reason: String) -> (Arc<Self>, watch::Receiver<Compute>) {
        let (late, compute) = Self::new(open, held, Compute::None { reason });
        tokio::spawn(Self::poll(Arc::downgrade(&late)));
        (late, compute)
    }

    /// Stands in on a server without VMs until the `first` attempt has ended, and starts polling if that fails.
    pub(super) fn while_probing(open: Open, first: Attempt) -> (Arc<Self>, watch::Receiver<Compute>) {
        let (late, compute) = Self::new(open, Held::NoVms, Compute::Tcg);
        late.is_probing.send_replace(true);

        let weak = Arc::downgrade(&late);
        tokio::spawn(async move {
            let opened = first.await;
            if let Some(late) = weak.upgrade() {
                match late.adopt(opened) {
                    Ok(driver) => drop(late.found.set(driver)),
                    Err(reason) => tracing::warn!(%reason, "this server runs no VMs"),
                }
                late.is_probing.send_replace(false);
            }
            Self::poll(weak).await;
        });
        (late, compute)
    }

    fn new(open: Open, held: Held, compute: Compute) -> (Arc<Self>, watch::Receiver<Compute>) {
        let (event_sender, events) = mpsc::channel(EVENTS_MAX);
        let (compute, follow) = watch::channel(compute);
        let late = Self {
            open,
            held,
            compute,
            is_probing: watch::Sender::new(false),
            found: OnceCell::new(),
            event_sender,
            events: Mutex::new(Some(events)),
        };
        (Arc::new(late), follow)
    }

    async fn poll(late: Weak<Self>) {
        loop {
            tokio::time::sleep(LOOK_AGAIN).await;
            // Stop once the driver has been dropped: no hypervisor is needed any more.
            let Some(late) = late.upgrade() else { return };
            match late.try_open().await {
                Ok(_) => return,
                Err(reason) => tracing::debug!(%reason, "there is no hypervisor yet"),
            }
        }
    }

    /// The hypervisor, or why there is none. Attempts do not overlap.
    async fn try_open(&self) -> io::Result<&Arc<dyn Hypervisor>> {
        self.found.get_or_try_init(async || self.adopt((self.open)().await)).await
    }

    /// Publishes the result of an attempt, and forwards the events of its driver.
    fn adopt(&self, opened: io::Result<Opened>) -> io::Result<Arc<dyn Hypervisor>> {
        let (driver, compute) = opened.inspect_err(|reason| {
            self.publish(Compute::None { reason: reason.to_string() });
        })?;
        tracing::info!(?compute, "the hypervisor of this server is there now");

        if let Some(mut events) = driver.events() {
            let event_sender = self.event_sender.clone();
            tokio::spawn(async move {
                while let Some(fact) = events.recv().await {
                    // The event is only a hint, and is dropped if the queue is full.
                    let _ = event_sender.try_send(fact);
                }
            });
        }
        self.publish(compute);
        Ok(driver)
    }

    /// Publishes the capabilities, and wakes the watchers only if they have changed.
    fn publish(&self, compute: Compute) {
        self.compute.send_if_modified(|published| {
            let has_changed = *published != compute;
            *published = compute;
            has_changed
        });
    }

    async fn current_driver(&self) -> Result<Arc<dyn Hypervisor>, DriverError> {
        match (self.found.get(), self.held) {
            (Some(found), _) => Ok(found.clone()),
            (None, Held::NoVms) => {
                let reason = self.compute.borrow().why_not().unwrap_or("KVM is still being tested").into();
                Ok(Arc::new(Absent { reason }))
            }
            (None, Held::Vms) => {
                let found = self.try_open().await.cloned();
                found.map_err(|reason| DriverError::retryable("reaching the hypervisor", reason))
            }
        }
    }

    /// Like [`Self::current_driver`], with the error type of consoles.
    async fn console_driver(&self, vm: VmId) -> Result<Arc<dyn Hypervisor>, ConsoleError> {
        self.current_driver().await.map_err(|error| ConsoleError::Failed { vm, why: error.to_string() })
    }
}

#[async_trait]
impl Driver for Late {
    async fn carry_out(&self, op: &Op) -> Result<Vec<Fact>, DriverError> {
        self.is_probing.subscribe().wait_for(|is_probing| !is_probing).await.expect("self has the sender");
        self.current_driver().await?.carry_out(op).await
    }

    async fn observe(&self) -> Result<Vec<Fact>, DriverError> {
        self.current_driver().await?.observe().await
    }

    fn events(&self) -> Option<mpsc::Receiver<Fact>> {
        lock(&self.events).take()
    }
}

#[async_trait]
impl Hypervisor for Late {
    async fn console(&self, vm: VmId) -> Result<ConsoleStream, ConsoleError> {
        self.console_driver(vm).await?.console(vm).await
    }

    async fn screen(&self, vm: VmId) -> Result<tokio::net::UnixStream, ConsoleError> {
        self.console_driver(vm).await?.screen(vm).await
    }

    async fn console_log(&self, vm: VmId, bytes_max: u64) -> Result<Bytes, ConsoleError> {
        self.console_driver(vm).await?.console_log(vm, bytes_max).await
    }

    async fn stats(&self, vm: VmId) -> Result<VmStats, DriverError> {
        self.current_driver().await?.stats(vm).await
    }

    async fn freeze(&self, vm: VmId) -> Option<crate::freeze::FrozenGuest> {
        self.current_driver().await.ok()?.freeze(vm).await
    }

    fn is_probing_kvm(&self) -> bool {
        *self.is_probing.borrow()
    }
}

#[cfg(all(test, feature = "fake"))]
mod tests {
    use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

    use scp_model::{Epoch, ImageId, Timestamp};

    use super::*;
    use crate::fake::{Engine, Fake};

    const PROBE_TIME: Duration = Duration::from_secs(50);

    /// A server on which libvirt can be installed.
    #[derive(Default)]
    struct Scene {
        engine: Engine,
        installed: AtomicBool,
        attempts: AtomicU64,
    }

    impl Scene {
        fn begin(self: &Arc<Self>, held: Held) -> (Arc<Late>, watch::Receiver<Compute>) {
            Late::begin(self.opener(), held, "not installed".into())
        }

        /// Starts with a probe that ends with `outcome` after `PROBE_TIME`.
        fn probe(self: &Arc<Self>, outcome: io::Result<Opened>) -> (Arc<Late>, watch::Receiver<Compute>) {
            let probe = async move {
                tokio::time::sleep(PROBE_TIME).await;
                outcome
            };
            Late::while_probing(self.opener(), Box::pin(probe))
        }

        fn opener(self: &Arc<Self>) -> Open {
            let scene = self.clone();
            Box::new(move || {
                scene.attempts.fetch_add(1, Ordering::SeqCst);
                let opened = match scene.installed.load(Ordering::SeqCst) {
                    true => {
                        let driver = Fake::new(&scene.engine, Arc::new(|| Timestamp(0)));
                        Ok((Arc::new(driver) as Arc<dyn Hypervisor>, Compute::Tcg))
                    }
                    false => Err(io::Error::other("libvirtd does not answer")),
                };
                Box::pin(std::future::ready(opened))
            })
        }

        fn attempts(&self) -> u64 {
            self.attempts.load(Ordering::SeqCst)
        }
    }

    fn none(reason: &str) -> Compute {
        Compute::None { reason: reason.into() }
    }

    #[tokio::test(start_paused = true)]
    async fn a_hypervisor_that_appears_is_found_without_a_restart() {
        let scene = Arc::new(Scene::default());
        let (late, mut compute) = scene.begin(Held::NoVms);
        assert_eq!(*compute.borrow_and_update(), none("not installed"));
        assert_eq!(late.observe().await, Ok(vec![]), "it runs nothing");
        let remove = Op::RemoveVm { vm: VmId::from_u128(1), epoch: Epoch(1) };
        let refused = late.carry_out(&remove).await;
        assert!(matches!(refused, Err(DriverError::Terminal { .. })), "{refused:?}");
        assert_eq!(scene.attempts(), 0, "calls do not look for it");

        compute.changed().await.expect("it is looked for");
        assert_eq!(*compute.borrow_and_update(), none("libvirtd does not answer"), "the reason of now");
        tokio::time::sleep(5 * LOOK_AGAIN).await;
        assert!((5..=6).contains(&scene.attempts()), "{} in six periods", scene.attempts());
        assert!(!compute.has_changed().expect("it is looked for"), "the same reason is no news");

        scene.installed.store(true, Ordering::SeqCst);
        let asked_at = tokio::time::Instant::now();
        compute.changed().await.expect("it is looked for");
        assert!(asked_at.elapsed() <= LOOK_AGAIN);
        assert_eq!(*compute.borrow_and_update(), Compute::Tcg);
        let gone = late.carry_out(&remove).await;
        assert!(gone.is_ok(), "it can look for itself that there is none: {gone:?}");
        let attempts = scene.attempts();
        tokio::time::sleep(5 * LOOK_AGAIN).await;
        assert_eq!(scene.attempts(), attempts, "what was found is not looked for");
    }

    #[tokio::test(start_paused = true)]
    async fn where_vms_were_every_call_looks_for_it_and_says_nothing_until_it_is_there() {
        let scene = Arc::new(Scene::default());
        let (late, compute) = scene.begin(Held::Vms);
        let observed = late.observe().await;
        assert!(matches!(observed, Err(DriverError::Retryable { .. })), "{observed:?}");
        assert_eq!(scene.attempts(), 1);

        scene.installed.store(true, Ordering::SeqCst);
        assert_eq!(late.observe().await, Ok(vec![]));
        assert_eq!(*compute.borrow(), Compute::Tcg);
    }

    #[tokio::test(start_paused = true)]
    async fn what_it_says_of_itself_is_heard_by_who_listened_before_it_was_there() {
        let scene = Arc::new(Scene::default());
        let (late, mut compute) = scene.begin(Held::NoVms);
        let mut events = late.events().expect("taken once");
        assert!(late.events().is_none());
        scene.installed.store(true, Ordering::SeqCst);
        compute.changed().await.expect("it is looked for");

        let vm = VmId::from_u128(1);
        let order = crate::suite::minimal_vm(vm, Epoch(1), ImageId::from_u128(1));
        late.carry_out(&Op::EnsureVm(Box::new(order))).await.expect("it starts");
        scene.engine.crash(vm);
        assert!(events.recv().await.is_some());
    }

    #[tokio::test(start_paused = true)]
    async fn a_server_works_during_a_slow_probe_and_its_vms_wait_for_the_result() {
        let scene = Arc::new(Scene::default());
        let driver: Arc<dyn Hypervisor> = Arc::new(Fake::new(&scene.engine, Arc::new(|| Timestamp(0))));
        let started_at = tokio::time::Instant::now();
        let (late, compute) = scene.probe(Ok((driver, Compute::Kvm)));

        assert_eq!(late.observe().await, Ok(vec![]));
        assert!(late.is_probing_kvm());
        assert_eq!(*compute.borrow(), Compute::Tcg);

        let order = crate::suite::minimal_vm(VmId::from_u128(1), Epoch(1), ImageId::from_u128(1));
        late.carry_out(&Op::EnsureVm(Box::new(order))).await.expect("it starts");
        assert!(started_at.elapsed() >= PROBE_TIME);
        assert!(!late.is_probing_kvm());
        assert_eq!(*compute.borrow(), Compute::Kvm);
        assert_eq!(scene.attempts(), 0, "no second probe runs beside the first");
    }

    #[tokio::test(start_paused = true)]
    async fn a_slow_probe_that_fails_is_reported_and_repeated() {
        let scene = Arc::new(Scene::default());
        let (late, mut compute) = scene.probe(Err(io::Error::other("QEMU runs no guest")));

        compute.changed().await.expect("the probe ends");
        assert_eq!(*compute.borrow_and_update(), none("QEMU runs no guest"));
        assert!(!late.is_probing_kvm());

        scene.installed.store(true, Ordering::SeqCst);
        compute.changed().await.expect("it is looked for");
        assert_eq!(*compute.borrow(), Compute::Tcg);
    }

    #[tokio::test(start_paused = true)]
    async fn nobody_looks_on_behalf_of_nobody() {
        let scene = Arc::new(Scene::default());
        drop(scene.begin(Held::NoVms));
        tokio::time::sleep(3 * LOOK_AGAIN).await;
        assert_eq!(scene.attempts(), 0);
    }
}
