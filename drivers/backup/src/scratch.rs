//! Temporary files of a server that rebuilds a city from its backup.

use std::{fs, io, path::Path};

use scp_host::file::{ignore_missing, make_private_dir};
use tempfile::TempDir;

/// Removes what an earlier attempt left in `scratch`, and returns a new directory in it, with an absolute path.
pub async fn reset(scratch: &Path) -> io::Result<TempDir> {
    ignore_missing(tokio::fs::remove_dir_all(scratch).await)?;
    make_private_dir(scratch)?;
    TempDir::new_in(std::path::absolute(scratch)?)
}

/// Temporary disk storage for files fetched from a backup. Each is stored under its index in `names`, because
/// a name from a backup cannot be trusted as a path.
pub struct Spool {
    directory: TempDir,
    names: Vec<String>,
}

impl Spool {
    pub fn new(scratch: &Path) -> io::Result<Self> {
        Ok(Self { directory: TempDir::new_in(scratch)?, names: Vec::new() })
    }

    pub async fn push(&mut self, name: String, bytes: &[u8]) -> io::Result<()> {
        tokio::fs::write(self.directory.path().join(self.names.len().to_string()), bytes).await?;
        self.names.push(name);
        Ok(())
    }

    /// Passes each file to `install`, and removes it. Blocks.
    pub fn drain(self, install: impl Fn(&str, Vec<u8>) -> io::Result<()>) -> io::Result<()> {
        self.names.iter().enumerate().try_for_each(|(position, name)| {
            let path = self.directory.path().join(position.to_string());
            install(name, fs::read(&path)?)?;
            fs::remove_file(path)
        })
    }
}
