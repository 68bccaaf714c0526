//! Reports the UEFI variables and TPM state of this node's VMs to the city, so that they follow a VM to another node.
//!
//! # Guarantees
//! - A VM that leaves a node that has a quorum takes along what it wrote until its shutdown ended.
//!
//! # Caveats
//! - The guest does not wait for the report. A server that fails loses the changes of the last [`INTERVAL`] and one commit.

use std::{
    collections::BTreeMap,
    path::PathBuf,
    sync::Arc,
    time::{Duration, SystemTime},
};

use anyhow::{Context, Result};
use async_trait::async_trait;
use scp_model::{
    Actor, Command, Epoch, Fact, Op, Report, Unit, VmId,
    fact::ReportBatch,
    image::Firmware,
    vm::hardware::{FirmwareStore, StoreKind},
};
use scp_state::State;
use scp_vm::{
    Driver, DriverError,
    firmware::{StoreFiles, decrypt_variables, encrypt_variables},
};
use tokio::{
    sync::{mpsc, oneshot},
    time::{Instant, sleep, timeout},
};

use crate::{consensus::proposer::Proposer, startup::services::Service};

const INTERVAL: Duration = Duration::from_millis(500);
/// Maximum rate at which a VM's UEFI variables, or its TPM state, are written to the Raft log, even if the
/// guest changes them in a loop.
const BYTES_PER_S: f64 = 32.0 * 1024.0;
/// A file is reread until it is this old, because file times are coarse and two writes can have the same one.
const SETTLED_AFTER: Duration = Duration::from_millis(100);
/// How long the removal of a VM waits for its last report: enough for an election.
const LAST_REPORT_WITHIN: Duration = Duration::from_secs(5);
/// Maximum number of queued removals. Further ones wait for a free slot.
const REMOVALS_MAX: usize = 64;

type Removal = oneshot::Sender<()>;

/// Wraps a driver to delay a VM's removal, which deletes its firmware stores (UEFI variables and TPM), until
/// they have been reported to the city.
struct ReportsFirst {
    driver: Arc<dyn Driver>,
    removals: mpsc::Sender<Removal>,
}

#[async_trait]
impl Driver for ReportsFirst {
    async fn carry_out(&self, op: &Op) -> Result<Vec<Fact>, DriverError> {
        if matches!(op, Op::RemoveVm { .. }) {
            let (removal, round) = oneshot::channel();
            let reported = async {
                let _ = self.removals.send(removal).await;
                round.await
            };
            let _ = timeout(LAST_REPORT_WITHIN, reported).await;
        }
        self.driver.carry_out(op).await
    }

    async fn observe(&self) -> Result<Vec<Fact>, DriverError> {
        self.driver.observe().await
    }

    fn events(&self) -> Option<mpsc::Receiver<Fact>> {
        self.driver.events()
    }
}

/// Requests to report a VM's firmware stores once more before it is removed.
pub struct Removals(mpsc::Receiver<Removal>);

/// Wraps the agent's driver so that a VM's removal waits for a last firmware report. Also returns the channel
/// on which [`FirmwareReports`] learns of those removals.
pub fn before_removals(driver: Arc<dyn Driver>) -> (Arc<dyn Driver>, Removals) {
    let (removals, requests) = mpsc::channel(REMOVALS_MAX);
    (Arc::new(ReportsFirst { driver, removals }), Removals(requests))
}

/// Identifies one firmware store of one VM placement, with the store's serial number.
type Key = (VmId, Epoch, StoreKind, u64);

struct Reported {
    /// Modification time of the file when it was last reported. `None` if the file was so new that another
    /// write could get the same time.
    modified: Option<SystemTime>,
    next_at: Instant,
}

pub struct FirmwareReports {
    proposer: Proposer,
    /// The directory with the files of all VMs on this node.
    vms: PathBuf,
    /// The directory with their files in memory.
    run: PathBuf,
    removals: Removals,
    /// VM removals that wait until the firmware stores have next been reported. Dropping an entry lets its removal proceed.
    waiting: Vec<Removal>,
    reported: BTreeMap<Key, Reported>,
}

impl FirmwareReports {
    pub fn new(proposer: Proposer, vms: PathBuf, run: PathBuf, removals: Removals) -> Self {
        Self { proposer, vms, run, removals, waiting: Vec::new(), reported: BTreeMap::new() }
    }

    /// The firmware stores (UEFI variables and TPM state) of the VMs that are placed on this node, or are being removed from it.
    fn stores(&self, state: &State) -> BTreeMap<Key, FirmwareStore> {
        let me = self.proposer.me();
        let leaving = state.evictions.keys().filter_map(|(node, unit)| match unit {
            Unit::Vm(vm) if *node == me => state.compute.vms.get(vm),
            _ => None,
        });

        let mut stores = BTreeMap::new();
        for vm in state.vms_on(me).chain(leaving) {
            let Some(epoch) = state.firmware_epoch(vm.id, me) else { continue };
            let mut kinds = Vec::new();
            if state.firmware_of(&vm.spec) == Firmware::Uefi {
                kinds.push(StoreKind::Variables);
            }
            if vm.spec.hardware.has_tpm {
                kinds.push(StoreKind::Tpm);
            }

            for kind in kinds {
                let store = vm.control.stores.get(kind);
                stores.insert((vm.id, epoch, kind, store.serial), store.clone());
            }
        }
        stores
    }

    async fn report(&mut self, key: Key, store: FirmwareStore) -> Result<()> {
        let (vm, epoch, kind, _) = key;
        let before = self.reported.get(&key);
        if self.waiting.is_empty() && before.is_some_and(|before| before.next_at > Instant::now()) {
            return Ok(());
        }

        let state = self.proposer.published.state();
        let project = match state.compute.vms.get(&vm) {
            Some(vm) if kind == StoreKind::Variables => state.key_of_variables(vm).map(|key| key.project),
            Some(_) => None,
            None => return Ok(()),
        };
        // Variables from before their encryption are reported again, also if they are unchanged.
        let awaits_encryption = project.is_some() && !store.is_encrypted;
        let known = if awaits_encryption { None } else { before.and_then(|before| before.modified) };

        let files = StoreFiles::new(&self.vms, &self.run, vm, epoch);
        let current = store.clone();
        let read = tokio::task::spawn_blocking(move || {
            let Some(modified) = files.modified(kind, &current).filter(|at| Some(*at) != known) else {
                return Ok(None);
            };
            let is_settled = modified.elapsed().is_ok_and(|age| age > SETTLED_AFTER);
            let settled = is_settled.then_some(modified);
            files.read(kind).map(|contents| Some((settled, contents?)))
        });
        let Some((modified, contents)) = read.await?? else { return Ok(()) };

        let keys = self.proposer.keyring();
        let stored = match project {
            Some(project) => decrypt_variables(&store, project, &keys)?.contents,
            None => store.contents.clone(),
        };

        let mut next_at = Instant::now();
        if contents != stored || awaits_encryption {
            next_at += Duration::from_secs_f64(contents.0.len() as f64 / BYTES_PER_S);
            let lacks_2023_cas = kind == StoreKind::Variables && scp_vm::firmware::lacks_2023_cas(&contents);
            let mut store = FirmwareStore { epoch, contents, lacks_2023_cas, passphrase: None, ..store };
            if let Some(project) = project {
                store = encrypt_variables(store, project, &keys)?;
            }

            let node = self.proposer.me();
            let batch = ReportBatch { node, reports: vec![Report::Firmware { vm, kind, store }] };
            self.proposer.command(Actor::Node(node), Command::Report(batch)).await?.result?;
        }
        self.reported.insert(key, Reported { modified, next_at });
        Ok(())
    }
}

impl Service for FirmwareReports {
    const NAME: &str = "vm-firmware";

    async fn reconcile(&mut self) -> Result<()> {
        while let Ok(removal) = self.removals.0.try_recv() {
            self.waiting.push(removal);
        }

        let stores = self.stores(&self.proposer.published.state());
        self.reported.retain(|key, _| stores.contains_key(key));

        let mut outcome = Ok(());
        for (key, store) in stores {
            let (vm, ..) = key;
            let reported = self.report(key, store).await;
            let what = || format!("cannot save the UEFI variables or TPM state of VM {vm}");
            outcome = outcome.and(reported.with_context(what));
        }

        self.waiting.clear();
        outcome
    }

    async fn wait(&mut self) {
        tokio::select! {
            Some(removal) = self.removals.0.recv() => self.waiting.push(removal),
            () = sleep(INTERVAL) => {}
        }
    }
}
