//! Commands that exist for the audit log.

use serde::{Deserialize, Serialize};

use crate::{Digest, Name, ProjectId, ResourceId, Subject, Timestamp};

/// Records in the audit log that confidential data is about to be accessed. An export or a transfer is also
/// listed as an [outside copy](crate::compliance::outside).
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RecordAccess {
    pub access: Access,
    pub subject: Subject,
    /// For access between cities: the remote requester, or the city that is queried.
    pub abroad: Option<Abroad>,
}

/// The kind of data that was accessed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Access {
    Console,
    ConsoleLog,
    /// A connection to a port of a VM that bypasses its security groups.
    Connection {
        port: u16,
    },
    /// The bytes of a volume or an image.
    Content,
    DatabaseLog,
    /// A connection as the database's administrator.
    DatabaseConnection,
    /// A query from another city to this one.
    Question,
    /// A query from this city to another.
    QuestionAbroad,
    /// The variables of an application.
    Environment,
    /// The log of an application or a load balancer.
    AppLog,
    /// The blocks of a volume that no replica has intact are replaced with zeros.
    ZeroDamagedBlocks,
    /// An object's data is downloaded. Requires format level 3 (release 0.3).
    Export,
    /// The graphical console of a VM.
    Screen,
    /// A connection that loads a dump into a database. Requires the fourth format level.
    DatabaseImport,
    /// Data from another project's object `source` is copied into `project`. The access is logged for the
    /// city rather than for `source`, which may have been deleted. Requires format level 4.
    Copy {
        source: Subject,
        project: ProjectId,
    },
}

/// The partner city in an access between two cities that have a treaty.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Abroad {
    pub city: Name,
    /// The user in the other city; `None` if this city sends the query.
    pub user: Option<String>,
    /// The URL path of the request between the cities.
    pub question: String,
}

/// Records a login, or a request that failed before the state could reject it. Changes only the audit log.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RecordAttempt {
    pub attempt: Attempt,
    pub subject: Subject,
    /// Identity of the caller, if not a user of this city.
    pub who: Option<String>,
    /// Reason for the failure; `None` if the attempt succeeded.
    pub failure: Option<String>,
    /// If zero, the entry stands for one attempt. Otherwise it summarises this many attempts that exceeded
    /// the rate limit.
    pub omitted: u64,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Attempt {
    Login,
    /// A request that the API denied, or that changes no state: its method and path.
    Request(String),
    /// The access that the [`RecordAccess`] command at this Raft index announced has failed or was refused.
    Access {
        index: u64,
        is_refused: bool,
    },
    /// A login to staff-only sites, with the directory that knows the person.
    StaffLogin {
        directory: Option<Name>,
    },
}

/// A position in a city's audit log, with the value of the log's hash chain there.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct AuditPoint {
    pub index: u64,
    pub hash: Digest,
}

/// A partner city's signed statement of the hashes of its own audit log and of this city's. It makes later
/// tampering with either log detectable.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct AuditWitness {
    /// Position in the partner's log. This city countersigns it from now on.
    pub theirs: AuditPoint,
    /// Position in this city's log that the partner has countersigned.
    pub ours: Option<AuditPoint>,
    pub signed_at: Timestamp,
    /// The signed text.
    pub document: String,
    pub conflict: Option<AuditConflict>,
}

/// A countersigned hash that is no longer in its audit log, which shows that the log was rewritten or rolled
/// back.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum AuditConflict {
    Ours(AuditPoint),
    Theirs(AuditPoint),
}

/// Stores the latest exchange of audit log hashes with a partner city. Once a mismatch has been found, the
/// stored exchange is kept as evidence instead of being replaced.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct CountersignAudit {
    pub treaty: ResourceId,
    pub witness: AuditWitness,
}
