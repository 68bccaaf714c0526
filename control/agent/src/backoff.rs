//! Retry backoff: the agent's only retry policy.

use scp_model::{NodeId, Unit, backoff::Backoff, op::OpSubject};

/// First retry delay, in milliseconds. Most transient failures (a lock, a busy engine) are over by then.
pub const PAUSE_MS_MIN: u64 = 1_000;

/// Maximum retry delay, in milliseconds. Long enough that a thousand broken VMs cost almost nothing, and
/// short enough that an administrator sees a fix take effect.
pub const PAUSE_MS_MAX: u64 = 300_000;

/// Maximum retry delay for the units that a full or hung disk stops: replicas, heads, database members and
/// paused guests. It is short, because services are waiting for these units.
pub(crate) const STORAGE_PAUSE_MS_MAX: u64 = 10_000;

/// Returns the retry delay after `failures` consecutive failures, or 0 if there were none. It doubles from
/// [`PAUSE_MS_MIN`] to [`PAUSE_MS_MAX`]. A jitter of up to a quarter, derived from node, subject and count,
/// is subtracted so that ops that failed together are not retried together.
pub(crate) fn pause_ms(node: NodeId, subject: OpSubject, failures: u32) -> u64 {
    let Some(doublings) = failures.checked_sub(1) else { return 0 };
    let whole = Backoff::from_millis(PAUSE_MS_MIN, PAUSE_MS_MAX).pause_ms(doublings);

    let id = match subject {
        OpSubject::Image(image) => image.0.as_u128(),
        OpSubject::Disk(disk) => disk.0.as_u128(),
        OpSubject::Unit(Unit::Instance(key)) => key.epoch.0.into(),
        OpSubject::Unit(Unit::Vm(vm)) => vm.0.as_u128(),
        OpSubject::Unit(Unit::Replica(volume) | Unit::Head(volume) | Unit::Member(volume)) => {
            volume.0.as_u128()
        }
    };
    whole - mix(id, u128::from(node.0) ^ (u128::from(failures) << 64)) % (whole / 4)
}

/// Hashes both numbers with FNV-1a. Unlike the standard hasher, it gives the same result on every node and in
/// every release.
pub(crate) fn mix(a: u128, b: u128) -> u64 {
    let bytes = a.to_le_bytes().into_iter().chain(b.to_le_bytes());
    bytes.fold(0xcbf2_9ce4_8422_2325, |hash, byte| {
        (hash ^ u64::from(byte)).wrapping_mul(0x0000_0100_0000_01b3)
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use scp_model::VmId;

    #[test]
    fn pauses_double_up_to_the_longest_and_never_exceed_it() {
        let pause = |failures| pause_ms(NodeId(7), OpSubject::Unit(Unit::Vm(VmId::from_u128(1))), failures);
        assert_eq!(pause(0), 0);

        for failures in 1..=9 {
            let whole = 1_000 << (failures - 1);
            assert!((whole * 3 / 4..=whole).contains(&pause(failures)), "{failures}: {}", pause(failures));
        }

        for failures in [10, 40, u32::MAX] {
            assert!((PAUSE_MS_MAX * 3 / 4..=PAUSE_MS_MAX).contains(&pause(failures)));
        }
    }

    #[test]
    fn what_failed_together_is_not_tried_again_together() {
        let pauses = (0..50).map(|vm| pause_ms(NodeId(7), OpSubject::Unit(Unit::Vm(VmId::from_u128(vm))), 5));
        let distinct: std::collections::BTreeSet<u64> = pauses.collect();
        assert!(distinct.len() > 40, "{} of 50 pauses differ", distinct.len());
    }
}
