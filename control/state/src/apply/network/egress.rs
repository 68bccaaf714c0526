//! Changes the destinations that a project's guests may reach in the servers' networks.

use scp_model::{EventKind, Subject, command::ChangeEgress};

use crate::apply::{
    Change, Effect, Verdict,
    check::{at_most, invalid},
};

/// Maximum number of egress allowances, limited because each is a firewall rule on every server that has a
/// guest of the project.
const ALLOWANCES_MAX: usize = 100;

impl Effect for ChangeEgress {
    fn apply(&self, change: &mut Change<'_>) -> Verdict {
        let before = &change.state.known_project(self.project)?.egress;
        if let Some(other) = self.allow.iter().find(|allowance| !allowance.to.is_ipv4()) {
            return Err(invalid("allow", format!("{} is IPv6, and only IPv4 leaves a network", other.to)));
        }

        let mut egress = before - &self.revoke;
        egress.extend(&self.allow);
        at_most("allowed destinations of one project", egress.len(), ALLOWANCES_MAX)?;

        if egress != *before {
            let project = change.state.tenancy.projects.get_mut(&self.project);
            project.expect("the project was found above").egress = egress;
            change.event(Subject::Project(self.project), Some(self.project), EventKind::SettingsChanged);
        }

        Ok(())
    }
}
