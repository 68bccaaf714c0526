//! The server's part of a support bundle: system facts from fixed commands, and logs.
//!
//! Every file is read by a child process with a deadline, since a failing disk can block a read. No command prints the
//! arguments or the environment of a process.

use std::{path::Path, time::Duration};

use futures::future::join_all;
use scp_host::program::{self, Limit};
use tokio::process::Command;

use super::{Item, city::json_item, redact, within};
use crate::{app::App, daemon, flags};

const SYSTEMD: &str = "/run/systemd/system";
const ALWAYS: &str = "/";
/// Number of log lines to read: about 10 MB, most of which are successful reads that the bundle omits.
const LOG_LINES: &str = "50000";

/// The facts to collect. Each has a file name, a path that must exist for it to apply to this server, and a
/// command.
const FACTS: &[(&str, &str, &str)] = &[
    ("os-release", ALWAYS, "cat /etc/os-release"),
    ("kernel", ALWAYS, "uname -a"),
    ("scpd-version", ALWAYS, "scpd --version"),
    ("packages", "/var/lib/dpkg", "dpkg-query --show"),
    ("load", ALWAYS, "grep -H . /proc/uptime /proc/loadavg"),
    ("pressure", "/proc/pressure/io", "grep -H . /proc/pressure/cpu /proc/pressure/io /proc/pressure/memory"),
    ("cpu", ALWAYS, "lscpu"),
    ("memory", ALWAYS, "cat /proc/meminfo"),
    ("processes", ALWAYS, "ps -eo pid,ppid,stat,pcpu,rss,etime,wchan:24,comm"),
    ("block-devices", ALWAYS, "lsblk -o NAME,TYPE,SIZE,ROTA,RO,FSTYPE,MODEL,MOUNTPOINT"),
    ("raid", "/proc/mdstat", "cat /proc/mdstat"),
    // Restrict `df` to local file system types, because it would hang on a mounted share whose server is down.
    ("file-systems", ALWAYS, "df -h --output -t ext4 -t xfs -t btrfs -t zfs -t vfat -t tmpfs -t overlay"),
    ("addresses", ALWAYS, "ip -statistics address"),
    ("routes", ALWAYS, "ip route show table all"),
    ("listeners", ALWAYS, "ss -lntup"),
    ("clock", SYSTEMD, "timedatectl show"),
    ("failed-units", SYSTEMD, "systemctl --failed --no-pager"),
    (
        "scpd-unit",
        SYSTEMD,
        "systemctl show scpd -p ActiveState,SubState,Result,NRestarts,ExecMainStatus,ExecMainStartTimestamp",
    ),
];
/// Like `FACTS`, for commands whose output has free text and must be redacted.
const TEXTS: &[(&str, &str, &str)] = &[
    ("scpd-flags", flags::FILE, "sed -n /^SCPD_FLAGS=/p /etc/default/scpd"),
    ("scpd-starts", SYSTEMD, "journalctl --no-pager -o short-iso -n 500 -u scpd -t systemd"),
    ("kernel-warnings", SYSTEMD, "journalctl --no-pager -o short-iso -n 2000 -p warning _TRANSPORT=kernel"),
];

pub fn is_root_on_server(socket: &Path) -> bool {
    let signs = [socket, Path::new(daemon::DATA_DIR), Path::new(flags::FILE)];
    rustix::process::geteuid().is_root() && signs.iter().any(|path| path.exists())
}

pub async fn collect(app: &App, deadline: Duration) -> Vec<Item> {
    let (mut items, facts, texts) = tokio::join!(
        collect_from_scpd(app, deadline),
        run_all(FACTS, str::to_owned, deadline),
        run_all(TEXTS, redact::secrets, deadline)
    );
    items.extend(facts.into_iter().chain(texts));
    items
}

async fn run_all(
    commands: &[(&str, &str, &str)],
    redaction: fn(&str) -> String,
    deadline: Duration,
) -> Vec<Item> {
    let applicable = commands.iter().filter(|(_, needed, _)| Path::new(needed).exists());
    let items = applicable.map(|(name, _, command)| async move {
        let output = run(&command.split(' ').collect::<Vec<_>>(), deadline).await;
        let content = output.map(|text| text.lines().map(|line| redaction(line) + "\n").collect());
        Item { name: format!("server/{name}.txt"), content }
    });
    join_all(items).await
}

/// Collects `scpd`'s log and, from its local API, this node's status and its view of the other nodes' Raft logs.
async fn collect_from_scpd(app: &App, deadline: Duration) -> Vec<Item> {
    let (status, raft) = tokio::join!(
        within(deadline, async { app.local()?.status().await }),
        within(deadline, async { app.local()?.recovery().await })
    );

    let data_dir = status.as_ref().ok().and_then(|status| status.data_dir.as_deref());
    let file = format!("{}/scpd.log", data_dir.unwrap_or(daemon::DATA_DIR));
    let mut log_command: Vec<&str> = if Path::new(SYSTEMD).exists() {
        "journalctl --no-pager --all -o cat -u scpd -t scpd".split(' ').collect()
    } else {
        vec!["tail", &file]
    };
    log_command.extend(["-n", LOG_LINES]);

    let log = run(&log_command, deadline).await;
    // Redact in a separate thread, so that it does not use up the deadlines of other items.
    let log = tokio::task::spawn_blocking(move || log.map(|text| redact::log(&text))).await;
    let log = log.unwrap_or_else(|_| Err("the log cannot be redacted".to_owned()));
    let node_fields = "city node node_name software api_address other_addresses data_dir config";
    vec![
        json_item("server/node.json".into(), node_fields, &status),
        json_item("server/raft.json".into(), "nodes.node_name nodes.last_entry lost_data", &raft),
        Item { name: "server/scpd.log".into(), content: log },
    ]
}

/// The command's standard output, or the reason why there is none.
async fn run(words: &[&str], deadline: Duration) -> Result<String, String> {
    let (name, arguments) = words.split_first().expect("a command has a program");
    let mut command = Command::new(name);
    command.args(arguments).env("LC_ALL", "C.UTF-8").kill_on_drop(true);

    match program::output(&mut command, Limit::Deadline(deadline)).await {
        Ok(output) if output.status.success() => Ok(String::from_utf8_lossy(&output.stdout).into_owned()),
        Ok(output) => {
            let stderr = String::from_utf8_lossy(&output.stderr);
            let message = redact::secrets(stderr.lines().next().unwrap_or_default());
            Err(format!("{name} failed ({}): {message}", output.status))
        }
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => Err(format!("{name} is not installed")),
        Err(error) => Err(format!("{name}: {error}")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_command_that_hangs_or_is_absent_gives_a_reason() {
        let deadline = Duration::from_millis(50);
        assert!(run(&["sleep", "600"], deadline).await.unwrap_err().starts_with("sleep: "));
        assert_eq!(
            run(&["no-such-program"], deadline).await.unwrap_err(),
            "no-such-program is not installed"
        );
    }
}
