//! Version constraints of Composer, npm and pip.

use std::sync::LazyLock;

use regex::Regex;

use super::index::pattern;

pub(crate) type Version = [u32; 3];

static TERM: LazyLock<Regex> =
    LazyLock::new(|| pattern(r"(\^|~=|~|>=|<=|!=|==|>|<|\s-\s)?\s*v?([0-9]+(?:\.[0-9]+){0,2})[\w.*@]*"));

/// Whether a constraint admits a version. One without a number admits every version. `~1.2` has Composer's
/// meaning, which is wider than npm's.
pub(crate) fn admits(constraint: &str, version: Version) -> bool {
    constraint.split('|').filter(|range| !range.trim().is_empty() || !constraint.contains('|')).any(|range| {
        TERM.captures_iter(range).all(|term| {
            let bound: Vec<u32> = term[2].split('.').map(|part| part.parse().unwrap_or(u32::MAX)).collect();
            let own = &version[..bound.len()];
            let bound = &bound[..];
            let fixed = (bound.len() - 1).max(1);
            match term.get(1).map_or("", |operator| operator.as_str().trim()) {
                "^" => own >= bound && own[0] == bound[0],
                "~" | "~=" => own >= bound && own[..fixed] == bound[..fixed],
                ">=" => own >= bound,
                ">" => own > bound || (own == bound && version[bound.len()..].iter().any(|part| *part > 0)),
                "<=" | "-" => own <= bound,
                "<" => own < bound,
                "!=" => own != bound,
                _ if range.contains(" - ") => own >= bound,
                _ => own == bound,
            }
        })
    })
}

/// Whether every version that the constraint names is later than the release series of `version`.
pub(crate) fn needs_later(constraint: &str, version: Version) -> bool {
    !admits(constraint, version)
        && TERM.captures_iter(constraint).all(|term| {
            let bound: Vec<u32> = term[2].split('.').map(|part| part.parse().unwrap_or(u32::MAX)).collect();
            bound[..] > version[..bound.len()]
        })
}
