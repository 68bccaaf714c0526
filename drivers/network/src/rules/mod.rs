//! nftables tables as data, so that small changes are applied incrementally and only rules in an unknown state are fully reloaded.

#[cfg(test)]
mod changes;
pub(crate) mod kept;
mod lan;
pub(crate) mod node;
mod ports;
pub(crate) mod router;
mod shared;

use std::{collections::BTreeMap, fmt::Write};

use crate::entries::Entries;

/// Tables by family and name: `inet scp`.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Ruleset(pub(crate) BTreeMap<&'static str, Table>);

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Table {
    pub(crate) sets: BTreeMap<String, Set>,
    pub(crate) chains: BTreeMap<String, Chain>,
}

/// An nftables set, or a map if its elements have values.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Set {
    /// The nftables keyword: `set` or `map`.
    word: &'static str,
    /// The set's type, such as `type ipv4_addr : verdict`.
    of: &'static str,
    pub(crate) elements: Entries,
}

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Chain {
    /// The chain's hook, such as `type filter hook forward priority filter; policy accept;`. `None` for a
    /// chain that is only jumped to.
    hook: Option<&'static str>,
    rules: Vec<String>,
}

impl Chain {
    pub(crate) fn new(rules: Vec<String>) -> Self {
        Self { hook: None, rules }
    }

    pub(crate) fn hooked(hook: &'static str, rules: Vec<String>) -> Self {
        Self { hook: Some(hook), rules }
    }
}

impl Table {
    pub(crate) fn set(&mut self, name: &str, of: &'static str) -> &mut Entries {
        self.add(name, "set", of)
    }

    pub(crate) fn map(&mut self, name: &str, of: &'static str) -> &mut Entries {
        self.add(name, "map", of)
    }

    fn add(&mut self, name: &str, word: &'static str, of: &'static str) -> &mut Entries {
        let set = self.sets.entry(name.into()).or_insert_with(|| Set { word, of, elements: Entries::new() });
        &mut set.elements
    }

    pub(crate) fn chain(&mut self, name: &str, chain: Chain) {
        self.chains.insert(name.into(), chain);
    }
}

/// Formats elements as `{ a, b : jump c }`.
fn braces<'a>(elements: impl Iterator<Item = (&'a String, &'a String)>) -> String {
    let element = |(key, rest): (&String, &String)| match rest.is_empty() {
        true => key.clone(),
        false => format!("{key} : {rest}"),
    };
    format!("{{ {} }}", elements.map(element).collect::<Vec<_>>().join(", "))
}

impl Ruleset {
    /// Returns a script that replaces all tables atomically, so that no packet sees a partial ruleset.
    pub(crate) fn whole(&self) -> String {
        let mut text = String::new();
        for (name, table) in &self.0 {
            // Create the table first, because deleting a missing one fails.
            write!(text, "table {name} {{}}\ndelete table {name}\ntable {name} {{\n").expect(WRITES);

            for (name, set) in &table.sets {
                writeln!(text, "  {} {name} {{ {}; }}", set.word, set.of).expect(WRITES);
            }

            for (name, chain) in &table.chains {
                writeln!(text, "  chain {name} {{").expect(WRITES);
                for line in chain.hook.iter().copied().chain(chain.rules.iter().map(String::as_str)) {
                    writeln!(text, "    {line}").expect(WRITES);
                }
                text.push_str("  }\n");
            }

            text.push_str("}\n");

            // Add the elements after the chains that they jump to.
            for (set, elements) in table.sets.iter().filter(|(_, set)| !set.elements.is_empty()) {
                let elements = braces(elements.elements.iter());
                writeln!(text, "add element {name} {set} {elements}").expect(WRITES);
            }
        }
        text
    }

    /// The commands that turn `old` into this ruleset, provided that no other program has changed it. Empty if nothing differs.
    pub(crate) fn changes(&self, old: &Self) -> String {
        let mut text = String::new();
        for (name, table) in &self.0 {
            match old.0.get(name) {
                Some(old) => table.changes(old, name, &mut text),
                None => return self.whole(),
            }
        }
        text
    }
}

const WRITES: &str = "a string takes all";

impl Table {
    /// Writes the changes from `old`. New chains are added before the rules and elements that jump to them, and old
    /// ones are deleted afterwards.
    fn changes(&self, old: &Self, table: &str, text: &mut String) {
        let mut emit = |line: String| writeln!(text, "{line}").expect(WRITES);
        let new_sets = self.sets.iter().filter(|(name, _)| !old.sets.contains_key(*name));
        new_sets.for_each(|(name, set)| emit(format!("add {} {table} {name} {{ {}; }}", set.word, set.of)));

        let changed = self.chains.iter().filter(|(name, chain)| old.chains.get(*name) != Some(chain));
        for (name, chain) in changed.clone() {
            match old.chains.contains_key(name) {
                true => emit(format!("flush chain {table} {name}")),
                false => {
                    let hook = chain.hook.map(|hook| format!(" {{ {hook} }}")).unwrap_or_default();
                    emit(format!("add chain {table} {name}{hook}"));
                }
            }
        }

        for (name, chain) in changed {
            chain.rules.iter().for_each(|rule| emit(format!("add rule {table} {name} {rule}")));
        }

        let none = Entries::new();
        let before = |name: &String| old.sets.get(name).map_or(&none, |set| &set.elements);
        for (name, set) in &self.sets {
            let old = before(name);
            let new = &set.elements;
            let mut gone = old.iter().filter(|(key, rest)| new.get(*key) != Some(rest)).peekable();
            if gone.peek().is_some() {
                let keys = gone.map(|(key, _)| (key, &NOTHING));
                emit(format!("delete element {table} {name} {}", braces(keys)));
            }

            let mut added = new.iter().filter(|(key, rest)| old.get(*key) != Some(rest)).peekable();
            if added.peek().is_some() {
                emit(format!("add element {table} {name} {}", braces(added)));
            }
        }

        for name in old.chains.keys().filter(|name| !self.chains.contains_key(*name)) {
            emit(format!("flush chain {table} {name}"));
            emit(format!("delete chain {table} {name}"));
        }

        for (name, set) in old.sets.iter().filter(|(name, _)| !self.sets.contains_key(*name)) {
            emit(format!("delete {} {table} {name}", set.word));
        }
    }
}

static NOTHING: String = String::new();
