//! Time-based one-time passwords (RFC 6238) as all authenticators compute them: SHA-1, six digits, 30 seconds.
//!
//! # Guarantees
//! - A node accepts a code once.
//! - Wrong codes are throttled by user, whatever the client's address. Only a client that knows the password gets this far.
//!
//! # Caveats
//! Both hold for each node separately, until it restarts: a login works without a quorum, so it writes nothing.

use std::{
    collections::BTreeSet,
    net::Ipv4Addr,
    sync::{Mutex, PoisonError},
};

use data_encoding::{BASE32_NOPAD, HEXLOWER};
use scp_model::{
    Timestamp, UserId,
    tenancy::{TotpSecret, User},
};
use sha2::{Digest, Sha256};
use totp_lite::{Sha1, totp_custom};

use super::{
    problem::Code,
    throttle::{Throttle, too_many},
};
use crate::v1::Problem;

const STEP_S: u64 = 30;
const DIGITS: u32 = 6;
/// The length that RFC 4226 recommends.
const SECRET_BYTES: usize = 20;

/// A random secret in base32.
pub(crate) fn new_secret() -> String {
    BASE32_NOPAD.encode(&rand::random::<[u8; SECRET_BYTES]>())
}

/// Reads base32, also in lower case, in groups, or padded.
pub(crate) fn read_secret(text: &str) -> Result<TotpSecret, String> {
    let bytes = BASE32_NOPAD.decode(text.replace([' ', '='], "").to_ascii_uppercase().as_bytes()).ok();
    let secret = bytes.filter(|bytes| TotpSecret::BYTES.contains(&bytes.len())).map(TotpSecret);
    secret.ok_or_else(|| "is not base32 of 16 to 64 bytes".into())
}

/// The time step whose code this is. The steps before and after the current one count too, for clock skew and slow typing.
pub(crate) fn step_of(secret: &TotpSecret, code: &str, now: Timestamp) -> Option<u64> {
    let (current, code) = (now.0 / 1000 / STEP_S, code.replace(' ', ""));
    let is_its = |step: &u64| totp_custom::<Sha1>(STEP_S, DIGITS, &secret.0, step * STEP_S) == code.trim();
    (current.saturating_sub(1)..=current + 1).find(is_its)
}

/// What this node remembers of the codes that it was sent.
pub(crate) struct Codes {
    throttle: Throttle,
    /// The accepted codes that are still valid: at most three for a user.
    used: Mutex<BTreeSet<(u64, UserId)>>,
}

impl Default for Codes {
    fn default() -> Self {
        Self { throttle: Throttle::for_codes(), used: Mutex::default() }
    }
}

impl Codes {
    /// Checks the second factor of a user whose password was right.
    pub(crate) fn check(&self, user: &User, code: Option<&str>, now: Timestamp) -> Result<(), Problem> {
        let Some(secret) = &user.totp else { return Ok(()) };
        let Some(code) = code.filter(|code| !code.is_empty()) else {
            return Err(Problem::new(
                Code::TotpRequired,
                "this user also needs the code from their authenticator",
            )
            .remedy("Log in with the current code: scpctl login --code CODE"));
        };
        // A new password lifts the delay that somebody with the old one has caused.
        let key = Sha256::new().chain_update(user.id.0).chain_update(&user.password_hash).finalize();
        let (key, anywhere) = (HEXLOWER.encode(&key), Ipv4Addr::UNSPECIFIED.into());
        self.throttle.attempt(&key, anywhere).map_err(|wait| too_many("wrong codes for this user", wait))?;
        let step = step_of(secret, code, now).ok_or_else(|| {
            Problem::new(Code::TotpRefused, "the code is wrong or has expired").remedy(format!(
                "Check the authenticator's clock. If it is lost, an administrator runs: scpctl user totp disable {}",
                user.name
            ))
        })?;
        let mut used = self.used.lock().unwrap_or_else(PoisonError::into_inner);
        // Relative to `step`, which is at most one after the current step: whatever is dropped has expired.
        *used = used.split_off(&(step.saturating_sub(2), UserId::from_u128(0)));
        if !used.insert((step, user.id)) {
            return Err(Problem::new(Code::TotpRefused, "the code was used already")
                .remedy("Wait for the next code, which takes at most 30 s."));
        }
        self.throttle.succeeded(&key, anywhere);
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_codes_of_rfc_6238_are_valid_for_one_step_either_way() {
        let secret = read_secret("gezd gnbv gy3t qojq gezd gnbv gy3t qojq").expect("it is base32");
        for (seconds, code) in [(1_111_111_109, "081804"), (1_234_567_890, "005 924")] {
            let at = |seconds: u64| step_of(&secret, code, Timestamp(seconds * 1000));
            let step = Some(seconds / STEP_S);
            assert_eq!(
                [seconds - 60, seconds - 30, seconds, seconds + 30, seconds + 60].map(at),
                [None, step, step, step, None]
            );
        }
    }
}
