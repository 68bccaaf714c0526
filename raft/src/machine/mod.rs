//! The interface to the replicated state machine.
//!
//! # Guarantees given to the machine
//! - `apply` is called once per index, in order, with the same bytes on every node; after a restart it
//!   is replayed from the last snapshot.
//! - Calls are serialised: the machine needs no lock of its own.
//!
//! # Requirements on the machine
//! - Pure: the same snapshot and the same commands give the same responses and the same next snapshot.
//! - `apply` does not fail on an impossible request: it returns a response that says so. It fails on a command
//!   that only a newer release knows. Skipping that command would make the states diverge, so Raft stops on this node.
//! - `snapshot` is cheap (a pointer copy); the work is in [`MachineSnapshot::write`], which runs off
//!   the apply path and may be slow.

pub mod suite;

use std::io;

use crate::error::TooNew;

/// The state machine to which the log is applied.
pub trait Machine: Send + 'static {
    /// Applies the command at `index` and returns its response. Indexes rise but are not consecutive, because
    /// the log also holds Raft's own entries. On an error the state is unchanged.
    fn apply(&mut self, index: u64, command: &[u8]) -> Result<Vec<u8>, TooNew>;

    /// Hook in which the machine publishes its new state to readers. Called once after each batch of commands, before
    /// any of them is answered; after a restore; and once after the log is replayed at startup.
    fn settle(&mut self) {}

    /// The state as it is now; later commands do not change it.
    fn snapshot(&self) -> Box<dyn MachineSnapshot>;

    /// Checks that this program can read a snapshot. Called before the snapshot replaces the local one.
    fn can_restore(&self, _snapshot: &mut dyn io::Read) -> Result<(), TooNew> {
        Ok(())
    }

    /// Replaces the state with one that [`MachineSnapshot::write`] wrote. On an error the state is unchanged.
    fn restore(&mut self, snapshot: &mut dyn io::Read) -> io::Result<()>;
}

/// A frozen state that can be written out on another thread.
pub trait MachineSnapshot: Send + 'static {
    /// Writes the whole state. Deterministic: the same state gives the same bytes.
    fn write(&self, out: &mut dyn io::Write) -> io::Result<()>;
}
