//! Commands that exist for the audit log.

use serde::{Deserialize, Serialize};

use crate::{Digest, Name, ResourceId, Subject, Timestamp};

/// Somebody is about to see what others keep to themselves. It changes the audit log, and lists an export or a transfer
/// as an [outside copy](crate::outside).
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RecordAccess {
    pub access: Access,
    pub subject: Subject,
    /// Who asks from another city, or which city is asked.
    pub abroad: Option<Abroad>,
}

/// What is looked at.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Access {
    Console,
    ConsoleLog,
    /// A connection to a port of a VM, past its security groups.
    Connection {
        port: u16,
    },
    /// The bytes of a volume or an image.
    Content,
    DatabaseLog,
    /// A connection as the database's administrator.
    DatabaseConnection,
    /// Another city asks this one.
    Question,
    /// This city asks another one.
    QuestionAbroad,
    /// The variables of an application.
    Environment,
    /// Of an application or a load balancer.
    AppLog,
    /// The blocks of a volume that no replica has intact are replaced with zeros.
    ZeroDamagedBlocks,
    /// The bytes of an object are downloaded. From the third level on.
    Export,
    /// The graphical console of a VM.
    Screen,
    /// A connection that loads a dump into a database. From the fourth level on.
    DatabaseImport,
}

/// The other side of a treaty.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Abroad {
    pub city: Name,
    /// The user there; none: this city asks.
    pub user: Option<String>,
    /// What is asked, as the path of the question.
    pub question: String,
}

/// A login, or the failure of a request that the state did not reject. It changes nothing but the audit log.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RecordAttempt {
    pub attempt: Attempt,
    pub subject: Subject,
    /// Who it was, if not a user of this city.
    pub who: Option<String>,
    /// None: it succeeded.
    pub failure: Option<String>,
    /// Zero: the entry stands for one attempt. Otherwise it summarises so many that exceeded the rate limit.
    pub omitted: u64,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Attempt {
    Login,
    /// A request that the API denied, or that changes no state: its method and path.
    Request(String),
    /// The [`RecordAccess`] at this index.
    Access {
        index: u64,
        is_refused: bool,
    },
}

/// The hash of a city's audit chain after one of its entries.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct AuditPoint {
    pub index: u64,
    pub hash: Digest,
}

/// What a partner city has signed about both audit logs.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct AuditWitness {
    /// Of the partner's log. This city countersigns it from now on.
    pub theirs: AuditPoint,
    /// Of this city's log, as the partner has countersigned it.
    pub ours: Option<AuditPoint>,
    pub signed_at: Timestamp,
    /// The signed text.
    pub document: String,
    pub conflict: Option<AuditConflict>,
}

/// A countersigned hash that its log no longer has: that log was rewritten or rolled back.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum AuditConflict {
    Ours(AuditPoint),
    Theirs(AuditPoint),
}

/// Stores an exchange of hashes with a partner city. After a conflict the stored exchange is evidence, and is not replaced.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct CountersignAudit {
    pub treaty: ResourceId,
    pub witness: AuditWitness,
}
