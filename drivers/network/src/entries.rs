//! Kernel tables as text. Desired and observed entries have the same form, and their difference becomes commands for `ip` and
//! `bridge`.

use std::collections::BTreeMap;

/// Maps each entry's key to the rest of it, both in the syntax of the command that creates it:
/// `10.0.0.12 dev br101`, `lladdr 02:00:00:01:00:12 nud permanent`.
pub(crate) type Entries = BTreeMap<String, String>;

/// The command words that add an entry, and those that remove one.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Verbs {
    pub(crate) make: &'static str,
    pub(crate) remove: &'static str,
}

impl Verbs {
    pub(crate) const ADDRESS: Self = Self { make: "address replace", remove: "address del" };
    pub(crate) const NEIGHBOUR: Self = Self { make: "neigh replace", remove: "neigh del" };
    pub(crate) const FORWARDING: Self = Self { make: "fdb replace", remove: "fdb del" };
    pub(crate) const ROUTE: Self = Self { make: "route replace", remove: "route del" };
    /// A rule cannot be replaced; its entire text is its key.
    pub(crate) const RULE: Self = Self { make: "rule add", remove: "rule del" };
}

/// The commands that turn `seen` into `wanted`. Old entries are removed first; otherwise removing one would
/// delete an address that has just moved to another interface.
pub(crate) fn changes(verbs: Verbs, wanted: &Entries, seen: &Entries) -> Vec<String> {
    let old = seen.keys().filter(|key| !wanted.contains_key(*key));
    let new = wanted.iter().filter(|(key, rest)| seen.get(*key) != Some(rest));
    let old = old.map(|key| format!("{} {key}", verbs.remove));
    old.chain(new.map(|(key, rest)| format!("{} {key} {rest}", verbs.make).trim_end().to_string())).collect()
}

/// Describes the differences between `wanted` and `seen` in human-readable form.
pub(crate) fn differences(what: &str, wanted: &Entries, seen: &Entries) -> Vec<String> {
    let gone =
        wanted.keys().filter(|key| !seen.contains_key(*key)).map(|key| format!("{what} {key} was gone"));
    let changed = wanted.iter().filter(|(key, rest)| seen.get(*key).is_some_and(|seen| seen != *rest));
    let foreign =
        seen.keys().filter(|key| !wanted.contains_key(*key)).map(|key| format!("{what} {key} was there"));
    gone.chain(changed.map(|(key, _)| format!("{what} {key} was changed"))).chain(foreign).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn entries(pairs: &[(&str, &str)]) -> Entries {
        pairs.iter().map(|(key, rest)| ((*key).into(), (*rest).into())).collect()
    }

    #[test]
    fn only_what_differs_is_changed_and_old_entries_go_first() {
        let wanted = entries(&[("a dev br1", "x"), ("b dev br1", "x"), ("c dev br1", "")]);
        let seen = entries(&[("a dev br1", "x"), ("b dev br1", "y"), ("c dev br2", "")]);
        assert_eq!(
            changes(Verbs::NEIGHBOUR, &wanted, &seen),
            ["neigh del c dev br2", "neigh replace b dev br1 x", "neigh replace c dev br1"]
        );
        assert_eq!(
            differences("neighbour", &wanted, &seen),
            [
                "neighbour c dev br1 was gone",
                "neighbour b dev br1 was changed",
                "neighbour c dev br2 was there"
            ]
        );
        assert_eq!(changes(Verbs::NEIGHBOUR, &seen, &seen), Vec::<String>::new());
    }
}
