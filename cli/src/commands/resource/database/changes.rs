//! What of a database can be changed by one request.

use scp_client::v1::{DatabaseChange, DatabasePublic};

use crate::quantity;

#[derive(Debug, clap::Subcommand)]
pub enum Changed {
    /// Give it an address outside, or change who may come by it
    Public {
        /// Name or id of the database
        name: String,
        /// Who may come, for example 203.0.113.0/24 [default: everybody]
        #[arg(long, value_name = "RANGE", value_delimiter = ',')]
        allow: Vec<String>,
        /// External network that the address is in [default: any that has a free one]
        #[arg(long, value_name = "NETWORK")]
        external_network: Option<String>,
    },
    /// Take its address outside away: only VMs of its project reach it then
    Private {
        /// Name or id of the database
        name: String,
    },
    /// Start its engines anew, replicas first; clients are cut off for a moment
    #[command(visible_alias = "reboot")]
    Restart {
        /// Name or id of the database
        name: String,
    },
    /// Give it more disk while it runs, or another number of members
    Resize {
        /// Name or id of the database
        name: String,
        /// Disk of each member
        #[arg(long, value_name = "SIZE", value_parser = quantity::mib, required_unless_present = "members")]
        storage: Option<u64>,
        /// On how many servers it is to be
        #[arg(long, value_parser = clap::value_parser!(u8).range(1..=3))]
        members: Option<u8>,
    },
    /// Have an extension of the engine in it, for example pg_trgm or postgis
    Extension {
        /// Name or id of the database
        name: String,
        /// Name of the extension
        extension: String,
        /// Ask for it no longer; where it was made it stays
        #[arg(long)]
        remove: bool,
    },
    /// Create a further database in it
    #[command(visible_alias = "database")]
    AddDatabase {
        /// Name or id of the database server
        name: String,
        /// Name of the new database
        database: String,
    },
}

impl Changed {
    /// Which database, and what it is to be.
    pub fn order(&self) -> (&str, DatabaseChange) {
        let mut change = DatabaseChange::default();
        let name = match self {
            Self::Public { name, allow, external_network } => {
                let (external_network, allow) = (external_network.clone(), allow.clone());
                change.public = Some(DatabasePublic { external_network, allow });
                name
            }
            Self::Private { name } => {
                change.private = Some(true);
                name
            }
            Self::Restart { name } => {
                change.restart = Some(true);
                name
            }
            Self::Resize { name, storage, members } => {
                (change.storage_mib, change.members) = (*storage, *members);
                name
            }
            Self::Extension { name, extension, remove } => {
                let named = Some(extension.clone());
                (change.extension, change.without_extension) =
                    if *remove { (None, named) } else { (named, None) };
                name
            }
            Self::AddDatabase { name, database } => {
                change.database = Some(database.clone());
                name
            }
        };
        (name, change)
    }
}
