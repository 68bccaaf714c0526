//! Executes VM ops. The observed state decides the next step, so an interrupted op resumes where it
//! stopped.
//!
//! ```text
//! EnsureVm   nothing here ─────────────▶ files ─▶ define ─▶ start ─▶ connect ─▶ record "running"
//!            off, same epoch ──────────▶ files ─▶ define ─▶ start ─▶ record "running"
//!            running, same epoch ──────▶ (adopted) devices and record, if something in them changed
//!            paused, same epoch ───────▶ resume
//!            to be paused ─────────────▶ start if it is off ─▶ suspend ─▶ record
//!            lower epoch ──────────────▶ RemoveVm of it, then as if nothing were here
//!            higher epoch ─────────────▶ fenced
//! StopVm     record "stopped" ─▶ power button and guest agent, repeatedly ─▶ (grace period over) destroy
//! RebootVm   record "rebooting" ─▶ as StopVm ─▶ record its number ─▶ start
//! RemoveVm   destroy ─▶ files ─▶ undefine
//! ```

use std::{path::Path, time::Duration};

use scp_model::{
    Epoch, Fact, VmId, image::Firmware, node::processor::GuestCpu, op::EnsureVm, vm::hardware::Clock,
};
use tokio::time::Instant;

use super::{
    Libvirt,
    domain::{self, Found, Start, State},
};
use crate::{
    DriverError,
    connections::Tap,
    disk::disk_error,
    domain_xml::{self, Paths, definition_digest, domain_name},
    firmware::decrypt_variables,
    record::{Power, Record},
    relay::Directory,
};

/// Interval at which the power button is pressed again, because a guest in early boot ignores it.
const POWER_BUTTON_PAUSE: Duration = Duration::from_secs(3);
/// Interval between requests to the guest agent. It is long because each occupies one of the few libvirt
/// threads.
const AGENT_PAUSE: Duration = Duration::from_secs(30);
/// Interval at which a stopping guest is polled.
const STOP_POLL: Duration = Duration::from_millis(200);
/// Number of attempts to resume. Together they outlast the second that QEMU waits before it retries a disk's
/// socket.
const RESUME_TRIES: u32 = 15;
const RESUME_PAUSE: Duration = Duration::from_millis(100);

/// The directory in which libvirt looks for UEFI firmware.
const UEFI: &str = "/usr/share/qemu/firmware";
/// Where QEMU looks for time zones. It takes a missing one for UTC.
const ZONES: &str = "/usr/share/zoneinfo";
/// The program with which libvirt creates a TPM.
const SWTPM_SETUP: &str = "/usr/bin/swtpm_setup";

/// Identifies the instance that an op is about.
#[derive(Debug, Clone, Copy)]
pub(super) struct Target {
    pub(super) vm: VmId,
    pub(super) epoch: Epoch,
    pub(super) generation: u64,
}

impl Libvirt {
    pub(super) async fn ensure(&self, order: &EnsureVm) -> Result<Vec<Fact>, DriverError> {
        let doing = format!("starting VM {}", order.vm);
        self.refuse_newer_files(&doing, order.vm, order.epoch).await?;

        match self.find_own(&doing, order.vm).await? {
            None => self.start(&doing, order, order.reboots).await?,
            Some((record, _)) if record.epoch > order.epoch => {
                return Err(fenced(doing, order.epoch, record));
            }
            Some((record, _)) if record.epoch < order.epoch => {
                self.take_away(&doing, order.vm, record.epoch).await?;
                self.start(&doing, order, order.reboots).await?;
            }
            Some((record, state)) => match state {
                State::Running | State::Paused if Directory::of(order.epoch).is_published() => {
                    self.connect_arrival(order, self.resume_arrival(&doing, order, state)).await?;
                    if !order.is_paused {
                        self.adopt(&doing, order, record).await?;
                    }
                }
                State::Running | State::Paused if order.is_paused => {}
                State::Running => self.adopt(&doing, order, record).await?,
                State::Paused => {
                    self.config.connections.connect(order.vm).await?;
                    self.resume(&doing, order.vm).await?;
                    self.adopt(&doing, order, record).await?;
                }
                State::Dead => {
                    self.destroy(&doing, order.vm).await?;
                    self.start(&doing, order, order.reboots.max(record.reboots)).await?;
                }
                State::Off(_) => self.start(&doing, order, order.reboots.max(record.reboots)).await?,
            },
        }

        if order.is_paused {
            self.pause(&doing, order).await?;
        }

        self.current_facts(&doing, order.vm).await
    }

    /// Resumes a guest that has migrated here. If it is to stay paused, only its disks are activated.
    async fn resume_arrival(&self, doing: &str, order: &EnsureVm, state: State) -> Result<(), DriverError> {
        if state != State::Paused {
            return Ok(());
        }

        let vm = order.vm;
        if order.is_paused {
            self.link.run(doing, move |connect| domain::activate_disks(connect, vm)).await
        } else {
            self.resume(doing, vm).await
        }
    }

    /// Pauses the guest. A paused guest cannot release a device, so device changes wait until it is resumed,
    /// and its record keeps the old definition digest until then.
    async fn pause(&self, doing: &str, order: &EnsureVm) -> Result<(), DriverError> {
        let vm = order.vm;
        let Some((record, state)) = self.find_own(doing, vm).await? else { return Ok(()) };
        if state == State::Running {
            self.link.run(doing, move |connect| domain::suspend(connect, vm)).await?;
        }
        self.write(doing, Record { generation: record.generation.max(order.generation), ..record }).await
    }

    /// Resumes the guest, with retries. QEMU connects to a new head in the background, and pauses the guest
    /// again until it has.
    async fn resume(&self, doing: &str, vm: VmId) -> Result<(), DriverError> {
        for _ in 0..RESUME_TRIES {
            self.link.run(doing, move |connect| domain::resume(connect, vm)).await?;
            tokio::time::sleep(RESUME_PAUSE).await;
            if !matches!(self.find_own(doing, vm).await?, Some((_, State::Paused))) {
                break;
            }
        }
        Ok(())
    }

    /// Gives a running guest its wanted devices, and records the generation. The reboot count is not updated,
    /// because the guest has not rebooted yet.
    async fn adopt(&self, doing: &str, order: &EnsureVm, record: Record) -> Result<(), DriverError> {
        let updated = Record {
            generation: record.generation.max(order.generation),
            power: Power::Running,
            started_at: record.started_at.or_else(|| Some((self.config.clock)())),
            definition: definition_digest(order),
            ..record
        };

        if updated.definition != record.definition {
            self.plug(doing, order).await?;
            // Update the definition for the next start.
            let taps = self.config.connections.taps(order.vm).await?;
            self.define(doing, order, &updated, &taps).await?;
        }

        if updated == record { Ok(()) } else { self.write(doing, updated).await }
    }

    async fn start(&self, doing: &str, order: &EnsureVm, reboots: u64) -> Result<(), DriverError> {
        Directory::of(order.epoch).remove();
        let record = self.prepare(doing, order, reboots).await?;
        self.run(doing, record).await
    }

    /// Prepares everything for a start: files, taps and the definition.
    pub(super) async fn prepare(
        &self,
        doing: &str,
        order: &EnsureVm,
        reboots: u64,
    ) -> Result<Record, DriverError> {
        let mut decrypted = order.clone();
        if let Some(key) = order.devices.variables_key {
            let variables =
                decrypt_variables(&order.devices.stores.variables, key.project, &self.config.keys);
            decrypted.devices.stores.variables =
                variables.map_err(|error| DriverError::retryable(doing, error))?;
        }
        self.files.prepare(&decrypted).await?;

        if let Some(key) = order.devices.tpm_key {
            let passphrase = self.config.keys.passphrase_of_store(key, &order.devices.stores.tpm);
            let vm = order.vm;
            let passphrase = passphrase.map_err(|locked| DriverError::retryable(doing, locked))?;
            self.link.run(doing, move |connect| domain::set_tpm_passphrase(connect, vm, &passphrase)).await?;
        }
        let record = Record {
            vm: order.vm,
            epoch: order.epoch,
            generation: order.generation,
            reboots,
            power: Power::Stopped,
            started_at: None,
            definition: definition_digest(order),
            cpu: order.devices.cpu.as_ref().map(GuestCpu::fingerprint),
            is_migrated: false,
        };
        let taps = self.config.connections.prepare(order.vm).await?;
        self.define(doing, order, &record, &taps).await?;
        Ok(record)
    }

    async fn define(
        &self,
        doing: &str,
        order: &EnsureVm,
        record: &Record,
        taps: &[Tap],
    ) -> Result<(), DriverError> {
        if order.firmware == Firmware::Uefi && !Path::new(UEFI).exists() {
            let why = "this server has no firmware for UEFI; install it there: apt install ovmf";
            return Err(DriverError::retryable(doing, why));
        }

        if order.devices.hardware.has_tpm && !Path::new(SWTPM_SETUP).exists() {
            let why = "this server cannot emulate a TPM; install the emulator there: apt install swtpm-tools";
            return Err(DriverError::retryable(doing, why));
        }
        if let Clock::Zone(zone) = order.devices.hardware.clock
            && !Path::new(ZONES).join(zone.as_str()).exists()
        {
            let why = format!("this server lacks the time zone {}; update its package tzdata", zone.as_str());
            return Err(DriverError::retryable(doing, why));
        }
        if let Some(card) = order.cards.iter().find(|card| taps.iter().all(|tap| tap.port != card.port)) {
            return Err(DriverError::retryable(doing, format!("port {} is not there yet", card.port)));
        }

        let base = self.files.base(order.vm, order.epoch);
        let overlay = self.files.overlay(order.vm, order.epoch);
        let seed = self.files.seed(order.vm, order.epoch);
        let log = self.files.console_log(order.vm, order.epoch);

        let socket = self.files.console_socket(order.vm);
        let cd = self.files.cd(order);
        let paths = Paths {
            base: &base,
            volumes: &self.config.volumes,
            overlay: &overlay,
            seed: &seed,
            cd: cd.as_deref(),
            console_socket: &socket,
            console_log: &log,
            taps,
        };

        let xml = domain_xml::build(order, record, paths, self.server);
        self.link.run(doing, move |connect| domain::define(connect, &xml)).await
    }

    /// Starts the defined domain. A guest with network ports stays paused until they are connected, or its
    /// DHCP request would go unanswered.
    async fn run(&self, doing: &str, record: Record) -> Result<(), DriverError> {
        let vm = record.vm;
        let connections = &self.config.connections;
        let running = Record { power: Power::Running, started_at: Some((self.config.clock)()), ..record };
        if connections.prepare(vm).await?.is_empty() {
            return self
                .link
                .run(doing, move |connect| domain::start(connect, &running, Start::Running))
                .await;
        }

        self.link.run(doing, move |connect| domain::start(connect, &running, Start::Paused)).await?;
        connections.connect(vm).await?;
        self.link.run(doing, move |connect| domain::resume(connect, vm)).await
    }

    pub(super) async fn stop(
        &self,
        target: Target,
        grace_ms: u64,
        reaction: Option<Duration>,
    ) -> Result<Vec<Fact>, DriverError> {
        let Target { vm, epoch, generation } = target;
        let doing = format!("stopping VM {vm}");
        let Some((record, state)) = self.find_own(&doing, vm).await? else {
            return Ok(vec![Fact::VmGone { vm }]);
        };
        if record.epoch > epoch {
            return Err(fenced(doing, epoch, record));
        }

        Directory::of(epoch).remove();
        let generation = record.generation.max(generation);
        let updated = Record { generation, power: Power::Stopped, ..record };
        if updated != record {
            self.write(&doing, updated).await?;
        }
        if state.is_active() {
            self.bring_down(&doing, vm, Duration::from_millis(grace_ms), reaction).await?;
        }

        self.current_facts(&doing, vm).await
    }

    pub(super) async fn reboot(
        &self,
        target: Target,
        reboots: u64,
        grace_ms: u64,
    ) -> Result<Vec<Fact>, DriverError> {
        let Target { vm, epoch, generation } = target;
        let doing = format!("rebooting VM {vm}");
        let Some((record, state)) = self.find_own(&doing, vm).await? else {
            return Ok(vec![Fact::VmGone { vm }]);
        };
        if record.epoch > epoch {
            return Err(fenced(doing, epoch, record));
        }

        let generation = record.generation.max(generation);
        if record.reboots >= reboots {
            let updated = Record { generation, ..record };
            if updated != record {
                self.write(&doing, updated).await?;
            }
            return self.current_facts(&doing, vm).await;
        }

        let power = if state.is_active() { Power::Rebooting } else { record.power };
        let updated = Record { generation, reboots, power, ..record };
        // A guest that is off needs no reboot, because its next start is a fresh boot anyway.
        if !state.is_active() {
            self.write(&doing, updated).await?;
            return self.current_facts(&doing, vm).await;
        }

        // Count the reboot only when the guest is off, so that an interrupted one is repeated.
        self.write(&doing, Record { power, ..record }).await?;
        self.bring_down(&doing, vm, Duration::from_millis(grace_ms), None).await?;
        self.write(&doing, updated).await?;

        let off = self.current_facts(&doing, vm).await?;
        self.settle_variables(&doing, vm, epoch).await?;
        self.run(&doing, updated).await?;
        Ok(crate::record::rebooted(&off, self.current_facts(&doing, vm).await?))
    }

    /// Moves the UEFI variables to memory if the definition has come to expect them there while the guest ran.
    async fn settle_variables(&self, doing: &str, vm: VmId, epoch: Epoch) -> Result<(), DriverError> {
        if !self.link.run(doing, move |connect| domain::has_variables_in_memory(connect, vm)).await? {
            return Ok(());
        }

        let stores = self.files.stores(vm, epoch);
        let moved = tokio::task::spawn_blocking(move || stores.move_variables_to_memory()).await;
        moved.expect("moving a file does not panic").map_err(|error| disk_error(doing, &error))
    }

    pub(super) async fn remove(&self, vm: VmId, epoch: Epoch) -> Result<Vec<Fact>, DriverError> {
        let doing = format!("removing VM {vm}");
        match self.find_own(&doing, vm).await? {
            Some((record, _)) if record.epoch > epoch => {
                self.remove_files(&doing, vm, epoch).await?;
                Err(fenced(doing, epoch, record))
            }
            Some(_) => {
                self.take_away(&doing, vm, epoch).await?;
                Ok(vec![Fact::VmGone { vm }])
            }
            None => {
                self.remove_files(&doing, vm, epoch).await?;
                Ok(vec![Fact::VmGone { vm }])
            }
        }
    }

    /// Removes the process, the files and the definition, in this order. See the module's guarantees.
    pub(super) async fn take_away(&self, doing: &str, vm: VmId, epoch: Epoch) -> Result<(), DriverError> {
        self.destroy(doing, vm).await?;
        self.remove_files(doing, vm, epoch).await?;
        self.link.run(doing, move |connect| domain::forget_tpm_passphrase(connect, vm)).await?;
        self.link.run(doing, move |connect| domain::undefine(connect, vm)).await
    }

    /// Asks the guest to shut down, and kills its process if it has not done so within `grace`, or has
    /// written nothing within `reaction`.
    async fn bring_down(
        &self,
        doing: &str,
        vm: VmId,
        grace: Duration,
        reaction: Option<Duration>,
    ) -> Result<(), DriverError> {
        let written_before = if reaction.is_some() { self.written_bytes(doing, vm).await } else { None };

        let began = Instant::now();
        let mut pressed: Option<Instant> = None;
        let mut agent_due = began + POWER_BUTTON_PAUSE;
        while began.elapsed() < grace {
            // Also ask the guest agent, because Windows ignores the power button while its display sleeps,
            // and desktops prompt their user.
            if agent_due <= Instant::now() {
                agent_due = Instant::now() + AGENT_PAUSE;
                self.link.run(doing, move |connect| domain::ask_agent_to_shut_down(connect, vm)).await?;
            }
            if pressed.is_none_or(|at| at.elapsed() >= POWER_BUTTON_PAUSE) {
                pressed = Some(Instant::now());
                self.link.run(doing, move |connect| domain::power_button(connect, vm)).await?;
            }
            let found = self.link.run(doing, move |connect| domain::find(connect, vm)).await?;
            match found.map(|found| found.state) {
                None | Some(State::Off(_)) => return Ok(()),
                // A dead or paused guest cannot react to the power button.
                Some(State::Dead | State::Paused) => break,
                Some(State::Running) => tokio::time::sleep(STOP_POLL).await,
            }

            if reaction.is_some_and(|reaction| began.elapsed() >= reaction)
                && self.written_bytes(doing, vm).await == written_before
            {
                break;
            }
        }

        if !grace.is_zero() {
            tracing::warn!(%vm, "the guest did not shut down at the power button, and is switched off");
        }
        self.destroy(doing, vm).await
    }

    /// The bytes that the guest has written to its root disk; `None` if libvirt cannot tell.
    async fn written_bytes(&self, doing: &str, vm: VmId) -> Option<u64> {
        let stats = self.link.run(doing, move |connect| domain::stats(connect, vm)).await;
        stats.ok().map(|stats| stats.disk_write_bytes)
    }

    async fn destroy(&self, doing: &str, vm: VmId) -> Result<(), DriverError> {
        self.link.run(doing, move |connect| domain::destroy(connect, vm)).await
    }

    async fn write(&self, doing: &str, record: Record) -> Result<(), DriverError> {
        self.link.run(doing, move |connect| domain::write_record(connect, &record)).await
    }

    async fn remove_files(&self, doing: &str, vm: VmId, epoch: Epoch) -> Result<(), DriverError> {
        Directory::of(epoch).remove();
        let files = self.files.clone();
        let removed = tokio::task::spawn_blocking(move || files.remove(vm, epoch)).await;
        removed.expect("removing files does not panic").map_err(|error| disk_error(doing, &error))
    }

    /// Fails if the VM has files of a newer epoch. Files outlive a lost domain definition, so their epoch is
    /// also used for fencing.
    pub(super) async fn refuse_newer_files(
        &self,
        doing: &str,
        vm: VmId,
        epoch: Epoch,
    ) -> Result<(), DriverError> {
        let files = self.files.clone();
        let epochs = tokio::task::spawn_blocking(move || files.epochs(vm)).await;
        let epochs = epochs.expect("listing does not panic").map_err(|error| disk_error(doing, &error))?;
        match epochs.into_iter().max().filter(|newest| *newest > epoch) {
            Some(newest) => Err(DriverError::Fenced { doing: doing.into(), got: epoch.0, granted: newest.0 }),
            None => Ok(()),
        }
    }

    /// Returns the domain of a VM, if it exists and the platform created it.
    pub(super) async fn find_own(
        &self,
        doing: &str,
        vm: VmId,
    ) -> Result<Option<(Record, State)>, DriverError> {
        let found = self.link.run(doing, move |connect| domain::find(connect, vm)).await?;
        match found {
            None => Ok(None),
            Some(Found { record: Ok(record), state, .. }) => Ok(Some((record, state))),
            Some(Found { record: Err(why), .. }) => {
                let name = domain_name(vm);
                let why = format!(
                    "a domain with this VM's id is here that is not known to be ours ({why}); look at it with \
                     `virsh dumpxml {vm}`; if it may go: `virsh destroy {vm}; virsh undefine {vm}` (ours are named {name})"
                );
                Err(DriverError::terminal(doing, why))
            }
        }
    }

    /// Reads back the VM's current state as facts.
    pub(super) async fn current_facts(&self, doing: &str, vm: VmId) -> Result<Vec<Fact>, DriverError> {
        let fact = self.link.run(doing, move |connect| domain::fact_of(connect, vm)).await?;
        Ok(vec![fact.unwrap_or(Fact::VmGone { vm })])
    }
}

fn fenced(doing: String, got: Epoch, record: Record) -> DriverError {
    DriverError::Fenced { doing, got: got.0, granted: record.epoch.0 }
}
