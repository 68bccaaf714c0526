//! This node's view of the city's members, and the time up to which that view is current.
//!
//! A node's state is stale after the node was off or partitioned. A node that joined meanwhile is missing from it and may be
//! the leader by now; refusing it would keep this node from ever catching up. The member keys therefore come with the state's
//! timestamp, and an unknown key is checked by its certificate's issue time:
//!
//! ```text
//! issued after the timestamp ──▶ joined later than our state reaches: the CA vouches for it
//! issued before              ──▶ missing from our state only because it was removed: refused
//! ```
//! A removed node's last certificate predates its removal, so every node that knows of the removal refuses it. Its key is
//! refused permanently: no node renews a certificate for it. But whoever has the CA's key can certify a new one, so after a
//! replacement of the CA, a former CA vouches only for keys in the list.

use std::{
    collections::BTreeMap,
    ops::{Deref, DerefMut},
};

use data_encoding::BASE64;
use rustls::pki_types::CertificateDer;
use scp_model::{NodeId, PublicKey, Timestamp};

use crate::{
    certificate::{self, Certificate},
    join::CLOCK_SKEW_MS_MAX,
};

/// The allowed difference between the clock that issued a certificate and the one that stamped our state.
const SKEW_MS: u64 = 2 * CLOCK_SKEW_MS_MAX;

/// The keys of the city's members.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Members {
    keys: BTreeMap<NodeId, PublicKey>,
    /// Time of the last command in the state that the keys are from. Nodes that joined later are not listed.
    known_until: Timestamp,
    /// The city's CA, followed by the former ones.
    authorities: Vec<CertificateDer<'static>>,
}

/// The default is an empty list that is known to be complete.
impl Default for Members {
    fn default() -> Self {
        Self { keys: BTreeMap::new(), known_until: Timestamp(u64::MAX), authorities: Vec::new() }
    }
}

/// Builds a list that is treated as always up to date, so an unlisted key is never taken for a new member's;
/// see [`Members::known_until`].
impl FromIterator<(NodeId, PublicKey)> for Members {
    fn from_iter<T: IntoIterator<Item = (NodeId, PublicKey)>>(keys: T) -> Self {
        Self { keys: keys.into_iter().collect(), ..Self::default() }
    }
}

impl Deref for Members {
    type Target = BTreeMap<NodeId, PublicKey>;

    fn deref(&self) -> &Self::Target {
        &self.keys
    }
}

impl DerefMut for Members {
    fn deref_mut(&mut self) -> &mut Self::Target {
        &mut self.keys
    }
}

/// The result of looking up a key in the list of members.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Known {
    Member,
    /// The key is not in the list, but the list may be too old to have it.
    Perhaps,
    Removed,
}

impl Members {
    /// Marks the list as complete only up to `time`, when the last command of its state was applied.
    #[must_use]
    pub fn known_until(mut self, time: Timestamp) -> Self {
        self.known_until = time;
        self
    }

    /// Sets the certificates (PEM) of the city's current CA and its former CAs.
    #[must_use]
    pub fn with_authorities<'a>(mut self, authorities: impl IntoIterator<Item = &'a str>) -> Self {
        self.authorities =
            authorities.into_iter().filter_map(|pem| certificate::from_pem(pem).ok()).collect();
        self
    }

    /// Returns the CA with which to verify unlisted keys: the newer of the list's CA and `own`, which issued
    /// this node's certificate.
    pub(crate) fn newest<'a>(&'a self, own: &'a [u8]) -> &'a [u8] {
        let is_listed = self.authorities.iter().any(|authority| **authority == *own);
        match self.authorities.first() {
            Some(newest) if is_listed => newest,
            Some(_) | None => own,
        }
    }

    /// Parses `leaf` if its key is a member's, and any current or former CA of the city issued it.
    pub(crate) fn of_member(&self, leaf: &[u8]) -> Option<Certificate> {
        let facts =
            self.authorities.iter().find_map(|authority| certificate::issued_by(leaf, authority).ok())?;
        (self.look_up(&facts) == Known::Member).then_some(facts)
    }

    /// Whether a connection to `node`, accepted under the earlier list `before`, must now be closed.
    pub fn excludes(&self, node: NodeId, before: &Self) -> bool {
        let has_new_authority = self.authorities.first() != before.authorities.first();
        !self.contains_key(&node) && (before.contains_key(&node) || has_new_authority)
    }

    /// Whether both have the same keys and CAs.
    pub fn is_same(&self, other: &Self) -> bool {
        (&self.keys, &self.authorities) == (&other.keys, &other.authorities)
    }

    /// Serialises the list for processes without access to the state: the time, then a line for each key and
    /// each CA.
    pub fn to_text(&self) -> String {
        let keys = self.keys.values().map(|key| format!("key {}\n", BASE64.encode(&key.0)));
        let authorities = self.authorities.iter().map(|der| format!("ca {}\n", BASE64.encode(der)));
        std::iter::once(format!("{}\n", self.known_until.0)).chain(keys).chain(authorities).collect()
    }

    pub fn from_text(text: &str) -> Option<Self> {
        let mut lines = text.lines();
        let mut members = Self::default().known_until(Timestamp(lines.next()?.parse().ok()?));
        for (word, value) in lines.filter_map(|line| line.split_once(' ')) {
            let bytes = BASE64.decode(value.as_bytes()).ok()?;
            match word {
                "key" => {
                    let key = PublicKey(bytes.try_into().ok()?);
                    members.keys.insert(certificate::node_id(&key), key);
                }
                "ca" => members.authorities.push(bytes.into()),
                _ => {}
            }
        }

        Some(members)
    }

    pub(crate) fn look_up(&self, certificate: &Certificate) -> Known {
        match self.keys.get(&certificate.node()) {
            Some(key) if *key == certificate.public_key => Known::Member,
            // A member has this id with a different key, so this key is no member's, however old the list is.
            Some(_) => Known::Removed,
            None if certificate.issued_at().plus_ms(SKEW_MS) >= self.known_until => Known::Perhaps,
            None => Known::Removed,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{authority::BACKDATE_MS, certificate::node_id};

    const STATE: u64 = 10_000_000;

    fn issued(key: u8, at: u64) -> Certificate {
        Certificate {
            public_key: PublicKey([key; 32]),
            not_before: Timestamp(at - BACKDATE_MS),
            not_after: Timestamp(u64::MAX),
            is_authority: false,
        }
    }

    fn members() -> Members {
        let key = PublicKey([1; 32]);
        Members::from_iter([(node_id(&key), key)]).known_until(Timestamp(STATE))
    }

    #[test]
    fn a_known_key_is_a_member_however_old_its_certificate() {
        assert_eq!(members().look_up(&issued(1, STATE - 5_000_000)), Known::Member);
    }

    #[test]
    fn an_unknown_key_is_judged_by_when_it_was_vouched_for() {
        assert_eq!(members().look_up(&issued(2, STATE + 1)), Known::Perhaps);
        assert_eq!(members().look_up(&issued(2, STATE - SKEW_MS)), Known::Perhaps, "clocks differ");
        assert_eq!(members().look_up(&issued(2, STATE - SKEW_MS - 1)), Known::Removed);
    }

    #[test]
    fn a_list_without_an_age_is_certain() {
        assert_eq!(Members::default().look_up(&issued(2, STATE)), Known::Removed);
    }
}
