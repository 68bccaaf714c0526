//! Detects SQL that a managed database forbids: server-wide privileges, file access, and code run inside the server.

use std::sync::LazyLock;

use regex::{Captures, Regex};
use scp_model::{
    Text,
    database::{Engine, extensions, settings},
};

use super::{
    Scope,
    report::{Findings, Observation, SourceLine, Subject, Wording},
};
use crate::{
    detect::{
        index::pattern,
        source::{Source, Syntax, before},
    },
    texts,
};

/// SQL statements that need privileges which a managed database does not grant, each with a description.
const WITHHELD: [(&str, Wording); 9] = [
    (r"INTO\s+(?:OUTFILE|DUMPFILE)\s*(?:\\?['\x22?%:$]|\{)", texts::into_outfile_writes_file_on),
    (r"LOAD_FILE\s*\(", texts::load_file_reads_file_on),
    (r"LOAD\s+DATA\s+INFILE\s*(?:\\?['\x22?%:$]|\{)", texts::load_data_without_local_reads),
    (r"INSTALL\s+(?:PLUGIN\s+\S+\s+)?SONAME|SONAME\s*\\?['\x22]", texts::plugin_loaded_into_database_server),
    (r"GRANT\s+(?:[A-Z\s]+,\s*)*(?:SUPER|FILE)\b[A-Z\s,]*\sON\s+\*", texts::user_granted_super_or_file),
    (r"COPY\s[^;]{1,400}\s(?:FROM|TO)\s+PROGRAM\s*\\?['%$]", texts::copy_with_program_runs_command),
    (
        r"COPY\s+(?:[\w.\x22]+\s*(?:\([^;)]*\))?|\([^;]*\))\s*(?:FROM|TO)\s+'|pg_read_(?:binary_)?file\s*\(|pg_ls_dir\s*\(",
        texts::statement_uses_file_on_database,
    ),
    (r"LANGUAGE\s+(?:plpython[23]?u|plperlu|pltclu|plsh)\b", texts::function_written_in_untrusted_language),
    (r"ALTER\s+SYSTEM\s+SET\s+shared_preload_libraries", texts::library_loaded_into_database_server),
];
/// Extensions that an import leaves out, or whose job the platform does.
const REPLACED_EXTENSIONS: [&str; 5] = ["adminpack", "pg_buffercache", "pg_repack", "pgaudit", "pgstattuple"];
const REPLACED_SETTINGS: [&str; 4] = ["gtid_purged", "gtid_slave_pos", "event_scheduler", "slow_query_log"];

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
        for offset in statement.find_iter(sql).map(|found| found.start()) {
            // Skip psql's `\copy`, which uses the client's files, not the server's.
            let is_client_command = sql[..offset].ends_with('\\');
            if !is_client_command && is_statement(offset) {
                found.push((offset, withheld(&effect())));
            }
        }
    }

    let start = |captures: &Captures<'_>| captures.get_match().start();
    for setting in SETTING.captures_iter(sql).filter(|captures| is_statement(start(captures))) {
        let engine = if setting.get(1).is_some() { Engine::Postgres } else { Engine::Mysql };
        if let Some(observation) = server_setting(engine, &setting[2].to_lowercase()) {
            found.push((start(&setting), observation));
        }
    }

    for extension in EXTENSION.captures_iter(sql).filter(|captures| is_statement(start(captures))) {
        let name = extension[1].to_lowercase();
        if extensions::built_in().any(|allowed| allowed == name) && name != "plpgsql" {
            let note = Observation::note(Subject::Database, texts::extension_on_allow_list(&name));
            found.push((start(&extension), note));
            findings.extensions.insert(name);
        } else if !REPLACED_EXTENSIONS.contains(&&*name) && !["plpgsql", "if"].contains(&&*name) {
            let message = texts::extension_not_on_allow_list(&name);
            let advice = texts::managed_database_fits_if_administrator()
                .colon(&format!("scpctl db allow-extension {name}"));
            let observation = Observation::needs_own_database(Subject::DatabaseRights, message, advice);
            found.push((start(&extension), observation));
        }
    }

    found
}

fn withheld(effect: &Text) -> Observation {
    let message = texts::which_managed_database_does_not(effect);
    Observation::needs_own_database(Subject::DatabaseRights, message, texts::run_database_in_vm_or())
}

fn server_setting(engine: Engine, name: &str) -> Option<Observation> {
    if REPLACED_SETTINGS.contains(&name) || name == "shared_preload_libraries" {
        return None;
    }

    let statement = if engine == Engine::Mysql { "SET GLOBAL" } else { "ALTER SYSTEM SET" };
    Some(match settings::find(engine, name) {
        Some(_) => Observation::warning(
            Subject::DatabaseRights,
            texts::managed_database_refuses_but_has(&statement, &name),
            texts::remove_statement_set_once().colon(&format!("scpctl db set NAME {name}=VALUE")),
        ),
        None => withheld(&texts::changes_whole_database_server(&statement, &name)),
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
        for option in SERVER_OPTION.captures_iter(&source.text) {
            let plugin = &option[1];
            if plugin != "pg_stat_statements" {
                let observation = withheld(&texts::database_server_loads_plugin(&plugin));
                found.push((option.get_match().start(), observation));
            }
        }
    }

    for (offset, observation) in found {
        let observation = observation.at(SourceLine::of(source, offset));
        findings.add(if scope.is_optional(source.file) { observation.optional() } else { observation });
    }
}

/// Whether the text before `offset`, in the string literal around it, is something other than SQL.
fn is_prose(source: &Source<'_>, offset: usize) -> bool {
    static SQL: LazyLock<Regex> = LazyLock::new(|| {
        pattern(
            r"(?i)^\W*$|;\s*$|\b(?:select|insert|update|create|values|returns|mysql|mariadb|psql|order by|where)\b",
        )
    });

    let enclosing = source.strings.partition_point(|string| string.end <= offset);
    let start = source.strings[enclosing].start;
    !SQL.is_match(before(&source.text, offset, offset - start))
}
