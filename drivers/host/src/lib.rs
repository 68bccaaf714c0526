//! What every driver needs from the server that it runs on.
//!
//! | module | job |
//! |---|---|
//! | [`file`] | atomic, durable file writes |
//! | [`keys`] | unwrapped project keys, and the keys of volumes and databases |
//! | [`process`] | processes that outlive `scpd` |
//! | [`tripwire`] | detects other programs' writes to a process's file |
//! | [`watchdog`] | tells a hung process from a busy one |
//! | [`namespace`] | work inside a network namespace |
//! | [`gateway`] | TLS connections between the data paths of two nodes |

pub mod file;
pub mod gateway;
pub mod keepalive;
pub mod keys;
pub mod namespace;
pub mod process;
pub mod tripwire;
pub mod watchdog;
