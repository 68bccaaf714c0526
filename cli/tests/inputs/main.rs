//! What people and programs send, as tables that are played on real servers with the real `scpd`.
//!
//! ```text
//! $ scpctl flavor create a …    typed into bash on n1, as root; `n2$` on another server
//!   exit 2                      how it ends; 0 unless this is given
//!   err a text                  which stderr has in it
//!   out a text                  which stdout has in it
//!   not a text                  which neither has
//! slow                          what follows waits for minutes: it is for `cargo xtask test slow-tables`
//! ```
//! Runs of blanks count as one. Commands begin in a folder with a copy of `files/`, and have the functions of `prelude.sh`.
//! `scpd` is another package's program: `cargo nextest run --workspace --test inputs --test scpd -E 'binary(inputs)'` builds both.

#![allow(clippy::unwrap_used, reason = "helpers of tests fail as tests do")]

use std::{
    path::Path,
    process::{Command, Output, Stdio},
};

use scp_servers::{Options, Server, Servers};

const HERE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/inputs");
/// For one command; generous, for two loaded cores.
const PATIENCE_S: &str = "90";
/// How `timeout` ends then.
const TIMED_OUT: i32 = 124;

/// A command, and what is expected of it.
struct Row<'a> {
    line: usize,
    server: &'a str,
    command: &'a str,
    exit: i32,
    texts: Vec<(&'a str, &'a str)>,
}

fn rows(table: &str) -> Vec<Row<'_>> {
    let mut rows: Vec<Row<'_>> = Vec::new();
    let is_played = |text: &&str| *text != "slow" || std::env::var_os("SCP_SLOW_TABLES").is_some();
    let lines = table
        .lines()
        .take_while(is_played)
        .zip(1..)
        .filter(|(text, _)| !["", "slow"].contains(text) && !text.starts_with('#'));
    for (text, line) in lines {
        let (word, rest) = text.trim().split_once(' ').unwrap();
        if let Some(server) = word.strip_suffix('$') {
            let server = if server.is_empty() { "n1" } else { server };
            rows.push(Row { line, server, command: rest, exit: 0, texts: Vec::new() });
        } else if word == "exit" {
            rows.last_mut().unwrap().exit = rest.parse().unwrap();
        } else {
            rows.last_mut().unwrap().texts.push((word, rest));
        }
    }
    rows
}

impl Row<'_> {
    fn run(&self, server: &Server, folder: &Path) -> Output {
        let programs = Path::new(env!("CARGO_BIN_EXE_scpctl")).parent().unwrap();
        assert!(
            programs.join("scpd").exists(),
            "scpd is not built: cargo nextest run --workspace --test inputs --test scpd -E 'binary(inputs)'"
        );
        let mut command = server.command("timeout").unwrap();
        command.args([PATIENCE_S, "bash", "-c", &format!(". \"$HERE/prelude.sh\"; {}", self.command)]);
        command.env_clear().env("PATH", format!("{}:/usr/sbin:/usr/bin:/sbin:/bin", programs.display()));
        command.env("HERE", HERE).env("FOLDER", folder).env("HOME", server.disks());
        command.stdin(Stdio::null()).output().unwrap()
    }

    /// What was expected in vain, with all that the command wrote.
    fn difference(&self, output: &Output) -> Option<String> {
        let (out, err) = (String::from_utf8_lossy(&output.stdout), String::from_utf8_lossy(&output.stderr));
        let has = |all: &str, text: &str| all.split_whitespace().collect::<Vec<_>>().join(" ").contains(text);
        let unmet = self.texts.iter().filter(|(word, text)| match *word {
            "out" => !has(&out, text),
            "err" => !has(&err, text),
            "not" => has(&out, text) || has(&err, text),
            other => panic!("below line {}: {other:?} is no word of a table", self.line),
        });
        let mut unmet: Vec<String> = unmet.map(|(word, text)| format!("{word} {text}")).collect();
        if output.status.code() != Some(self.exit) {
            unmet.push(format!("exit {}", self.exit));
        }
        let Self { line, command, .. } = self;
        (!unmet.is_empty())
            .then(|| format!("{line}: {command}\nexpected {unmet:?}; {}\n{out}{err}", output.status))
    }
}

/// Plays tables after each other on new servers, and tells all rows that differ.
fn play(options: &Options, tables: &[&str]) {
    let mut servers = Servers::build(options).unwrap();
    for server in &mut servers.servers {
        server.start().unwrap();
    }
    let folder = servers.run.dir.join("files");
    scp_servers::run(Command::new("cp").arg("-r").arg(format!("{HERE}/files")).arg(&folder)).unwrap();
    let mut differing = 0;
    for name in tables {
        let table = std::fs::read_to_string(format!("{HERE}/{name}.txt")).unwrap();
        for row in rows(&table) {
            let output = row.run(servers.get(row.server).unwrap(), &folder);
            if let Some(difference) = row.difference(&output) {
                eprintln!("{name}.txt:{difference}");
                differing += 1;
                assert_ne!(output.status.code(), Some(TIMED_OUT), "the rows after it would wait as long");
            }
        }
    }
    assert_eq!(differing, 0, "so many rows differ");
}

#[test]
fn what_people_and_programs_send_is_understood_or_answered_with_its_cause() {
    play(&Options { count: 1, libvirt: false }, &["init", "images", "files", "words", "habits", "programs"]);
}

#[test]
fn what_is_said_of_a_real_guest_is_so() {
    play(&Options { count: 2, libvirt: true }, &["guests"]);
}

#[test]
fn servers_with_ipv6_alone_make_a_city_that_survives_one_of_them() {
    play(&Options { count: 3, libvirt: false }, &["ipv6"]);
}

#[test]
fn clients_of_databases_stay_connected_through_a_drain_and_a_new_password() {
    play(&Options { count: 3, libvirt: true }, &["databases"]);
}

#[test]
fn deleted_data_is_restored_from_the_trash() {
    play(&Options { count: 3, libvirt: true }, &["trash"]);
}

#[test]
fn dumps_are_imported_completely_or_refused_and_exports_read_back() {
    play(&Options { count: 1, libvirt: true }, &["dumps"]);
}

#[test]
fn waiting_ends_and_lists_are_true_when_a_server_is_excluded_or_dead() {
    play(&Options { count: 3, libvirt: true }, &["answers"]);
}

#[test]
fn mariadb_keeps_large_commits_and_both_engines_restore_the_requested_moment() {
    play(&Options { count: 3, libvirt: true }, &["mariadb"]);
}

#[test]
fn a_replaying_or_restored_member_costs_no_acknowledged_row() {
    play(&Options { count: 3, libvirt: true }, &["database-failover"]);
}

#[test]
fn what_stops_a_database_is_repaired_or_reported() {
    play(&Options { count: 3, libvirt: true }, &["database-health"]);
}

#[test]
fn an_administrator_is_told_what_a_step_would_cost_before_it_is_taken() {
    play(&Options { count: 3, libvirt: true }, &["administration"]);
}

#[test]
fn access_needs_approval_ends_when_revoked_and_stops_at_the_servers() {
    play(&Options { count: 2, libvirt: true }, &["access"]);
}
