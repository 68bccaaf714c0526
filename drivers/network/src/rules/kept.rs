//! Reconciles the loaded nftables rules with the desired rules.
//!
//! Rules are updated element by element. At startup or after an external change they are fully reloaded, in one step that
//! disturbs no connection. The kernel reports external changes; failing that, the rules are listed and compared with the
//! previous listing, because the format of a rule depends on the release of `nft`.

use super::Ruleset;
use crate::{NetworkError, tools};

/// Which rules of a namespace are ours.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Scope {
    /// A router's namespace has no others.
    All,
    /// The table `inet scp`.
    Table,
}

/// What is known of them since they were loaded.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Since {
    /// The kernel told of no change.
    Untouched,
    /// The kernel told of one.
    Touched,
    /// They have to be looked at.
    Unknown,
}

#[derive(Debug)]
pub(crate) struct Kept {
    scope: Scope,
    loaded: Option<Ruleset>,
    /// How that is listed, once it was looked at.
    listing: Option<String>,
}

impl Kept {
    pub(crate) fn new(scope: Scope) -> Self {
        Self { scope, loaded: None, listing: None }
    }

    /// Has these rules be there; says whether somebody else had changed them.
    pub(crate) fn ensure(&mut self, wanted: &Ruleset, since: Since) -> Result<bool, NetworkError> {
        let is_touched = self.loaded.is_some()
            && match since {
                Since::Untouched => false,
                Since::Touched => true,
                Since::Unknown => self.has_changed()?,
            };
        let changes = self.loaded.take().filter(|_| !is_touched).map(|loaded| wanted.changes(&loaded));
        if changes.as_ref().is_none_or(|changes| !changes.is_empty()) {
            self.listing = None;
            self.load(wanted, changes.as_deref())?;
            if since == Since::Unknown {
                // Nobody else tells what is done to them from now on.
                self.listing = Some(self.listed()?);
            }
        }
        self.loaded = Some(wanted.clone());
        Ok(is_touched)
    }

    fn has_changed(&mut self) -> Result<bool, NetworkError> {
        let there = self.listed()?;
        let has_changed = self.listing.as_ref().is_some_and(|listing| *listing != there);
        self.listing = Some(there);
        Ok(has_changed)
    }

    /// `changes`: what makes them of those that are there; none: these are not known.
    fn load(&self, wanted: &Ruleset, changes: Option<&str>) -> Result<(), NetworkError> {
        match changes.map(|changes| tools::run("nft", &["-f", "-"], changes)) {
            Some(Ok(_)) => return Ok(()),
            Some(Err(error)) => {
                tracing::warn!(%error, "a small change of the rules was refused; they are loaded whole");
            }
            None => {}
        }
        let others = match self.scope {
            Scope::All => "flush ruleset\n",
            Scope::Table => "",
        };
        tools::run("nft", &["-f", "-"], &format!("{others}{}", wanted.whole())).map(drop)
    }

    /// Has none of them be there, of a table that others are beside.
    pub(crate) fn remove(&mut self) -> Result<(), NetworkError> {
        self.loaded = None;
        // Made first: it may not be there.
        tools::run("nft", &["-f", "-"], "table inet scp {}\ndelete table inet scp\n").map(drop)
    }

    /// Without what counts and ages by itself.
    fn listed(&self) -> Result<String, NetworkError> {
        let words: &[&str] = match self.scope {
            Scope::All => &["-s", "list", "ruleset"],
            Scope::Table => &["-s", "list", "table", "inet", "scp"],
        };
        match tools::run("nft", words, "") {
            Err(NetworkError::Tool { why, .. }) if why.contains("No such file or directory") => {
                Ok(String::new())
            }
            other => other,
        }
    }
}
