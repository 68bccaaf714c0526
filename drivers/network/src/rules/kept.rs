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
    /// All tables, since a router's namespace has no foreign ones.
    All,
    /// The table `inet scp`.
    Table,
}

/// What is known about the rules since they were loaded.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Since {
    /// The kernel reported no change.
    Untouched,
    /// The kernel reported a change.
    Touched,
    /// The rules have to be checked.
    Unknown,
}

#[derive(Debug)]
pub(crate) struct Kept {
    scope: Scope,
    loaded: Option<Ruleset>,
    /// How `nft` lists the loaded rules, once that has been read.
    listing: Option<String>,
}

impl Kept {
    pub(crate) fn new(scope: Scope) -> Self {
        Self { scope, loaded: None, listing: None }
    }

    /// Ensures that these rules are loaded, and returns whether another program had changed them.
    pub(crate) fn ensure(&mut self, wanted: &Ruleset, since: Since) -> Result<bool, NetworkError> {
        let is_touched = match since {
            Since::Untouched => false,
            Since::Touched => self.loaded.is_some(),
            Since::Unknown => self.loaded.is_some() && self.has_changed()?,
        };

        let changes = match self.loaded.take() {
            Some(loaded) if !is_touched => Some(wanted.changes(&loaded)),
            _ => None,
        };
        if changes.as_ref().is_none_or(|changes| !changes.is_empty()) {
            self.listing = None;
            self.load(wanted, changes.as_deref())?;
            if since == Since::Unknown {
                // Save a listing to compare with later, because no notifications will report changes to these
                // rules.
                self.listing = Some(self.list()?);
            }
        }

        self.loaded = Some(wanted.clone());
        Ok(is_touched)
    }

    fn has_changed(&mut self) -> Result<bool, NetworkError> {
        let current = self.list()?;
        let has_changed = self.listing.as_ref().is_some_and(|listing| *listing != current);
        self.listing = Some(current);
        Ok(has_changed)
    }

    /// Loads the wanted rules. `changes` turns the current rules into them, and is `None` if the current ones
    /// are unknown.
    fn load(&self, wanted: &Ruleset, changes: Option<&str>) -> Result<(), NetworkError> {
        if let Some(changes) = changes {
            let Err(error) = tools::run("nft", &["-f", "-"], changes) else { return Ok(()) };
            tracing::warn!(%error, "a small change of the rules was refused; they are loaded whole");
        }

        let flush = match self.scope {
            Scope::All => "flush ruleset\n",
            Scope::Table => "",
        };
        tools::run("nft", &["-f", "-"], &format!("{flush}{}", wanted.whole())).map(drop)
    }

    /// Removes our table `inet scp`, and leaves other programs' tables alone.
    pub(crate) fn remove(&mut self) -> Result<(), NetworkError> {
        self.loaded = None;
        // Create the table first, because deleting a missing one fails.
        tools::run("nft", &["-f", "-"], "table inet scp {}\ndelete table inet scp\n").map(drop)
    }

    /// Lists the rules without counters and expiry times, which change by themselves.
    fn list(&self) -> Result<String, NetworkError> {
        let arguments: &[&str] = match self.scope {
            Scope::All => &["-s", "list", "ruleset"],
            Scope::Table => &["-s", "list", "table", "inet", "scp"],
        };

        match tools::run("nft", arguments, "") {
            Err(NetworkError::Tool { why, .. }) if why.contains("No such file or directory") => {
                Ok(String::new())
            }
            other => other,
        }
    }
}
