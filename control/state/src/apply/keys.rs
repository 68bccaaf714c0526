//! The keys of encryption at rest. The state cannot read them; it guards against their loss.
//!
//! # Guarantees
//! - A project key is never replaced, and is removed only with its project, or with that project's last backup.
//! - Dealings form one sequence, and each carries every earlier secret that a project key needs.
//! - Every dealing can be opened with a recovery code.

use std::sync::Arc;

use scp_model::{
    Level, Rejection, Subject,
    command::{AddProjectKey, DealSecret, SetRecoveryKey},
    keys::{Dealing, HOLDERS_MAX, Wrapped},
    secret::CITY_KEY,
};

use super::{
    Change, Effect, Verdict,
    check::{invalid, stale},
};
use crate::limits::{FORMER_SECRETS_MAX, WRAPPED_KEY_BYTES_MAX};

impl Effect for SetRecoveryKey {
    fn apply(&self, change: &mut Change<'_>) -> Verdict {
        let current = change.state.keys.recovery_key;
        if current != Some(self.key) && current != self.replaces {
            return Err(Rejection::Changed { subject: Subject::City });
        }
        Arc::make_mut(&mut change.state.keys).recovery_key = Some(self.key);
        Ok(())
    }
}

impl Effect for DealSecret {
    fn apply(&self, change: &mut Change<'_>) -> Verdict {
        let Dealing { threshold, holders, sealed, former, .. } = &self.dealing;
        if *threshold == 0 || !(usize::from(*threshold)..=HOLDERS_MAX).contains(&holders.len()) {
            return Err(invalid("holders", "are too few or too many"));
        }
        if former.len() > FORMER_SECRETS_MAX {
            let what = "former secrets".into();
            return Err(Rejection::LimitReached { what, limit: FORMER_SECRETS_MAX as u64 });
        }
        former.values().chain([sealed]).try_for_each(is_a_key)?;
        if let Some(why) = change.state.keys.obstacle_to(&self.dealing) {
            return Err(stale(why));
        }
        if holders.keys().any(|node| !change.state.nodes.contains_key(node)) {
            return Err(stale("a holder of a share has left the city"));
        }
        Arc::make_mut(&mut change.state.keys).dealing = Some(self.dealing.clone());
        Ok(())
    }
}

impl Effect for AddProjectKey {
    fn apply(&self, change: &mut Change<'_>) -> Verdict {
        if self.project != CITY_KEY || change.state.level < Level::FOURTH {
            change.state.known_project(self.project)?;
        }
        is_a_key(&self.key.wrapped)?;
        let keys = &change.state.keys;
        if keys.projects.contains_key(&self.project) {
            return Err(stale("the project has a key"));
        }
        if keys.dealing.as_ref().is_none_or(|dealing| dealing.generation != self.key.generation) {
            return Err(stale("it is not wrapped with the current secret"));
        }
        Arc::make_mut(&mut change.state.keys).projects.insert(self.project, self.key.clone());
        Ok(())
    }
}

fn is_a_key(wrapped: &Wrapped) -> Verdict {
    match (1..=WRAPPED_KEY_BYTES_MAX).contains(&wrapped.0.len()) {
        true => Ok(()),
        false => Err(invalid("key", format!("has 1 to {WRAPPED_KEY_BYTES_MAX} bytes"))),
    }
}
