//! Hashes passwords, and derives keys from them, with Argon2id.

use argon2::{Algorithm, Argon2, Params, PasswordHasher, Version, password_hash};
use scp_client::input::text;

/// The cost parameters of one password hash.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct PasswordCost {
    pub memory_kib: u32,
    pub passes: u32,
    pub lanes: u32,
}

impl PasswordCost {
    /// The lowest cost that Argon2 accepts, for a hash that is never stored.
    pub const LOWEST: Self = Self { memory_kib: 8, passes: 1, lanes: 1 };
}

/// The second recommended option of RFC 9106, section 4, for servers that cannot spend 2 GiB per login: 64
/// MiB, 3 passes, 4 lanes; some 0.1 s of one core.
impl Default for PasswordCost {
    fn default() -> Self {
        Self { memory_kib: 64 << 10, passes: 3, lanes: 4 }
    }
}

/// Hashes a normalised password into PHC format. Slow: do not call it on async threads.
pub fn hash(cost: PasswordCost, password: &str) -> Result<String, password_hash::Error> {
    let password = text::password(password);
    let salt: [u8; 16] = rand::random();
    let hash = hasher(cost)?.hash_password_with_salt(password.as_bytes(), &salt)?;
    Ok(hash.to_string())
}

/// Derives a key from a password. Slow: do not call it on async threads.
pub fn key(cost: PasswordCost, password: &str, salt: &[u8; 16]) -> Result<[u8; 32], argon2::Error> {
    let mut key = [0; 32];
    hasher(cost)?.hash_password_into(text::password(password).as_bytes(), salt, &mut key)?;
    Ok(key)
}

fn hasher(cost: PasswordCost) -> Result<Argon2<'static>, argon2::Error> {
    let params = Params::new(cost.memory_kib, cost.passes, cost.lanes, None)?;
    Ok(Argon2::new(Algorithm::Argon2id, Version::V0x13, params))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_default_cost_is_what_the_rfc_recommends() {
        let cost = PasswordCost::default();
        assert_eq!((cost.memory_kib, cost.passes, cost.lanes), (65_536, 3, 4));
        assert!(hasher(cost).is_ok());
    }
}
