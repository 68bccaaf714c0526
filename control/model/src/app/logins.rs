//! The logins and database names that stand for an application's [`Binding`](super::Binding).
//!
//! | source | stored in | lasts |
//! |---|---|---|
//! | the application's files, variables and cron jobs | [`LoginStatus::scans`] | as long as they state it |
//! | the Compose service that the database replaces | [`Binding::logins`](super::Binding::logins) | until the next push |
//! | the installer that created the tables, or a user | [`App::logins`](super::App::logins) | until a user forgets it |
//!
//! No password is stored, only its [fingerprint](ClientLogin::fingerprint), which is [sealed](crate::encryption::secret). Within one
//! application, equal fingerprints get the same sealed form, so the state compares logins without opening them.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};
use sha1::{Digest as _, Sha1};

use crate::{
    Name, ResourceId, Timestamp,
    encryption::secret::{HasSecrets, Replace},
};

/// The challenge of MariaDB's handshake inside a sandbox. A client never sends its password, so the proxy can recognise
/// an installer's password again only if the challenge is constant. The connection does not leave the node.
pub const CHALLENGE: &[u8; 20] = b"login.of.application";
/// Maximum number of logins, and of names, from one source. Applications have a few.
pub const LOGINS_MAX: usize = 32;
/// Maximum length of a user's or a database's name. Both engines allow less.
pub const NAME_CHARS_MAX: usize = 128;

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct ClientLogin {
    pub user: String,
    /// A digest of the user and of the password's response to [`CHALLENGE`]. It is as secret as a password's hash.
    pub fingerprint: String,
}

impl ClientLogin {
    pub fn new(user: &str, password: &[u8]) -> Self {
        if password.is_empty() {
            return Self::from_response(user, &[]);
        }

        // The response of `mysql_native_password`: SHA1(password) XOR SHA1(challenge + SHA1(SHA1(password))).
        let digest = Sha1::digest(password);
        let mask = Sha1::new().chain_update(CHALLENGE).chain_update(Sha1::digest(digest)).finalize();
        let response: Vec<u8> = digest.iter().zip(mask).map(|(byte, mask)| byte ^ mask).collect();
        Self::from_response(user, &response)
    }

    /// The login of a client that has answered [`CHALLENGE`] by `mysql_native_password`.
    pub fn from_response(user: &str, response: &[u8]) -> Self {
        let digest = Sha1::new().chain_update(user).chain_update([0]).chain_update(response).finalize();
        let fingerprint = digest.iter().map(|byte| format!("{byte:02x}")).collect();
        Self { user: clipped(user), fingerprint }
    }
}

/// Shortens a name that a client has sent, and makes it printable.
pub fn clipped(name: &str) -> String {
    name.chars().take(NAME_CHARS_MAX).map(|letter| if letter.is_control() { '?' } else { letter }).collect()
}

/// The parts of a client's request that are not the binding's own.
#[derive(Debug, Clone, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct LoginAttempt {
    pub login: Option<ClientLogin>,
    /// The name of a database.
    pub name: Option<String>,
}

impl LoginAttempt {
    pub fn is_empty(&self) -> bool {
        self.login.is_none() && self.name.is_none()
    }
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Logins {
    pub logins: BTreeSet<ClientLogin>,
    /// The database names that lead to the binding's database.
    pub names: BTreeSet<String>,
}

impl Logins {
    pub fn is_empty(&self) -> bool {
        self.logins.is_empty() && self.names.is_empty()
    }

    pub fn is_within_limit(&self) -> bool {
        self.logins.len().max(self.names.len()) <= LOGINS_MAX
    }

    pub fn add(&mut self, attempt: LoginAttempt) {
        self.logins.extend(attempt.login);
        self.names.extend(attempt.name);
    }

    pub fn merge(&mut self, other: &Self) {
        self.logins.extend(other.logins.iter().cloned());
        self.names.extend(other.names.iter().cloned());
    }

    /// The parts of an attempt that are not among these.
    pub fn missing(&self, attempt: &LoginAttempt) -> LoginAttempt {
        LoginAttempt {
            login: attempt.login.clone().filter(|login| !self.logins.contains(login)),
            name: attempt.name.clone().filter(|name| !self.names.contains(name)),
        }
    }
}

/// The result of a search through a running release.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct LoginScan {
    pub stated: Logins,
    /// Whether the code computes a login or names a second database, so that it may need more than `stated`.
    pub is_incomplete: bool,
    /// The cron jobs whose command or script states a login.
    pub jobs: BTreeSet<Name>,
}

/// An attempt that nothing states. It was refused, unless the binding is [observed](LoginCheck::Observed).
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct UnknownAttempt {
    pub attempt: LoginAttempt,
    pub at: Timestamp,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct LoginStatus {
    /// By the number of the release.
    pub scans: BTreeMap<u64, LoginScan>,
    /// The latest unknown attempts, by the number with which a user accepts them. Numbers are never reused.
    pub unknown: BTreeMap<u64, UnknownAttempt>,
    pub last_number: u64,
    /// The time of the first login to an observed binding.
    pub observed_since: Option<Timestamp>,
    /// Whether the observation has ended, so that logins are checked.
    pub is_tightened: bool,
}

/// What a binding does with an unknown login or database name.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum LoginCheck {
    /// Accepts it.
    Any,
    /// Accepts and reports it. Release 0.4 accepted any login by default, and such a binding is observed until all the
    /// logins that it uses are known.
    Observed,
    /// Accepts it only while the database has no tables, for a web installer.
    Installer,
    /// Refuses it.
    Strict,
}

impl LoginCheck {
    pub const fn accepts_any(self) -> bool {
        matches!(self, Self::Any | Self::Observed)
    }
}

/// What a node's database proxy knows about the logins of one binding.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct LoginPolicy {
    pub app: ResourceId,
    pub check: LoginCheck,
    pub accepted: Logins,
    /// The attempts that a search has not found.
    pub unknown: BTreeSet<LoginAttempt>,
    /// Whether the releases that run on this node have been searched.
    pub is_scanned: bool,
    /// The names that the database really has.
    pub schemas: BTreeSet<Name>,
}

/// What a proxy reports about an application.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct SeenLogins {
    pub attempts: BTreeSet<LoginAttempt>,
    /// The logins and names with which an installer has created tables.
    pub installed: Logins,
}

impl SeenLogins {
    pub fn merge(&mut self, other: Self) {
        let room = LOGINS_MAX.saturating_sub(self.attempts.len());
        self.attempts.extend(other.attempts.into_iter().take(room));
        self.installed.merge(&other.installed);
    }
}

impl HasSecrets for ClientLogin {
    fn secrets(&self) -> Vec<&[u8]> {
        self.fingerprint.secrets()
    }

    fn replace_secrets(&mut self, replace: &mut Replace<'_>) {
        self.fingerprint.replace_secrets(replace);
    }
}

impl HasSecrets for LoginAttempt {
    fn secrets(&self) -> Vec<&[u8]> {
        self.login.secrets()
    }

    fn replace_secrets(&mut self, replace: &mut Replace<'_>) {
        self.login.replace_secrets(replace);
    }
}

impl HasSecrets for Logins {
    fn secrets(&self) -> Vec<&[u8]> {
        self.logins.secrets()
    }

    fn replace_secrets(&mut self, replace: &mut Replace<'_>) {
        self.logins.replace_secrets(replace);
    }
}

impl HasSecrets for LoginStatus {
    fn secrets(&self) -> Vec<&[u8]> {
        let stated = self.scans.values().flat_map(|scan| scan.stated.secrets());
        stated.chain(self.unknown.values().flat_map(|unknown| unknown.attempt.secrets())).collect()
    }

    fn replace_secrets(&mut self, replace: &mut Replace<'_>) {
        self.scans.values_mut().for_each(|scan| scan.stated.replace_secrets(replace));
        self.unknown.values_mut().for_each(|unknown| unknown.attempt.replace_secrets(replace));
    }
}

impl HasSecrets for LoginPolicy {
    fn secrets(&self) -> Vec<&[u8]> {
        [self.accepted.secrets(), self.unknown.secrets()].concat()
    }

    fn replace_secrets(&mut self, replace: &mut Replace<'_>) {
        self.accepted.replace_secrets(replace);
        self.unknown.replace_secrets(replace);
    }
}

impl HasSecrets for crate::command::NoteLogins {
    fn secrets(&self) -> Vec<&[u8]> {
        let stated = self.scans.values().flat_map(|scan| scan.stated.secrets());
        stated.chain(self.seen.attempts.secrets()).chain(self.seen.installed.secrets()).collect()
    }

    fn replace_secrets(&mut self, replace: &mut Replace<'_>) {
        self.scans.values_mut().for_each(|scan| scan.stated.replace_secrets(replace));
        self.seen.attempts.replace_secrets(replace);
        self.seen.installed.replace_secrets(replace);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_fingerprint_is_that_of_pythons_hashlib() {
        assert_eq!(
            ClientLogin::new("blog", b"secret").fingerprint,
            "c35059c23bed7ce9d0d70598f2d89dfe49e06d04"
        );
    }
}
