//! Reads VMs that other hypervisors exported in the Open Virtualization Format (DSP0243, versions 1 and 2).
//!
//! ```text
//! FILE.ova (tar), or FILE.ovf and its folder ─▶ Package ─┬─▶ descriptor ─▶ `scp_package::ovf`
//!                                                        └─▶ ranges of files, checked against the manifest
//! ```
//! An archive is never unpacked: its disks are uploaded from where they are in it. A name in a descriptor resolves only to
//! a regular file directly beside the descriptor, so a package cannot make `scpctl` read a file elsewhere, or a URL.

pub mod package;
pub mod vmdk;
