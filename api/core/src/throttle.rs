//! Login throttling: slows password guessing by counting failures per user and address.
//!
//! The first five failures cause no delay. After each further failure the next attempt must wait: 1 s at first, doubling up to
//! a minute. A success, or 15 minutes without an attempt, resets the count. The address is part of the key so that an attacker
//! cannot lock a user out.
//!
//! A TOTP code has only six digits, so its wait doubles up to an hour, and its failures count for a day.

use std::{
    collections::BTreeMap,
    net::{IpAddr, Ipv6Addr},
    sync::Mutex,
    time::Duration,
};

use scp_client::{problem::Code, v1::Problem};
use scp_model::{backoff::Backoff, tenancy::SecondFactor};
use tokio::time::Instant;

use crate::texts;

const FREE: u32 = 5;
const WAIT_MIN: Duration = Duration::from_secs(1);
const WAIT_MAX: Duration = Duration::from_secs(60);
const FORGET: Duration = Duration::from_secs(15 * 60);
const CODE_FORGET: Duration = Duration::from_secs(24 * 3600);
/// Maximum number of keys remembered, which takes a few megabytes. When full, the key whose last failure is
/// oldest is evicted.
const KEYS_MAX: usize = 10_000;
/// Only this many characters of a name count; valid names are shorter.
const NAME_CHARACTERS_MAX: usize = 64;

type Key = (String, IpAddr);

#[derive(Debug, Clone, Copy)]
struct Failures {
    count: u32,
    last: Instant,
}

impl Failures {
    fn wait(&self, backoff: &Backoff) -> Duration {
        match self.count.checked_sub(FREE) {
            None | Some(0) => Duration::ZERO,
            Some(beyond) => backoff.pause(beyond - 1),
        }
    }
}

pub struct Throttle {
    table: Mutex<BTreeMap<Key, Failures>>,
    backoff: Backoff,
    forget: Duration,
}

/// The default throttle is the one for passwords.
impl Default for Throttle {
    fn default() -> Self {
        Self {
            table: Mutex::default(),
            backoff: Backoff { first: WAIT_MIN, longest: WAIT_MAX },
            forget: FORGET,
        }
    }
}

pub fn login_failed() -> Problem {
    Problem::new(Code::LoginFailed, "the user name or the password is wrong")
        .remedy("Check both. An administrator can set a new password: scpctl user password NAME")
}

pub fn too_many(what: &str, wait: Duration) -> Problem {
    let seconds = wait.as_secs_f64().ceil();
    let problem = Problem::new(Code::TooManyLogins, format!("too many {what}: wait {seconds} s"))
        .remedy(texts::wait_s(&seconds).period());
    Problem { retry_after_s: Some(seconds as u64), ..problem }
}

/// Reduces an address to the prefix that counts as one client, because a client with one IPv6 address
/// controls 2^64 of them.
pub(crate) fn origin(address: IpAddr) -> IpAddr {
    match address {
        IpAddr::V6(address) if address.to_ipv4_mapped().is_none() => {
            let network = u128::from(address) & !u128::from(u64::MAX);
            IpAddr::V6(Ipv6Addr::from(network))
        }
        other => other.to_canonical(),
    }
}

fn key(user: &str, address: IpAddr) -> Key {
    (user.chars().take(NAME_CHARACTERS_MAX).collect(), origin(address))
}

impl Throttle {
    pub(crate) fn for_codes() -> Self {
        Self { table: Mutex::default(), backoff: SecondFactor::DELAY, forget: CODE_FORGET }
    }

    /// Like [`Throttle::attempt`], but does not count an attempt.
    pub fn check(&self, user: &str, address: IpAddr) -> Result<(), Duration> {
        let table = self.table.lock().expect("nothing panics while it holds this lock");
        let Some(failures) = table.get(&key(user, address)) else { return Ok(()) };

        let left = failures.wait(&self.backoff).saturating_sub(failures.last.elapsed());
        if left.is_zero() { Ok(()) } else { Err(left) }
    }

    /// Checks whether an attempt is allowed now, and otherwise returns the time to wait. An attempt counts as
    /// failed until [`Throttle::succeeded`], so that concurrent attempts cannot bypass the limit.
    pub fn attempt(&self, user: &str, address: IpAddr) -> Result<(), Duration> {
        let now = Instant::now();
        let mut table = self.table.lock().expect("nothing panics while it holds this lock");
        let key = key(user, address);
        let failures = table.get(&key).copied().filter(|failures| now - failures.last < self.forget);
        let failures = failures.unwrap_or(Failures { count: 0, last: now });
        let since = now - failures.last;
        let wait = failures.wait(&self.backoff);
        if failures.count > 0 && since < wait {
            return Err(wait - since);
        }

        if table.len() >= KEYS_MAX && !table.contains_key(&key) {
            self.make_room(&mut table, now);
        }

        table.insert(key, Failures { count: failures.count + 1, last: now });
        Ok(())
    }

    /// Removes the expired keys of a full table, or else its oldest key.
    fn make_room(&self, table: &mut BTreeMap<Key, Failures>, now: Instant) {
        table.retain(|_, failures| now - failures.last < self.forget);
        let oldest = table.iter().min_by_key(|(_, failures)| failures.last).map(|(key, _)| key.clone());
        if table.len() >= KEYS_MAX
            && let Some(oldest) = oldest
        {
            table.remove(&oldest);
        }
    }

    pub fn succeeded(&self, user: &str, address: IpAddr) {
        self.table.lock().expect("nothing panics while it holds this lock").remove(&key(user, address));
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::advance;

    use super::*;

    const HERE: IpAddr = IpAddr::V6(Ipv6Addr::new(0x2001, 0xdb8, 0, 0, 0, 0, 0, 1));
    const NEXT_DOOR: IpAddr = IpAddr::V6(Ipv6Addr::new(0x2001, 0xdb8, 0, 0, 9, 9, 9, 9));
    const ELSEWHERE: IpAddr = IpAddr::V6(Ipv6Addr::new(0x2001, 0xdb8, 0, 1, 0, 0, 0, 1));

    #[tokio::test(start_paused = true)]
    async fn guessing_gets_slower_and_a_success_forgets_it() {
        let throttle = Throttle::default();
        for _ in 0..=FREE {
            assert_eq!(throttle.attempt("ana", HERE), Ok(()));
        }

        assert_eq!(throttle.attempt("ana", HERE), Err(Duration::from_secs(1)));
        assert_eq!(throttle.attempt("ana", NEXT_DOOR), Err(Duration::from_secs(1)), "the same network");
        assert_eq!(throttle.attempt("ana", ELSEWHERE), Ok(()), "a stranger locks nobody out");
        assert_eq!(throttle.attempt("rui", HERE), Ok(()));

        advance(Duration::from_secs(1)).await;
        assert_eq!(throttle.attempt("ana", HERE), Ok(()));
        assert_eq!(throttle.attempt("ana", HERE), Err(Duration::from_secs(2)));

        advance(Duration::from_secs(2)).await;
        throttle.succeeded("ana", HERE);
        assert_eq!(throttle.attempt("ana", HERE), Ok(()));
        assert_eq!(throttle.attempt("ana", HERE), Ok(()));
    }

    #[tokio::test(start_paused = true)]
    async fn the_wait_has_an_end_and_so_has_the_memory() {
        let throttle = Throttle::default();
        for _ in 0..40 {
            let _ = throttle.attempt("ana", HERE);
            advance(WAIT_MAX).await;
        }

        let _ = throttle.attempt("ana", HERE);
        assert_eq!(throttle.attempt("ana", HERE), Err(WAIT_MAX));

        advance(FORGET).await;
        assert_eq!(throttle.attempt("ana", HERE), Ok(()));
        assert_eq!(throttle.attempt("ana", HERE), Ok(()));
    }

    #[tokio::test(start_paused = true)]
    async fn the_table_is_bounded() {
        let throttle = Throttle::default();
        for number in 0..KEYS_MAX + 10 {
            let _ = throttle.attempt(&number.to_string(), HERE);
            advance(Duration::from_millis(1)).await;
        }
        assert_eq!(throttle.table.lock().expect("no panic").len(), KEYS_MAX);
    }
}
