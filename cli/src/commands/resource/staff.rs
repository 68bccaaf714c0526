//! The options that restrict an application or an HTTP load balancer to staff.

use scp_client::v1::StaffOnly;

/// The clap ids of the staff options, for use in an argument group.
pub const STAFF_OPTIONS: [&str; 3] = ["staff_group", "staff_network", "no_staff_only"];

#[derive(Debug, clap::Args)]
pub struct StaffOptions {
    /// Require a directory login of a member of this group, at all routes; DIRECTORY:GROUP if the city has several directories; repeat it for several; replaces the present groups
    #[arg(long, value_name = "GROUP")]
    staff_group: Option<Vec<String>>,
    /// Admit only clients in these networks, at all routes; replaces the present networks
    #[arg(long, value_name = "CIDR", value_delimiter = ',')]
    staff_network: Option<Vec<String>>,
    /// Remove the staff groups and networks that this command does not name
    #[arg(long)]
    no_staff_only: bool,
}

impl StaffOptions {
    pub fn change(&self) -> Option<StaffOnly> {
        let list = |given: &Option<Vec<String>>| match given {
            None if self.no_staff_only => Some(Vec::new()),
            _ => given.clone(),
        };
        let change = StaffOnly { groups: list(&self.staff_group), networks: list(&self.staff_network) };
        if change == StaffOnly::default() { None } else { Some(change) }
    }

    /// Merges these options into the staff-only rule that a new application inherits. The options take precedence.
    pub fn change_over(&self, inherited: Option<StaffOnly>) -> Option<StaffOnly> {
        match (self.change(), inherited) {
            (Some(own), Some(other)) => Some(StaffOnly {
                groups: own.groups.or(other.groups),
                networks: own.networks.or(other.networks),
            }),
            (own, other) => own.or(other),
        }
    }
}

/// Describes who may access a site under this staff-only rule.
pub fn describe(rule: Option<&StaffOnly>) -> String {
    let Some(StaffOnly { groups, networks }) = rule else { return "everybody".into() };
    let part = |label: &str, list: &Option<Vec<String>>| {
        list.as_ref()
            .filter(|names| !names.is_empty())
            .map(|names| format!(", {label} {}", names.join(" or ")))
            .unwrap_or_default()
    };
    format!("staff only{}{}", part("members of", groups), part("from", networks))
}
