//! Treaties: what two cities may query and copy from each other. Each city stores its own copy, and can end the treaty alone.

use std::{collections::BTreeSet, net::SocketAddr};

use serde::{Deserialize, Serialize};

use crate::{CityId, Country, Digest, Timestamp, residency::DataClass};

/// Questions that a treaty may allow. New ones at the end: their order is the format.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum Question {
    /// How the city's cloud is, and what sizes of VMs it has.
    Status,
    /// Its servers.
    Nodes,
    /// Its public images, which may be copied, too.
    Images,
    /// What is in its projects.
    Projects,
    /// Its catalog of published applications, which may be installed.
    Apps,
    /// Storing encrypted backups there, if its administrator agrees: see [`crate::vault`].
    Backups,
}

impl Question {
    pub const ALL: [Self; 6] =
        [Self::Status, Self::Nodes, Self::Images, Self::Projects, Self::Apps, Self::Backups];

    pub const fn word(self) -> &'static str {
        match self {
            Self::Status => "status",
            Self::Nodes => "nodes",
            Self::Images => "images",
            Self::Projects => "projects",
            Self::Apps => "apps",
            Self::Backups => "backups",
        }
    }

    pub fn from_word(word: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|question| question.word() == word)
    }
}

/// A treaty with another city, as this one keeps it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Treaty {
    /// The other city.
    pub city: CityId,
    pub country: Country,
    /// Who answers for the data there.
    pub controller: String,
    /// Certificate (PEM) of its authority. Only a new treaty replaces it.
    pub authority: String,
    /// SHA-256 of that certificate: what the two administrators compared.
    pub key: Digest,
    /// Where its servers were when it signed; others are heard of over the link.
    pub addresses: Vec<SocketAddr>,
    /// What people of each city may ask in the other one.
    pub questions: BTreeSet<Question>,
    /// Answers are about projects whose data is no more sensitive than this.
    pub data: DataClass,
    /// So many are answered by each server.
    pub questions_a_minute: u32,
    pub until: Timestamp,
    /// By this city; the other one may have suspended it, too.
    pub is_suspended: bool,
    /// The text that both cities signed.
    pub document: String,
    /// The other city has shown a successor of `authority`.
    #[serde(default, with = "crate::Since::<4>")]
    pub has_new_authority: bool,
}

impl Treaty {
    /// Whether anything is answered or asked under it now.
    pub fn is_in_force(&self, now: Timestamp) -> bool {
        !self.is_suspended && now < self.until
    }
}
