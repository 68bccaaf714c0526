//! What a node counts about logins through identity providers.

use std::{collections::BTreeMap, hash::RandomState};

use scp_model::tenancy::provider::FailedLogins;
use tokio::sync::{Mutex, Semaphore};

/// Maximum concurrent directory logins on one node, so that an unresponsive directory cannot use up all of
/// the API's request slots.
pub const LOGINS_MAX: usize = 64;

pub struct Limits {
    pub logins: Semaphore,
    pub binds: Binds,
}

impl Default for Limits {
    fn default() -> Self {
        Self { logins: Semaphore::new(LOGINS_MAX), binds: Binds::default() }
    }
}

/// The failures that only this server has counted, by subject. A login holds its account's lock until the directory has answered,
/// so that concurrent logins with the right password do not use up the tries.
pub struct Binds {
    pub hasher: RandomState,
    pub shards: [Mutex<BTreeMap<String, FailedLogins>>; LOGINS_MAX],
}

impl Default for Binds {
    fn default() -> Self {
        Self { hasher: RandomState::new(), shards: std::array::from_fn(|_| Mutex::default()) }
    }
}
