//! The rules of a security group as one list with stable ids.
//!
//! A group stores some rules without an id: its plain ingress rules, the rule that admits members, and the default that allows
//! all egress. Their ids derive from their content. When one of them is removed, the others move to `rules_by_id` under the
//! same ids.

use scp_model::{
    Rejection, ResourceId,
    network::{
        node::{Protocol, Rule, Source},
        rule::{GroupRule, IpFamily, RuleDirection},
        spec::SecurityGroup,
    },
    texts,
};

use super::invalid;
use crate::apply::derived_id;

/// Maximum number of rules in one security group.
pub const RULES_MAX: usize = 200;
/// Maximum characters of a rule's description, as in Neutron.
const DESCRIPTION_CHARS_MAX: usize = 255;
/// Maximum length of a rule's protocol name or range text. Every valid value is shorter.
const TEXT_BYTES_MAX: usize = 64;

/// Derives an id for a rule that is stored without one.
pub fn rule_id(group: ResourceId, rule: &GroupRule) -> ResourceId {
    let content = scp_codec::to_payload(&(rule.direction, rule.effect())).expect("a rule encodes");
    derived_id(group.0, &format!("rule {content:02x?}"))
}

/// The rules that allow all egress.
pub fn open_egress() -> [GroupRule; 2] {
    IpFamily::BOTH.map(|family| GroupRule::new(RuleDirection::Egress, family, Protocol::Any, None))
}

/// Every rule of the group with this id.
pub fn all_rules(id: ResourceId, group: &SecurityGroup) -> Vec<(ResourceId, GroupRule)> {
    let mut rules: Vec<GroupRule> = Vec::new();
    if !group.restricts_egress {
        rules.extend(open_egress());
    }
    if group.admits_members {
        let members = Rule { protocol: Protocol::Any, from: Source::Group(id) };
        rules.extend(GroupRule::per_family(RuleDirection::Ingress, members));
    }
    for rule in &group.rules {
        rules.extend(GroupRule::per_family(RuleDirection::Ingress, *rule));
    }

    let mut by_id = group.rules_by_id.clone();
    for rule in rules {
        by_id.entry(rule_id(id, &rule)).or_insert(rule);
    }

    by_id.into_iter().collect()
}

/// The group without the rules that `is_removed` selects. All other rules keep their ids.
pub fn without_rules(
    id: ResourceId,
    group: &SecurityGroup,
    is_removed: impl Fn(ResourceId, &GroupRule) -> bool,
) -> SecurityGroup {
    let stays = |rule: &GroupRule| !is_removed(rule_id(id, rule), rule);
    let is_intact = |rule: Rule| GroupRule::per_family(RuleDirection::Ingress, rule).iter().all(stays);
    let members = Rule { protocol: Protocol::Any, from: Source::Group(id) };
    let mut remaining = SecurityGroup {
        rules: group.rules.iter().copied().filter(|rule| is_intact(*rule)).collect(),
        admits_members: group.admits_members && is_intact(members),
        restricts_egress: group.restricts_egress || !open_egress().iter().all(stays),
        rules_by_id: Default::default(),
    };

    let implied = all_rules(id, &remaining);
    let is_stored = |(rule_id, rule): &(ResourceId, GroupRule)| {
        !is_removed(*rule_id, rule) && !implied.iter().any(|(implied, _)| implied == rule_id)
    };
    remaining.rules_by_id = all_rules(id, group).into_iter().filter(is_stored).collect();
    remaining
}

pub(super) fn security_group(asked: SecurityGroup) -> Result<SecurityGroup, Rejection> {
    if asked.rules.len() + asked.rules_by_id.len() > RULES_MAX {
        return Err(Rejection::LimitReached {
            what: "rules of one security group".into(),
            limit: RULES_MAX as u64,
        });
    }

    for rule in asked.rules_by_id.values() {
        if rule.description.chars().count() > DESCRIPTION_CHARS_MAX {
            return Err(invalid("description", format!("has more than {DESCRIPTION_CHARS_MAX} characters")));
        }

        if rule.protocol_name.iter().chain(&rule.range_text).any(|text| text.len() > TEXT_BYTES_MAX) {
            return Err(invalid(
                "rules",
                format!("a protocol or range has more than {TEXT_BYTES_MAX} bytes"),
            ));
        }

        if matches!(rule.peer, Some(Source::Range(range)) if IpFamily::of(range) != rule.family) {
            return Err(invalid("rules", texts::range_another_address_family_than()));
        }
    }

    Ok(asked)
}
