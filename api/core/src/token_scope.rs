//! What a Keystone token adds to an [access token](super::token): its scope, and how its user authenticated.
//!
//! ```text
//! methods 1 | kind of scope 1 | project 16 | API token 16             zeros where there is no project or API token
//! ```
//! A scope only removes permissions. A city administrator keeps all of theirs in every token that has a scope.

use std::collections::{BTreeMap, BTreeSet};

use scp_model::{
    ApiTokenId, ProjectId, Timestamp, UserId,
    tenancy::{CityRole, User},
};
use scp_state::State;
use uuid::Uuid;

use super::{
    authorize::{Identity, WithToken},
    token::TokenError,
};

pub(crate) const SCOPED_BYTES: usize = 1 + 1 + 16 + 16;
/// The bit of the second byte that says whether an API token is present. An id of all zeros cannot mean
/// "none", because it is a valid id.
const HAS_API_TOKEN: u8 = 0x80;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum TokenScope {
    /// The user's own account only.
    None,
    /// The user's role in this project.
    Project(ProjectId),
    /// The user's city roles.
    Domain,
    /// Keystone's system scope. It grants the same as `Domain`, because a domain scope always refers to the default domain.
    System,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Scoped {
    /// One bit for each of Keystone's authentication methods.
    pub methods: u8,
    pub scope: TokenScope,
    /// The application credential (API token) used to log in. This token inherits its limits, and expires
    /// with it.
    pub api_token: Option<ApiTokenId>,
}

impl Scoped {
    pub fn to_bytes(self) -> [u8; SCOPED_BYTES] {
        let (kind, project) = match self.scope {
            TokenScope::None => (0, Uuid::nil()),
            TokenScope::Project(project) => (1, project.0),
            TokenScope::Domain => (2, Uuid::nil()),
            TokenScope::System => (3, Uuid::nil()),
        };

        let mut bytes = [0; SCOPED_BYTES];
        bytes[0] = self.methods;
        bytes[1] = if self.api_token.is_some() { kind | HAS_API_TOKEN } else { kind };
        bytes[2..18].copy_from_slice(project.as_bytes());
        bytes[18..].copy_from_slice(self.api_token.unwrap_or_default().0.as_bytes());
        bytes
    }

    /// Accepts only what [`Self::to_bytes`] writes.
    pub(super) fn from_bytes(bytes: [u8; SCOPED_BYTES]) -> Option<Self> {
        let uuid = |at: usize| Uuid::from_bytes(*bytes[at..].first_chunk().expect("16 bytes are left"));
        let scope = match bytes[1] & !HAS_API_TOKEN {
            0 => TokenScope::None,
            1 => TokenScope::Project(ProjectId(uuid(2))),
            2 => TokenScope::Domain,
            3 => TokenScope::System,
            _ => return None,
        };

        let api_token = if bytes[1] & HAS_API_TOKEN != 0 { Some(ApiTokenId(uuid(18))) } else { None };
        Some(Self { methods: bytes[0], scope, api_token }).filter(|scoped| scoped.to_bytes() == bytes)
    }

    /// Returns the ids of the Keystone directory roles that the user has in the token's project. Empty if the
    /// login used an API token that is read-only or limited to a role.
    pub fn extra_roles(self, user: UserId, state: &State) -> BTreeSet<&str> {
        let token = self.api_token.and_then(|id| state.tenancy.api_tokens.get(&id));
        let is_limited = token.is_some_and(|token| token.limits.role.is_some() || token.limits.is_read_only);
        match self.scope {
            TokenScope::Project(project) if !is_limited => state.extra_roles(user, project),
            _ => BTreeSet::new(),
        }
    }

    /// The user's current permissions within the scope. Fails if the user has no role there.
    pub fn identity(self, user: &User, state: &State, now: Timestamp) -> Result<Identity, TokenError> {
        let token = match self.api_token {
            Some(id) => Some(check_api_token(state, id, user.id, now)?),
            None => None,
        };

        let mut city_roles = BTreeSet::new();
        let mut grants = BTreeMap::new();
        let has_role = match self.scope {
            TokenScope::None => true,
            TokenScope::Project(project) => {
                let is_admin = user.city_roles.contains(&CityRole::Admin);
                let role = user.grants.get(&project);
                if is_admin {
                    city_roles.insert(CityRole::Admin);
                }
                if let Some(role) = role {
                    grants.insert(project, *role);
                }

                let has_any_role = is_admin || role.is_some() || !self.extra_roles(user.id, state).is_empty();
                let token_project = token.and_then(|token| token.limits.project);
                has_any_role
                    && state.tenancy.projects.contains_key(&project)
                    && token_project.is_none_or(|limited_to| limited_to == project)
            }
            TokenScope::Domain | TokenScope::System => {
                city_roles = user.city_roles.clone();
                !user.city_roles.is_empty() && !token.is_some_and(|token| token.is_for_projects())
            }
        };

        if !has_role {
            return Err(TokenError::NoRole);
        }
        Ok(Identity::User { id: user.id, city_roles, grants, token })
    }
}

/// Checks that the API token belongs to `user` and is still valid, and returns it with its limits.
fn check_api_token(
    state: &State,
    id: ApiTokenId,
    user: UserId,
    now: Timestamp,
) -> Result<WithToken, TokenError> {
    let token = state.tenancy.api_tokens.get(&id).ok_or(TokenError::ApiUnknown)?;
    if token.user != user {
        return Err(TokenError::ApiUnknown);
    }
    if token.has_expired(now) {
        return Err(TokenError::ApiExpired);
    }
    if token.is_suspended {
        return Err(TokenError::ApiSuspended);
    }
    Ok(WithToken { id, limits: token.limits })
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn a_scope_is_read_as_it_was_written(methods: u8, project: u128, api_token: Option<u128>) {
            let project = TokenScope::Project(ProjectId::from_u128(project));
            for scope in [TokenScope::None, project, TokenScope::Domain, TokenScope::System] {
                let scoped = Scoped { methods, scope, api_token: api_token.map(ApiTokenId::from_u128) };
                prop_assert_eq!(Scoped::from_bytes(scoped.to_bytes()), Some(scoped));
            }
        }
    }
}
