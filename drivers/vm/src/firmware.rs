//! The files with a VM's UEFI variables and TPM state: restores them before a start, and reads them for the city.
//!
//! The files are where libvirt keeps them, so libvirt creates them for a new guest and deletes them with the domain. An empty
//! *marker* among the instance's files records which placement and which serial of the store a file belongs to.
//!
//! QEMU cannot encrypt UEFI variables. In a city with encryption their file is therefore in memory, and the city's copy is
//! [encrypted](encrypt_variables). A guest that was started with a file on the disk keeps that until its next start.
//!
//! # Guarantees
//! - A file of the current placement is never replaced: it is at least as new as the city's copy.
//! - A file of another placement, or from before a reset, is neither used nor read.

pub mod backup;
mod secure_boot;

use std::{
    fs::{self, File},
    io::{self, Read},
    os::unix::fs::OpenOptionsExt,
    path::{Path, PathBuf},
    sync::Arc,
    time::SystemTime,
};

use rustix::fs::OFlags;
use scp_host::{file::ignore_missing, keys::Keyring};
use scp_model::{
    Epoch, ProjectId, VmId,
    encryption::{keys::Wrapped, secret::key_of},
    op::VmDevices,
    vm::hardware::{FirmwareStore, Hardware, STORE_BYTES_MAX, StoreContents, StoreKind},
};

use crate::{
    disk::{make_dir, replace, sync_dir},
    domain_xml::domain_name,
};

/// The state directory of libvirt's system instance.
const LIBVIRT_DIR: &str = "/var/lib/libvirt";
/// Maximum size of a firmware store's file. OVMF's has 528 KiB.
const FILE_BYTES_MAX: usize = 4 << 20;
/// The extension of the UEFI variables' file in memory. It is beside the VM's console socket, and has the same stem.
pub const IN_MEMORY: &str = "vars.fd";

/// The firmware stores (UEFI variables and TPM state) of one placement of a VM.
#[derive(Debug, Clone)]
pub struct StoreFiles {
    vm: VmId,
    epoch: Epoch,
    instance: PathBuf,
    libvirt: PathBuf,
    in_memory: PathBuf,
}

impl StoreFiles {
    /// `vms` is the directory with the files of all instances, and `run` the one with their console sockets.
    pub fn new(vms: &Path, run: &Path, vm: VmId, epoch: Epoch) -> Self {
        let instance = vms.join(vm.to_string()).join(epoch.0.to_string());
        let in_memory = run.join(vm.to_string()).with_extension(IN_MEMORY);
        Self { vm, epoch, instance, libvirt: LIBVIRT_DIR.into(), in_memory }
    }

    /// The file that the guest uses.
    fn file(&self, kind: StoreKind) -> PathBuf {
        let on_disk = self.on_disk(kind);
        if kind == StoreKind::Variables && !on_disk.exists() { self.in_memory.clone() } else { on_disk }
    }

    fn on_disk(&self, kind: StoreKind) -> PathBuf {
        self.libvirt.join(match kind {
            StoreKind::Variables => format!("qemu/nvram/{}_VARS.fd", domain_name(self.vm)),
            StoreKind::Tpm => format!("swtpm/{}/tpm2/tpm2-00.permall", self.vm),
        })
    }

    fn marker(&self, kind: StoreKind, store: &FirmwareStore) -> PathBuf {
        self.instance.join(match kind {
            StoreKind::Variables => format!("variables-{}", store.serial),
            StoreKind::Tpm => format!("tpm-{}", store.serial),
        })
    }

    fn is_current(&self, kind: StoreKind, store: &FirmwareStore) -> bool {
        // Release 0.2 wrote no marker files, so a firmware store that was never reset (serial 0) can be current without one.
        let is_unmarked = store.serial == 0 && (store.contents.0.is_empty() || store.epoch == self.epoch);
        self.marker(kind, store).exists() || (is_unmarked && self.instance.exists())
    }

    /// Prepares both stores for a start of the guest. The UEFI variables must be [decrypted](decrypt_variables).
    pub fn restore(&self, devices: &VmDevices) -> io::Result<()> {
        let variables = if devices.variables_key.is_some() {
            self.move_variables_to_memory()?;
            self.in_memory.clone()
        } else {
            self.on_disk(StoreKind::Variables)
        };

        self.restore_file(StoreKind::Variables, &devices.stores.variables, &variables)?;
        self.enrol_cas(devices.hardware, &variables)?;
        self.restore_file(StoreKind::Tpm, &devices.stores.tpm, &self.on_disk(StoreKind::Tpm))
    }

    /// Gives new Secure Boot variables the CAs of 2023. Existing ones get them only on request, because a TPM
    /// measures the CAs, and then withholds BitLocker's key.
    fn enrol_cas(&self, hardware: Hardware, file: &Path) -> io::Result<()> {
        let is_new = !file.exists();
        let source = if is_new { Path::new(secure_boot::TEMPLATE) } else { file };
        let is_wanted = hardware.has_secure_boot && (is_new || hardware.updates_cas);
        if !is_wanted || !source.exists() {
            return Ok(());
        }

        let flash = if is_new { fs::read(source)? } else { read_durably(source)? };
        let Some(updated) = secure_boot::with_2023_cas(&flash) else {
            tracing::warn!(vm = %self.vm, "the UEFI variables are full or damaged, and get no further CAs");
            return Ok(());
        };

        make_dirs(file.parent().expect("a store is in a directory"))?;
        replace(file, &updated)
    }

    /// Moves the UEFI variables from the disk, if they are there. The guest must be off.
    pub fn move_variables_to_memory(&self) -> io::Result<()> {
        let on_disk = self.on_disk(StoreKind::Variables);
        if !on_disk.exists() {
            return Ok(());
        }

        replace(&self.in_memory, &read_durably(&on_disk)?)?;
        fs::remove_file(&on_disk)?;
        sync_dir(on_disk.parent().expect("a store is in a directory"))
    }

    /// Removes the UEFI variables from both places. libvirt knows only the one in the domain's definition.
    pub fn remove_variables(&self) -> io::Result<()> {
        ignore_missing(fs::remove_file(&self.in_memory))?;
        let on_disk = self.on_disk(StoreKind::Variables);
        if on_disk.exists() { fs::remove_file(on_disk) } else { Ok(()) }
    }

    /// Without a file, libvirt creates a new store.
    fn restore_file(&self, kind: StoreKind, store: &FirmwareStore, file: &Path) -> io::Result<()> {
        let is_empty = store.contents.0.is_empty();
        if self.is_current(kind, store) && (is_empty || file.exists()) {
            return Ok(());
        }

        let dir = file.parent().expect("a store is in a directory");
        remove_store(kind, file, dir)?;

        if !is_empty {
            make_dirs(dir)?;
            replace(file, &zstd::bulk::decompress(&store.contents.0, FILE_BYTES_MAX)?)?;
        }

        replace(&self.marker(kind, store), &[])
    }

    /// When the guest last wrote to the store; `None` if the store has no file.
    pub fn modified(&self, kind: StoreKind, store: &FirmwareStore) -> Option<SystemTime> {
        if !self.is_current(kind, store) {
            return None;
        }

        fs::symlink_metadata(self.file(kind)).and_then(|metadata| metadata.modified()).ok()
    }

    /// The contents of a store whose [`Self::modified`] is known, or `None` if the guest is writing to it.
    pub fn read(&self, kind: StoreKind) -> io::Result<Option<StoreContents>> {
        let path = self.file(kind);
        // OVMF recovers from any momentary state of its flash, but a read is not atomic, so read twice.
        let bytes = read_durably(&path)?;
        if bytes.is_empty() || bytes != read_durably(&path)? {
            return Ok(None);
        }

        sync_dir(path.parent().expect("a store is in a directory"))?;
        let contents = zstd::bulk::compress(&bytes, zstd::DEFAULT_COMPRESSION_LEVEL)?;
        if bytes.len() > FILE_BYTES_MAX || contents.len() > STORE_BYTES_MAX {
            return Err(io::Error::other(format!("{} is too large to be stored", path.display())));
        }

        Ok(Some(StoreContents(Arc::new(contents))))
    }
}

fn make_dirs(dir: &Path) -> io::Result<()> {
    let missing: Vec<&Path> = dir.ancestors().take_while(|above| !above.exists()).collect();
    missing.into_iter().rev().try_for_each(make_dir)
}

/// Durably removes a store's `file`, which is in `dir`, if it exists.
fn remove_store(kind: StoreKind, file: &Path, dir: &Path) -> io::Result<()> {
    let (removed, changed_dir) = match kind {
        StoreKind::Variables => (fs::remove_file(file), dir),
        // libvirt creates a TPM only in an empty directory.
        StoreKind::Tpm => (fs::remove_dir_all(dir), dir.parent().unwrap_or(dir)),
    };

    match removed {
        Ok(()) => sync_dir(changed_dir),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        Err(error) => Err(error),
    }
}

/// Encrypts UEFI variables for the state.
pub fn encrypt_variables(
    plain: FirmwareStore,
    project: ProjectId,
    keys: &Keyring,
) -> io::Result<FirmwareStore> {
    if plain.contents.0.is_empty() {
        return Ok(plain);
    }

    let wrapped = keys.wrap(key_of(Some(project)), &plain.contents.0).map_err(io::Error::other)?;
    Ok(FirmwareStore { contents: StoreContents(Arc::new(wrapped.0)), is_encrypted: true, ..plain })
}

/// Decrypts UEFI variables of the state, if they are encrypted.
pub fn decrypt_variables(
    store: &FirmwareStore,
    project: ProjectId,
    keys: &Keyring,
) -> io::Result<FirmwareStore> {
    if !store.is_encrypted {
        return Ok(store.clone());
    }

    let wrapped = Wrapped(store.contents.0.to_vec());
    let plain = keys.open(key_of(Some(project)), &wrapped).map_err(io::Error::other)?;
    let plain = plain.ok_or_else(|| {
        io::Error::other("the key of its UEFI variables was lost with the city's recovery code")
    })?;
    Ok(FirmwareStore { contents: StoreContents(Arc::new(plain)), is_encrypted: false, ..store.clone() })
}

/// Whether UEFI variables trust Microsoft's CAs of 2011, but not those of 2023 that sign current boot loaders.
pub fn lacks_2023_cas(variables: &StoreContents) -> bool {
    let bytes = zstd::bulk::decompress(&variables.0, FILE_BYTES_MAX).unwrap_or_default();
    let has = |name: &str| bytes.windows(name.len()).any(|part| part == name.as_bytes());

    // A CA is added only beside its predecessor, so only there can it be lacking.
    (has("Microsoft Corporation UEFI CA 2011") && !has("Microsoft UEFI CA 2023"))
        || (has("Microsoft Windows Production PCA 2011") && !has("Windows UEFI CA 2023"))
}

/// Reads a store defensively. The file belongs to the user of QEMU or swtpm, who could put a link or a pipe
/// in its place.
fn read_durably(path: &Path) -> io::Result<Vec<u8>> {
    let flags = (OFlags::NOFOLLOW | OFlags::NONBLOCK).bits().cast_signed();
    let file = File::options().read(true).custom_flags(flags).open(path)?;
    let mut bytes = Vec::new();
    (&file).take(FILE_BYTES_MAX as u64 + 1).read_to_end(&mut bytes)?;
    file.sync_all()?;
    Ok(bytes)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn placement(dir: &Path, epoch: u64) -> StoreFiles {
        let files = StoreFiles::new(&dir.join("vms"), dir, VmId::from_u128(1), Epoch(epoch));
        make_dir(&files.instance).expect("a directory");
        StoreFiles { libvirt: dir.join("libvirt"), ..files }
    }

    fn saved(bytes: &[u8]) -> FirmwareStore {
        let contents = StoreContents(Arc::new(zstd::bulk::compress(bytes, 3).expect("it compresses")));
        FirmwareStore { serial: 5, epoch: Epoch(7), contents, ..FirmwareStore::default() }
    }

    #[test]
    fn encrypted_variables_are_on_no_disk_and_survive_a_reboot_of_the_server() {
        let dir = tempfile::tempdir().expect("a directory");
        let files = placement(dir.path(), 7);
        let on_disk = files.on_disk(StoreKind::Variables);
        let mut devices = VmDevices::default();
        devices.stores.variables = saved(b"saved");
        files.restore(&devices).expect("it is restored");
        fs::write(&on_disk, "newer").expect("the guest writes");

        let project = ProjectId::from_u128(1);
        devices.variables_key = Some(key_of(Some(project)));
        files.restore(&devices).expect("it is moved");
        let contents = files.read(StoreKind::Variables).expect("it is read").expect("nobody writes");
        assert!(contents == saved(b"newer").contents && !on_disk.exists());

        let keys = Keyring::for_tests();
        let stored = encrypt_variables(saved(b"newer"), project, &keys).expect("there is a key");
        assert!(!stored.contents.0.windows(5).any(|bytes| bytes == b"newer"));

        fs::remove_file(&files.in_memory).expect("the server reboots");
        devices.stores.variables = decrypt_variables(&stored, project, &keys).expect("there is a key");
        files.restore(&devices).expect("it is restored");
        assert!(fs::read(&files.in_memory).expect("a file") == b"newer" && !on_disk.exists());
    }

    #[test]
    fn a_file_is_kept_within_its_placement_and_replaced_after_a_move_or_a_reset() {
        for kind in [StoreKind::Variables, StoreKind::Tpm] {
            let dir = tempfile::tempdir().expect("a directory");
            let (files, store) = (placement(dir.path(), 7), saved(b"saved"));
            let has = || fs::read(files.file(kind)).ok();
            files.restore_file(kind, &store, &files.on_disk(kind)).expect("it is restored");
            assert_eq!(files.read(kind).expect("it is read"), Some(store.contents.clone()));

            fs::write(files.file(kind), "newer").expect("the guest writes");
            files.restore_file(kind, &store, &files.on_disk(kind)).expect("it is kept");
            assert_eq!(has(), Some(b"newer".to_vec()));

            let moved = placement(dir.path(), 9);
            assert_eq!(moved.modified(kind, &store), None);
            moved.restore_file(kind, &store, &moved.on_disk(kind)).expect("it is restored");
            assert_eq!(has(), Some(b"saved".to_vec()));

            let reset = FirmwareStore { serial: 11, ..FirmwareStore::default() };
            assert_eq!(moved.modified(kind, &reset), None);
            moved.restore_file(kind, &reset, &moved.on_disk(kind)).expect("it is removed");
            assert_eq!(has(), None);
        }
    }
}
