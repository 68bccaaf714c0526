//! Reads a domain's state from libvirt, and performs the single steps that change it. All calls block
//! and run on the threads of [`link`](super::link).

use scp_model::{
    Fact, VmId,
    fact::{RunState, VmFact},
    node::Orphan,
};
use virt::{
    connect::Connect,
    domain::Domain,
    error::{Error, ErrorNumber},
    secret::Secret,
};
use virt_sys as sys;

use crate::{
    VmStats,
    domain_xml::{NAME_PREFIX, domain_name, hardware::tpm_secret},
    record::{NAMESPACE, Off, PREFIX, Power, Record, RecordError, off_state},
};

/// A domain with a VM's id.
#[derive(Debug, Clone)]
pub(super) struct Found {
    pub(super) record: Result<Record, RecordError>,
    pub(super) state: State,
    pub(super) is_held: bool,
}

/// Whether a domain has a process, and the state of the guest in it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum State {
    Running,
    Paused,
    /// The process exists, but its guest is dead.
    Dead,
    Off(Off),
}

impl State {
    pub(super) fn is_active(self) -> bool {
        match self {
            Self::Running | Self::Paused | Self::Dead => true,
            Self::Off(_) => false,
        }
    }

    /// Whether there is a live guest. A dead one does not count, because its process exits in a moment.
    pub(super) fn has_a_guest(self) -> bool {
        matches!(self, Self::Running | Self::Paused)
    }

    fn run(self, power: Power) -> RunState {
        match self {
            Self::Running => RunState::Running,
            Self::Paused => RunState::Paused,
            Self::Dead => RunState::Crashed,
            Self::Off(off) => off_state(power, off),
        }
    }
}

/// Converts libvirt's state and reason to a `State`.
fn state_of(state: sys::virDomainState, reason: i32) -> State {
    let reason = reason as u32;
    match state {
        sys::VIR_DOMAIN_RUNNING | sys::VIR_DOMAIN_BLOCKED | sys::VIR_DOMAIN_SHUTDOWN => State::Running,
        sys::VIR_DOMAIN_PAUSED => match reason {
            sys::VIR_DOMAIN_PAUSED_STARTING_UP | sys::VIR_DOMAIN_PAUSED_SHUTTING_DOWN => State::Running,
            sys::VIR_DOMAIN_PAUSED_CRASHED => State::Dead,
            _ => State::Paused,
        },
        sys::VIR_DOMAIN_SHUTOFF => State::Off(match reason {
            sys::VIR_DOMAIN_SHUTOFF_SHUTDOWN => Off::InOrder,
            sys::VIR_DOMAIN_SHUTOFF_FAILED => Off::StartFailed,
            sys::VIR_DOMAIN_SHUTOFF_MIGRATED => Off::Migrated,
            sys::VIR_DOMAIN_SHUTOFF_DESTROYED => Off::Forced,
            _ => Off::Otherwise,
        }),
        sys::VIR_DOMAIN_CRASHED => State::Dead,
        _ => State::Paused,
    }
}

/// Whether this driver has paused the domain. A guest with network ports starts paused, until its taps are connected.
fn is_held(state: sys::virDomainState, reason: i32) -> bool {
    state == sys::VIR_DOMAIN_PAUSED
        && [sys::VIR_DOMAIN_PAUSED_USER, sys::VIR_DOMAIN_PAUSED_MIGRATION].contains(&(reason as u32))
}

/// Turns libvirt's "not found" error into `None`.
fn if_exists<T>(result: Result<T, Error>) -> Result<Option<T>, Error> {
    match result {
        Ok(found) => Ok(Some(found)),
        Err(error) if error.code() == ErrorNumber::NoDomain => Ok(None),
        Err(error) => Err(error),
    }
}

fn lookup(connect: &Connect, vm: VmId) -> Result<Option<Domain>, Error> {
    if_exists(Domain::lookup_by_uuid(connect, vm.0))
}

fn record_of(domain: &Domain) -> Result<Result<Record, RecordError>, Error> {
    let kind = sys::VIR_DOMAIN_METADATA_ELEMENT as i32;
    match domain.get_metadata(kind, Some(NAMESPACE), sys::VIR_DOMAIN_AFFECT_CURRENT) {
        Ok(element) => Ok(Record::parse(&element)),
        Err(error) if error.code() == ErrorNumber::NoDomainMetadata => {
            Ok(Err(RecordError("it has none".into())))
        }
        Err(error) => Err(error),
    }
}

fn inspect(domain: &Domain) -> Result<Found, Error> {
    let (state, reason) = domain.get_state()?;
    let name = domain.get_name()?;
    let uuid = VmId(domain.get_uuid()?);
    let record = record_of(domain)?.and_then(|record| {
        if record.vm == uuid && name == domain_name(uuid) {
            Ok(record)
        } else {
            Err(RecordError(format!("it speaks of VM {}", record.vm)))
        }
    });
    Ok(Found { record, state: state_of(state, reason), is_held: is_held(state, reason) })
}

/// The domain of a VM, whoever made it.
pub(super) fn find(connect: &Connect, vm: VmId) -> Result<Option<Found>, Error> {
    match lookup(connect, vm)? {
        // The domain may disappear between the two calls.
        Some(domain) => if_exists(inspect(&domain)),
        None => Ok(None),
    }
}

/// Converts a domain into a fact for the agent.
fn fact(name: &str, found: &Found) -> Fact {
    match &found.record {
        Ok(record) => Fact::Vm(VmFact {
            vm: record.vm,
            epoch: record.epoch,
            generation: record.generation,
            reboots: record.reboots,
            run: found.state.run(record.power),
            started_at: if found.state.has_a_guest() { record.started_at } else { None },
            was_forced: found.state == State::Off(Off::Forced),
            is_held: found.is_held,
            cpu: record.cpu,
            is_migrated: record.is_migrated,
        }),
        Err(why) => {
            let running = if found.state.is_active() { "running" } else { "off" };
            let detail = if name.starts_with(NAME_PREFIX) {
                format!("a libvirt domain with our name, {running}: {why}")
            } else {
                format!("a libvirt domain that is not ours, {running}")
            };
            Fact::Orphan(Orphan { name: name.into(), detail })
        }
    }
}

/// The fact of one VM, or `None` if nothing of it is on this node.
pub(super) fn fact_of(connect: &Connect, vm: VmId) -> Result<Option<Fact>, Error> {
    Ok(find(connect, vm)?.map(|found| fact(&domain_name(vm), &found)))
}

/// Returns a fact for each of libvirt's domains.
pub(super) fn facts(connect: &Connect) -> Result<Vec<Fact>, Error> {
    let mut facts = Vec::new();
    for domain in connect.list_all_domains(0)? {
        let name = domain.get_name()?;
        if let Some(found) = if_exists(inspect(&domain))? {
            facts.push(fact(&name, &found));
        }
    }
    Ok(facts)
}

/// Like [`lookup`], but fails if the domain does not exist.
fn require(connect: &Connect, vm: VmId) -> Result<Domain, Error> {
    Domain::lookup_by_uuid(connect, vm.0)
}

/// Writes our record into the domain's metadata, both in its definition and in the running instance.
pub(super) fn write_record(connect: &Connect, record: &Record) -> Result<(), Error> {
    let domain = require(connect, record.vm)?;
    let mut flags = sys::VIR_DOMAIN_AFFECT_CONFIG;
    if domain.is_active()? {
        flags |= sys::VIR_DOMAIN_AFFECT_LIVE;
    }
    let kind = sys::VIR_DOMAIN_METADATA_ELEMENT as i32;
    domain.set_metadata(kind, Some(&record.element()), Some(PREFIX), Some(NAMESPACE), flags).map(drop)
}

/// Redefines the domain. A running one uses the new definition at its next start.
pub(super) fn define(connect: &Connect, xml: &str) -> Result<(), Error> {
    let domain = Domain::define_xml(connect, xml)?;
    // A restarted server starts nothing by itself: only the state decides what runs where.
    domain.set_autostart(false).map(drop)
}

/// Whether a guest starts running immediately.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Start {
    Running,
    /// The guest stays paused until its taps are connected to their networks.
    Paused,
}

/// Starts the domain, then records that it runs. In the other order, a record of "running" on a domain that
/// has not started yet would read as a crash.
pub(super) fn start(connect: &Connect, record: &Record, mode: Start) -> Result<(), Error> {
    let flags = match mode {
        Start::Running => 0,
        Start::Paused => sys::VIR_DOMAIN_START_PAUSED,
    };
    require(connect, record.vm)?.create_with_flags(flags)?;
    write_record(connect, record)
}

pub(super) fn resume(connect: &Connect, vm: VmId) -> Result<(), Error> {
    require(connect, vm)?.resume().map(drop)
}

pub(super) fn suspend(connect: &Connect, vm: VmId) -> Result<(), Error> {
    require(connect, vm)?.suspend().map(drop)
}

/// Briefly resumes a migrated guest that is to stay paused. QEMU activates an incoming guest's disks only on
/// resume, and before version 10 it aborts when it migrates a guest whose disks are inactive.
pub(super) fn activate_disks(connect: &Connect, vm: VmId) -> Result<(), Error> {
    let domain = require(connect, vm)?;
    domain.resume().and_then(|_| domain.suspend()).map(drop)
}

/// Returns the live XML of a running guest, which includes its devices.
pub(super) fn xml(connect: &Connect, vm: VmId) -> Result<String, Error> {
    require(connect, vm)?.get_xml_desc(0)
}

pub(super) fn attach(connect: &Connect, vm: VmId, device: &str) -> Result<(), Error> {
    require(connect, vm)?.attach_device_flags(device, sys::VIR_DOMAIN_DEVICE_MODIFY_LIVE).map(drop)
}

/// Asks the guest to release a device, and waits for a few seconds.
pub(super) fn detach(connect: &Connect, vm: VmId, device: &str) -> Result<(), Error> {
    require(connect, vm)?.detach_device_flags(device, sys::VIR_DOMAIN_DEVICE_MODIFY_LIVE).map(drop)
}

/// Changes the CD, also if the guest has locked the tray.
pub(super) fn change_cd(connect: &Connect, vm: VmId, drive: &str) -> Result<(), Error> {
    let flags = sys::VIR_DOMAIN_DEVICE_MODIFY_LIVE | sys::VIR_DOMAIN_DEVICE_MODIFY_FORCE;
    require(connect, vm)?.update_device_flags(drive, flags).map(drop)
}

pub(super) fn set_tpm_passphrase(connect: &Connect, vm: VmId, passphrase: &[u8]) -> Result<(), Error> {
    Secret::define_xml(connect, &tpm_secret(vm), 0)?.set_value(passphrase, 0)
}

/// Removes the VM's TPM secret. Most VMs have none, and a libvirtd may have no driver for secrets.
pub(super) fn forget_tpm_passphrase(connect: &Connect, vm: VmId) -> Result<(), Error> {
    Secret::lookup_by_uuid(connect, vm.0).map_or(Ok(()), |secret| secret.undefine())
}

/// Size of a running guest's disk, as the guest sees it.
pub(super) fn disk_bytes(connect: &Connect, vm: VmId, target: &str) -> Result<u64, Error> {
    Ok(require(connect, vm)?.get_block_info(target, 0)?.capacity)
}

/// Tells the guest that its disk is larger.
pub(super) fn grow(connect: &Connect, vm: VmId, target: &str, alias: &str, bytes: u64) -> Result<(), Error> {
    let domain = require(connect, vm)?;
    // Force a read: QEMU learns the new size only when it reconnects, which happens on a read, and a guest
    // may not read for hours.
    let read = format!("qemu-io -d {alias} \"read 0 512\"");
    domain.qemu_monitor_command(&read, sys::VIR_DOMAIN_QEMU_MONITOR_COMMAND_HMP)?;
    domain.block_resize(target, bytes, sys::VIR_DOMAIN_BLOCK_RESIZE_BYTES).map(drop)
}

/// Presses the power button.
pub(super) fn power_button(connect: &Connect, vm: VmId) -> Result<(), Error> {
    let Some(domain) = lookup(connect, vm)? else { return Ok(()) };
    match domain.shutdown_flags(sys::VIR_DOMAIN_SHUTDOWN_ACPI_POWER_BTN) {
        Err(error) if error.code() != ErrorNumber::OperationInvalid => Err(error),
        // The VM is not running any more.
        _ => Ok(()),
    }
}

/// Asks the guest agent, if there is one, to shut down. `virDomainShutdownFlags` would block for up to a
/// minute.
pub(super) fn ask_agent_to_shut_down(connect: &Connect, vm: VmId) -> Result<(), Error> {
    const TIMEOUT_S: i32 = 2;
    if let Some(domain) = lookup(connect, vm)? {
        // The agent sends no reply on success, so an error means nothing.
        let _ = domain.qemu_agent_command(r#"{"execute":"guest-shutdown"}"#, TIMEOUT_S, 0);
    }
    Ok(())
}

/// Kills the domain's process, if there is one.
pub(super) fn destroy(connect: &Connect, vm: VmId) -> Result<(), Error> {
    let Some(domain) = lookup(connect, vm)? else { return Ok(()) };
    match domain.destroy() {
        Err(error) if error.code() != ErrorNumber::OperationInvalid => Err(error),
        _ => Ok(()),
    }
}

/// Undefines the domain, if it exists.
pub(super) fn undefine(connect: &Connect, vm: VmId) -> Result<(), Error> {
    let Some(domain) = lookup(connect, vm)? else { return Ok(()) };
    let flags = sys::VIR_DOMAIN_UNDEFINE_MANAGED_SAVE
        | sys::VIR_DOMAIN_UNDEFINE_SNAPSHOTS_METADATA
        | sys::VIR_DOMAIN_UNDEFINE_CHECKPOINTS_METADATA
        | sys::VIR_DOMAIN_UNDEFINE_NVRAM;
    if_exists(domain.undefine_flags(flags)).map(drop)
}

/// Whether the domain's next start takes its UEFI variables from memory.
pub(super) fn has_variables_in_memory(connect: &Connect, vm: VmId) -> Result<bool, Error> {
    let xml = require(connect, vm)?.get_xml_desc(sys::VIR_DOMAIN_XML_INACTIVE)?;
    Ok(xml.contains(&format!("{}</nvram>", crate::firmware::IN_MEMORY)))
}

/// A running VM's resource usage, except for its network, which libvirt does not see.
pub(super) fn stats(connect: &Connect, vm: VmId) -> Result<VmStats, Error> {
    let domain = require(connect, vm)?;
    let info = domain.get_info()?;
    let disk = domain.get_block_stats("vda").or_else(|_| domain.get_block_stats("sda"))?;
    let memory = domain.memory_stats(0)?;
    let count = |value: i64| u64::try_from(value).unwrap_or(0);
    Ok(VmStats {
        cpu_time_ms: info.cpu_time / 1_000_000,
        memory_rss_kib: memory
            .iter()
            .find(|stat| stat.tag == sys::VIR_DOMAIN_MEMORY_STAT_RSS)
            .map_or(0, |stat| stat.val),
        disk_read_bytes: count(disk.rd_bytes),
        disk_write_bytes: count(disk.wr_bytes),
        net_rx_bytes: 0,
        net_tx_bytes: 0,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_of_libvirts_states_is_one_of_ours() {
        let off = |reason| state_of(sys::VIR_DOMAIN_SHUTOFF, reason as i32);
        assert_eq!(off(sys::VIR_DOMAIN_SHUTOFF_SHUTDOWN), State::Off(Off::InOrder));
        assert_eq!(off(sys::VIR_DOMAIN_SHUTOFF_FAILED), State::Off(Off::StartFailed));
        assert_eq!(off(sys::VIR_DOMAIN_SHUTOFF_DESTROYED), State::Off(Off::Forced));

        for reason in
            [sys::VIR_DOMAIN_SHUTOFF_UNKNOWN, sys::VIR_DOMAIN_SHUTOFF_CRASHED, sys::VIR_DOMAIN_SHUTOFF_DAEMON]
        {
            assert_eq!(off(reason), State::Off(Off::Otherwise));
        }

        let paused = |reason| state_of(sys::VIR_DOMAIN_PAUSED, reason as i32);
        assert_eq!(paused(sys::VIR_DOMAIN_PAUSED_IOERROR), State::Paused);
        assert_eq!(paused(sys::VIR_DOMAIN_PAUSED_CRASHED), State::Dead);
        assert_eq!(paused(sys::VIR_DOMAIN_PAUSED_STARTING_UP), State::Running);
        assert!(is_held(sys::VIR_DOMAIN_PAUSED, sys::VIR_DOMAIN_PAUSED_USER as i32));
        assert!(!is_held(sys::VIR_DOMAIN_PAUSED, sys::VIR_DOMAIN_PAUSED_IOERROR as i32));
        assert_eq!(state_of(sys::VIR_DOMAIN_SHUTDOWN, 0), State::Running);
        assert_eq!(state_of(sys::VIR_DOMAIN_CRASHED, 0), State::Dead);
        assert!(State::Dead.is_active() && !State::Dead.has_a_guest());
    }
}
