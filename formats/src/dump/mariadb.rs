//! Adapts MySQL and MariaDB statements for a user without global privileges on MariaDB 10.11, with InnoDB only.

use super::{Action, Report, lexer::Kind, statement::Statement};

const OLD_DATABASE: &str = "left out the old database's name and tuning";

/// Features that an import leaves out, each with the patterns of its SQL statements.
const OMITTED: [(&str, &[&str]); 3] = [
    (OLD_DATABASE, &["CREATE|ALTER|DROP DATABASE|SCHEMA", "CREATE OR REPLACE DATABASE|SCHEMA"]),
    (
        "left out the passwords and hosts of users, and their privileges outside the database",
        &[
            "GRANT|REVOKE",
            "CREATE|ALTER|DROP USER|ROLE",
            "CREATE OR REPLACE USER|ROLE",
            "SET PASSWORD|ROLE",
            "SET DEFAULT ROLE",
            "EXECUTE IMMEDIATE CONCAT ( ? , @ current_role )",
        ],
    ),
    (
        "left out replication and other settings of the old server",
        &[
            "SET GLOBAL|PERSIST|SQL_LOG_BIN",
            "SET @ @ GLOBAL|SQL_LOG_BIN",
            "SET @ @ SESSION . SQL_LOG_BIN",
            "SET SESSION SQL_LOG_BIN",
            "CHANGE MASTER|REPLICATION",
            "START|STOP|RESET SLAVE|REPLICA|MASTER|ALL",
            "FLUSH",
        ],
    ),
];

/// Storage engines whose tables can be converted to InnoDB, because they hold their own rows, so the dump has
/// all of them.
const CONVERTED_ENGINES: &str = "MyISAM|Aria|MEMORY|HEAP|ARCHIVE|CSV|TokuDB|RocksDB|ndbcluster";
/// Table options that InnoDB rejects, or that refer to the old server's disks and keys.
const STORAGE_OPTIONS: [&str; 3] = [
    "ROW_FORMAT = FIXED|PAGE",
    "PAGE_CHECKSUM|TRANSACTIONAL|ENCRYPTION|COMPRESSION|`ENCRYPTED`|`ENCRYPTION_KEY_ID` = ?",
    "DATA|INDEX DIRECTORY = ?",
];

/// MySQL 8's language codes, and MariaDB's names for the same sort orders.
const LANGUAGES: [(&str, &str); 19] = [
    ("cs", "czech"),
    ("da", "danish"),
    ("de_pb", "german2"),
    ("eo", "esperanto"),
    ("es", "spanish"),
    ("es_trad", "spanish2"),
    ("et", "estonian"),
    ("hr", "croatian"),
    ("hu", "hungarian"),
    ("is", "icelandic"),
    ("la", "roman"),
    ("lt", "lithuanian"),
    ("lv", "latvian"),
    ("pl", "polish"),
    ("ro", "romanian"),
    ("sk", "slovak"),
    ("sl", "slovenian"),
    ("sv", "swedish"),
    ("tr", "turkish"),
];

/// Adapts a statement for MariaDB. `database` is the name that the dump selected last.
pub fn adapt(statement: &mut Statement, database: Option<&str>, report: &mut Report) -> Action {
    if statement.equals("USE ?") {
        return Action::Use(statement.name(1));
    }
    if let Some((note, _)) = OMITTED.iter().find(|(_, patterns)| statement.starts_any(patterns)) {
        return Action::Omit(note);
    }
    if statement.starts("SELECT COALESCE ( CURRENT_ROLE ( ) , ? ) INTO @ current_role") {
        return Action::Replace("");
    }

    if let Some(database) = database {
        remove_qualifiers(statement, database, report);
    }
    if statement.starts("CREATE|ALTER|SET") {
        remove_definer(statement, report);
        replace_collations(statement, report);
    }

    if statement.starts_any(&[
        "CREATE|ALTER TABLE",
        "CREATE OR REPLACE TABLE",
        "CREATE TEMPORARY TABLE",
        "CREATE OR REPLACE TEMPORARY TABLE",
    ]) {
        convert_storage(statement, report);
    }

    if statement.equals("SET sql_mode = ?") {
        allow_engine_substitution(statement, report);
    }

    // Extend mysqldump's header to turn off further checks, so that rows which the old server held are
    // accepted as they are.
    if statement.equals("SET @ OLD_SQL_MODE = @ @ SQL_MODE , SQL_MODE = 'NO_AUTO_VALUE_ON_ZERO'") {
        let mode = "'NO_AUTO_VALUE_ON_ZERO,ALLOW_INVALID_DATES', check_constraint_checks = 0";
        statement.replace(statement.token_count() - 1, mode);
    }

    Action::Keep
}

/// Adapts what `mariadb-dump` writes for a column whose default is a sequence. It cannot be loaded as it is.
#[derive(Default)]
pub struct Sequences {
    /// The database that the dump's header names.
    pub source: Option<String>,
    /// Whether the dump has created a sequence so far.
    has_sequence: bool,
}

impl Sequences {
    pub fn see_comment(&mut self, comment: &[u8]) {
        if let Some(header) = comment.strip_prefix(b"-- Host: ") {
            let header = String::from_utf8_lossy(header);
            self.source = header.split_once(" Database: ").map(|(_, name)| name.trim_end().to_owned());
        }
    }

    pub fn adapt(&mut self, statement: &mut Statement) -> Action {
        self.has_sequence |= statement.starts("CREATE SEQUENCE");
        if self.has_sequence && statement.starts("LOCK TABLES") {
            return Action::Omit("left out table locks, which do not cover sequences");
        }

        if self.has_sequence && statement.starts("CREATE") {
            for at in statement.find_all("NEXTVAL|LASTVAL|SETVAL ( ? . ?") {
                if self.source == Some(statement.name(at + 2)) {
                    statement.remove(at + 2..at + 4);
                }
            }
        }

        Action::Keep
    }
}

/// Removes a `DEFINER` clause, because only administrators may name another user there. The importing user
/// becomes the definer.
fn remove_definer(statement: &mut Statement, report: &mut Report) {
    let Some(object) = statement.find("VIEW|TRIGGER|FUNCTION|PROCEDURE|EVENT|PACKAGE|TABLE") else { return };
    let Some(at) = statement.find("DEFINER = ?").filter(|at| *at < object) else { return };

    // The user takes more than one token if it has a host, as in `root@10.0.0.1`.
    let mut end = at + 3;
    while statement.is(end, "@") || statement.is(end - 1, "@") || (end < object && statement.is_adjacent(end))
    {
        end += 1;
    }
    statement.remove(at..end);
    report.note("left out the definers of views, routines, triggers and events");
}

fn replace_collations(statement: &mut Statement, report: &mut Report) {
    let settings = "COLLATE|collation_connection|collation_database|collation_server";
    for keyword in statement.find_all(settings) {
        let at = keyword + 1 + usize::from(statement.is(keyword + 1, "="));
        let old = statement.name(at).to_ascii_lowercase();
        if let Some(new) = nearest_collation(&old) {
            report.note(format!("changed the collation {old} to {new}"));
            statement.replace(at, new);
        }
    }
}

/// Returns the nearest MariaDB collation. MySQL 8's collations do not ignore trailing spaces, and their
/// replacements must not either, or distinct keys would collide.
pub fn nearest_collation(mysql: &str) -> Option<String> {
    let (language, sensitivity) = mysql.strip_prefix("utf8mb4_")?.split_once("0900_")?;
    if sensitivity == "bin" {
        return Some("utf8mb4_nopad_bin".into());
    }
    let language = LANGUAGES.iter().find(|(code, _)| Some(*code) == language.strip_suffix('_'));
    let language = language.map(|(_, name)| format!("{name}_")).unwrap_or_default();
    Some(format!("utf8mb4_uca1400_{language}nopad_{}", sensitivity.trim_end_matches("_ks")))
}

/// Removes `NO_ENGINE_SUBSTITUTION` from the SQL mode. A routine keeps the mode that the dump sets for it,
/// and would otherwise fail when it creates a `MEMORY` table.
fn allow_engine_substitution(statement: &mut Statement, report: &mut Report) {
    let modes = statement.name(3);
    let (removed, kept): (Vec<&str>, Vec<&str>) =
        modes.split(',').partition(|mode| mode.eq_ignore_ascii_case("NO_ENGINE_SUBSTITUTION"));
    if !removed.is_empty() && !modes.contains(['\'', '\\']) {
        statement.replace(3, format!("'{}'", kept.join(",")));
        report.note("left out the mode NO_ENGINE_SUBSTITUTION");
    }
}

fn convert_storage(statement: &mut Statement, report: &mut Report) {
    // Look for table options only after the column list, because inside the list the same words could be column names.
    let columns = if statement.starts("CREATE") { statement.find("(") } else { None };
    let options = columns.and_then(|open| statement.closing(open)).unwrap_or(0);
    let query = statement.find("SELECT").unwrap_or(usize::MAX);
    let find = |statement: &Statement, pattern: &str| {
        statement.find_all(pattern).into_iter().filter(|at| (options..query).contains(at)).collect::<Vec<_>>()
    };
    for at in find(statement, &format!("ENGINE|TYPE = {CONVERTED_ENGINES}")) {
        report.note(format!("changed {} tables to InnoDB", statement.name(at + 2)));
        statement.replace(at, "ENGINE");
        statement.replace(at + 2, "InnoDB");
    }

    for pattern in STORAGE_OPTIONS {
        for at in find(statement, pattern) {
            statement.remove(at..at + pattern.split(' ').count());
            report.note("left out storage options of tables");
        }
    }
}

/// Turns `old.permit` into `permit`, so that it refers to the database that receives the dump.
fn remove_qualifiers(statement: &mut Statement, database: &str, report: &mut Report) {
    let is_name = |at: &usize| matches!(statement.kind(*at), Some(Kind::Word | Kind::QuotedName));
    let uses = (1..statement.token_count()).filter(is_name).filter(|at| statement.name(*at) == database);
    let (mut qualifiers, bare): (Vec<usize>, Vec<usize>) = uses.partition(|at| statement.is(at + 1, "."));

    // If a table or an alias has the same name as the database, `old.id` can refer to a column. In that case,
    // remove the qualifier only where it certainly names the database.
    qualifiers.retain(|at| {
        let is_certain =
            statement.is(at - 1, "TABLE|EXISTS|INTO|FROM|JOIN|VIEW|REFERENCES") || statement.is(at + 3, ".");
        let is_trigger_row = ["old", "new"].contains(&database.to_ascii_lowercase().as_str());
        !statement.is(at - 1, ".|@") && (is_certain || (bare.is_empty() && !is_trigger_row))
    });

    if !qualifiers.is_empty() {
        report.note(OLD_DATABASE);
    }

    for at in qualifiers {
        statement.remove(at..at + 2);
    }
}
