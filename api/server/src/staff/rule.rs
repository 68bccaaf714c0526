//! The groups of a staff rule as users write them: `DIRECTORY:GROUP`, or only `GROUP` in a city with one directory.

use std::collections::BTreeSet;

use scp_model::{Level, Name, Text, message, site::staff::AccessRule};
use scp_state::State;

use crate::providers;

/// The group that a text names, with its directories. Their set is empty if the rule cannot store one yet.
fn parse<'a>(state: &State, before: &AccessRule, text: &'a str) -> Result<(&'a str, BTreeSet<Name>), Text> {
    // The name of an OpenID group can contain a colon.
    if !before.groups.contains(text)
        && let Some((prefix, group)) = text.split_once(':')
        && let Ok((directory, _)) = providers::find(state, prefix)
    {
        return Ok((group.trim(), [directory.clone()].into()));
    }
    if state.level < Level::FIFTH {
        return Ok((text, BTreeSet::new()));
    }

    let all: BTreeSet<Name> = state.providers().map(|(name, _)| name.clone()).collect();
    let first = match all.first() {
        Some(first) if all.len() > 1 => first,
        _ => return Ok((text, all)),
    };

    // A repeated push means the same group as before, also after the city has got another directory.
    let kept = before.directories.get(text).map(|names| names & &all).filter(|names| !names.is_empty());
    kept.map(|names| (text, names)).ok_or_else(|| {
        let names: Vec<&str> = all.iter().map(Name::as_str).collect();
        message::staff_group_needs_directory(names.join(", "), format!("{first}:{text}")).text()
    })
}

/// Returns the rule with its groups replaced.
pub(crate) fn with_groups(state: &State, rule: &AccessRule, texts: &[String]) -> Result<AccessRule, Text> {
    let before = state.rule_in_force(rule);
    let mut changed = AccessRule { networks: rule.networks.clone(), ..AccessRule::default() };
    for text in texts {
        let (group, directories) = parse(state, &before, text.trim())?;
        if group.to_lowercase().starts_with("cn=") {
            return Err("give the group's name instead of its DN".into());
        }
        changed.groups.insert(group.to_owned());
        if !directories.is_empty() {
            changed.directories.entry(group.to_owned()).or_default().extend(directories);
        }
    }

    Ok(changed)
}

/// The rule's groups as texts that [`with_groups`] accepts.
pub(crate) fn group_texts(state: &State, rule: &AccessRule) -> Vec<String> {
    let all: BTreeSet<Name> = state.providers().map(|(name, _)| name.clone()).collect();
    let mut texts = Vec::new();
    for (group, directories) in state.rule_in_force(rule).directories {
        let is_obvious = all.len() == 1 && directories == all;
        if is_obvious || directories.is_empty() || state.level < Level::FIFTH {
            texts.push(group);
        } else {
            texts.extend(directories.iter().map(|directory| format!("{directory}:{group}")));
        }
    }

    texts
}
