//! `scpctl server-group`: named placement rules for VMs.

use scp_client::v1::{GroupPolicy, ServerGroup, ServerGroupCreate};

use super::{Shown, Verb, run as run_verb};
use crate::{app::App, error::Result};

/// Keep VMs on one server, or on different servers
///
/// A VM joins a group when it is created, with the option that is named after the group's policy:
///   scpctl server-group create web --policy anti-affinity
///   scpctl vm create web-1 --image debian-12 --anti-affinity web
#[derive(Debug, clap::Subcommand)]
#[command(verbatim_doc_comment)]
pub enum Command {
    #[command(flatten)]
    Any(Verb),
    /// Create a server group
    #[command(visible_alias = "add")]
    Create {
        /// Its name
        name: String,
        /// Where its members are placed
        #[arg(long, value_enum)]
        policy: Policy,
    },
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
pub enum Policy {
    /// All on one server
    Affinity,
    /// Each on a different server
    AntiAffinity,
}

impl Shown for ServerGroup {
    const COLUMNS: [&str; 3] = ["POLICY", "VMS", "MEMBERS"];
    const CREATE: &str = "server-group create NAME --policy anti-affinity";

    fn columns(&self) -> [String; 3] {
        let policy = match self.policy {
            GroupPolicy::Affinity => "affinity",
            GroupPolicy::AntiAffinity => "anti-affinity",
        };
        let names: Vec<&str> = self.members.iter().map(|vm| vm.name.as_str()).collect();
        [policy.into(), names.len().to_string(), names.join(", ")]
    }

    fn details(&self) -> Vec<(&'static str, String)> {
        let [policy, _, members] = self.columns();
        vec![("policy", policy), ("members", members)]
    }

    fn left_behind(&self) -> Option<String> {
        if self.members.is_empty() { None } else { Some("Its VMs keep their placement rule.".to_owned()) }
    }
}

pub async fn run(command: &Command, app: &App) -> Result<()> {
    match command {
        Command::Any(verb) => run_verb::<ServerGroup>(verb, app).await,
        Command::Create { name, policy } => {
            let policy = match policy {
                Policy::Affinity => GroupPolicy::Affinity,
                Policy::AntiAffinity => GroupPolicy::AntiAffinity,
            };
            let create = ServerGroupCreate { id: None, name: name.clone(), project: app.project(), policy };
            super::create::<ServerGroup>(app, &create).await
        }
    }
}
