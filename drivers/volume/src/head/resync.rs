//! Paces a head's resyncs within the server's [budget](scp_host::background).

use std::time::Duration;

use scp_host::background::{self, Slot};
use tokio::time::Instant;

use crate::core::Core;

/// Size of one resync copy. Two are in flight to a replica, so at 100 Mbit/s a guest's write queues behind
/// them for 42 ms.
const PIECE_BYTES: u64 = 256 << 10;
/// How often a resync that waits tries to continue.
pub(super) const POLL_INTERVAL: Duration = Duration::from_millis(20);
/// Time after which a head offers its resync slot to other heads, so that a short resync does not wait for a
/// long one.
const TURN: Duration = Duration::from_secs(1);

pub(super) struct Pacer {
    /// The resync slot, with the time at which it was taken.
    slot: Option<(Slot, Instant)>,
    paused_until: Instant,
}

impl Pacer {
    pub(super) fn new() -> Self {
        Self { slot: None, paused_until: Instant::now() }
    }

    /// Starts as many resync copies as the server's background budget and the limit on copies in flight
    /// allow.
    pub(super) fn advance(&mut self, core: &mut Core) {
        if !core.has_work() {
            self.slot = None;
            return;
        }

        let now = Instant::now();
        if self.slot.take_if(|(_, since)| now >= *since + TURN).is_some() {
            self.paused_until = self.paused_until.max(now + 2 * POLL_INTERVAL);
        }

        if self.slot.is_none() && now >= self.paused_until {
            self.slot =
                (core.missing_bytes() > 0).then(background::try_slot).flatten().map(|slot| (slot, now));
            if self.slot.is_none() {
                // Run the core with a budget of zero bytes. It still compares replicas and repairs single
                // blocks, which needs no resync slot.
                core.copy(0);
                self.paused_until = now + POLL_INTERVAL;
            }
        }

        while now >= self.paused_until
            && let bytes @ 1.. = core.copy(PIECE_BYTES)
        {
            self.paused_until = now + background::charge(bytes);
        }
    }
}
