//! Treaties with other cities.

use scp_model::{Kind, Name, Rejection, resource::Resource, treaty::Treaty};

use super::{Draft, invalid};
use crate::State;

/// Maximum size of a treaty's text, which people have to read.
const DOCUMENT_BYTES_MAX: usize = 64 << 10;
const ADDRESSES_MAX: usize = 32;

pub(super) fn treaty(state: &State, draft: &Draft<'_>, asked: Treaty) -> Result<Treaty, Rejection> {
    if state.city.as_ref().is_some_and(|city| city.id == asked.city) {
        return Err(invalid("document", "is a treaty of this city with itself"));
    }

    let before = draft.own::<Treaty>();
    let is_another = |before: &Treaty| {
        before.city != asked.city || before.authority != asked.authority && !before.has_new_authority
    };
    if before.is_some_and(is_another) {
        return Err(invalid("document", "is of another city, or of another key: leave the old treaty first"));
    }

    let mut others = state.each::<Treaty>().filter(|(other, _)| other.id != draft.id);
    if let Some((other, _)) = others.find(|(_, other)| other.city == asked.city) {
        return Err(invalid("document", format!("is of a city that has a treaty already: {}", other.name)));
    }
    if before.is_none_or(|before| before.until != asked.until) && asked.until <= state.time {
        return Err(invalid("document", "is of a treaty that has ended: ask for a new one"));
    }
    if asked.questions.is_empty() {
        return Err(invalid("questions", "are none: the treaty would allow nothing"));
    }

    let limits = [
        ("bytes of a treaty", asked.document.len(), DOCUMENT_BYTES_MAX),
        ("addresses of a city", asked.addresses.len(), ADDRESSES_MAX),
    ];

    match limits.into_iter().find(|(_, length, limit)| length > limit) {
        Some((what, _, limit)) => Err(Rejection::LimitReached { what: what.into(), limit: limit as u64 }),
        None => Ok(asked),
    }
}

impl State {
    /// The treaty with the city of that name.
    pub fn treaty_with(&self, city: &Name) -> Option<(&Resource, &Treaty)> {
        let found = self.find_resource(Kind::Treaty, None, city.as_str())?;
        Some((found, self.spec_of::<Treaty>(found.id)?))
    }
}
