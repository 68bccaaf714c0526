//! Treaties: what two cities may query and copy from each other. Each city stores its own copy, and can end the treaty alone.

use std::{collections::BTreeSet, net::SocketAddr};

use serde::{Deserialize, Serialize};

use crate::{CityId, Country, Digest, Timestamp, compliance::residency::DataClass};

/// The queries that a treaty may allow. Add new ones at the end: their order is the stored format.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum Question {
    /// The health of the city's cloud, and its flavors.
    Status,
    /// The city's servers.
    Nodes,
    /// The city's public images, which may also be copied.
    Images,
    /// The contents of the city's projects.
    Projects,
    /// The city's catalog of published applications, which may be installed.
    Apps,
    /// Storing encrypted backups in the city, if its administrator agrees: see [`crate::backup::vault`].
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

/// A treaty with another city, as this city stores it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Treaty {
    /// The other city.
    pub city: CityId,
    pub country: Country,
    /// The data controller of the other city.
    pub controller: String,
    /// Certificate (PEM) of the other city's CA. Only a new treaty replaces it.
    pub authority: String,
    /// SHA-256 of the CA certificate in `authority`. The administrators of the two cities compared this fingerprint.
    pub key: Digest,
    /// Addresses of the other city's servers when the treaty was signed. Further addresses are learned over
    /// the connection to that city.
    pub addresses: Vec<SocketAddr>,
    /// The queries that users of each city may send to the other.
    pub questions: BTreeSet<Question>,
    /// Responses cover only projects whose data is no more sensitive than this class.
    pub data: DataClass,
    /// Rate limit for queries, per server.
    pub questions_a_minute: u32,
    pub until: Timestamp,
    /// Suspended by this city. The other city may have suspended the treaty too.
    pub is_suspended: bool,
    /// The text that both cities signed.
    pub document: String,
    /// The other city has presented a new CA that succeeds `authority`.
    #[serde(default, with = "crate::Since::<4>")]
    pub has_new_authority: bool,
}

impl Treaty {
    /// Whether queries are currently sent and answered under the treaty.
    pub fn is_in_force(&self, now: Timestamp) -> bool {
        !self.is_suspended && now < self.until
    }
}
