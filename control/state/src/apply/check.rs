//! Checks that several commands share.

use scp_model::{
    Name, NodeId, ProjectId, Rejection, Resources, Subject, Text, VmId, control_character, message,
    node::Node,
    rejection::QuotaResource,
    tenancy::Project,
    texts,
    unit::explain::Obstacle,
    vm::{
        Vm,
        flavor::{RESOURCES_MAX, RESOURCES_MIN},
    },
};

use super::Verdict;
use crate::{NameScope, State};

pub(super) fn invalid(field: &str, why: impl Into<String>) -> Rejection {
    Rejection::Invalid { field: field.into(), why: why.into() }
}

pub(super) fn stale(why: impl Into<String>) -> Rejection {
    Rejection::StalePlan { why: why.into() }
}

/// Checks that a field is not empty and at most `limit` bytes long.
pub(super) fn bytes_within(field: &str, length: usize, limit: usize) -> Verdict {
    if length == 0 {
        return Err(invalid(field, texts::needed_term()));
    }
    if length > limit {
        return Err(invalid(field, format!("has {length} bytes, at most {limit} fit")));
    }
    Ok(())
}

/// Like [`bytes_within`], but the rejection has a coded message. For commands of format level 4 and later.
pub(super) fn coded_bytes_within(field: &str, length: usize, limit: usize) -> Verdict {
    if length == 0 {
        return Err(message::required().invalid(field));
    }
    if length > limit {
        return Err(message::too_long(length, limit).invalid(field));
    }
    Ok(())
}

/// Checks that `text` is one printable line of at most `limit` bytes.
pub(super) fn line_within(field: &str, text: &str, limit: usize) -> Verdict {
    bytes_within(field, text.len(), limit)?;
    match control_character(text) {
        Some(c) => Err(invalid(field, format!("{c:?} may not stand in it"))),
        None => Ok(()),
    }
}

/// Checks that `have` does not exceed `limit`.
pub(super) fn at_most(what: &str, have: usize, limit: usize) -> Verdict {
    if have <= limit {
        return Ok(());
    }
    Err(Rejection::LimitReached { what: what.into(), limit: limit as u64 })
}

/// Checks that a table has room for one more entry.
pub(super) fn room_for(what: &str, have: usize, limit: usize) -> Verdict {
    at_most(what, have + 1, limit)
}

/// Checks that a size is valid for a VM.
pub(super) fn resources_within_bounds(resources: Resources) -> Verdict {
    let parts = [
        ("vcpus", resources.vcpus, RESOURCES_MIN.vcpus, RESOURCES_MAX.vcpus),
        ("memory_mib", resources.memory_mib, RESOURCES_MIN.memory_mib, RESOURCES_MAX.memory_mib),
        ("disk_mib", resources.disk_mib, RESOURCES_MIN.disk_mib, RESOURCES_MAX.disk_mib),
    ];

    for (field, has, min, max) in parts {
        if !(min..=max).contains(&has) {
            return Err(invalid(field, format!("{has} is not within {min} to {max}")));
        }
    }
    Ok(())
}

/// One row of a project's quota.
pub(super) struct QuotaRow {
    pub resource: QuotaResource,
    pub limit: u64,
    pub used: u64,
    pub asked: u64,
}

impl QuotaRow {
    /// Checks a request against the limit. Usage may already exceed it, because a quota can be lowered.
    pub(super) fn check(self) -> Verdict {
        let Self { resource, limit, used, asked } = self;
        let fits = used.saturating_add(asked) <= limit;
        if fits { Ok(()) } else { Err(Rejection::QuotaExceeded { resource, limit, used, asked }) }
    }
}

/// Builds the rejection for placing `what` on a node: either its data may not be there, or the scheduler's
/// plan is stale.
pub(super) fn unfit(what: impl Into<String>, node: &Node, obstacle: Obstacle) -> Rejection {
    let node = node.profile.name.clone();
    match obstacle {
        Obstacle::Residency { country, forbidden } => {
            Rejection::DataForbidden { what: what.into(), node, country, forbidden }
        }
        Obstacle::NoRoot { root } => message::node_lacks_runtime(node, root).stale(),
        obstacle => stale(texts::node(&node, &obstacle)),
    }
}

impl State {
    pub(super) fn name_is_free(&self, scope: NameScope, name: &Name, kind: &str) -> Verdict {
        if self.derived.names.contains_key(&(scope, name.clone())) {
            return Err(Rejection::NameTaken { kind: kind.into(), name: name.to_string() });
        }
        Ok(())
    }

    /// Reserves a name, or fails if it is taken. Call it after a command's other checks and before its other
    /// changes. Checking and inserting together takes one table lookup instead of two.
    pub(super) fn take_name(
        &mut self,
        scope: NameScope,
        name: &Name,
        subject: Subject,
        kind: &str,
    ) -> Verdict {
        let key = (scope, name.clone());
        let former_owner = self.derived.names.insert(key.clone(), subject);
        let Some(former_owner) = former_owner else { return Ok(()) };

        // The name was taken, so give it back.
        self.derived.names.insert(key, former_owner);
        Err(Rejection::NameTaken { kind: kind.into(), name: name.to_string() })
    }

    pub(super) fn known_node(&self, id: NodeId) -> Result<&Node, Rejection> {
        self.nodes.get(&id).ok_or(Rejection::NotFound { subject: Subject::Node(id) })
    }

    pub(super) fn known_project(&self, id: ProjectId) -> Result<&Project, Rejection> {
        self.tenancy.projects.get(&id).ok_or(Rejection::NotFound { subject: Subject::Project(id) })
    }

    pub(super) fn known_vm(&self, id: VmId) -> Result<&Vm, Rejection> {
        self.compute.vms.get(&id).ok_or(Rejection::NotFound { subject: Subject::Vm(id) })
    }
}

/// Formats a count with its noun: `1 VM`, `2 VMs`.
pub(super) fn counted(count: u64, what: &str) -> String {
    match count {
        1 => format!("1 {what}"),
        _ => format!("{count} {what}s"),
    }
}

pub(super) fn counted_vms(count: u64) -> Text {
    if count == 1 { texts::one_vm() } else { texts::count_vms(&count) }
}

/// Truncates `text` to `limit` bytes at a character boundary, adding an ellipsis if anything was cut.
pub(super) fn clipped(text: &str, limit: usize) -> String {
    const ELLIPSIS: &str = "…";

    if text.len() <= limit {
        return text.into();
    }

    let end = text.floor_char_boundary(limit - ELLIPSIS.len());
    format!("{}{ELLIPSIS}", &text[..end])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_clipped_text_is_within_its_bound_and_still_text() {
        for text in ["", "short", "exactly ten", "ágora ágora ágora", "日本語の長いメッセージ", "a日日日日"]
        {
            for limit in 3..24 {
                let cut = clipped(text, limit);
                assert!(cut.len() <= limit, "{text:?} at {limit}: {cut:?}");
                assert!(
                    cut == text || (text.len() > limit && cut.ends_with('…')),
                    "{text:?} at {limit}: {cut:?}"
                );
            }
        }
    }

    #[test]
    fn a_quota_below_what_is_in_use_gives_nothing_more() {
        let row = |limit, used, asked| QuotaRow { resource: QuotaResource::Vms, limit, used, asked }.check();
        assert_eq!(row(3, 2, 1), Ok(()));
        assert!(row(3, 3, 1).is_err());
        assert!(row(1, 3, 1).is_err());
        assert!(row(u64::MAX - 1, u64::MAX, 1).is_err(), "sums do not wrap");
    }
}
