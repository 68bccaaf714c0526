//! The file layout of databases on a node.
//!
//! ```text
//! DATA/DATABASE/EPOCH/disk.img     the member's data, under the epoch of its placement
//! DATA/DATABASE/EPOCH/note         the member's last state: see [`Note`](crate::place::Note)
//! DATA/DATABASE/EPOCH/engine.log   the engine's output; of an encrypted member a link to RUN/DATABASE/engine.out
//! DATA/DATABASE/EPOCH/disk.damaged a truncated `disk.img`, until the member has a new copy
//! DATA/DATABASE/sequence-of-NODE   the highest sequence number of the member on another node
//! DATA/../backups                  backups of other nodes' databases: see [`backup_store`](crate::backup::backup_store)
//! RUN/DATABASE/data                the member's disk, mounted
//! RUN/DATABASE/door                where this node's gateway connects to the member
//! RUN/DATABASE/write, follow       exist while clients may write, and replicas may follow
//! RUN/DATABASE/archive             a request to archive the log now
//! RUN/DATABASE/no-space            a client's write has failed: see [`no_space`](crate::no_space)
//! RUN/certificates/DATABASE.pem    the proxy's certificate for clients
//! RUN/proxy.sock                   the proxy's socket for commands and API connections
//! ```

use std::path::{Path, PathBuf};

use scp_model::{Epoch, ResourceId};

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Paths {
    /// The directory that survives a reboot.
    pub data: PathBuf,
    /// Directory that does not survive a reboot. It must be short, because a socket's path has at most 107
    /// bytes.
    pub run: PathBuf,
}

impl Paths {
    /// Directory with a symlink to each of the city's root file systems that this node has unpacked.
    pub fn roots(&self) -> PathBuf {
        self.run.with_file_name("roots")
    }

    pub fn sandboxes(&self) -> scp_sandbox::Sandboxes {
        scp_sandbox::Sandboxes { run: self.run.join("sandboxes") }
    }

    /// The directory of backups. It is outside the members' directories, because it also holds backups of
    /// other nodes' databases.
    pub fn backup_store(&self) -> PathBuf {
        backup_store(&self.data)
    }

    pub fn database(&self, id: ResourceId) -> PathBuf {
        self.data.join(id.to_string())
    }

    pub fn member(&self, id: ResourceId, epoch: Epoch) -> PathBuf {
        self.database(id).join(epoch.0.to_string())
    }

    pub fn running(&self, id: ResourceId) -> PathBuf {
        running(&self.run, id)
    }

    pub fn mounted(&self, id: ResourceId) -> PathBuf {
        self.running(id).join("data")
    }

    pub fn proxy_socket(&self) -> PathBuf {
        proxy_socket(&self.run)
    }
}

pub fn backup_store(data: &Path) -> PathBuf {
    data.with_file_name("backups")
}

pub(crate) fn running(run: &Path, id: ResourceId) -> PathBuf {
    run.join(id.to_string())
}

pub(crate) fn proxy_socket(run: &Path) -> PathBuf {
    run.join("proxy.sock")
}
