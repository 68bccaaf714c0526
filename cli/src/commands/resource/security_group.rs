//! `scpctl security-group`: firewall rules for VMs' incoming traffic.

use scp_client::v1::{SecurityGroup, SecurityGroupChange, SecurityGroupCreate, SecurityRule};

use super::{Shown, Verb, run as run_verb, yes_no};
use crate::{app::App, error::Result};

/// Security groups: firewall rules for incoming traffic of VMs
///
/// The group `default`, which a VM has unless you say otherwise, lets its own members in and nobody else.
/// Examples:
///   scpctl security-group create web --allow tcp:80,tcp:443
///   scpctl security-group create database --allow tcp:5432 --from web
///   scpctl security-group allow default icmp
#[derive(Debug, clap::Subcommand)]
#[command(verbatim_doc_comment)]
pub enum Command {
    #[command(flatten)]
    Any(Verb),
    /// Create a security group
    #[command(visible_alias = "add")]
    Create {
        /// Its name
        name: String,
        /// Incoming traffic to allow: tcp:22, udp:5000-5010, icmp or any; several with commas
        #[arg(long, value_name = "PROTOCOL[:PORTS]", value_delimiter = ',')]
        allow: Vec<String>,
        /// From whom: a range of addresses, or a security group [default: everybody]
        #[arg(long, value_name = "RANGE|GROUP", requires = "allow")]
        from: Option<String>,
        /// Members let each other in
        #[arg(long)]
        members: bool,
    },
    /// Add a rule; it applies immediately to every VM with the group
    Allow(Rules),
    /// Remove a rule; connections that remain allowed are not cut
    #[command(visible_alias = "deny")]
    Revoke(Rules),
}

#[derive(Debug, clap::Args)]
pub struct Rules {
    /// Name or id of the security group
    #[arg(value_name = "GROUP")]
    pub name: String,
    /// tcp:22, udp:5000-5010, icmp or any; several with commas
    #[arg(value_name = "PROTOCOL[:PORTS]", value_delimiter = ',', required = true)]
    pub rules: Vec<String>,
    /// From whom: a range of addresses, or a security group [default: everybody]
    #[arg(long, value_name = "RANGE|GROUP")]
    pub from: Option<String>,
}

/// One rule for each `tcp:22` that was typed.
pub fn rules(allow: &[String], from: Option<&str>) -> Vec<SecurityRule> {
    let rule = |allow: &String| SecurityRule { allow: allow.clone(), from: from.map(Into::into) };
    allow.iter().map(rule).collect()
}

fn told(rule: &SecurityRule) -> String {
    match &rule.from {
        Some(from) => format!("{} from {from}", rule.allow),
        None => rule.allow.clone(),
    }
}

impl Shown for SecurityGroup {
    const COLUMNS: [&str; 3] = ["ALLOWS", "MEMBERS", "PORTS"];
    const CREATE: &str = "security-group create NAME --allow tcp:80";

    fn columns(&self) -> [String; 3] {
        let rules: Vec<String> = self.rules.iter().map(told).collect();
        [rules.join(", "), yes_no(self.admits_members), self.ports.to_string()]
    }

    fn details(&self) -> Vec<(&'static str, String)> {
        let rules: Vec<String> = self.rules.iter().map(told).collect();
        let members = yes_no(self.admits_members);
        vec![
            ("allows", rules.join("\n")),
            ("members let each other in", members),
            ("ports", self.ports.to_string()),
        ]
    }
}

pub async fn run(command: &Command, app: &App) -> Result<()> {
    match command {
        Command::Any(verb) => run_verb::<SecurityGroup>(verb, app).await,
        Command::Create { name, allow, from, members } => {
            let order = SecurityGroupCreate {
                id: None,
                name: name.clone(),
                project: app.project(),
                rules: rules(allow, from.as_deref()),
                admits_members: *members,
            };
            super::create::<SecurityGroup>(app, &order).await
        }
        Command::Allow(Rules { name, rules: allow, from }) => {
            let add = rules(allow, from.as_deref());
            let change = SecurityGroupChange { add, ..SecurityGroupChange::default() };
            super::change::<SecurityGroup>(app, name, &change).await
        }
        Command::Revoke(Rules { name, rules: allow, from }) => {
            let remove = rules(allow, from.as_deref());
            let change = SecurityGroupChange { remove, ..SecurityGroupChange::default() };
            super::change::<SecurityGroup>(app, name, &change).await
        }
    }
}
