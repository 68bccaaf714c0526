//! The eleven risks of `docs/cloudify.md`, and the results of their checks.

use std::collections::BTreeMap;

use anyhow::Result;
use serde_json::Value;

use crate::progress;

pub const RISKS: [&str; 11] = [
    "lock_in",
    "integrity",
    "confidentiality",
    "provider_chain",
    "tenant_tools",
    "administrators",
    "transparency",
    "subcontractors",
    "location",
    "transfers",
    "applicable_law",
];

/// A risk passes if it was checked, and none of its checks failed.
#[derive(Debug, Default)]
pub struct Risks(BTreeMap<&'static str, bool>);

impl Risks {
    pub fn record(&mut self, risk: &'static str, checked: Result<()>) {
        assert!(RISKS.contains(&risk), "{risk} is not one of the risks");
        if let Err(error) = &checked {
            progress!("a check of the risk {risk} failed: {error:#}");
        }
        *self.0.entry(risk).or_insert(true) &= checked.is_ok();
    }

    fn has_passed(&self, risk: &str) -> bool {
        self.0.get(risk) == Some(&true)
    }

    pub fn passed(&self) -> impl Iterator<Item = &'static str> {
        RISKS.into_iter().filter(|risk| self.has_passed(risk))
    }

    pub fn not_passed(&self) -> impl Iterator<Item = String> {
        RISKS.into_iter().filter(|risk| !self.has_passed(risk)).map(|risk| format!("the risk {risk}"))
    }

    pub fn json(&self) -> Value {
        RISKS.into_iter().map(|risk| (risk, self.has_passed(risk))).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_risk_passes_only_if_it_was_checked_and_no_check_failed() {
        let mut risks = Risks::default();
        risks.record("location", Err(anyhow::anyhow!("a byte is abroad")));
        ["location", "integrity"].into_iter().for_each(|risk| risks.record(risk, Ok(())));
        assert_eq!((risks.passed().collect::<Vec<_>>(), risks.not_passed().count()), (vec!["integrity"], 10));
    }

    #[test]
    fn the_guide_names_the_check_of_each_risk() {
        let guide = crate::cargo::read("docs/cloudify.md").expect("the guide exists");
        assert_eq!(RISKS.into_iter().find(|risk| !guide.contains(&format!("`{risk}`"))), None);
    }
}
