//! Adapts PostgreSQL statements for an owner who is not a superuser, within one transaction of PostgreSQL 15.

use super::{Action, DumpError, Report, lexer::Kind, statement::Statement};

/// Extensions that only monitor or administer a server: they hold no data, and installing them needs a superuser.
const SERVER_EXTENSIONS: [&str; 6] =
    ["adminpack", "pg_buffercache", "pg_repack", "pg_stat_statements", "pgaudit", "pgstattuple"];
/// Schemas that PostGIS creates, and that the platform therefore owns.
const POSTGIS_SCHEMAS: [&str; 2] = ["topology", "tiger"];
pub const MISSING_OBJECT: &str =
    "undefined_table OR undefined_column OR undefined_object OR undefined_function OR invalid_schema_name";

/// Features that an import leaves out, each with the patterns of its SQL statements.
const OMITTED: [(&str, &[&str]); 7] = [
    (
        "left out changes of the session's role, and security labels",
        &["REASSIGN OWNED", "SET|RESET SESSION AUTHORIZATION", "SET|RESET ROLE", "SECURITY LABEL"],
    ),
    ("left out the passwords and attributes of roles", &["CREATE|ALTER|DROP ROLE|USER|GROUP"]),
    (
        "left out the old database's name and tuning",
        &[
            "CREATE|ALTER|DROP DATABASE",
            "COMMENT ON DATABASE|ROLE|TABLESPACE",
            "UPDATE pg_catalog . pg_database",
        ],
    ),
    (
        "left out settings of the old server",
        &[
            "SET transaction_timeout",
            "SET default_with_oids = true",
            "ALTER SYSTEM",
            "CREATE|ALTER|DROP TABLESPACE",
            "VACUUM|CHECKPOINT",
        ],
    ),
    (
        "left out logical replication",
        &["CREATE|ALTER|DROP PUBLICATION|SUBSCRIPTION", "COMMENT ON PUBLICATION|SUBSCRIPTION"],
    ),
    (
        "left out planner statistics",
        &["SELECT * FROM pg_catalog . pg_restore_relation_stats|pg_restore_attribute_stats"],
    ),
    (
        "left out statements about objects that the platform owns",
        &[
            "COMMENT ON EXTENSION",
            "DROP EXTENSION",
            "CREATE OR REPLACE PROCEDURAL LANGUAGE plpgsql",
            "CREATE|DROP PROCEDURAL LANGUAGE plpgsql",
            "DROP SCHEMA public",
            "DROP SCHEMA IF EXISTS public",
        ],
    ),
];

#[derive(Default)]
pub struct Rules {
    /// Whether the dump has created an object yet. `pg_dump --clean` drops objects only before that.
    has_created: bool,
    is_in_transaction: bool,
    /// Whether we are between `\restrict` and `\unrestrict`, where a genuine dump has no other psql command.
    is_restricted: bool,
}

impl Rules {
    /// `owner` is the role that owns most of the dump's tables.
    pub fn adapt(&mut self, statement: &mut Statement, owner: Option<&str>, report: &mut Report) -> Action {
        if statement.is_insert() {
            return Action::Keep;
        }
        if let Some(action) = report.roles.adapt(statement, owner) {
            return action;
        }
        if let Some(note) = omission_note(statement) {
            return Action::Omit(note);
        }
        if let Some(replacement) = self.adapt_transaction(statement) {
            report.note("merged the dump's transactions into one");
            return Action::Replace(replacement);
        }

        if statement.starts("CREATE EXTENSION") {
            return adapt_extension(statement, report);
        }

        if statement.starts("CREATE") {
            self.has_created = true;
            adapt_definition(statement, report);
        }
        if statement.starts_any(&["CREATE|ALTER TABLE", "CREATE UNLOGGED TABLE"]) {
            replace_not_null_constraints(statement, report);
        }

        self.tolerated_errors(statement).map_or(Action::Keep, Action::Try)
    }

    /// Turns the dump's own transactions into savepoints, so that its `COMMIT` cannot commit half of the
    /// import.
    fn adapt_transaction(&mut self, statement: &Statement) -> Option<&'static str> {
        if statement.starts_any(&["BEGIN", "START TRANSACTION"]) {
            let is_nested = std::mem::replace(&mut self.is_in_transaction, true);
            return Some(if is_nested { "" } else { "SAVEPOINT scp_import" });
        }

        let end = if statement.starts_any(&["COMMIT|END", "PREPARE TRANSACTION"]) {
            "RELEASE scp_import"
        } else if statement.starts("ROLLBACK|ABORT") && statement.find("TO").is_none() {
            "ROLLBACK TO scp_import; RELEASE scp_import"
        } else {
            return None;
        };
        let was_in_transaction = std::mem::take(&mut self.is_in_transaction);
        Some(if was_in_transaction { end } else { "" })
    }

    /// The PL/pgSQL exception clause for a statement that may fail without any loss of data.
    fn tolerated_errors(&self, statement: &Statement) -> Option<String> {
        let drops = statement.starts_any(&["DROP", "SELECT pg_catalog . lo_unlink ("])
            || statement.starts("ALTER") && statement.find("DROP").is_some();
        let sets_postgis_sequence = statement.starts("SELECT pg_catalog . setval (")
            && statement.name(5).split_once('.').is_some_and(|(schema, _)| POSTGIS_SCHEMAS.contains(&schema));

        if !self.has_created && statement.starts("DROP SCHEMA") {
            Some("invalid_schema_name OR insufficient_privilege THEN NULL".into())
        } else if !self.has_created && drops {
            Some(format!("{MISSING_OBJECT} THEN NULL"))
        } else if statement.starts("COMMENT ON SCHEMA") || sets_postgis_sequence {
            Some("insufficient_privilege THEN NULL".into())
        } else {
            None
        }
    }

    /// Handles a psql command. Those that read or write files, run programs or disable error handling are
    /// never passed to psql.
    pub fn command(&mut self, text: &[u8], line: u64) -> Result<Action, DumpError> {
        let command = String::from_utf8_lossy(text);
        let command = command.trim();
        let (name, arguments) = command.split_once(char::is_whitespace).unwrap_or((command, ""));
        let is_plain = !arguments.contains(['`', '\\']);

        Ok(match name {
            r"\restrict" | r"\unrestrict" => {
                self.is_restricted = name == r"\restrict";
                Action::Replace("")
            }
            _ if self.is_restricted => return Err(DumpError::command(line, text)),
            r"\connect" | r"\c" => Action::Use(connected_database(arguments)),
            r"\set" if arguments.starts_with("ON_ERROR_") || arguments.starts_with("AUTOCOMMIT") => {
                Action::Replace("")
            }
            r"\echo" | r"\timing" | r"\pset" => Action::Replace(""),
            r"\set" | r"\encoding" if is_plain => Action::Keep,
            _ => return Err(DumpError::command(line, text)),
        })
    }
}

/// Extracts the name from `shop`, `"Shop";` or `-reuse-previous=on "dbname='old shop'"`.
fn connected_database(arguments: &str) -> String {
    let name = arguments.split_once("dbname=").map_or(arguments, |(_, name)| name);
    name.trim().trim_matches(['"', '\'', ';']).to_owned()
}

fn omission_note(statement: &Statement) -> Option<&'static str> {
    if statement.starts("SET default_tablespace = ?") && !statement.name(3).is_empty() {
        return Some("left out tablespaces");
    }
    if statement.starts("? USER MAPPING") {
        return None;
    }

    OMITTED.iter().find(|(_, patterns)| statement.starts_any(patterns)).map(|(note, _)| *note)
}

fn adapt_extension(statement: &mut Statement, report: &mut Report) -> Action {
    let is_conditional = statement.is(2, "IF NOT EXISTS");
    let name = statement.name(if is_conditional { 5 } else { 2 });
    if name == "plpgsql" {
        return Action::Replace("");
    }
    if SERVER_EXTENSIONS.contains(&name.as_str()) {
        return Action::Omit("left out extensions that administer the old server");
    }

    if !is_conditional {
        statement.append(1, "IF NOT EXISTS");
    }

    report.extensions.insert(name);
    Action::Keep
}

fn adapt_definition(statement: &mut Statement, report: &mut Report) {
    if statement.equals("CREATE SCHEMA ? AUTHORIZATION ?") {
        statement.remove(3..5);
    }
    // `public` exists already, and so do the schemas of installed extensions.
    if statement.equals("CREATE SCHEMA ?") || statement.equals("CREATE SCHEMA ? AUTHORIZATION ?") {
        statement.append(1, "IF NOT EXISTS");
    }

    if statement.starts("CREATE UNLOGGED") {
        statement.remove(1..2);
        report.note("changed unlogged tables and sequences to logged ones");
    }

    if let Some(at) = statement.find("INDEX CONCURRENTLY") {
        statement.remove(at + 1..at + 2);
    }

    // PostgreSQL 18 makes generated columns virtual by default; 15 can only store them.
    for at in statement.find_all("GENERATED ALWAYS AS (") {
        let Some(end) = statement.closing(at + 3).filter(|end| !statement.is(end + 1, "STORED")) else {
            continue;
        };
        statement.append(end, "STORED");
        if statement.is(end + 1, "VIRTUAL") {
            statement.remove(end + 1..end + 2);
        }
        report.note("changed virtual generated columns to stored ones");
    }
}

/// PostgreSQL 18 writes `NOT NULL column` as a table constraint, for example for an inherited column.
fn replace_not_null_constraints(statement: &mut Statement, report: &mut Report) {
    for at in statement.find_all("NOT NULL ?") {
        let is_table_constraint =
            statement.is(at - 1, "(|,|ADD") || statement.is(at.saturating_sub(3), "(|,|ADD CONSTRAINT");
        if is_table_constraint && matches!(statement.kind(at + 2), Some(Kind::Word | Kind::QuotedName)) {
            statement.replace(at, "CHECK");
            statement.replace(at + 1, "(");
            statement.append(at + 2, "IS NOT NULL)");
            report.note("changed NOT NULL table constraints to checks");
        }
    }
}

/// Wraps a statement so that the errors named in `clause` do not abort the transaction.
pub fn tolerating(text: Vec<u8>, clause: &str) -> Vec<u8> {
    if super::lexer::find(&text, b"$scp").is_some() {
        return text;
    }
    let end = format!(" $scp_sql$; EXCEPTION WHEN {clause}; END$scp$");
    [b"DO $scp$BEGIN EXECUTE $scp_sql$", &text[..], end.as_bytes()].concat()
}
