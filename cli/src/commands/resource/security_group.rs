//! `scpctl security-group`: firewall rules for VMs.

use std::collections::BTreeSet;

use scp_client::v1::{GroupRule, SecurityGroup, SecurityGroupChange, SecurityGroupCreate, SecurityRule};

use super::{Shown, Verb, run as run_verb, yes_no};
use crate::{app::App, error::Result};

/// Security groups: firewall rules for VMs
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
    Revoke(Rules),
}

#[derive(Debug, clap::Args)]
pub struct Rules {
    /// Name or id of the security group
    #[arg(value_name = "GROUP")]
    pub name: String,
    /// tcp:22, udp:5000-5010, icmp, icmp:TYPE, ip:NUMBER or any; several with commas
    #[arg(value_name = "PROTOCOL[:PORTS]", value_delimiter = ',', required = true)]
    pub rules: Vec<String>,
    /// From whom: a range of addresses, or a security group [default: everybody]
    #[arg(long, value_name = "RANGE|GROUP")]
    pub from: Option<String>,
    /// A rule for connections that VMs start; a new group has the rule `any`
    #[arg(long, conflicts_with = "from")]
    pub egress: bool,
    /// To whom: a range of addresses, or a security group [default: everybody]
    #[arg(long, value_name = "RANGE|GROUP", requires = "egress")]
    pub to: Option<String>,
    /// What the rule is for
    #[arg(long)]
    pub description: Option<String>,
}

impl Rules {
    /// Converts the options to API rules: simple `SecurityRule`s for ingress without a description, and
    /// otherwise `GroupRule`s. The other list is empty.
    fn to_api_rules(&self) -> (Vec<SecurityRule>, Vec<GroupRule>) {
        if !self.egress && self.description.is_none() {
            return (rules(&self.rules, self.from.as_deref()), Vec::new());
        }

        let rule = |allow: &String| GroupRule {
            egress: self.egress,
            allow: allow.clone(),
            peer: self.to.clone().or_else(|| self.from.clone()),
            description: self.description.clone().unwrap_or_default(),
            ..GroupRule::default()
        };
        (Vec::new(), self.rules.iter().map(rule).collect())
    }
}

/// Formats one line for each egress rule. Rules that differ only in IPv4 versus IPv6 share a line.
fn egress_lines(rules: &[GroupRule]) -> String {
    let egress = || rules.iter().filter(|rule| rule.egress);
    let line = |rule: &GroupRule| {
        let has_twin = egress()
            .any(|other| (&other.allow, &other.peer) == (&rule.allow, &rule.peer) && other.ipv6 != rule.ipv6);
        let family = if rule.ipv6 == Some(true) { "::/0" } else { "0.0.0.0/0" };
        match &rule.peer {
            Some(peer) => format!("{} to {peer}", rule.allow),
            None if has_twin => rule.allow.clone(),
            None => format!("{} to {family}", rule.allow),
        }
    };

    let lines: Vec<_> = egress().map(line).collect::<BTreeSet<_>>().into_iter().collect();
    if lines.is_empty() { "nothing".into() } else { lines.join("\n") }
}

fn descriptions(rules: &[GroupRule]) -> Option<(&'static str, String)> {
    let described = rules.iter().filter(|rule| !rule.description.is_empty());
    let lines: BTreeSet<_> = described.map(|rule| format!("{}: {}", rule.allow, rule.description)).collect();
    if lines.is_empty() {
        return None;
    }
    Some(("rule descriptions", Vec::from_iter(lines).join("\n")))
}

/// Builds one rule for each argument in `allow`, such as `tcp:22`.
pub fn rules(allow: &[String], from: Option<&str>) -> Vec<SecurityRule> {
    let rule = |allow: &String| SecurityRule { allow: allow.clone(), from: from.map(Into::into) };
    allow.iter().map(rule).collect()
}

fn describe_rule(rule: &SecurityRule) -> String {
    match &rule.from {
        Some(from) => format!("{} from {from}", rule.allow),
        None => rule.allow.clone(),
    }
}

impl Shown for SecurityGroup {
    const COLUMNS: [&str; 3] = ["ALLOWS", "MEMBERS", "PORTS"];
    const CREATE: &str = "security-group create NAME --allow tcp:80";

    fn columns(&self) -> [String; 3] {
        let rules: Vec<String> = self.rules.iter().map(describe_rule).collect();
        [rules.join(", "), yes_no(self.admits_members), self.ports.to_string()]
    }

    fn details(&self) -> Vec<(&'static str, String)> {
        let rules: Vec<String> = self.rules.iter().map(describe_rule).collect();
        let members = yes_no(self.admits_members);
        let mut rows = vec![("allows", rules.join("\n")), ("allows out", egress_lines(&self.all_rules))];
        if let Some(row) = descriptions(&self.all_rules) {
            rows.push(row);
        }
        rows.extend([("members let each other in", members), ("ports", self.ports.to_string())]);
        rows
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
        Command::Allow(rules) => {
            let (add, add_rules) = rules.to_api_rules();
            let change = SecurityGroupChange { add, add_rules, ..SecurityGroupChange::default() };
            super::change::<SecurityGroup>(app, &rules.name, &change).await
        }
        Command::Revoke(rules) => {
            let (remove, remove_rules) = rules.to_api_rules();
            let change = SecurityGroupChange { remove, remove_rules, ..SecurityGroupChange::default() };
            super::change::<SecurityGroup>(app, &rules.name, &change).await
        }
    }
}
