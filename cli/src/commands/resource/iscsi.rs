//! `scpctl iscsi-export` and `scpctl volume export-iscsi`: volumes for physical machines.

use scp_client::v1::{ChapCredentials, IscsiExport, IscsiExportChange, IscsiExportCreate, Volume};

use super::{Shown, Verb, name as name_of, run as run_verb};
use crate::{app::App, error::Result, output::fields, wait};

/// Volumes that physical machines use over iSCSI
///
/// Examples:
///   scpctl volume export-iscsi archive --allow 192.0.2.7/32
///   scpctl iscsi-export credentials archive
///   scpctl iscsi-export delete archive
#[derive(Debug, clap::Subcommand)]
#[command(verbatim_doc_comment)]
pub enum Command {
    #[command(flatten)]
    Any(Verb),
    /// Export a volume that no VM has; the same as `scpctl volume export-iscsi`
    #[command(visible_alias = "add")]
    Create(Create),
    /// Print the CHAP user and password
    Credentials {
        /// Name or id of the export
        name: String,
    },
    /// Replace the ranges from which initiators may connect
    Allow {
        /// Name or id of the export
        name: String,
        /// For example 192.0.2.7/32
        #[arg(value_name = "RANGE", required = true, value_delimiter = ',')]
        ranges: Vec<String>,
    },
}

#[derive(Debug, clap::Args)]
pub struct Create {
    /// Name or id of the volume; the export gets its name
    volume: String,
    /// Addresses from which initiators may connect, for example 192.0.2.7/32; may be repeated
    #[arg(long, value_name = "RANGE", required = true, value_delimiter = ',')]
    allow: Vec<String>,
    /// External network of the portal [default: any with a free address]
    #[arg(long, value_name = "NAME")]
    external_network: Option<String>,
    /// Address of the portal [default: a free one]
    #[arg(long)]
    address: Option<String>,
}

impl Shown for IscsiExport {
    const COLUMNS: [&str; 3] = ["PORTAL", "ALLOWED", "SERVED BY"];
    const CREATE: &str = "volume export-iscsi VOLUME --allow 192.0.2.7/32";

    fn columns(&self) -> [String; 3] {
        [self.portal.clone(), self.allow.join(", "), name_of(self.served_by.as_ref())]
    }

    fn details(&self) -> Vec<(&'static str, String)> {
        let [portal, allowed, server] = self.columns();
        vec![
            ("volume", self.volume.name.clone()),
            ("portal", portal),
            ("target", self.target.clone()),
            ("LUN", self.lun.to_string()),
            ("allowed", allowed),
            ("served by", server),
        ]
    }

    fn left_behind(&self) -> Option<String> {
        Some(format!("Volume {} keeps its data.", self.volume.name))
    }
}

pub async fn create(order: &Create, app: &App) -> Result<()> {
    let within = app.within(&order.volume);
    let volume = app.client().await?.get_resource::<Volume>(&order.volume, within.as_deref()).await?;
    let create = IscsiExportCreate {
        id: None,
        name: volume.name.clone(),
        project: volume.project.map(|project| project.id),
        volume: volume.id,
        allow: order.allow.clone(),
        external_network: order.external_network.clone(),
        address: order.address.clone(),
    };

    let client = app.client().await?;
    let mut created = client.create_resource::<IscsiExport>(&create).await?;
    if app.global.wait {
        let id = created.id;
        let remedy = format!("scpctl volume explain {}", create.volume);
        created = wait::until(app, "the iSCSI export", &remedy, async || {
            let export = client.get_resource::<IscsiExport>(&id, None).await?;
            let is_served = export.spec.served_by.is_some();
            Ok(if is_served { Ok(export) } else { Err("waiting for a server".to_owned()) })
        })
        .await?;
        super::volume::wait_until_served(app, &create.volume).await?;
    }

    app.out.data(&created, super::show)?;
    app.out.talk(format!(
        "iSCSI is not encrypted: use it on a network that you trust. Its CHAP password: scpctl iscsi-export credentials {}",
        volume.name
    ));
    Ok(())
}

pub async fn run(command: &Command, app: &App) -> Result<()> {
    match command {
        Command::Any(verb) => run_verb::<IscsiExport>(verb, app).await,
        Command::Create(order) => create(order, app).await,
        Command::Credentials { name } => {
            let chap = app.client().await?.iscsi_credentials(name, app.within(name).as_deref()).await?;
            app.out.data(&chap, |credentials: &ChapCredentials| {
                fields([("user", credentials.user.clone()), ("password", credentials.password.clone())])
            })
        }
        Command::Allow { name, ranges } => {
            super::change::<IscsiExport>(app, name, &IscsiExportChange { allow: Some(ranges.clone()) }).await
        }
    }
}
