//! Detects SQL that a managed database forbids: server-wide privileges, file access, and code run inside the server.

use std::sync::LazyLock;

use regex::{Captures, Regex};
use scp_model::database::{Engine, extensions, settings};

use super::{
    Scope,
    report::{Findings, Observation, SourceLine, Subject},
};
use crate::detect::{
    index::pattern,
    source::{Source, Syntax, before},
};

/// SQL statements that need privileges which a managed database does not grant, each with a description.
const WITHHELD: [(&str, &str); 9] = [
    (
        r"INTO\s+(?:OUTFILE|DUMPFILE)\s*(?:\\?['\x22?%:$]|\{)",
        "INTO OUTFILE writes a file on the database server",
    ),
    (r"LOAD_FILE\s*\(", "LOAD_FILE() reads a file on the database server"),
    (
        r"LOAD\s+DATA\s+INFILE\s*(?:\\?['\x22?%:$]|\{)",
        "LOAD DATA without LOCAL reads a file on the database server",
    ),
    (
        r"INSTALL\s+(?:PLUGIN\s+\S+\s+)?SONAME|SONAME\s*\\?['\x22]",
        "a plugin is loaded into the database server",
    ),
    (r"GRANT\s+(?:[A-Z\s]+,\s*)*(?:SUPER|FILE)\b[A-Z\s,]*\sON\s+\*", "a user is granted SUPER or FILE"),
    (
        r"COPY\s[^;]{1,400}\s(?:FROM|TO)\s+PROGRAM\s*\\?['%$]",
        "COPY with PROGRAM runs a command on the database server",
    ),
    (
        r"COPY\s+(?:[\w.\x22]+\s*(?:\([^;)]*\))?|\([^;]*\))\s*(?:FROM|TO)\s+'|pg_read_(?:binary_)?file\s*\(|pg_ls_dir\s*\(",
        "a statement uses a file on the database server",
    ),
    (
        r"LANGUAGE\s+(?:plpython[23]?u|plperlu|pltclu|plsh)\b",
        "a function is written in an untrusted language",
    ),
    (r"ALTER\s+SYSTEM\s+SET\s+shared_preload_libraries", "a library is loaded into the database server"),
];
/// Extensions that an import leaves out, or whose job the platform does.
const REPLACED_EXTENSIONS: [&str; 5] = ["adminpack", "pg_buffercache", "pg_repack", "pgaudit", "pgstattuple"];
const REPLACED_SETTINGS: [&str; 4] = ["gtid_purged", "gtid_slave_pos", "event_scheduler", "slow_query_log"];
const ADVICE: &str = "Run the database in the VM, or remove this use and analyse the package again";

/// A cheap prefilter that runs before the expensive patterns.
static SUSPECT: LazyLock<Regex> = LazyLock::new(|| {
    pattern(
        r"(?i-u)[tp]file|load_file|infile|soname|grant\s|copy\s|pg_read_|pg_ls_|language\s+pl|alter\s+system|set\s+(?:@@)?(?:global|persist)|create\s+extension|plugin[-_]load|preload_lib",
    )
});
static STATEMENTS: LazyLock<Vec<Regex>> = LazyLock::new(|| {
    WITHHELD.iter().map(|(statement, _)| pattern(&format!(r"(?i)\b(?:{statement})"))).collect()
});
static SETTING: LazyLock<Regex> = LazyLock::new(|| {
    pattern(
        r"(?i-u)\b(?:SET\s+(?:GLOBAL\s+|PERSIST\s+|@@GLOBAL\.)|(ALTER)\s+SYSTEM\s+SET\s+)(\w+)\s*(?:=|TO\s)",
    )
});
static EXTENSION: LazyLock<Regex> = LazyLock::new(|| {
    pattern(r#"(?i)\bCREATE\s+EXTENSION\s+(?:IF\s+NOT\s+EXISTS\s+)?\\?"?([a-z][a-z0-9_-]*)"#)
});
static SERVER_OPTION: LazyLock<Regex> = LazyLock::new(|| {
    pattern(r"(?m)^[ \t]*(?:plugin[-_]load(?:[-_]add)?|shared_preload_libraries)[ \t]*=[ \t]*'?([\w.]+)")
});

/// Finds the SQL statements that need special privileges, with their offsets. Allowed extensions are added to
/// the findings directly.
pub(super) fn in_sql(
    sql: &str,
    is_statement: impl Fn(usize) -> bool,
    findings: &mut Findings,
) -> Vec<(usize, Observation)> {
    let mut found = Vec::new();
    if !SUSPECT.is_match(sql) {
        return found;
    }

    for (statement, (_, effect)) in STATEMENTS.iter().zip(WITHHELD) {
        // Skip psql's `\copy`, which uses the client's files, not the server's.
        let offsets =
            statement.find_iter(sql).map(|found| found.start()).filter(|at| !sql[..*at].ends_with('\\'));
        found.extend(offsets.filter(|at| is_statement(*at)).map(|at| (at, withheld(effect))));
    }

    let start = |captures: &Captures<'_>| captures.get_match().start();
    for setting in SETTING.captures_iter(sql).filter(|captures| is_statement(start(captures))) {
        let engine = if setting.get(1).is_some() { Engine::Postgres } else { Engine::Mysql };
        found.extend(server_setting(engine, &setting[2].to_lowercase()).map(|it| (start(&setting), it)));
    }

    for extension in EXTENSION.captures_iter(sql).filter(|captures| is_statement(start(captures))) {
        let name = extension[1].to_lowercase();
        if extensions::built_in().any(|allowed| allowed == name) && name != "plpgsql" {
            let note =
                Observation::note(Subject::Database, format!("the extension {name} is on the allow list"));
            found.push((start(&extension), note));
            findings.extensions.insert(name);
        } else if !REPLACED_EXTENSIONS.contains(&&*name) && !["plpgsql", "if"].contains(&&*name) {
            let message = format!("the extension {name} is not on the allow list of managed databases");
            let advice = format!(
                "A managed database fits if an administrator allows it: scpctl db allow-extension {name}"
            );
            found.push((
                start(&extension),
                Observation::needs_own_database(Subject::DatabaseRights, message, advice),
            ));
        }
    }

    found
}

fn withheld(effect: &str) -> Observation {
    let message = format!("{effect}, which a managed database does not allow");
    Observation::needs_own_database(Subject::DatabaseRights, message, ADVICE)
}

fn server_setting(engine: Engine, name: &str) -> Option<Observation> {
    if REPLACED_SETTINGS.contains(&name) || name == "shared_preload_libraries" {
        return None;
    }

    let statement = if engine == Engine::Mysql { "SET GLOBAL" } else { "ALTER SYSTEM SET" };
    Some(match settings::find(engine, name) {
        Some(_) => Observation::warning(
            Subject::DatabaseRights,
            format!("a managed database refuses {statement} {name}, but has that setting"),
            format!("Remove the statement, and set it once: scpctl db set NAME {name}=VALUE"),
        ),
        None => withheld(&format!("{statement} {name} changes the whole database server")),
    })
}

pub(super) fn visit(scope: &Scope<'_>, source: &Source<'_>, findings: &mut Findings) {
    let is_statement = |offset: usize| match source.syntax {
        Syntax::Plain | Syntax::Xml => true,
        // Ignore prose that only mentions a statement. In a real query, the statement starts the string or
        // follows other SQL.
        _ => source.is_in_string(offset) && !is_prose(source, offset),
    };

    let mut found = in_sql(&source.text, is_statement, findings);
    if source.syntax == Syntax::Plain {
        let options =
            SERVER_OPTION.captures_iter(&source.text).filter(|captures| &captures[1] != "pg_stat_statements");
        found.extend(options.map(|captures| {
            (
                captures.get_match().start(),
                withheld(&format!("the database server loads the plugin {}", &captures[1])),
            )
        }));
    }

    for (offset, observation) in found {
        let observation = observation.at(SourceLine::of(source, offset));
        findings.add(if scope.is_optional(source.file) { observation.optional() } else { observation });
    }
}

fn is_prose(source: &Source<'_>, offset: usize) -> bool {
    static SQL: LazyLock<Regex> = LazyLock::new(|| {
        pattern(
            r"(?i)^\W*$|;\s*$|\b(?:select|insert|update|create|values|returns|mysql|mariadb|psql|order by|where)\b",
        )
    });
    let start = source.strings[source.strings.partition_point(|string| string.end <= offset)].start;
    !SQL.is_match(before(&source.text, offset, offset - start))
}
