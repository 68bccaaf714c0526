//! Commands that change a database with a single request.

use scp_client::v1::{DatabaseChange, DatabasePublic};

use crate::{quantity, question::Consent};

#[derive(Debug, clap::Subcommand)]
pub enum Changed {
    /// Give it a public address, or change who may connect to it
    Public {
        /// Name or id of the database
        name: String,
        /// Who may connect, for example 203.0.113.0/24; 0.0.0.0/0 for everybody. Needed unless it is public already
        #[arg(long, value_name = "RANGE", value_delimiter = ',')]
        allow: Vec<String>,
        /// External network that the address is in [default: any that has a free one]
        #[arg(long, value_name = "NETWORK")]
        external_network: Option<String>,
        /// Whether clients of the public address must use TLS [default: true, or as it is if it is public already]
        #[arg(long, value_name = "BOOL")]
        require_tls: Option<bool>,
        #[command(flatten)]
        consent: Consent,
    },
    /// Remove its public address: only VMs of its project reach it then
    Private {
        /// Name or id of the database
        name: String,
        #[command(flatten)]
        consent: Consent,
    },
    /// Restart its engines, replicas first; clients are cut off for a moment
    #[command(visible_alias = "reboot")]
    Restart {
        /// Name or id of the database
        name: String,
        #[command(flatten)]
        consent: Consent,
    },
    /// Encrypt it: each member stops in turn and copies its data
    ///
    /// With three members clients only pause for a switchover. With fewer, writes wait while a member copies.
    Encrypt {
        /// Name or id of the database
        name: String,
        #[command(flatten)]
        consent: Consent,
    },
    /// Change its disk, memory, processors or number of members
    ///
    /// For memory and processors the members restart one at a time. Clients are disconnected once, when the primary does.
    #[command(group = clap::ArgGroup::new("size").required(true).multiple(true))]
    Resize {
        /// Name or id of the database
        name: String,
        /// Disk of each member
        #[arg(long, value_name = "SIZE", value_parser = quantity::mib, group = "size")]
        storage: Option<u64>,
        /// Memory of each member
        #[arg(long, value_name = "SIZE", value_parser = quantity::mib, group = "size")]
        memory: Option<u64>,
        /// Processors of each member
        #[arg(long, value_name = "COUNT", group = "size")]
        vcpus: Option<u64>,
        /// Number of members
        #[arg(long, value_parser = clap::value_parser!(u8).range(1..=3), group = "size")]
        members: Option<u8>,
        #[command(flatten)]
        consent: Consent,
    },
    /// Change settings of its engine, for example work_mem=16MB timezone=Europe/Lisbon
    ///
    /// `scpctl db settings NAME` lists them, and says for which the members restart.
    Set {
        /// Name or id of the database
        name: String,
        /// The settings with their new values
        #[arg(value_name = "KEY=VALUE", value_parser = assignment, required = true)]
        settings: Vec<(String, Option<String>)>,
        #[command(flatten)]
        consent: Consent,
    },
    /// Reset settings of its engine to their defaults
    Unset {
        /// Name or id of the database
        name: String,
        /// Names of the settings
        #[arg(value_name = "KEY", required = true)]
        settings: Vec<String>,
        #[command(flatten)]
        consent: Consent,
    },
    /// Install an extension, for example pg_trgm or postgis
    Extension {
        /// Name or id of the database
        name: String,
        /// Name of the extension
        extension: String,
        /// Stop installing it in new databases; existing ones keep it
        #[arg(long)]
        remove: bool,
        #[command(flatten)]
        consent: Consent,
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

fn assignment(text: &str) -> Result<(String, Option<String>), &'static str> {
    let (name, value) = text.split_once('=').ok_or("write KEY=VALUE, for example max_connections=100")?;
    Ok((name.trim().into(), Some(value.into())))
}

impl Changed {
    pub fn consent(&self) -> Consent {
        match self {
            Self::Public { consent, .. }
            | Self::Private { consent, .. }
            | Self::Restart { consent, .. }
            | Self::Encrypt { consent, .. }
            | Self::Resize { consent, .. }
            | Self::Set { consent, .. }
            | Self::Unset { consent, .. }
            | Self::Extension { consent, .. } => *consent,
            // A further database disrupts nothing.
            Self::AddDatabase { .. } => Consent { yes: true },
        }
    }

    /// The database's name, and the requested change.
    pub fn order(&self) -> (&str, DatabaseChange) {
        let mut change = DatabaseChange::default();
        let name = match self {
            Self::Public { name, allow, external_network, require_tls, .. } => {
                let external_network = external_network.clone();
                let allow = allow.clone();
                change.public = Some(DatabasePublic { external_network, allow, requires_tls: *require_tls });
                name
            }
            Self::Private { name, .. } => {
                change.private = Some(true);
                name
            }
            Self::Encrypt { name, .. } => {
                change.encrypt = true;
                name
            }
            Self::Restart { name, .. } => {
                change.restart = Some(true);
                name
            }
            Self::Set { name, settings, .. } => {
                change.settings = settings.iter().cloned().collect();
                name
            }
            Self::Unset { name, settings, .. } => {
                change.settings = settings.iter().map(|setting| (setting.clone(), None)).collect();
                name
            }
            Self::Resize { name, storage, memory, vcpus, members, .. } => {
                change.memory_mib = *memory;
                change.vcpus = *vcpus;
                change.storage_mib = *storage;
                change.members = *members;
                name
            }
            Self::Extension { name, extension, remove, .. } => {
                if *remove {
                    change.without_extension = Some(extension.clone());
                } else {
                    change.extension = Some(extension.clone());
                }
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
