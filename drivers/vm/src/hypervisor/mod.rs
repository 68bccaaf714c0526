//! The hypervisor interface, and how a node opens the hypervisor that works on its server.

#[cfg(feature = "libvirt")]
mod late;

#[cfg(feature = "libvirt")]
use std::io;
use std::{path::PathBuf, sync::Arc};

use async_trait::async_trait;
use bytes::Bytes;
use scp_model::{Fact, Op, VmId, node::Compute};
use tokio::{
    net::UnixStream,
    sync::{mpsc, watch},
};

#[cfg(feature = "libvirt")]
use self::late::{Held, Late, Open};
use crate::{
    Clock, Connections, Driver, DriverError,
    console::{ConsoleError, ConsoleStream},
    freeze::FrozenGuest,
};

/// A VM driver that also provides consoles, logs and usage statistics.
#[async_trait]
pub trait Hypervisor: Driver {
    /// Opens the serial console of a running VM. Several viewers share it: all see the guest's output, and
    /// the input of each reaches the guest. A viewer that does not keep up loses bytes; the guest never does.
    async fn console(&self, vm: VmId) -> Result<ConsoleStream, ConsoleError>;

    /// Connects to the VNC server of a running VM. Each viewer has its own connection.
    async fn screen(&self, vm: VmId) -> Result<UnixStream, ConsoleError> {
        Err(ConsoleError::NotHere { vm })
    }

    /// The last `bytes_max` bytes of the guest's console output, available after a crash too.
    async fn console_log(&self, vm: VmId, bytes_max: u64) -> Result<Bytes, ConsoleError>;

    /// The resources that a running VM has used so far.
    async fn stats(&self, vm: VmId) -> Result<VmStats, DriverError>;

    /// Freezes the guest's file systems. Returns `None` if no guest agent did so.
    async fn freeze(&self, _vm: VmId) -> Option<FrozenGuest> {
        None
    }

    /// Whether it is still unknown if VMs will run under KVM. Ops wait until that is known.
    fn is_probing_kvm(&self) -> bool {
        false
    }
}

/// A VM's usage since it was started, from its hypervisor.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct VmStats {
    pub cpu_time_ms: u64,
    pub memory_rss_kib: u64,
    pub disk_read_bytes: u64,
    pub disk_write_bytes: u64,
    pub net_rx_bytes: u64,
    pub net_tx_bytes: u64,
}

/// What a hypervisor driver needs to know of its server.
#[derive(Clone)]
pub struct HypervisorConfig {
    /// libvirt's address, [`LIBVIRT_URI`] unless configured otherwise.
    pub uri: String,
    /// Holds `vms/<uuid>/` with overlay, seed and console log. QEMU's own user must be able to pass
    /// through it and everything above (mode 0711 or wider).
    pub dir: PathBuf,
    /// Directory of console sockets. It must be short, because a socket's path has at most 107 bytes.
    pub run_dir: PathBuf,
    /// Where [`Images`](crate::Images) keeps base files: [`Images::bases`](crate::Images::bases).
    pub bases: PathBuf,
    /// Where the heads of volumes listen for guests: `VOLUME/guest.sock`.
    pub volumes: PathBuf,
    /// Accelerator set by configuration, which overrides the probe.
    pub accelerator: Option<crate::probe::Accelerator>,
    pub clock: Clock,
    pub connections: Arc<dyn Connections>,
    /// Keys for the state of TPMs.
    pub keys: scp_host::keys::Keyring,
}

/// URI of this server's libvirt.
pub const LIBVIRT_URI: &str = "qemu:///system";

/// How long a server's start waits for the probe. A working KVM takes about a tenth of that, and one that hangs almost a minute.
#[cfg(feature = "libvirt")]
const PROBE_WAIT: std::time::Duration = std::time::Duration::from_secs(1);

/// The result of an attempt: a driver, and what the server can do with it.
#[cfg(feature = "libvirt")]
type Opened = (Arc<dyn Hypervisor>, Compute);

/// Opens this server's hypervisor and reports its capability, now and whenever that changes. Never fails: a
/// server without a hypervisor still joins, runs no VMs, reports why, and checks for one from time to time.
///
/// A slow probe continues in the background.
///
/// A server that has files of VMs is different: until its libvirt responds, what runs there is unknown, not nothing.
/// It waits for the probe. If libvirt does not respond, its driver fails as retryable and connects as soon as it can.
#[cfg(feature = "libvirt")]
pub async fn open(config: HypervisorConfig) -> (Arc<dyn Hypervisor>, watch::Receiver<Compute>) {
    let vms = std::fs::read_dir(config.dir.join("vms"));
    let held = if vms.is_ok_and(|mut vms| vms.next().is_some()) { Held::Vms } else { Held::NoVms };
    let open_again = opener(config.clone(), held);

    let mut probe = Box::pin({
        let config = config.clone();
        async move { crate::probe::compute(&config).await }
    });
    let probed = match (tokio::time::timeout(PROBE_WAIT, &mut probe).await, held) {
        (Ok(probed), _) => probed,
        (Err(_), Held::Vms) => probe.await,
        (Err(_), Held::NoVms) => {
            tracing::info!("KVM is still being tested; VMs wait for the result");
            let first = async move { connect(config, probe.await, held).await };
            let (late, compute) = Late::while_probing(open_again, Box::pin(first));
            return (late, compute);
        }
    };

    match connect(config, probed, Held::NoVms).await {
        Ok((driver, compute)) => (driver, settled(compute)),
        Err(reason) => {
            let (late, compute) = Late::begin(open_again, held, reason.to_string());
            (late, compute)
        }
    }
}

/// Reports that this build has no hypervisor.
#[cfg(not(feature = "libvirt"))]
pub async fn open(_config: HypervisorConfig) -> (Arc<dyn Hypervisor>, watch::Receiver<Compute>) {
    let reason = "this scpd was built without libvirt: build it with the feature `libvirt`".to_owned();
    (Arc::new(Absent { reason: reason.clone() }), settled(Compute::None { reason }))
}

/// A compute capability that never changes.
pub fn settled(compute: Compute) -> watch::Receiver<Compute> {
    let (_, receiver) = watch::channel(compute);
    receiver
}

#[cfg(feature = "libvirt")]
fn opener(config: HypervisorConfig, held: Held) -> Open {
    Box::new(move || {
        let config = config.clone();
        Box::pin(async move {
            let probed = crate::probe::compute(&config).await;
            connect(config, probed, held).await
        })
    })
}

/// Connects to libvirt. Existing VMs are managed even if the server cannot run new ones; it then keeps
/// reporting that reason until `scpd` restarts.
#[cfg(feature = "libvirt")]
async fn connect(config: HypervisorConfig, probed: io::Result<Compute>, held: Held) -> io::Result<Opened> {
    let (for_driver, reported) = match (probed, held) {
        (Ok(compute), _) => (compute.clone(), compute),
        (Err(error), Held::Vms) => (Compute::Tcg, Compute::None { reason: error.to_string() }),
        (Err(error), Held::NoVms) => return Err(error),
    };

    let driver = crate::libvirt::Libvirt::connect(config, &for_driver).await.map_err(io::Error::other)?;
    Ok((Arc::new(driver), reported))
}

/// No hypervisor: refuses to run VMs and holds none.
pub struct Absent {
    pub reason: String,
}

impl Absent {
    fn refusal(&self, doing: &str) -> DriverError {
        DriverError::terminal(doing, &self.reason)
    }
}

#[async_trait]
impl Driver for Absent {
    async fn carry_out(&self, op: &Op) -> Result<Vec<Fact>, DriverError> {
        match op {
            // Refuse the removal instead of confirming it: without a hypervisor, we cannot check that the VM
            // is gone.
            Op::RemoveVm { vm, .. } => Err(self.refusal(&format!("removing VM {vm}"))),
            Op::EnsureVm(order) => Err(self.refusal(&format!("starting VM {}", order.vm))),
            Op::Migrate(op) => {
                let (vm, _) = op.key();
                Err(self.refusal(&format!("migrating VM {vm}")))
            }
            Op::StopVm { vm, .. } => Err(self.refusal(&format!("stopping VM {vm}"))),
            Op::RebootVm { vm, .. } => Err(self.refusal(&format!("rebooting VM {vm}"))),
            Op::EnsureImage(_)
            | Op::RemoveImage { .. }
            | Op::EnsureReplica(_)
            | Op::EnsureHead(_)
            | Op::EnsureMember(_)
            | Op::EnsureInstance(_)
            | Op::StoreBuild(_)
            | Op::RemoveDisk { .. }
            | Op::RemoveUnit { .. } => Ok(Vec::new()),
        }
    }

    async fn observe(&self) -> Result<Vec<Fact>, DriverError> {
        Ok(Vec::new())
    }

    fn events(&self) -> Option<mpsc::Receiver<Fact>> {
        None
    }
}

#[async_trait]
impl Hypervisor for Absent {
    async fn console(&self, vm: VmId) -> Result<ConsoleStream, ConsoleError> {
        Err(ConsoleError::NotHere { vm })
    }

    async fn console_log(&self, vm: VmId, _bytes_max: u64) -> Result<Bytes, ConsoleError> {
        Err(ConsoleError::NotHere { vm })
    }

    async fn stats(&self, vm: VmId) -> Result<VmStats, DriverError> {
        Err(self.refusal(&format!("reading the usage of VM {vm}")))
    }
}

#[cfg(test)]
mod tests {
    use scp_model::{Epoch, Timestamp};

    use super::*;

    fn config(dir: &std::path::Path) -> HypervisorConfig {
        HypervisorConfig {
            uri: "qemu+unix:///system?socket=/nonexistent".into(),
            dir: dir.into(),
            run_dir: dir.join("run"),
            bases: dir.into(),
            volumes: dir.into(),
            accelerator: Some(crate::probe::Accelerator::Tcg),
            clock: Arc::new(|| Timestamp(0)),
            connections: Arc::new(crate::connections::Unconnected),
            keys: Default::default(),
        }
    }

    fn directory(mode: u32) -> tempfile::TempDir {
        let dir = tempfile::tempdir().expect("a directory");
        let mode = std::os::unix::fs::PermissionsExt::from_mode(mode);
        std::fs::set_permissions(dir.path(), mode).expect("it is ours");
        dir
    }

    #[tokio::test]
    async fn a_server_without_libvirt_runs_no_vms_and_says_why() {
        let dir = directory(0o711);
        let (driver, compute) = open(config(dir.path())).await;
        let compute = compute.borrow().clone();
        let Compute::None { reason } = compute else { panic!("there is no libvirt, but {compute:?}") };
        assert!(!reason.is_empty());
        assert_eq!(driver.observe().await, Ok(vec![]));

        let vm = VmId::from_u128(1);
        let removed = driver.carry_out(&Op::RemoveVm { vm, epoch: Epoch(1) }).await;
        assert!(
            matches!(removed, Err(DriverError::Terminal { .. })),
            "not confirmed without looking: {removed:?}"
        );
        assert_eq!(driver.console(vm).await.err(), Some(ConsoleError::NotHere { vm }));
    }

    #[cfg(feature = "libvirt")]
    #[tokio::test]
    async fn where_vms_were_what_runs_is_unknown_until_libvirt_answers() {
        let dir = directory(0o711);
        std::fs::create_dir_all(dir.path().join("vms").join(VmId::from_u128(1).to_string()))
            .expect("makes one");
        let (driver, compute) = open(config(dir.path())).await;
        assert!(!compute.borrow().runs_vms());
        let observed = driver.observe().await;
        assert!(matches!(observed, Err(DriverError::Retryable { .. })), "{observed:?}");
    }

    #[cfg(feature = "libvirt")]
    #[tokio::test]
    async fn a_directory_that_qemu_cannot_reach_is_named_with_the_remedy() {
        let dir = directory(0o700);
        let (_, compute) = open(config(dir.path())).await;
        let compute = compute.borrow().clone();
        let Compute::None { reason } = compute else { panic!("{compute:?}") };
        assert!(reason.contains(&format!("chmod o+x {}", dir.path().display())), "{reason}");
    }
}
