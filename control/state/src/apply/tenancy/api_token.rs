//! API tokens, with which API clients act on behalf of a user.
//!
//! ```text
//! CreateApiToken ─▶ in force ──(time)──▶ expired ─┐
//!                       │                         ├─▶ gone
//!                       └─────────────────────────┘
//!       RevokeApiToken, DeleteUser, DeleteProject (of its only project), UpdateUser that revokes all tokens
//! ```
//! A token is suspended when somebody else sets its owner's password, until `ResumeApiToken`.
//!
//! Permissions are checked twice. The API checks the owner's current permissions and the token's limits on them. This module
//! checks again that the token is in force and within its limits: both may have changed before the command reached the log.

use scp_model::{
    Actor, ApiTokenId, Command, EventKind, ProjectId, Proposal, Rejection, Subject, UserId,
    command::{CreateApiToken, ImageChange, RecordApiTokenUse, ResumeApiToken, RevokeApiToken},
    tenancy::ApiToken,
};

use crate::{
    NameScope, State,
    apply::{
        Change, Effect, Verdict,
        check::{invalid, room_for},
    },
    audit::AuditNote,
    limits::{API_TOKENS_MAX, API_TOKENS_OF_USER_MAX},
    queries::use_is_due,
};

impl Effect for CreateApiToken {
    fn apply(&self, change: &mut Change<'_>) -> Verdict {
        let id = self.id;
        let user = self.user;
        let now = change.now();
        let subject = Subject::ApiToken(id);
        if let Some(token) = change.state.tenancy.api_tokens.get(&id) {
            let is_same = token.user == user
                && token.name == self.name
                && token.secret_digest == self.secret_digest
                && token.limits == self.limits
                && token.expires_at == self.expires_at;
            return if is_same { Ok(()) } else { Err(Rejection::IdTaken { subject }) };
        }
        if !change.state.tenancy.users.contains_key(&user) {
            return Err(Rejection::NotFound { subject: Subject::User(user) });
        }
        if let Some(project) = self.limits.project {
            change.state.known_project(project)?;
        }

        let token = ApiToken {
            id,
            user,
            name: self.name.clone(),
            secret_digest: self.secret_digest,
            limits: self.limits,
            expires_at: self.expires_at,
            created_at: now,
            used_at: None,
            is_suspended: false,
        };
        if token.has_expired(now) {
            return Err(invalid("expires_at", "has passed already"));
        }
        let scope = NameScope::ApiTokens(user);
        change.state.name_is_free(scope, &self.name, "API token")?;

        // At the limit, drop the token that expired first. A program that rotates its token would otherwise
        // reach the limit after some years.
        let count = change.state.api_tokens_of(user).count();
        let is_full = count >= API_TOKENS_OF_USER_MAX && change.state.level >= scp_model::Level::FOURTH;
        let dropped = if is_full {
            let expired = change.state.api_tokens_of(user).filter(|token| token.has_expired(now));
            expired.min_by_key(|token| token.expires_at).map(|token| token.id)
        } else {
            None
        };
        let kept = count - usize::from(dropped.is_some());
        room_for("API tokens of one user", kept, API_TOKENS_OF_USER_MAX)?;
        room_for("API tokens", change.state.tenancy.api_tokens.len(), API_TOKENS_MAX)?;
        if let Some(dropped) = dropped {
            change.drop_api_token(dropped);
        }

        change.state.derived.names.insert((scope, self.name.clone()), subject);
        change.state.tenancy.api_tokens.insert(id, token);
        change.event(subject, None, EventKind::ApiTokenCreated { name: self.name.clone() });
        Ok(())
    }
}

impl Effect for RevokeApiToken {
    fn apply(&self, change: &mut Change<'_>) -> Verdict {
        if !change.state.tenancy.api_tokens.contains_key(&self.id) {
            return Err(Rejection::NotFound { subject: Subject::ApiToken(self.id) });
        }
        change.drop_api_token(self.id);
        Ok(())
    }
}

impl Effect for ResumeApiToken {
    fn apply(&self, change: &mut Change<'_>) -> Verdict {
        let Some(token) = change.state.tenancy.api_tokens.get_mut(&self.id) else {
            return Err(Rejection::NotFound { subject: Subject::ApiToken(self.id) });
        };

        if token.is_suspended {
            token.is_suspended = false;
            let owner = Subject::User(token.user);
            change.event(owner, None, EventKind::UserChanged);
        }

        Ok(())
    }
}

impl Effect for RecordApiTokenUse {
    /// Records the time of the token's last use. Several nodes may propose this concurrently; only the first
    /// proposal has an effect.
    fn apply(&self, change: &mut Change<'_>) -> Verdict {
        let now = change.now();
        let Some(token) = change.state.tenancy.api_tokens.get(&self.id) else {
            return Err(Rejection::NotFound { subject: Subject::ApiToken(self.id) });
        };

        if use_is_due(token, now) {
            let used = ApiToken { used_at: Some(now), ..token.clone() };
            change.state.tenancy.api_tokens.insert(self.id, used);
        }

        Ok(())
    }
}

impl Change<'_> {
    fn drop_api_token(&mut self, id: ApiTokenId) {
        let token = self.state.tenancy.api_tokens.remove(&id).expect("whoever revokes a token has found it");
        self.state.derived.names.remove(&(NameScope::ApiTokens(token.user), token.name));
        self.event(Subject::ApiToken(id), None, EventKind::ApiTokenRevoked);
    }

    /// Drops a user's API tokens, when the user is deleted or all of them are revoked.
    pub(super) fn drop_api_tokens_of(&mut self, user: UserId) {
        let ids: Vec<ApiTokenId> = self.state.api_tokens_of(user).map(|token| token.id).collect();
        for id in ids {
            self.drop_api_token(id);
        }
    }

    pub(super) fn suspend_api_tokens_of(&mut self, user: UserId) {
        let tokens: Vec<ApiToken> = self.state.api_tokens_of(user).cloned().collect();
        for token in tokens {
            self.state.tenancy.api_tokens.insert(token.id, ApiToken { is_suspended: true, ..token });
        }
    }

    /// Drops the tokens that are limited to this project, which is being deleted.
    pub(super) fn drop_api_tokens_for(&mut self, project: ProjectId) {
        let limited =
            self.state.tenancy.api_tokens.values().filter(|token| token.limits.project == Some(project));
        let ids: Vec<ApiTokenId> = limited.map(|token| token.id).collect();
        for id in ids {
            self.drop_api_token(id);
        }
    }
}

/// Checks that the proposal's API token, if any, is valid and permits the command.
pub(in crate::apply) fn permit(state: &State, proposal: &Proposal, note: &AuditNote) -> Verdict {
    let Actor::Program { user, token, .. } = proposal.actor else { return Ok(()) };
    let refused = |why: &str| Err(Rejection::Forbidden { why: why.into() });
    let is_enabled = state.tenancy.users.get(&user).is_some_and(|user| user.enabled);
    let token = state.tenancy.api_tokens.get(&token).filter(|token| token.user == user && is_enabled);
    let Some(token) = token.filter(|token| !token.has_expired(state.time) && !token.is_suspended) else {
        return refused("the API token was revoked or has expired");
    };

    if matches!(
        proposal.command,
        Command::RecordApiTokenUse(_) | Command::RecordAccess(_) | Command::RecordAttempt(_)
    ) {
        // These commands only record an access or an attempt, so the token's limits do not apply to them.
        return Ok(());
    }

    if matches!(note.subject, Subject::ApiToken(_)) {
        return refused("an API token makes and revokes no tokens");
    }
    if token.limits.is_read_only {
        return refused("the API token is for reading only");
    }

    if let Some(project) = token.limits.project
        && note.project != Some(project)
        && !is_answer_of(state, project, proposal)
    {
        return refused("the API token is for another project");
    }

    Ok(())
}

/// Whether the proposal is only this project's acceptance or rejection of an image that is shared with it.
fn is_answer_of(state: &State, project: ProjectId, proposal: &Proposal) -> bool {
    let Command::ChangeImage(change) = &proposal.command else { return false };
    state.compute.images.get(&change.id).is_some_and(|image| image.settings.members.contains_key(&project))
        && matches!(change.changes[..], [ImageChange::Member(member, Some(_))] if member == project)
}
