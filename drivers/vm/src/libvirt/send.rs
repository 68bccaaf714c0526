//! The source of a live migration: sends a guest through the [`relay`](crate::relay), and decides whether it was sent.
//!
//! # Guarantees
//! - A guest counts as sent only if its process here has ended, and it did not run after its last state had left.
//! - A migration is attempted once. The destination may still have a whole guest of an earlier attempt, which is outdated.
//!
//! # Failure paths
//! - The destination is silent, or the guest's memory does not converge: the relay is cut, and libvirt resumes the guest.
//! - `scpd` ends: so do the relay and its connections to libvirt. The next `scpd` reports the migration as failed.

use std::{
    fs, io,
    path::Path,
    sync::{
        Arc, Weak,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

use scp_host::context::Context;
use scp_model::{
    Epoch, VmId,
    vm::migration::{MigrationRun, SendVm},
};
use tokio::{
    sync::oneshot,
    time::{Instant, sleep, timeout},
};
use virt::{
    connect::Connect,
    domain::{Domain, MigrateParameters},
    error::{Error, ErrorNumber},
};
use virt_sys as sys;

use crate::{
    Connections,
    domain_xml::domain_name,
    firmware::IN_MEMORY,
    probe::Accelerator,
    record::MIGRATED,
    relay::{self, Directory, Offer, Peer, Places},
};

/// QEMU stops the guest when it can send the rest within this many milliseconds.
const DOWNTIME_MS: u64 = 50;
/// Time allowed until the first byte. The destination starts QEMU meanwhile, which takes a busy server more
/// than a minute. The guest keeps running.
const START_WITHIN: Duration = Duration::from_secs(300);
/// Maximum time without any data transferred. The guest may be paused for this long.
const SILENCE_MAX: Duration = Duration::from_secs(15);
/// Additional silence allowed for an emulated guest. Its [odd memory size](crate::domain_xml) makes QEMU
/// collect changed pages one by one, and send nothing meanwhile: from 1 to more than 5 s for each GiB were
/// measured.
const EMULATED_SILENCE_MS_PER_MIB: u64 = 15;
/// Maximum number of passes over the memory. QEMU throttles a busy guest by a further tenth in every other
/// pass, so it reaches its slowest before this.
const PASSES_MAX: u64 = 30;
/// How long libvirt has to resume the guest after the relay was cut.
const CUT_WITHIN: Duration = Duration::from_secs(10);
const POLL: Duration = Duration::from_millis(2);
/// Timeout for sending the guest's conntrack entries to the destination. It is short because the guest is
/// paused meanwhile, and without the entries it loses only idle connections.
const CONNECTIONS_WITHIN: Duration = Duration::from_millis(300);

pub(super) struct Sender {
    pub(super) order: SendVm,
    pub(super) accelerator: Accelerator,
    pub(super) uri: String,
    pub(super) peer: Peer,
    pub(super) places: Places,
    pub(super) connections: Arc<dyn Connections>,
}

/// A libvirt connection that is closed on drop. No async task may own one, because closing blocks and needs
/// the relay's task to keep running.
struct Connection(Connect);

impl Drop for Connection {
    fn drop(&mut self) {
        let _ = self.0.close();
    }
}

type Outcome = io::Result<()>;

impl Sender {
    /// Runs the migration, and returns when it has succeeded or failed.
    pub(super) async fn run(self, abort: impl Future<Output = ()>) -> MigrationRun {
        let dir = Directory::of(self.order.epoch);
        let outcome = self.send(&dir, abort).await;
        dir.remove();
        match outcome {
            Ok(()) => MigrationRun::Sent,
            Err(why) => MigrationRun::Failed(why.to_string()),
        }
    }

    async fn send(&self, dir: &Directory, abort: impl Future<Output = ()>) -> Outcome {
        let offer = timeout(SILENCE_MAX, self.peer.offer()).await;
        let offer = offer.unwrap_or_else(|_| Err(io::ErrorKind::TimedOut.into()));
        let offer = offer.context("the destination is not reached")?;

        let listeners = dir
            .create()
            .and_then(|()| Ok((relay::listen(&dir.libvirt())?, relay::listen(&dir.stream(self.order.vm))?)));
        let (libvirt, stream) = listeners.context("cannot listen for the stream")?;
        let process = qemu_process(self.order.vm);
        let (destination, mut migrated) = self.start(dir, offer)?;
        let sent = AtomicU64::new(0);

        let (copied_tx, copied_rx) = oneshot::channel();
        let copy_connections = async {
            let connections = self.connections.tracked(self.order.vm).await;
            if let Err(error) = self.peer.send_connections(&connections).await {
                tracing::warn!(vm = %self.order.vm, %error, "the guest's tracked connections were not sent");
            }
            let _ = copied_tx.send(());
        };

        let relays = async {
            let stream = self.peer.relay_stream(stream, &sent, copy_connections);
            let ended = tokio::join!(self.peer.relay_libvirt(libvirt), stream);
            tracing::debug!(?ended, "the relays of a migration have ended");
            std::future::pending().await
        };

        let completion = async {
            let outcome = tokio::select! {
                outcome = &mut migrated => outcome.unwrap_or_else(|_| Err(io::Error::other("libvirt's client has ended"))),
                () = wait_for_arrival(self.order.vm, process, destination) => Ok(()),
            };
            if outcome.is_ok() {
                let _ = timeout(CONNECTIONS_WITHIN, copied_rx).await;
            }
            outcome
        };

        let why = tokio::select! {
            outcome = completion => return outcome,
            why = wait_for_stall(&sent, self.order.memory_mib, self.accelerator) => why,
            () = abort => "it was cancelled",
            never = relays => never,
        };

        // The relays are cut now, but libvirt may have got its last answer just before, so wait for its
        // result.
        match timeout(CUT_WITHIN, migrated).await {
            Ok(Ok(Ok(()))) => Ok(()),
            _ => Err(io::Error::other(why)),
        }
    }

    /// Starts the migration on its own thread with its own connections, because libvirt's call blocks until
    /// it ends.
    fn start(
        &self,
        dir: &Directory,
        offer: Offer,
    ) -> io::Result<(oneshot::Receiver<Weak<Connection>>, oneshot::Receiver<Outcome>)> {
        let (connected, destination) = oneshot::channel();
        let (done, migrated) = oneshot::channel();
        let order = self.order;
        let uri = self.uri.clone();

        let places = self.places.clone();
        let dir = dir.clone();
        let migrate = move || -> Result<(), Error> {
            let source = Connection(Connect::open(Some(&uri))?);
            let uri = format!("qemu+unix:///system?socket={}", dir.libvirt().display());
            let destination = Arc::new(Connection(Connect::open(Some(&uri))?));
            let _ = connected.send(Arc::downgrade(&destination));

            let domain = Domain::lookup_by_uuid(&source.0, order.vm.0)?;
            let xml = domain.get_xml_desc(sys::VIR_DOMAIN_XML_MIGRATABLE)?;
            let parameters = MigrateParameters {
                dest_xml: Some(arrival_xml(&xml, (order.instance, order.epoch), &places, &offer)),
                uri: Some(format!("unix://{}", dir.stream(order.vm).display())),
                ..MigrateParameters::default()
            };
            domain.migrate_set_max_downtime(DOWNTIME_MS, 0)?;

            let flags = sys::VIR_MIGRATE_LIVE
                | sys::VIR_MIGRATE_PAUSED
                | sys::VIR_MIGRATE_AUTO_CONVERGE
                | sys::VIR_MIGRATE_ABORT_ON_ERROR;
            domain.migrate3(&destination.0, parameters, flags).map(drop)
        };

        let work = move || drop(done.send(migrate().map_err(|error| io::Error::other(explain(&error)))));
        let spawned = std::thread::Builder::new().name("libvirt-migrate".into()).spawn(work);
        spawned.map(|_| (destination, migrated))
    }
}

/// Explains a migration error. For a broken stream, libvirt names only the symptom in the source's QEMU.
fn explain(error: &Error) -> String {
    match error.code() {
        ErrorNumber::OperationFailed => format!("the transfer was interrupted: {}", error.message()),
        _ => error.message().to_owned(),
    }
}

/// Waits until the migration must be abandoned, and returns the reason.
async fn wait_for_stall(sent: &AtomicU64, memory_mib: u64, accelerator: Accelerator) -> &'static str {
    let silence_max = match accelerator {
        Accelerator::Kvm => SILENCE_MAX,
        Accelerator::Tcg => SILENCE_MAX + Duration::from_millis(memory_mib * EMULATED_SILENCE_MS_PER_MIB),
    };

    let mut last_bytes = 0;
    let mut deadline = Instant::now() + START_WITHIN;
    loop {
        sleep(Duration::from_millis(250)).await;
        let sent_bytes = sent.load(Ordering::Relaxed);
        if sent_bytes > (memory_mib << 20).saturating_mul(PASSES_MAX) {
            return "the guest changes its memory faster than it can be sent";
        }

        if sent_bytes != last_bytes {
            last_bytes = sent_bytes;
            deadline = Instant::now() + silence_max;
        } else if Instant::now() >= deadline {
            return "the transfer makes no progress";
        }
    }
}

/// The file in `/proc` that is empty or missing once the guest's QEMU has ended.
fn qemu_process(vm: VmId) -> Option<String> {
    let pid = fs::read_to_string(format!("/run/libvirt/qemu/{}.pid", domain_name(vm))).ok()?;
    let file = format!("/proc/{}/cmdline", pid.trim().parse::<u32>().ok()?);
    let command_line = fs::read(&file).ok()?;
    let runs_vm = String::from_utf8_lossy(&command_line).contains(&domain_name(vm));
    runs_vm.then_some(file)
}

/// Returns once the guest has arrived, which is tenths of a second before libvirt's call finishes its
/// cleanup. It may never return.
///
/// libvirt resumes the source only if the destination has failed, or its response was lost with their
/// connection. So if the source process has exited, and that same connection then shows that the destination
/// has finished, the source never ran again.
async fn wait_for_arrival(
    vm: VmId,
    process: Option<String>,
    destination: oneshot::Receiver<Weak<Connection>>,
) {
    if let Ok(destination) = destination.await
        && let Some(process) = process
    {
        let has_ended = || match fs::read(&process) {
            Ok(bytes) => bytes.is_empty(),
            Err(error) => error.kind() == io::ErrorKind::NotFound,
        };
        while !has_ended() {
            sleep(POLL).await;
        }

        let state = tokio::task::spawn_blocking(move || {
            let destination = destination.upgrade()?;
            Domain::lookup_by_uuid(&destination.0, vm.0).and_then(|domain| domain.get_state()).ok()
        });

        let finished = (sys::VIR_DOMAIN_PAUSED, sys::VIR_DOMAIN_PAUSED_USER as i32);
        if matches!(state.await, Ok(Some(state)) if state == finished) {
            return;
        }
    }
    std::future::pending().await
}

/// The running guest's XML with the destination's paths and epoch.
///
/// Each volume gets a geometry. QEMU would otherwise read its first sector, which a waiting head cannot answer.
fn arrival_xml(xml: &str, epochs: (Epoch, Epoch), own: &Places, offer: &Offer) -> String {
    let text = |path: &Path| quick_xml::escape::escape(path.to_string_lossy()).into_owned();
    let (before, after) = epochs;
    let migrated = format!(" {MIGRATED}=\"yes\"");
    let mut xml = xml
        .replace(&migrated, "")
        .replace(&format!(" epoch=\"{}\"", before.0), &format!(" epoch=\"{}\"{migrated}", after.0))
        .replace(&format!("'{}/", text(&own.instance)), &format!("'{}/", text(&offer.places.instance)))
        .replace(&format!("'{}/", text(&own.volumes)), &format!("'{}/", text(&offer.places.volumes)))
        .replace(&text(&own.console), &text(&offer.places.console))
        .replace(
            &text(&own.console.with_extension(IN_MEMORY)),
            &text(&offer.places.console.with_extension(IN_MEMORY)),
        )
        .lines()
        .filter(|line| !line.trim_start().starts_with("<geometry "))
        .collect::<Vec<_>>()
        .join("\n");
    for disk in &offer.disks {
        // A disk's serial is the first 20 digits of its volume's id.
        let serial = format!("<serial>{}</serial>", &disk.volume.0.simple().to_string()[..20]);
        // A MiB has 2,048 sectors, and a cylinder has 16 heads of 63 sectors. The bounds are QEMU's.
        let cylinders = (disk.size_mib * 2048 / (16 * 63)).clamp(2, 16_383);
        xml = xml.replace(&serial, &format!("<geometry cyls='{cylinders}' heads='16' secs='63'/>{serial}"));
    }

    xml
}

#[cfg(test)]
mod tests {
    use scp_model::{NodeId, ResourceId, op::VolumeDisk};

    use super::*;

    #[test]
    fn the_arrival_has_the_destinations_paths_and_epoch() {
        let places = |dir: &str, epoch: u64| Places {
            instance: format!("/{dir}/vm/{epoch}").into(),
            volumes: format!("/run/{dir}").into(),
            console: format!("/console/{dir}.sock").into(),
        };

        let domain = |dir: &str, epoch: u64, geometry: &str| {
            format!(
                "<scp:vm epoch=\"{epoch}\" migrated=\"yes\"/><source file='/{dir}/vm/{epoch}/seed.img'/>\n\
                 <host socket='/run/{dir}/v/guest.sock'/><source path='/console/{dir}.sock'/>\n\
                 {geometry}<serial>00000000000000000000</serial>"
            )
        };

        let disks = vec![VolumeDisk { volume: ResourceId::from_u128(1), size_mib: 256 }];
        let offer = Offer {
            from: NodeId(1),
            vm: VmId::from_u128(1),
            libvirt: "/l".into(),
            places: places("b", 9),
            disks,
        };

        let sent = domain("a", 4, "<geometry cyls='2' heads='16' secs='63'/>\n");
        let arrived = arrival_xml(&sent, (Epoch(4), Epoch(9)), &places("a", 4), &offer);
        assert_eq!(arrived, domain("b", 9, "<geometry cyls='520' heads='16' secs='63'/>"));
    }
}
