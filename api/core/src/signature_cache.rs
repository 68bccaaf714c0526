//! Cache of verified token signatures. A signature's validity for a key and a text never changes, so it is computed once.
//! The token's own validity can change, and is checked on every request ([`token`](super::token)).
//!
//! The cache stores one hash of key, text and signature, so a different key, token or signature is a cache miss. Invalid
//! signatures are not cached.

use std::{
    collections::BTreeSet,
    mem,
    sync::{Mutex, MutexGuard},
};

use sha2::{Digest, Sha256};

/// Maximum number of signatures in each of the cache's two generations (recent and older entries). It exceeds a city's
/// concurrent users, and takes less than 1 MiB. An evicted signature only costs another verification.
const GENERATION_MAX: usize = 8192;

type Hash = [u8; 32];

/// A thread-safe cache that evicts the least recently used entries, a generation at a time.
#[derive(Default)]
pub struct SignatureCache {
    generations: Mutex<Generations>,
}

#[derive(Default)]
struct Generations {
    young: BTreeSet<Hash>,
    old: BTreeSet<Hash>,
}

impl SignatureCache {
    /// Whether the signature is valid. Calls `verify` unless it was found valid before.
    pub(crate) fn or_verify(
        &self,
        key: &[u8; 32],
        text: &[u8],
        signature: &[u8; 64],
        verify: impl FnOnce() -> bool,
    ) -> bool {
        // Only the text has a variable length, so different inputs never yield the same concatenation.
        let hash = Sha256::new().chain_update(key).chain_update(text).chain_update(signature).finalize();
        let hash: Hash = hash.into();
        if self.generations().contains(&hash) {
            return true;
        }

        let right = verify();
        if right {
            self.generations().insert(hash);
        }
        right
    }

    fn generations(&self) -> MutexGuard<'_, Generations> {
        self.generations.lock().expect("nothing panics while it holds this lock")
    }
}

impl Generations {
    fn contains(&mut self, hash: &Hash) -> bool {
        if self.young.contains(hash) {
            return true;
        }

        let known = self.old.remove(hash);
        if known {
            self.insert(*hash);
        }
        known
    }

    fn insert(&mut self, hash: Hash) {
        if self.young.len() == GENERATION_MAX {
            self.old = mem::take(&mut self.young);
        }
        self.young.insert(hash);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn is_known(proven: &SignatureCache, number: usize) -> bool {
        proven.or_verify(&[1; 32], &number.to_be_bytes(), &[2; 64], || false)
    }

    fn learn(proven: &SignatureCache, number: usize) {
        assert!(proven.or_verify(&[1; 32], &number.to_be_bytes(), &[2; 64], || true));
    }

    #[test]
    fn what_was_right_is_remembered_and_what_was_wrong_is_not() {
        let proven = SignatureCache::default();
        assert!(!is_known(&proven, 1));
        learn(&proven, 1);
        assert!(is_known(&proven, 1));
        assert!(!is_known(&proven, 2));
        assert!(!proven.or_verify(&[3; 32], &1usize.to_be_bytes(), &[2; 64], || false), "another key");
        assert!(!proven.or_verify(&[1; 32], &1usize.to_be_bytes(), &[3; 64], || false), "another signature");
    }

    #[test]
    fn what_is_asked_for_stays_and_the_rest_is_forgotten_in_time() {
        let proven = SignatureCache::default();
        for number in 0..4 * GENERATION_MAX {
            learn(&proven, number);
            learn(&proven, 0);
        }
        assert!(is_known(&proven, 0));
        assert!(!is_known(&proven, 1));

        let generations = proven.generations();
        assert!(generations.young.len() + generations.old.len() <= 2 * GENERATION_MAX);
    }
}
