//! Logouts and second factors.

use scp_model::{
    EventKind, Level, Rejection, Subject,
    command::{EndSession, SetTotp, UseSecondFactor, UsedCode},
    encryption::secret::counted_len,
    message,
    tenancy::{SecondFactor, TotpSecret},
};

use crate::{
    apply::{Change, Effect, Verdict},
    limits::{ENDED_SESSION_MARGIN_MS, ENDED_SESSIONS_MAX},
};

impl Effect for EndSession {
    /// Records a logout. It is never refused for a limit: if the user has too many logouts on record, all of
    /// their logins end instead.
    fn apply(&self, change: &mut Change<'_>) -> Verdict {
        let subject = Subject::User(self.user);
        let now = change.now();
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
        if self
            .secret
            .as_ref()
            .is_some_and(|secret| !TotpSecret::BYTES.contains(&counted_len(change.state.level, &secret.0)))
        {
            return Err(Rejection::Invalid { field: "secret".into(), why: "has 16 to 64 bytes".into() });
        }

        if self.recovery_codes.len() > SecondFactor::RECOVERY_CODES {
            return Err(message::too_many_recovery_codes(SecondFactor::RECOVERY_CODES).limit_reached());
        }

        let enabled_at = change.now();
        let is_recorded = change.state.level >= Level::FOURTH;
        let user = change.state.tenancy.users.get_mut(&self.user).ok_or(Rejection::NotFound { subject })?;
        if user.totp == self.secret && user.second_factor.recovery_codes == self.recovery_codes {
            return Ok(());
        }

        let used = if user.totp == self.secret { user.second_factor.last_step } else { 0 };
        let last_step = self.step.max(used);
        let recovery_codes = self.recovery_codes.clone();
        user.totp.clone_from(&self.secret);
        user.second_factor = if self.secret.is_some() && is_recorded {
            SecondFactor {
                enabled_at,
                last_step,
                recovery_codes,
                enabled_in: self.session,
                ..SecondFactor::default()
            }
        } else {
            SecondFactor::default()
        };

        change.event(subject, None, EventKind::UserChanged);
        Ok(())
    }
}

impl Effect for UseSecondFactor {
    fn apply(&self, change: &mut Change<'_>) -> Verdict {
        let subject = Subject::User(self.user);
        let now = change.now();
        let user = change.state.tenancy.users.get_mut(&self.user).ok_or(Rejection::NotFound { subject })?;
        let factor = &mut user.second_factor;
        let is_used = self.code != UsedCode::Wrong && !factor.accepts(self.code);

        // During the delay that follows too many wrong TOTP codes, right and wrong codes get the same
        // rejection, so concurrent guesses reveal nothing.
        if user.totp.is_none() || is_used || factor.delay_ms(now) > 0 {
            return Err(message::login_code_used().stale());
        }

        let wrong_codes = std::mem::take(&mut factor.wrong_codes);
        match self.code {
            UsedCode::Step(step) => factor.last_step = step,
            UsedCode::Recovery(hash) => {
                factor.recovery_codes.remove(&hash);
                change.event(subject, None, EventKind::RecoveryCodeUsed);
            }
            UsedCode::Wrong => {
                factor.wrong_codes = wrong_codes.saturating_add(1);
                factor.last_wrong_at = now;
            }
        }

        Ok(())
    }
}
