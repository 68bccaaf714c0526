//! An instance's record: our element in its libvirt metadata.
//!
//! The record is written with the definition and read back for every observation, so a node reports the
//! actual state even after it has lost all its other data.

use quick_xml::{Reader, events::Event};
use scp_model::{Digest, Epoch, Fact, Timestamp, VmId, fact::RunState};

/// The XML namespace of the platform's metadata element.
pub const NAMESPACE: &str = "urn:scp:vm:1";
/// The XML namespace prefix.
pub const PREFIX: &str = "scp";
/// Name of the XML attribute that stores [`Record::is_migrated`].
pub const MIGRATED: &str = "migrated";
/// Maximum size of a record, which is one element of about 300 bytes.
const RECORD_BYTES_MAX: usize = 4 << 10;

/// The power state that was last requested for the instance. It distinguishes a requested stop from a crash
/// or a shutdown by the guest.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Power {
    Running,
    /// The driver is stopping the guest, or has stopped it.
    Stopped,
    /// The driver is stopping the guest in order to start it again.
    Rebooting,
}

/// The record of one instance.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Record {
    pub vm: VmId,
    pub epoch: Epoch,
    pub generation: u64,
    pub reboots: u64,
    pub power: Power,
    /// When the instance was last ordered to start.
    pub started_at: Option<Timestamp>,
    /// Digest of the settings from which the domain was defined, excluding the generation and the reboot
    /// count.
    pub definition: Digest,
    /// The fingerprint of the guest's CPU model.
    pub cpu: Option<u64>,
    /// Whether the guest was live-migrated here from another node.
    pub is_migrated: bool,
}

/// The element is missing, foreign or damaged.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("the record cannot be read: {0}")]
pub struct RecordError(pub String);

impl Record {
    /// The attributes of the element, in order.
    pub fn attributes(&self) -> Vec<(&'static str, String)> {
        let power = match self.power {
            Power::Running => "running",
            Power::Stopped => "stopped",
            Power::Rebooting => "rebooting",
        };

        let mut attributes = vec![
            ("id", self.vm.to_string()),
            ("epoch", self.epoch.0.to_string()),
            ("generation", self.generation.to_string()),
            ("reboots", self.reboots.to_string()),
            ("power", power.into()),
            ("definition", self.definition.to_string()),
        ];

        if let Some(at) = self.started_at {
            attributes.push(("started_at", at.0.to_string()));
        }
        if let Some(cpu) = self.cpu {
            attributes.push(("cpu", cpu.to_string()));
        }
        if self.is_migrated {
            attributes.push((MIGRATED, "yes".into()));
        }
        attributes
    }

    /// The element as `virDomainSetMetadata` takes it; libvirt adds the namespace.
    pub fn element(&self) -> String {
        let attributes: String =
            self.attributes().iter().map(|(name, value)| format!(" {name}=\"{value}\"")).collect();
        format!("<vm{attributes}/>")
    }

    /// Reads the element, with or without its prefix.
    pub fn parse(xml: &str) -> Result<Self, RecordError> {
        let error = |what: &str| RecordError(what.into());
        if xml.len() > RECORD_BYTES_MAX {
            return Err(error("it is too long"));
        }

        let mut reader = Reader::from_str(xml);
        loop {
            let event = reader.read_event().map_err(|cause| RecordError(crate::xml_fault(&cause)))?;
            match event {
                Event::Start(element) | Event::Empty(element) => {
                    if element.local_name().as_ref() != "vm" {
                        return Err(error("it is not the element `vm`"));
                    }
                    let value = |name: &str| -> Result<Option<String>, RecordError> {
                        let found = element.try_get_attribute(name);
                        let found = found.map_err(|cause| RecordError(cause.to_string()))?;
                        Ok(found.map(|found| found.value.into_owned()))
                    };
                    return Self::from_attributes(value);
                }
                Event::Eof => return Err(error("it is empty")),
                _ => {}
            }
        }
    }

    fn from_attributes(
        value: impl Fn(&str) -> Result<Option<String>, RecordError>,
    ) -> Result<Self, RecordError> {
        let text = |name: &str| value(name)?.ok_or_else(|| RecordError(format!("{name} is missing")));
        let malformed = |name: &str| RecordError(format!("{name} is malformed"));
        let number = |name: &str| text(name)?.parse::<u64>().map_err(|_| malformed(name));
        let started_at = match value("started_at")? {
            Some(at) => Some(Timestamp(at.parse().map_err(|_| malformed("started_at"))?)),
            None => None,
        };

        Ok(Self {
            vm: text("id")?.parse().map_err(|_| malformed("id"))?,
            epoch: Epoch(number("epoch")?),
            generation: number("generation")?,
            reboots: number("reboots")?,
            power: match text("power")?.as_str() {
                "running" => Power::Running,
                "stopped" => Power::Stopped,
                "rebooting" => Power::Rebooting,
                _ => return Err(malformed("power")),
            },
            started_at,
            definition: text("definition")?.parse().map_err(|_| malformed("definition"))?,
            cpu: value("cpu")?.and_then(|cpu| cpu.parse().ok()),
            is_migrated: value(MIGRATED)?.is_some(),
        })
    }
}

/// How a stopped instance came to be off, according to its engine.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Off {
    /// The guest powered itself off, or obeyed the power button.
    InOrder,
    /// The start itself failed.
    StartFailed,
    /// The guest was migrated to another node.
    Migrated,
    /// The instance was powered off, by us or by someone else.
    Forced,
    /// The process died, the kernel panicked, or the engine does not know (the server was restarted).
    Otherwise,
}

/// The run state of an instance that is off, given its last ordered power state.
pub fn off_state(power: Power, off: Off) -> RunState {
    match (power, off) {
        (Power::Stopped | Power::Rebooting, _) | (Power::Running, Off::StartFailed | Off::Migrated) => {
            RunState::Stopped
        }
        (Power::Running, Off::InOrder) => RunState::Shutdown,
        (Power::Running, Off::Forced | Off::Otherwise) => RunState::Crashed,
    }
}

/// Builds the result of a reboot: the guest's current state, and whether it had to be forced off in between.
pub(crate) fn rebooted(off: &[Fact], mut now: Vec<Fact>) -> Vec<Fact> {
    if let ([Fact::Vm(off), ..], [Fact::Vm(now), ..]) = (off, &mut now[..]) {
        now.was_forced = off.was_forced;
    }
    now
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn record() -> Record {
        Record {
            vm: VmId::from_u128(7),
            epoch: Epoch(12),
            generation: 3,
            reboots: 1,
            power: Power::Running,
            started_at: Some(Timestamp(1_000)),
            definition: Digest([9; 32]),
            cpu: Some(7),
            is_migrated: true,
        }
    }

    #[test]
    fn what_was_written_is_read() {
        for power in [Power::Running, Power::Stopped, Power::Rebooting] {
            for started_at in [None, Some(Timestamp(5))] {
                let record = Record { power, started_at, ..record() };
                assert_eq!(Record::parse(&record.element()), Ok(record));
            }
        }
    }

    #[test]
    fn a_stop_that_we_ordered_is_never_a_crash() {
        for off in [Off::InOrder, Off::StartFailed, Off::Otherwise] {
            assert_eq!(off_state(Power::Stopped, off), RunState::Stopped);
            assert_eq!(off_state(Power::Rebooting, off), RunState::Stopped);
        }
        assert_eq!(off_state(Power::Running, Off::InOrder), RunState::Shutdown);
        assert_eq!(off_state(Power::Running, Off::Otherwise), RunState::Crashed);
    }

    proptest! {
        #[test]
        fn arbitrary_text_never_panics(text: String) {
            let _ = Record::parse(&text);
        }

        #[test]
        fn a_cut_anywhere_is_an_error(at in 0usize..200) {
            let element = record().element();
            let at = at.min(element.len() - 3);
            prop_assert!(Record::parse(&element[..at]).is_err());
        }
    }
}
