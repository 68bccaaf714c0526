//! What every driver needs from the server that it runs on.
//!
//! | module | job |
//! |---|---|
//! | [`file`] | atomic, durable file writes |
//! | [`shredder`] | overwrites unencrypted files after their last use |
//! | [`fscrypt`] | encrypted directories, and temporary disks |
//! | [`space`] | how much of the system disk each project may take |
//! | [`keys`] | unwrapped project keys, and the keys of volumes and databases |
//! | [`priority`] | CPU, I/O and memory priorities |
//! | [`process`] | processes that outlive `scpd` |
//! | [`supervisor`] | starts, adopts, awaits and replaces such a process |
//! | [`program`] | runs a program to its end, with a deadline or a progress check |
//! | [`replaced`] | finds processes that use files from before a package update |
//! | [`tripwire`] | detects other programs' writes to a process's file |
//! | [`watchdog`] | tells a hung process from a busy one |
//! | [`patience`] | time-outs that are longer on an overloaded server |
//! | [`background`] | the server's budget for resyncs, copies, scrubs and backups |
//! | [`namespace`] | work inside a network namespace |
//! | [`outbound`] | connections that leave the city, through its proxy |
//! | [`trust`] | verifies a server outside the city against given certificates |
//! | [`gateway`] | TLS connections between the data paths of two nodes |

pub mod background;
pub mod context;
pub mod datagram;
pub mod file;
pub mod fscrypt;
pub mod gateway;
pub mod keepalive;
pub mod keys;
pub mod namespace;
pub mod os;
pub mod outbound;
pub mod patience;
pub mod priority;
pub mod process;
pub mod program;
pub mod replaced;
pub mod shredder;
pub mod space;
pub mod supervisor;
pub mod texts;
pub mod tripwire;
pub mod trust;
pub mod watchdog;

use std::sync::{Mutex, MutexGuard, PoisonError};

pub use scp_mesh::crypto_provider;

/// Makes [`crypto_provider`] the default of this process, for the libraries that configure TLS themselves.
pub fn install_crypto_provider() {
    // Fails only if it is installed already.
    let _ = crypto_provider().install_default();
}

/// Locks a mutex even if it is poisoned, so that one task's panic does not stop a whole driver.
pub fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
