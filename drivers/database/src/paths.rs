//! Where everything of databases is on a node.
//!
//! ```text
//! DATA/DATABASE/EPOCH/disk.img     what a member keeps, by the grant that it is here by
//! DATA/DATABASE/EPOCH/note         what it was last: see [`Note`](crate::place::Note)
//! DATA/DATABASE/EPOCH/engine.log   what the engine says
//! DATA/DATABASE/EPOCH/disk.damaged a truncated `disk.img`, until the member has a new copy
//! DATA/DATABASE/sequence-of-NODE   the highest sequence number of the member on another node
//! DATA/../backups                  what is kept of databases of other nodes: see [`vault`](crate::backup::vault)
//! RUN/DATABASE/data                its disk, mounted
//! RUN/DATABASE/door                how the gate of this node reaches it
//! RUN/DATABASE/write, follow       there while clients may write to it, and replicas follow it
//! RUN/certificates/DATABASE.pem    what the proxy shows its clients
//! RUN/proxy.sock                   where the proxy takes orders, and connections of the API
//! ```

use std::path::{Path, PathBuf};

use scp_model::{Epoch, ResourceId};

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Paths {
    /// Survives a reboot.
    pub data: PathBuf,
    /// Does not. Short: a socket's path has at most 107 bytes.
    pub run: PathBuf,
}

impl Paths {
    /// Beside the members, as it is about others' databases.
    pub fn vault(&self) -> PathBuf {
        vault(&self.data)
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

pub fn vault(data: &Path) -> PathBuf {
    data.with_file_name("backups")
}

pub(crate) fn running(run: &Path, id: ResourceId) -> PathBuf {
    run.join(id.to_string())
}

pub(crate) fn proxy_socket(run: &Path) -> PathBuf {
    run.join("proxy.sock")
}
