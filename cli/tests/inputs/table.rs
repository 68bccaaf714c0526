//! Reads a table, and runs its rows on real servers. `main.rs` describes the format.

use std::{
    path::{Path, PathBuf},
    process::{Command, Output, Stdio},
};

use scp_servers::{City, Options, Server, now};

pub const HERE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/inputs");
/// Timeout of one command. On two loaded cores an emulated guest takes over a minute to boot.
const PATIENCE_S: u64 = 150;
/// Exit code of `timeout` when the limit is reached.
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
    fn run(&self, server: &Server, folder: &Path, size_mib: u64) -> Output {
        let built = Path::new(env!("CARGO_BIN_EXE_scpctl")).parent().unwrap();
        let programs = std::env::var_os("SCP_BINARIES").map_or_else(|| built.to_owned(), PathBuf::from);
        assert!(
            programs.join("scpd").exists(),
            "scpd is not built: cargo nextest run --workspace --test inputs --test scpd -E 'binary(inputs)'"
        );

        let mut command = server.command("timeout").unwrap();
        command.arg((PATIENCE_S + 2 * size_mib).to_string()).args([
            "bash",
            "-c",
            &format!(". \"$HERE/prelude.sh\"; {}", self.command),
        ]);

        command.env_clear().env("PATH", format!("{}:/usr/sbin:/usr/bin:/sbin:/bin", programs.display()));
        command.envs(std::env::var_os("PATH").map(|path| ("DEVELOPER_PATH", path)));
        command.env("HERE", HERE).env("FOLDER", folder).env("HOME", server.disks());
        command.envs(std::env::var_os("SCP_GUEST_IMAGE").map(|image| ("GUEST_IMAGE", image)));
        command.envs(std::env::var_os("SCP_INSTALLER").map(|image| ("INSTALLER", image)));
        command.envs(std::env::var_os("SCP_FOREIGN_OVA").map(|file| ("FOREIGN_OVA", file)));
        command.envs(std::env::var_os("SCP_TOFU").map(|prefix| ("TOFU_PREFIX", prefix)));
        command.envs(std::env::var_os("SCP_POSTGRES18_IMAGE").map(|file| ("POSTGRES18_IMAGE", file)));
        command.env("MIRROR", scp_servers::mirror::URL);
        command.env("SIZE_MIB", size_mib.to_string()).stdin(Stdio::null()).output().unwrap()
    }

    /// Describes the unmet expectations, with the command's full output.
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

/// Runs tables one after another on new servers, and reports all rows that fail. The rows' timeout grows with
/// `$SIZE_MIB`, the amount of data that the tables write.
pub fn play_with_data(options: &Options, tables: &[&str], size_mib: u64) {
    // Create only the servers. The table's own commands start `scpd` and initialise the cities.
    let mut city = City::new(options).unwrap();
    city.on_all(Server::start).unwrap();
    scp_servers::mirror::start(&city.servers).unwrap();

    let folder = city.servers.run.dir.join("files");
    scp_servers::run(Command::new("cp").arg("-r").arg(format!("{HERE}/files")).arg(&folder)).unwrap();
    std::fs::copy(
        format!("{HERE}/../../../formats/tests/packages/ovf/vmware.ovf"),
        folder.join("ovf/vmware.ovf"),
    )
    .unwrap();

    let mut differing = 0;
    for name in tables {
        let table = std::fs::read_to_string(Path::new(HERE).join(format!("{name}.txt"))).unwrap();
        for row in rows(&table) {
            let began = now();
            let output = row.run(city.server(row.server).unwrap(), &folder, size_mib);
            if std::env::var_os("SCP_TIMED_TABLES").is_some() {
                let (seconds, out) = (began.elapsed().as_secs_f64(), String::from_utf8_lossy(&output.stdout));
                eprint!("{seconds:7.1} s  {name}.txt:{}: {:.100}\n{out}", row.line, row.command);
            }

            if let Some(difference) = row.difference(&output) {
                eprintln!("{name}.txt:{difference}");
                differing += 1;
                if output.status.code() == Some(TIMED_OUT) {
                    city.print_logs();
                    panic!("a row has timed out, and the rows after it would wait as long");
                }
            }
        }
    }

    if differing > 0 {
        city.print_logs();
    }
    assert_eq!(differing, 0, "so many rows differ");
}
