//! Decides whether a push creates a persistent application.

use scp_client::v1;
use scp_model::app::Runtime;

use crate::{Package, Prepared};

/// A share has one inode per this many bytes.
const INODE_BYTES: u64 = 16 << 10;
/// Minimum free space for what the application writes.
const FREE_MIB: u64 = 512;
/// Space for installed dependencies, whose size is not known before the build.
const BUILD_MIB: u64 = 2048;
/// Space for the volumes of a Compose file, into which images often copy their code.
const VOLUMES_MIB: u64 = 3584;

#[derive(Debug, Clone, Copy, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub enum Mode {
    /// Instances lose what they write outside shared directories.
    Disposable,
    /// The application is persistent already.
    Persistent,
    /// The application becomes persistent, and gets a share of this size unless another is stated.
    NewPersistent { share_mib: u64 },
}

impl Mode {
    /// Chooses the mode. An application that can write becomes persistent, unless it is declared disposable.
    /// An existing one keeps its mode; a static site has none until it gets code that can write.
    pub(super) fn of(prepared: &Prepared, program: &v1::AppProgram, before: Option<&v1::App>) -> Self {
        let stated = &prepared.stated;
        let package = &prepared.package;
        if before.is_some_and(|app| app.persistent_share.is_some()) {
            return Self::Persistent;
        }

        let is_disposable = before.is_some_and(|app| can_write(&app.program) || !app.mounts.is_empty());
        let is_image = program.runtime == Runtime::Oci.word();
        if is_disposable || stated.declares_disposable(is_image) || !can_write(program) {
            return Self::Disposable;
        }
        let share_mib = persistent_share_mib(program, package.size_bytes(), package.file_count() as u64);
        Self::NewPersistent { share_mib }
    }
}

/// Whether the application can write files. Only a static site without a command cannot, because it runs none
/// of the package's code.
pub fn can_write(program: &v1::AppProgram) -> bool {
    program.runtime != Runtime::Static.word() || program.command.is_some()
}

/// The share's size, rounded to whole GiB. The share holds a package twice while the next release is staged.
pub fn persistent_share_mib(program: &v1::AppProgram, size_bytes: u64, files: u64) -> u64 {
    let package_mib =
        if program.runtime == Runtime::Oci.word() { 0 } else { size_bytes.max(files * INODE_BYTES) >> 20 };
    (FREE_MIB + 2 * package_mib + if program.needs_build { BUILD_MIB } else { 0 }).next_multiple_of(1024)
}

/// Returns the share size for a Compose file and the files that it mounts.
pub(super) fn composed_share_mib(package: &Package) -> u64 {
    let package_mib = package.size_bytes().max(package.file_count() as u64 * INODE_BYTES) >> 20;
    (VOLUMES_MIB + 2 * package_mib).next_multiple_of(1024)
}
