//! The MariaDB client, as the platform's own user: connects to the local member, and from a replica to its primary.

use std::{
    collections::BTreeMap,
    io,
    net::Ipv4Addr,
    path::PathBuf,
    sync::{
        Arc, Mutex, PoisonError,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use mysql::{Conn, OptsBuilder, Row, Value, prelude::Queryable};
use rustix::process::Pid;
use scp_host::{namespace::Namespace, process};
use scp_sandbox::Sandboxes;

use super::RESERVED_PORT;
use crate::engine::{ADMIN, UPSTREAM_PORT};

const ANSWERS_WITHIN: Duration = Duration::from_secs(5);
/// Before a statement that others stand in the way of is given up, in seconds: less than an answer may take.
const WAITS_FOR_S: u8 = 3;

/// The platform's own sessions do not take the owner's settings.
const OWN_SESSIONS: &str = "sql_mode = '', time_zone = '+00:00', wait_timeout = 28800";

/// The columns of a row by their names, as text.
pub(super) type Line = BTreeMap<String, String>;

/// The text of a column; of NULL, and of one that is not there, nothing.
pub(super) fn column<'a>(line: &'a Line, name: &str) -> &'a str {
    line.get(name).map_or("", String::as_str)
}

#[derive(Debug, Clone)]
pub(super) enum Way {
    Socket(PathBuf),
    /// The [`RESERVED_PORT`] in a sandbox, or the socket of an engine that has none.
    Reserved {
        sandbox_pid: PathBuf,
        socket: PathBuf,
    },
    /// From inside a sandbox, through the proxy.
    Upstream(Sandboxes, String),
}

/// A connection that is made when it is needed.
#[derive(Clone)]
pub(super) struct Client {
    way: Way,
    password: String,
    /// Whether replicas are to do what is done here, too.
    is_replicated: bool,
    is_patient: Arc<AtomicBool>,
    connection: Arc<Mutex<Option<Conn>>>,
}

impl Client {
    pub(super) fn new(way: Way, password: String) -> Self {
        Self { way, password, is_replicated: false, is_patient: Arc::default(), connection: Arc::default() }
    }

    /// Has new connections wait for answers without a limit. For a restore, which would otherwise start over.
    pub(super) fn lift_timeouts(&self) {
        self.is_patient.store(true, Ordering::Relaxed);
    }

    /// With a connection of its own.
    pub(super) fn separate(&self) -> Self {
        Self { connection: Arc::default(), ..self.clone() }
    }

    /// With a connection of its own, which waits for answers without a limit.
    pub(super) fn patient(&self) -> Self {
        Self { is_patient: Arc::new(AtomicBool::new(true)), ..self.separate() }
    }

    /// For statements that are replicated. They stay in the engine for as long as no replica acknowledges them, so they take none
    /// of the reserved connections.
    pub(super) fn replicated(&self) -> Self {
        let way = match &self.way {
            Way::Reserved { socket, .. } => Way::Socket(socket.clone()),
            Way::Socket(_) | Way::Upstream(..) => self.way.clone(),
        };
        Self { way, is_replicated: true, ..self.separate() }
    }

    fn connect(&self) -> io::Result<Conn> {
        let timeout = (!self.is_patient.load(Ordering::Relaxed)).then_some(ANSWERS_WITHIN);
        let options = OptsBuilder::new()
            .user(Some(ADMIN))
            .pass(Some(&self.password))
            .prefer_socket(false)
            .read_timeout(timeout)
            .write_timeout(timeout)
            .init(vec![format!(
                "SET lock_wait_timeout = {WAITS_FOR_S}, sql_log_bin = {}, {OWN_SESSIONS}",
                u8::from(self.is_replicated)
            )]);
        let inside = |sandbox: Option<Pid>, port: u16| {
            let sandbox = sandbox.ok_or_else(|| io::Error::other("the sandbox does not run"))?;
            let options =
                options.clone().ip_or_hostname(Some(Ipv4Addr::LOCALHOST.to_string())).tcp_port(port);
            // A socket stays in the namespace where it was made.
            Namespace::of_process(sandbox)?.run(|| Conn::new(options))
        };
        let at_socket = |path: &PathBuf| Conn::new(options.clone().socket(path.to_str()));
        let made = match &self.way {
            Way::Socket(path) => at_socket(path),
            Way::Reserved { sandbox_pid, socket } => {
                inside(process::find(sandbox_pid), RESERVED_PORT)?.or_else(|_| at_socket(socket))
            }
            Way::Upstream(sandboxes, name) => inside(sandboxes.find(name), UPSTREAM_PORT)?,
        };
        made.map_err(|error| failed(&error))
    }

    /// Carries out one statement after the other; the answer to the last.
    pub(super) async fn ask(&self, statements: &[String]) -> io::Result<Vec<Line>> {
        let (client, statements) = (self.clone(), statements.to_vec());
        tokio::task::spawn_blocking(move || client.ask_now(&statements)).await.map_err(io::Error::other)?
    }

    fn ask_now(&self, statements: &[String]) -> io::Result<Vec<Line>> {
        let mut connection = self.connection.lock().unwrap_or_else(PoisonError::into_inner);
        let mut known = match connection.take() {
            Some(known) => known,
            None => self.connect()?,
        };
        let mut rows = Vec::new();
        for statement in statements {
            rows = match known.query::<Row, _>(statement) {
                Ok(rows) => rows,
                Err(error) => {
                    // After a refusal it goes on; whatever else happened, nobody knows what comes next on it.
                    if matches!(error, mysql::Error::MySqlError(_)) {
                        *connection = Some(known);
                    }
                    return Err(failed(&error));
                }
            };
        }
        *connection = Some(known);
        Ok(rows.into_iter().map(line).collect())
    }

    /// The first row of an answer, which there is.
    pub(super) async fn one(&self, statement: &str) -> io::Result<Line> {
        let rows = self.ask(&[statement.to_owned()]).await?;
        rows.into_iter().next().ok_or_else(|| io::Error::other("MariaDB answers with nothing"))
    }
}

fn failed(error: &mysql::Error) -> io::Error {
    io::Error::other(match error {
        mysql::Error::MySqlError(refusal) => refusal.message.clone(),
        other => {
            tracing::debug!(error = %other, "a conversation with MariaDB broke off");
            "MariaDB does not answer".into()
        }
    })
}

fn line(row: Row) -> Line {
    let names: Vec<String> = row.columns_ref().iter().map(|it| it.name_str().into_owned()).collect();
    names.into_iter().zip(row.unwrap().into_iter().map(text)).collect()
}

fn text(value: Value) -> String {
    match value {
        Value::NULL => String::new(),
        Value::Bytes(bytes) => String::from_utf8_lossy(&bytes).into_owned(),
        other => other.as_sql(false),
    }
}

/// A text as it stands in a statement.
pub(super) fn quoted(text: &str) -> String {
    Value::from(text).as_sql(false)
}

/// A name as it stands in a statement.
pub(super) fn quoted_name(name: &str) -> String {
    format!("`{}`", name.replace('`', "``"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn texts_stay_texts() {
        assert_eq!(quoted(r"it's \ here"), r"'it\'s \\ here'");
        assert_eq!(quoted_name("a`b"), "`a``b`");
    }
}
