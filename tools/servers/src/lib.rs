//! Emulates several servers on one machine with Linux namespaces, for the demo, chaos and tests. [`City`] runs the platform
//! on them. [`LoopbackNode`] runs one `scpd` without them, and needs no root.
//!
//! ```text
//!   network namespace scp-RUN-net            10.77.0.0/24, MTU 1500
//!   ┌──────────────── bridge br0 ────────────────┐
//!   │ n1             n2             n3           │   veth pairs
//! ┌─┴──────────┐  ┌──┴─────────┐  ┌─┴──────────┐
//! │ eth0  .11  │  │ eth0  .12  │  │ eth0  .13  │    network namespaces scp-RUN-n1, …
//! │ scpd       │  │ scpd       │  │ scpd       │    mount and UTS namespaces:
//! │ libvirtd   │  │ libvirtd   │  │ libvirtd   │    tmpfs on /run, own /var/lib/{libvirt,scp},
//! │ virtlogd   │  │ virtlogd   │  │ virtlogd   │    own /etc/libvirt, own hostname
//! │ qemu …     │  │            │  │            │
//! └────────────┘  └────────────┘  └────────────┘
//! ```
//!
//! A server is a directory (its disks) and a network namespace (its link and address); both last as long as the run. Powering
//! it on creates the mount namespace, held by one process called the *anchor*, and starts the daemons.
//! [`Server::kill_everything`] is a power cut: every process in the server's network or mount namespace gets SIGKILL, including
//! the anchor. The contents of `/run` are lost, and the disks' contents survive. Network namespaces that the server created are
//! named in its `/run`, and disappear with it.
//!
//! # Guarantees
//! - The host is not affected: its own `/run`, `/etc/libvirt`, bridges and daemons are not visible from inside, and only
//!   processes in namespaces with this run's id are killed.
//! - The servers are cleaned up however the program that built them ends (a return, a panic, Ctrl-C, SIGKILL): a small process
//!   outside its process group waits for EOF on a pipe that only the program holds open. The next [`Servers::build`] removes
//!   any remaining leftovers.
//!
//! # Assumptions
//! - Root, iproute2, util-linux; with [`Options::libvirt`] also Debian's libvirt packages.
//!
//! # Caveats
//! - All servers share the processor, memory, clock and page cache: a power cut does not lose data that was written but not
//!   synced, unless the server has [its own disk](Server::add_own_disk).

mod city;
mod clock;
mod command;
mod daemons;
mod disk;
mod kvm;
mod loopback;
pub mod mirror;
mod operator;
mod outsider;
mod parts;
mod processes;
pub mod records;
mod run;
mod server;
mod servers;
pub mod system;

pub use city::{Binaries, City, DATA_DIR, SOCKET, SOON};
pub use clock::{now, pause, retry, wait_for, wait_until};
pub use command::{output, output_of, run};
pub use disk::drive;
pub use loopback::{LoopbackNode, Process};
pub use operator::Operator;
pub use outsider::{Outsider, inside};
pub use parts::Part;
pub use processes::{VmProcess, vm_processes};
pub use run::{Run, runs_dir};
pub use rustix::process::Signal;
pub use server::Server;
pub use servers::{Options, Servers};
