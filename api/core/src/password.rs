//! Password hashing with Argon2id, off the async threads and with limited concurrency.

use std::{
    net::{IpAddr, Ipv4Addr},
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    time::Duration,
};

use argon2::{Argon2, PasswordHash, PasswordVerifier};
use scp_backend::internal;
pub use scp_backend::password::{PasswordCost, hash, key};
use scp_client::{input::text, problem::Code, v1::Problem};
use tokio::{
    sync::{OwnedSemaphorePermit, Semaphore},
    time::timeout,
};

use super::throttle::origin;

/// Maximum number of concurrent hashes. They take 128 MiB in all, so logins never exhaust a node's memory.
const HASHES_MAX: usize = 2;
/// How long a login waits for a password hashing slot: two thirds of the request timeout.
const TURN_MAX: Duration = Duration::from_secs(20);
/// Maximum number of waiting logins. It is a quarter of a node's limit on concurrent requests, so a flood of
/// logins leaves capacity for other requests.
const WAITING_MAX: usize = 256;
/// Maximum waiting logins from one address, so that a flood from it delays other logins by some seconds but
/// cannot lock them out.
const WAITING_OF_ADDRESS_MAX: usize = 128;

/// Whether the password matches the hash. This is slow by design.
fn verify(hash: &str, password: &str) -> bool {
    let Ok(hash) = PasswordHash::new(hash) else { return false };
    let is_match = |password: &str| Argon2::default().verify_password(password.as_bytes(), &hash).is_ok();
    let normalised = text::password(password);
    // Also try the password without normalisation, because release 0.1 hashed passwords as they were typed.
    is_match(&normalised) || (normalised != password && is_match(password))
}

/// Computes password hashes for the whole API of a node.
#[derive(Clone)]
pub struct Passwords {
    cost: PasswordCost,
    turns: Arc<Semaphore>,
    /// The client address of each login that is waiting for a hashing slot.
    waiting: Arc<Mutex<Vec<IpAddr>>>,
}

/// A login's place in the queue for password hashing.
struct Waiting<'a> {
    passwords: &'a Passwords,
    address: IpAddr,
}

impl Drop for Waiting<'_> {
    fn drop(&mut self) {
        let mut waiting = self.passwords.waiting();
        if let Some(at) = waiting.iter().position(|address| *address == self.address) {
            waiting.swap_remove(at);
        }
    }
}

/// A slot for computing password hashes, one after the other.
pub struct Turn(Arc<OwnedSemaphorePermit>);

impl Turn {
    /// Runs `work`. The slot stays taken until `work` ends, even if the request is cancelled.
    async fn run<T: Send + 'static>(&self, work: impl FnOnce() -> T + Send + 'static) -> Result<T, Problem> {
        let permit = self.0.clone();
        let done = tokio::task::spawn_blocking(move || {
            let _permit = permit;
            work()
        });
        done.await.map_err(|error| internal(&error.to_string()))
    }
}

impl Passwords {
    pub(crate) fn new(cost: PasswordCost) -> Self {
        Self { cost, turns: Arc::new(Semaphore::new(HASHES_MAX)), waiting: Arc::default() }
    }

    pub async fn hash(&self, password: String) -> Result<String, Problem> {
        let cost = self.cost;
        let turn = self.turn(Ipv4Addr::UNSPECIFIED.into()).await?;
        turn.run(move || hash(cost, &password)).await?.map_err(|error| internal(&error.to_string()))
    }

    /// Verifies a password. For an unknown user (`None`) it takes just as long, so that timing does not
    /// reveal which users exist.
    pub async fn verify(&self, turn: &Turn, hash: Option<String>, password: String) -> Result<bool, Problem> {
        let hash = hash.unwrap_or_else(|| self.dummy_hash());
        turn.run(move || verify(&hash, &password)).await
    }

    /// Returns a dummy hash for unknown users. It has the current cost, and matches no known password.
    fn dummy_hash(&self) -> String {
        let PasswordCost { memory_kib, passes, lanes } = self.cost;
        // These are 16 and 32 zero bytes in Base64, the lengths of a real salt and a real hash.
        let salt = "AAAAAAAAAAAAAAAAAAAAAA";
        let hash = "A".repeat(43);
        format!("$argon2id$v=19$m={memory_kib},t={passes},p={lanes}${salt}${hash}")
    }

    fn waiting(&self) -> MutexGuard<'_, Vec<IpAddr>> {
        self.waiting.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn enqueue(&self, address: IpAddr) -> Option<Waiting<'_>> {
        let mut waiting = self.waiting();
        let of_address = waiting.iter().filter(|other| **other == address).count();
        if waiting.len() >= WAITING_MAX || of_address >= WAITING_OF_ADDRESS_MAX {
            return None;
        }

        waiting.push(address);
        Some(Waiting { passwords: self, address })
    }

    /// Waits for a hashing slot, in the order of arrival.
    pub async fn turn(&self, address: IpAddr) -> Result<Turn, Problem> {
        let crowded = || {
            Problem::new(Code::Overloaded, "too many logins are in progress")
                .remedy("Try again in some seconds.")
        };
        let _place = self.enqueue(origin(address)).ok_or_else(crowded)?;
        let turn = timeout(TURN_MAX, self.turns.clone().acquire_owned()).await.map_err(|_| crowded())?;
        Ok(Turn(Arc::new(turn.map_err(|_| crowded())?)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const CHEAP: PasswordCost = PasswordCost { memory_kib: 8, passes: 1, lanes: 1 };

    #[test]
    fn a_password_belongs_to_its_own_hash_only() {
        let hash = hash(CHEAP, "correct horse battery").expect("the cost is within Argon2's range");
        assert!(verify(&hash, "correct horse battery"));
        assert!(!verify(&hash, "correct horse batterz"));
        assert!(!verify("no hash at all", "correct horse battery"));
    }

    #[test]
    fn hashes_and_keys_are_those_of_openssl() {
        let cost = PasswordCost { memory_kib: 64, passes: 3, lanes: 4 };
        let foreign =
            "$argon2id$v=19$m=64,t=3,p=4$c2l4dGVlbiBieXRlcyAuLg$hRUgSZa1oHCYNdfN3+ZBor51Jzu4RAc3dNKn/YuJWls";
        assert!(verify(foreign, "correct horse battery"));

        let own = hash(cost, "correct horse battery").expect("the cost is within Argon2's range");
        assert!(own.starts_with("$argon2id$v=19$m=64,t=3,p=4$"), "{own}");
        assert_eq!(own.len(), foreign.len());

        let key = key(cost, "correct horse battery", b"sixteen bytes ..").expect("the salt is long enough");
        assert_eq!(
            data_encoding::HEXLOWER.encode(&key),
            "8515204996b5a0709835d7cddfe641a2be75273bb844073774d2a7fd8b895a5b"
        );
    }

    #[tokio::test]
    async fn nobody_costs_a_whole_hash_and_is_never_let_in() {
        let passwords = Passwords::new(CHEAP);
        let nobody = passwords.dummy_hash();
        let parsed = PasswordHash::new(&nobody).expect("it is a PHC string");
        let params = argon2::Params::try_from(&parsed).expect("with Argon2's parameters");
        assert_eq!((params.m_cost(), params.t_cost(), params.p_cost()), (8, 1, 1));
        let turn = passwords.turn(Ipv4Addr::LOCALHOST.into()).await.expect("nobody else waits");
        assert_eq!(passwords.verify(&turn, None, String::new()).await, Ok(false));
    }

    #[test]
    fn the_queue_is_bounded_and_one_address_cannot_fill_it() {
        let passwords = Passwords::new(CHEAP);
        let flood = |host: u8| -> Vec<_> {
            (0..WAITING_MAX).filter_map(|_| passwords.enqueue([192, 0, 2, host].into())).collect()
        };
        let first = flood(1);
        let second = flood(2);
        assert_eq!([first.len(), second.len(), flood(3).len()], [128, 128, 0]);

        drop(first);
        assert_eq!(flood(3).len(), 128);
    }
}
