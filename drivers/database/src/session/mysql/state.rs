//! Reads a session's state from MariaDB, and restores it in another session.

use std::io;

use data_encoding::HEXUPPER;

use super::{
    QUERY,
    replies::{Reply, ask},
};
use crate::session::{malformed, wire::Wire};

/// SQL expression that is greater than 0 when the session cannot be moved. The counters include what stored
/// programs did.
const OBSTACLES: &str = "@@in_transaction
    + (SELECT COUNT(*) FROM information_schema.USER_VARIABLES WHERE VARIABLE_VALUE IS NOT NULL)
    + (SELECT COUNT(*) FROM information_schema.SESSION_STATUS WHERE VARIABLE_VALUE <> '0' AND VARIABLE_NAME IN
        ('COM_CREATE_TEMPORARY_TABLE', 'COM_LOCK_TABLES', 'COM_PREPARE_SQL', 'COM_HA_OPEN'))";

/// SQL fragment that selects the session variables, sorted by name so that a character set is restored before
/// its collation. Variables that the member or the database determines are left out.
const SETTINGS: &str = "FROM information_schema.SYSTEM_VARIABLES
    WHERE VARIABLE_SCOPE = 'SESSION' AND READ_ONLY = 'NO' AND VARIABLE_NAME NOT IN
        ('SERVER_ID', 'GTID_DOMAIN_ID', 'ENFORCE_STORAGE_ENGINE', 'CHARACTER_SET_DATABASE', 'COLLATION_DATABASE')
    ORDER BY VARIABLE_NAME";

#[derive(Default)]
pub(super) struct Saved {
    pub(super) database: String,
    last_insert_id: u64,
    settings: Vec<String>,
}

impl Saved {
    /// Reads the session's state. Returns `None` if part of it cannot move to another member.
    pub(super) async fn read(engine: &mut Wire) -> io::Result<Option<Self>> {
        if select(engine, OBSTACLES, "").await? != ["0"] {
            return Ok(None);
        }

        let saved = Self {
            database: select(engine, "DATABASE()", "").await?.concat(),
            last_insert_id: select(engine, "LAST_INSERT_ID()", "")
                .await?
                .concat()
                .parse()
                .map_err(io::Error::other)?,
            settings: settings(engine).await?,
        };

        // Release the locks to count them, because there is no other way to see the locks that stored
        // programs took.
        match select(engine, "RELEASE_ALL_LOCKS()", "").await? == ["0"] {
            true => Ok(Some(saved)),
            false => Err(io::Error::other("it held a named lock")),
        }
    }

    pub(super) async fn write(&self, engine: &mut Wire) -> io::Result<()> {
        let current = settings(engine).await?;
        let mut statement = format!("SET @@SESSION.last_insert_id = {}", self.last_insert_id);
        for setting in self.settings.iter().filter(|setting| !current.contains(setting)) {
            statement += &assignment(setting).ok_or_else(malformed)?;
        }
        ask(engine, &[&[QUERY], statement.as_bytes()], Reply::Result).await.map(drop)
    }
}

/// The session's settings, each as `NAME:TYPE:VALUE`.
async fn settings(engine: &mut Wire) -> io::Result<Vec<String>> {
    select(engine, "CONCAT_WS(':', VARIABLE_NAME, VARIABLE_TYPE, SESSION_VALUE)", SETTINGS).await
}

fn assignment(setting: &str) -> Option<String> {
    let (name, rest) = setting.split_once(':')?;
    let value = match (name, rest.split_once(':')) {
        (_, None) | ("CHARACTER_SET_RESULTS", Some((_, ""))) => "NULL".to_owned(),
        (_, Some((kind, number))) if kind.contains("INT") || kind == "DOUBLE" => number.to_owned(),
        (_, Some((_, text))) => format!("_utf8mb4 X'{}'", HEXUPPER.encode(text.as_bytes())),
    };
    Some(format!(", @@SESSION.{name} = {value}"))
}

/// Selects values regardless of the character set and limit that the client has chosen for its own results.
async fn select(engine: &mut Wire, value: &str, from: &str) -> io::Result<Vec<String>> {
    let statement = format!("SELECT CAST({value} AS BINARY) AS v {from} LIMIT 10000");
    Ok(ask(engine, &[&[QUERY], statement.as_bytes()], Reply::Result).await?.rows)
}
