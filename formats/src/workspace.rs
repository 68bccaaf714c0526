//! The resources and limits for reading one package.

use std::{
    fs::File,
    path::PathBuf,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
};

use crate::{Error, Limits, Result};

#[derive(Debug, Clone, Default)]
pub struct Workspace {
    pub limits: Limits,
    /// The directory for temporary files, which have no names; `None` for the system's default.
    pub directory: Option<PathBuf>,
    /// Flag that another thread sets to end the work early. Any result is then incomplete, and must be
    /// discarded.
    pub stop: Arc<AtomicBool>,
}

impl Workspace {
    pub fn temporary_file(&self) -> Result<File> {
        let file = match &self.directory {
            Some(directory) => tempfile::tempfile_in(directory),
            None => tempfile::tempfile(),
        };
        file.map_err(Error::temporary)
    }

    pub(crate) fn check_running(&self) -> Result<()> {
        match self.stop.load(Ordering::Relaxed) {
            true => Err(Error::io("the work on the package was stopped")),
            false => Ok(()),
        }
    }
}
