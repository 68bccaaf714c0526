//! Finds names that differ only in case. The state distinguishes them; people, their file systems and DNS do not.
//!
//! The name table is sorted by bytes, so `Web` and `web` are far apart. The search seeks one spelling of the name, and
//! uses the next entry there to skip to the next possible spelling. It needs a few lookups, however many names
//! there are.

use scp_model::Name;

use crate::{NameScope, State};

impl State {
    /// Finds a name in this scope that differs from `name` only in case.
    pub fn name_in_another_case(&self, scope: NameScope, name: &Name) -> Option<&Name> {
        let mut from = next_writing(name.as_str(), "")?;
        loop {
            let start = Name::new(from).expect("a name stays one in another case");
            let ((found_in, found), _) = self.derived.names.range((scope, start)..).next()?;
            if *found_in != scope {
                return None;
            }
            if found != name && found.as_str().eq_ignore_ascii_case(name.as_str()) {
                return Some(found);
            }

            // To skip `name` itself, append a NUL. No name contains one, so the result sorts directly after `name`.
            let after = if found == name { format!("{found}\0") } else { found.to_string() };
            from = next_writing(name.as_str(), &after)?;
        }
    }
}

/// The first case variant of a name, in byte order, that does not sort before `from`.
fn next_writing(name: &str, from: &str) -> Option<String> {
    let mut out = name.to_ascii_uppercase().into_bytes();
    // Position of the last upper-case letter so far. Lower-casing it gives the next variant in byte order.
    let mut last_capital = None;
    for (at, wanted) in from.bytes().enumerate() {
        let Some(capital) = out.get(at).copied() else { return raised(out, last_capital) };
        let small = capital.to_ascii_lowercase();

        if wanted < capital {
            return text(out);
        }
        if wanted == capital {
            last_capital = if small == capital { last_capital } else { Some(at) };
            continue;
        }
        if wanted > small {
            return raised(out, last_capital);
        }

        out[at] = small;
        if wanted < small {
            return text(out);
        }
    }

    text(out)
}

fn raised(mut out: Vec<u8>, at: Option<usize>) -> Option<String> {
    let (_, rest) = out.split_at_mut(at?);
    rest.make_ascii_uppercase();
    rest[0].make_ascii_lowercase();
    text(out)
}

fn text(bytes: Vec<u8>) -> Option<String> {
    Some(String::from_utf8(bytes).expect("a name is ASCII"))
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use scp_model::{Subject, UserId};

    use super::*;

    fn name(text: &str) -> Name {
        Name::new(text).expect("a name")
    }

    proptest! {
        #[test]
        fn a_name_in_another_case_is_found_wherever_it_stands(
            names in prop::collection::btree_set("[abAB1][abAB1-]{0,3}[abAB]", 0..12), asked in "[abAB1][abAB1-]{0,3}[abAB]",
        ) {
            let mut state = State::default();
            for (at, text) in names.iter().enumerate() {
                let subject = Subject::User(UserId::from_u128(at as u128));
                state.derived.names.insert((NameScope::Users, name(text)), subject);
                state.derived.names.insert((NameScope::Flavors, name("aB")), subject);
            }
            let expected = names.iter().any(|it| *it != asked && it.eq_ignore_ascii_case(&asked));
            let found = state.name_in_another_case(NameScope::Users, &name(&asked));
            prop_assert_eq!(found.is_some(), expected, "{:?}", found);
            prop_assert!(found.is_none_or(|it| names.contains(it.as_str()) && it.as_str() != asked));
        }
    }
}
