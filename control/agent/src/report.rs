//! Normalises reports to the form in which the state stores them. Otherwise a report would never
//! compare equal to the state.

use scp_model::{
    Epoch, Text, Unit,
    node::{Orphan, disk::DiskSeen},
};
use scp_state::limits;

/// Truncates a message to the length that the state stores.
pub(crate) fn message(text: impl Into<String>) -> String {
    cut(text.into(), limits::MESSAGE_BYTES_MAX)
}

/// `WHAT: CAUSE`, or only `what` if no cause is known.
pub(crate) fn with_cause(what: Text, cause: Option<&Text>) -> Text {
    match cause {
        Some(cause) => what.colon(cause),
        None => what,
    }
}

/// Truncates the texts in a report about an orphan (a unit unknown to the state) to the lengths that the state stores.
pub(crate) fn clip(orphan: Orphan) -> Orphan {
    Orphan { name: cut(orphan.name, limits::ORPHAN_NAME_BYTES_MAX), detail: message(orphan.detail) }
}

/// Converts an observed disk to the form that the state stores.
pub(crate) fn disk(seen: DiskSeen) -> DiskSeen {
    let name = cut(seen.name, limits::DISK_NAME_BYTES_MAX);
    DiskSeen { name, fault: seen.fault.map(message), ..seen }
}

/// Builds the orphan report for an instance that the state does not know.
pub(crate) fn orphan(unit: Unit, epoch: Epoch) -> Orphan {
    let (name, what) = match unit {
        Unit::Vm(vm) => (vm.to_string(), "an instance"),
        Unit::Replica(volume) => (volume.to_string(), "a copy"),
        Unit::Head(volume) => (volume.to_string(), "a head"),
        Unit::Member(database) => (database.to_string(), "a member"),
        Unit::Instance(key) => (key.app.to_string(), "an instance"),
    };

    let of = match unit {
        Unit::Vm(_) => "VM",
        Unit::Replica(_) | Unit::Head(_) => "volume",
        Unit::Member(_) => "database",
        Unit::Instance(_) => "deleted application",
    };
    Orphan { name, detail: format!("{what} with epoch {} of a {of} that the city does not know", epoch.0) }
}

fn cut(mut text: String, bytes_max: usize) -> String {
    text.truncate(text.floor_char_boundary(bytes_max));
    text
}
