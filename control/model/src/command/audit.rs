//! Commands that change nothing and are only recorded in the audit log.

use serde::{Deserialize, Serialize};

use crate::{Name, Subject};

/// Somebody is about to see what others keep to themselves. It changes nothing but the audit log.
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
    /// The graphical console of a VM.
    Screen,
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
