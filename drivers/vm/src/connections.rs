//! The interface that connects guests' NICs to networks. A hypervisor only opens taps; it does not decide where they lead.
//!
//! ```text
//!   prepare ─▶ hypervisor can open the taps ─▶ guest started, paused ─▶ connect ─▶ taps behind routers ─▶ guest runs
//! ```

use async_trait::async_trait;
use scp_model::{ResourceId, VmId};
use tokio::net::TcpStream;

use crate::DriverError;

/// A tap of a VM.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Tap {
    pub port: ResourceId,
    /// Name of the interface.
    pub name: String,
    /// The largest packet that fits into a tunnel between servers, in bytes.
    pub mtu: u32,
}

#[async_trait]
pub trait Connections: Send + Sync + 'static {
    /// Returns the taps of all ports of a VM, in whichever namespace they are.
    async fn taps(&self, vm: VmId) -> Result<Vec<Tap>, DriverError>;

    /// Creates one tap where the hypervisor opens it, for a running guest that gets an additional NIC.
    async fn prepare_one(&self, vm: VmId, port: ResourceId) -> Result<(), DriverError>;

    /// Places the taps of all ports of a VM where the hypervisor can open them, and returns them. Call it
    /// before each start.
    async fn prepare(&self, vm: VmId) -> Result<Vec<Tap>, DriverError>;

    /// Connects the VM's taps, after the hypervisor has opened them and before the guest runs. Idempotent.
    async fn connect(&self, vm: VmId) -> Result<(), DriverError>;

    /// Returns the guest's connection tracking (conntrack) entries, for [`Self::track`] on the destination of a migration.
    async fn tracked(&self, _vm: VmId) -> String {
        String::new()
    }

    /// Restores tracked connections, as soon as the guest's ports are on this node. A failure affects only
    /// idle connections.
    async fn track(&self, _vm: VmId, _connections: &str) {}

    /// Resets those of the tracked connections that ended on the source, such as a database's. The guest must be connected.
    async fn reset_lost(&self, _vm: VmId, _connections: &str) {}

    /// Bytes that the guest received and sent.
    async fn traffic(&self, vm: VmId) -> (u64, u64);

    /// Opens a TCP connection to a port of a local guest, bypassing its security groups.
    async fn open(&self, vm: VmId, port: u16) -> Result<TcpStream, DriverError>;
}

/// Used on servers without networks, where guests have QEMU's user-mode network.
pub struct Unconnected;

#[async_trait]
impl Connections for Unconnected {
    async fn taps(&self, _vm: VmId) -> Result<Vec<Tap>, DriverError> {
        Ok(Vec::new())
    }

    async fn prepare_one(&self, vm: VmId, _port: ResourceId) -> Result<(), DriverError> {
        Err(DriverError::terminal(format!("connecting VM {vm}"), "this server has no networks"))
    }

    async fn prepare(&self, _vm: VmId) -> Result<Vec<Tap>, DriverError> {
        Ok(Vec::new())
    }

    async fn connect(&self, _vm: VmId) -> Result<(), DriverError> {
        Ok(())
    }

    async fn traffic(&self, _vm: VmId) -> (u64, u64) {
        (0, 0)
    }

    async fn open(&self, vm: VmId, port: u16) -> Result<TcpStream, DriverError> {
        Err(DriverError::terminal(format!("reaching port {port} of VM {vm}"), "this server has no networks"))
    }
}
