//! How full a member's disk is.

use std::{io, path::Path};

use scp_model::{op::EnsureMember, verdict::DatabaseRefusal};

const WARN_PERCENT: u64 = 80;
/// Usage at which a disk counts as full. The remaining space is enough to flush memory, and to grow the disk.
const FULL_PERCENT: u64 = 95;

pub(crate) struct DiskUsage {
    percent: u64,
}

impl DiskUsage {
    pub(crate) fn of(mounted: &Path) -> io::Result<Self> {
        let seen = rustix::fs::statvfs(mounted)?;
        Ok(Self { percent: 100 - seen.f_bavail * 100 / seen.f_blocks.max(1) })
    }

    pub(crate) fn is_full(&self) -> bool {
        self.percent >= FULL_PERCENT
    }

    pub(crate) fn refusal(&self, order: &EnsureMember) -> Option<DatabaseRefusal> {
        self.is_full().then_some(DatabaseRefusal::DiskFull {
            percent: self.percent,
            disk_mib: order.resources.disk_mib,
        })
    }

    pub(crate) fn warning(&self, order: &EnsureMember) -> Option<String> {
        let percent = self.percent;
        let what = match percent {
            FULL_PERCENT.. => "takes no writes before it is larger",
            WARN_PERCENT.. => "fills up",
            _ => return None,
        };

        let name = order.name();
        let larger = order.resources.disk_mib * 2;
        Some(format!(
            "its disk is {percent} % full and {what}: scpctl db resize {name} --storage {larger}MiB"
        ))
    }
}
