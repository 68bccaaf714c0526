//! An administrator's approval of a server that an operator invited. Root on a member is an administrator, so an operator alone
//! must not be able to add one.
//!
//! ```text
//! AdmitNode: refused ─▶ RequestJoin: the token is bound to that server ─▶ ApproveJoin ─▶ AdmitNode: a member
//! ```
//! Until the last step the server is no node: it has no certificate, so no member sends it anything.

use scp_model::{
    Actor, EventKind, Level, PublicKey, Rejection, Subject,
    command::{ApproveJoin, RequestJoin, SetJoinApproval},
    tenancy::{Applicant, CityRole, JoinToken},
};

use super::admit;
use crate::{
    State,
    apply::{Change, Effect, Verdict, check::invalid},
};

/// A join request, and then its approval, extend the token's validity by this much, because administrators
/// may not respond within an hour.
const VALIDITY_MS: u64 = 24 * 3600 * 1000;
/// Maximum age at which a city counts as newly founded, and not as upgraded, when its format level rises. A
/// new city reaches its release's level within seconds.
pub(in crate::apply) const NEW_CITY_AGE_MS_MAX: u64 = 10 * 60 * 1000;

impl State {
    /// Whether a server needs an administrator's approval to join with this token.
    pub fn needs_approval(&self, token: &JoinToken) -> bool {
        let is_required = self.city.as_ref().is_some_and(|city| city.requires_join_approval == Some(true));
        is_required && !token.is_from_administrator
    }

    /// Servers that wait for an approval, with their tokens.
    pub fn applicants(&self) -> impl Iterator<Item = (&JoinToken, &Applicant)> {
        let usable = |token: &&JoinToken| token.used.is_none() && token.expires_at > self.time;
        let tokens = self.join_tokens.values().filter(usable).filter(|token| self.needs_approval(token));
        tokens.filter_map(|token| {
            let waiting = token.applicant.as_ref().filter(|applicant| !applicant.is_approved)?;
            Some((token, waiting))
        })
    }

    /// Requires approval for joining servers if the city was founded just now. `InitCity` cannot set this,
    /// because every city starts at the first format level, which lacks the setting.
    pub(crate) fn require_join_approval_if_new(&mut self) {
        let now = self.time;
        let is_new = |created_at| now.since_ms(created_at) < NEW_CITY_AGE_MS_MAX;
        let Some(city) = self.city.as_mut().filter(|city| is_new(city.created_at)) else { return };
        city.requires_join_approval = Some(true);
        // The only token so far is the founder's, so mark it as an administrator's.
        let trusted = |token: &JoinToken| JoinToken { is_from_administrator: true, ..token.clone() };
        self.join_tokens = self.join_tokens.iter().map(|(id, token)| (*id, trusted(token))).collect();
    }
}

/// Whether a token that is created now counts as an administrator's.
pub(super) fn is_administrator(change: &Change<'_>) -> bool {
    if change.state.level < Level::THIRD {
        return false;
    }

    match change.actor {
        Actor::User(user, _) | Actor::Program { user, .. } => {
            let user = change.state.tenancy.users.get(&user);
            user.is_some_and(|user| user.city_roles.contains(&CityRole::Admin))
        }
        Actor::Local(_) | Actor::Leader(_) | Actor::Node(_) => true,
    }
}

/// Refuses a server that lacks its approval. An existing member needs none.
pub(in crate::apply) fn check(state: &State, token: &JoinToken, key: &PublicKey) -> Verdict {
    if let Some(applicant) = &token.applicant {
        if applicant.public_key != *key {
            return Err(Rejection::TokenUsed);
        }
        if applicant.is_approved {
            return Ok(());
        }
    }
    if !state.needs_approval(token) || state.is_member(key) {
        return Ok(());
    }

    Err(Rejection::WrongState {
        subject: Subject::JoinToken(token.id),
        state: "waiting for an administrator's approval".into(),
    })
}

impl Effect for RequestJoin {
    fn apply(&self, change: &mut Change<'_>) -> Verdict {
        let admission = &self.admission;
        let now = change.now();
        let token = change.state.join_tokens.get(&admission.token);
        let token = token.filter(|token| token.secret_digest == admission.secret_digest);
        let token = token.ok_or(Rejection::TokenUnknown)?;

        let is_of_another =
            token.applicant.as_ref().is_some_and(|applicant| applicant.public_key != admission.public_key);
        if token.used.is_some() || is_of_another {
            return Err(Rejection::TokenUsed);
        }
        if token.expires_at <= now {
            return Err(Rejection::TokenExpired);
        }
        if token.applicant.is_some() {
            return Ok(());
        }

        // Do not request approval for a server that would be refused afterwards.
        admit::key_is_of(admission.node, &admission.public_key)?;
        admit::profile_is_acceptable(change.state, admission.node, &admission.profile)?;

        let name = admission.profile.name.clone();
        let token = change.state.join_tokens.get_mut(&admission.token).expect("the token was found above");
        token.expires_at = token.expires_at.max(now.plus_ms(VALIDITY_MS));
        token.applicant = Some(Applicant {
            node: admission.node,
            public_key: admission.public_key,
            name: name.clone(),
            address: admission.profile.mesh_address,
            is_approved: false,
        });
        change.event(Subject::JoinToken(admission.token), None, EventKind::JoinRequested { name });
        Ok(())
    }
}

impl Effect for ApproveJoin {
    fn apply(&self, change: &mut Change<'_>) -> Verdict {
        let subject = Subject::JoinToken(self.token);
        let now = change.now();
        let mut token =
            change.state.join_tokens.get(&self.token).cloned().ok_or(Rejection::NotFound { subject })?;
        let applicant = token.applicant.as_mut().filter(|applicant| applicant.node == self.node);
        let applicant =
            applicant.ok_or_else(|| invalid("node", "has not requested to join with this token"))?;
        if applicant.is_approved {
            return Ok(());
        }
        if token.expires_at <= now {
            return Err(Rejection::TokenExpired);
        }

        applicant.is_approved = true;
        let name = applicant.name.clone();
        token.expires_at = token.expires_at.max(now.plus_ms(VALIDITY_MS));
        change.state.join_tokens.insert(self.token, token);
        change.event(subject, None, EventKind::JoinApproved { name });
        Ok(())
    }
}

impl Effect for SetJoinApproval {
    fn apply(&self, change: &mut Change<'_>) -> Verdict {
        let city = change.state.city.as_mut().ok_or(Rejection::NotInitialised)?;
        if city.requires_join_approval != Some(self.is_required) {
            city.requires_join_approval = Some(self.is_required);
            change.event(Subject::City, None, EventKind::SettingsChanged);
        }
        Ok(())
    }
}
