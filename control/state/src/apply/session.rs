//! Logouts and second factors.

use scp_model::{
    EventKind, Rejection, Subject,
    command::{EndSession, SetTotp},
    tenancy::TotpSecret,
};

use super::{Change, Effect, Verdict};
use crate::limits::{ENDED_SESSION_MARGIN_MS, ENDED_SESSIONS_MAX};

impl Effect for EndSession {
    /// Never refused for a limit: a user who has too many logouts on record loses all logins instead.
    fn apply(&self, change: &mut Change<'_>) -> Verdict {
        let (subject, now) = (Subject::User(self.user), change.now());
        let user = change.state.tenancy.users.get_mut(&self.user).ok_or(Rejection::NotFound { subject })?;
        user.ended_sessions.insert(self.session, self.expires_at);
        user.ended_sessions.retain(|_, expires_at| now.since_ms(*expires_at) < ENDED_SESSION_MARGIN_MS);
        if user.ended_sessions.len() > ENDED_SESSIONS_MAX {
            user.ended_sessions.clear();
            user.tokens_valid_from = now;
            change.event(subject, None, EventKind::UserChanged);
        }
        Ok(())
    }
}

impl Effect for SetTotp {
    fn apply(&self, change: &mut Change<'_>) -> Verdict {
        let subject = Subject::User(self.user);
        if self.secret.as_ref().is_some_and(|secret| !TotpSecret::BYTES.contains(&secret.0.len())) {
            return Err(Rejection::Invalid { field: "secret".into(), why: "has 16 to 64 bytes".into() });
        }
        let user = change.state.tenancy.users.get_mut(&self.user).ok_or(Rejection::NotFound { subject })?;
        if user.totp != self.secret {
            user.totp.clone_from(&self.secret);
            change.event(subject, None, EventKind::UserChanged);
        }
        Ok(())
    }
}
