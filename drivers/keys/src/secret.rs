//! Splits, wraps and seals secrets. **Every construction here is a stored format.**
//!
//! | what | how |
//! |---|---|
//! | shares | Shamir's scheme over the scalar field of Curve25519; a server's x is its id plus 1 |
//! | wrapping | a random nonce, then ChaCha20-Poly1305; the associated data says what the key is for |
//! | sealing | an ephemeral public key, then wrapping with a hash of the X25519 shared secret and both public keys |

use std::{collections::BTreeMap, fmt};

use curve25519_dalek::Scalar;
use ed25519_dalek::{SigningKey, VerifyingKey};
use ring::{
    aead::{Aad, CHACHA20_POLY1305, LessSafeKey, NONCE_LEN, Nonce, UnboundKey},
    digest::{SHA256, digest},
    rand::{SecureRandom, SystemRandom},
};
use scp_model::{Digest, NodeId, PublicKey, encryption::keys::Wrapped};
use serde::{Deserialize, Serialize};
use zeroize::{Zeroize, Zeroizing};

/// A secret, a share of one, or a key.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Secret(pub(crate) [u8; 32]);

impl Drop for Secret {
    fn drop(&mut self) {
        self.0.zeroize();
    }
}

impl fmt::Debug for Secret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Secret")
    }
}

fn random<const BYTES: usize>() -> [u8; BYTES] {
    let mut bytes = [0; BYTES];
    SystemRandom::new().fill(&mut bytes).expect("the kernel has randomness after it has booted");
    bytes
}

fn hash(parts: &[&[u8]]) -> [u8; 32] {
    let hashed = digest(&SHA256, &Zeroizing::new(parts.concat()));
    hashed.as_ref().try_into().expect("SHA-256 has 32 bytes")
}

fn x_of(node: NodeId) -> Scalar {
    Scalar::from(node.0) + Scalar::ONE
}

/// Derives the shared key that the owners of `own` and `other` both compute. One of the two public keys is
/// `ephemeral`, and the other is `recipient`.
fn agree(own: &SigningKey, other: &[u8; 32], ephemeral: &[u8; 32], recipient: &[u8; 32]) -> Option<Secret> {
    let other = VerifyingKey::from_bytes(other).ok().filter(|key| !key.is_weak())?;
    let shared = other.to_montgomery().mul_clamped(own.to_scalar_bytes());
    Some(Secret(hash(&[b"scp seal", shared.as_bytes(), ephemeral, recipient])))
}

impl Secret {
    pub(crate) fn generate() -> Self {
        Self(Scalar::from_bytes_mod_order_wide(&random()).to_bytes())
    }

    fn scalar(&self) -> Scalar {
        Scalar::from_bytes_mod_order(self.0)
    }

    /// Returns a digest that identifies the secret without revealing it.
    pub(crate) fn check(&self) -> Digest {
        Digest(hash(&[b"scp check", &self.0]))
    }

    /// Splits the secret into shares. Any `threshold` of them give the secret, and fewer reveal nothing about
    /// it.
    pub(crate) fn split(
        &self,
        threshold: u8,
        holders: impl Iterator<Item = NodeId>,
    ) -> BTreeMap<NodeId, Self> {
        // The polynomial's coefficients, highest degree first. The secret is the constant term.
        let coefficients: Vec<Self> =
            (1..threshold).map(|_| Self::generate()).chain([self.clone()]).collect();
        let value_at =
            |x: Scalar| coefficients.iter().fold(Scalar::ZERO, |sum, next| sum * x + next.scalar());
        holders.map(|node| (node, Self(value_at(x_of(node)).to_bytes()))).collect()
    }

    /// Recovers the secret by Lagrange interpolation at 0. Too few shares give a wrong value.
    pub(crate) fn combine(shares: &BTreeMap<NodeId, Self>) -> Self {
        let weight = |node: NodeId| -> Scalar {
            let others = shares.keys().filter(|other| **other != node).map(|other| x_of(*other));
            let mut numerator = Scalar::ONE;
            let mut denominator = Scalar::ONE;
            for x in others {
                numerator *= x;
                denominator *= x - x_of(node);
            }
            numerator * denominator.invert()
        };
        Self(shares.iter().map(|(node, share)| share.scalar() * weight(*node)).sum::<Scalar>().to_bytes())
    }

    fn cipher(&self) -> LessSafeKey {
        let key = Zeroizing::new(hash(&[b"scp wrap", &self.0]));
        LessSafeKey::new(UnboundKey::new(&CHACHA20_POLY1305, &*key).expect("the key has 32 bytes"))
    }

    pub(crate) fn wrap(&self, key: &Self, purpose: &str) -> Wrapped {
        let nonce = random::<NONCE_LEN>();
        let mut bytes = Zeroizing::new(key.0);
        let unique = Nonce::assume_unique_for_key(nonce);
        let tag = self.cipher().seal_in_place_separate_tag(unique, Aad::from(purpose), &mut *bytes);
        let tag = tag.expect("32 bytes are within the cipher's limit");
        Wrapped([&nonce[..], &bytes[..], tag.as_ref()].concat())
    }

    /// Unwraps a secret. Returns `None` if it is damaged, or was wrapped with another key or purpose.
    pub(crate) fn open(&self, wrapped: &[u8], purpose: &str) -> Option<Self> {
        let (nonce, rest) = wrapped.split_first_chunk::<NONCE_LEN>()?;
        let nonce = Nonce::assume_unique_for_key(*nonce);
        let mut bytes = Zeroizing::new(rest.to_vec());
        let opened = self.cipher().open_in_place(nonce, Aad::from(purpose), bytes.as_mut_slice()).ok()?;
        <[u8; 32]>::try_from(&*opened).ok().map(Self)
    }

    /// Encrypts the secret to the public key `recipient`. Returns `None` if that key is invalid.
    pub(crate) fn seal(&self, recipient: PublicKey) -> Option<Wrapped> {
        let own = SigningKey::from_bytes(&random());
        let ephemeral = own.verifying_key().to_bytes();
        let key = agree(&own, &recipient.0, &ephemeral, &recipient.0)?;
        Some(Wrapped([&ephemeral[..], &key.wrap(self, "city secret").0[..]].concat()))
    }

    pub(crate) fn unseal(sealed: &Wrapped, seed: &[u8; 32]) -> Option<Self> {
        let own = SigningKey::from_bytes(seed);
        let (ephemeral, wrapped) = sealed.0.split_first_chunk::<32>()?;
        agree(&own, ephemeral, ephemeral, own.verifying_key().as_bytes())?.open(wrapped, "city secret")
    }
}

/// The length of a sealed key: the ephemeral public key, the nonce, the key and the tag.
pub const SEALED_KEY_BYTES: usize = 32 + NONCE_LEN + 32 + 16;

/// Returns a random key, and that key sealed to a recovery code. `None` if the public key is invalid.
pub fn new_sealed_key(recovery_key: PublicKey) -> Option<(Digest, Wrapped)> {
    let key = Secret::generate();
    Some((Digest(key.0), key.seal(recovery_key)?))
}

/// Seals an existing key to a recovery code. `None` if the public key is invalid.
pub fn seal_key(key: Digest, recovery_key: PublicKey) -> Option<Wrapped> {
    Secret(key.0).seal(recovery_key)
}

/// Opens a sealed key. Returns `None` if it was sealed to another recovery code, or is damaged.
pub fn unseal_key(sealed: &Wrapped, seed: &[u8; 32]) -> Option<Digest> {
    Secret::unseal(sealed, seed).map(|key| Digest(key.0))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn bytes(hex: &str) -> Vec<u8> {
        (0..hex.len()).step_by(2).map(|at| u8::from_str_radix(&hex[at..at + 2], 16).unwrap()).collect()
    }

    fn secret(hex: &str) -> Secret {
        Secret(bytes(hex).try_into().unwrap())
    }

    #[test]
    fn any_threshold_of_shares_gives_the_secret_and_fewer_do_not() {
        let nodes = [0, 1, 2, 77, u64::MAX].map(NodeId);
        for threshold in 1..=3 {
            let secret = Secret::generate();
            let shares = secret.split(threshold, nodes.into_iter());
            for subset in 1..1_u32 << nodes.len() {
                let some = shares.iter().enumerate().filter(|(at, _)| subset >> at & 1 == 1);
                let some = some.map(|(_, (node, share))| (*node, share.clone())).collect();
                assert_eq!(Secret::combine(&some) == secret, subset.count_ones() >= u32::from(threshold));
            }
        }
    }

    /// The values were computed with Python's integers and its package `cryptography`.
    #[test]
    fn stored_shares_and_wrapped_keys_stay_readable() {
        let city = secret("9c9ac29fa1acdffcd73ef0a6bcf0d5b50156ae11cecf9f9c3f925d0e52beaf09");
        let shares = [
            (NodeId(4), secret("efb9a28f806054a657e8d797720cbf6b41f75bee363c28d8de15b3a9bf671c02")),
            (NodeId(9), secret("2fad78dc7977dba7ad2eb72b07228736819809cb9fa8b0137e9908452d11890a")),
        ];

        assert_eq!(Secret::combine(&shares.into()), city);
        assert_eq!(
            city.check().to_string(),
            "601e26b6a61f04709c86ff049985d57d000f2b92cced38aa2f94180315b94384"
        );

        let wrapped = bytes(concat!(
            "000102030405060708090a0bcd42fb633cfa1b734f92b0e415f50c0f47f6",
            "477765d137ac7f1832c60eb7f7c13b2d8fb17d1d06ab57f688aa213e76e9"
        ));
        assert_eq!(city.open(&wrapped, "a purpose"), Some(Secret([5; 32])));
        assert_eq!(city.open(&wrapped, "another purpose"), None);

        let sealed = Wrapped(bytes(concat!(
            "fd1724385aa0c75b64fb78cd602fa1d991fdebf76b13c58ed702eac835e9f618000102030405060708090a0b7b47",
            "06473e9d9dff57f4513d9be44c1ebc8c8609d58d691c306352e68ac3f1a1f5f7f6120965c74909e936af5a07f1f8"
        )));
        assert_eq!(Secret::unseal(&sealed, &[6; 32]), Some(city));
        assert_eq!(Secret::unseal(&sealed, &[7; 32]), None);
    }
}
