//! Logs in on a guest's serial console, whatever program relays it, and runs commands there.

use std::{
    io::{Read, Write},
    process::{ChildStdin, Command, Stdio},
    sync::{Arc, Mutex},
    time::Duration,
};

use anyhow::{Context, Result, bail};
use scp_servers::wait_until;

use crate::background::{KillOnDrop, lock};

/// Timeout for a guest's boot, which takes seconds under emulation on an idle machine.
const BOOT_WITHIN: Duration = Duration::from_secs(120);
/// Timeout for the guest's response to input, which is immediate unless the machine is very busy.
const ANSWER_WITHIN: Duration = Duration::from_secs(30);
/// Ctrl-], which leaves the console.
const ESCAPE: u8 = 0x1d;

/// An open console.
#[derive(Debug)]
pub struct Console {
    child: KillOnDrop,
    keys: ChildStdin,
    shown: Arc<Mutex<Vec<u8>>>,
    /// Length of the output that earlier waits have consumed.
    seen: usize,
    /// Factor applied to every time limit.
    patience: u32,
}

impl Console {
    /// Opens a console that `command` relays, such as `scpctl vm console NAME`.
    pub fn open(command: &mut Command) -> Result<Self> {
        let command = command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::inherit());
        let mut child = command.spawn().context("what relays the console cannot be started")?;
        let keys = child.stdin.take().expect("stdin was asked to be a pipe");
        let mut stdout = child.stdout.take().expect("stdout was asked to be a pipe");

        let shown = Arc::new(Mutex::new(Vec::new()));
        let screen = Arc::clone(&shown);
        std::thread::spawn(move || {
            let mut buffer = [0; 4096];
            while let Ok(count @ 1..) = stdout.read(&mut buffer) {
                lock(&screen).extend_from_slice(&buffer[..count]);
            }
        });

        Ok(Self { child: KillOnDrop(child), keys, shown, seen: 0, patience: 1 })
    }

    /// Sets the factor for all time limits, for a guest that is much slower than the test guest.
    pub fn be_patient(&mut self, times: u32) {
        self.patience = times;
    }

    fn text(&self) -> String {
        let shown = lock(&self.shown);
        String::from_utf8_lossy(&shown[self.seen.min(shown.len())..]).into_owned()
    }

    /// Waits until one of the texts appears after the previous match, and returns its index.
    fn expect(&mut self, limit: Duration, texts: &[&str]) -> Result<usize> {
        let found = wait_until(limit * self.patience, || {
            let text = self.text();
            texts
                .iter()
                .enumerate()
                .find_map(|(which, wanted)| Some((which, text.find(wanted)? + wanted.len())))
        });

        let Some((which, behind)) = found else {
            bail!("the console never showed {}; it showed:\n{}", texts.join(" or "), self.text());
        };

        self.seen += behind;
        Ok(which)
    }

    fn type_line(&mut self, line: &str) -> Result<()> {
        self.keys.write_all(format!("{line}\r").as_bytes()).context("the console has ended")?;
        self.keys.flush().context("the console has ended")
    }

    /// Logs in as root, unless a shell is there already.
    pub fn log_in(&mut self) -> Result<()> {
        // A key press redisplays a prompt that has scrolled by, and is ignored before the guest is up.
        let mut asked = false;
        let begun = scp_servers::now();
        while !asked {
            self.type_line("")?;
            asked = match self.expect(Duration::from_secs(3), &["login:", "# "]) {
                Ok(which) => {
                    if which == 1 {
                        return Ok(());
                    }
                    true
                }
                Err(error) if begun.elapsed() > BOOT_WITHIN * self.patience => return Err(error),
                Err(_) => false,
            };
        }

        self.type_line("root")?;
        self.expect(ANSWER_WITHIN, &["# "]).map(drop)
    }

    /// Restarts the guest, and logs in again. Returns what the console showed meanwhile.
    pub fn restart(&mut self) -> Result<String> {
        let from = self.seen;
        self.type_line("systemctl reboot")?;
        self.log_in_after_boot()?;
        let shown = lock(&self.shown);
        Ok(String::from_utf8_lossy(shown.get(from..).unwrap_or_default()).into_owned())
    }

    /// Waits for a guest that starts, and logs in as root.
    pub fn log_in_after_boot(&mut self) -> Result<()> {
        self.expect(BOOT_WITHIN, &["login:"])?;
        self.type_line("root")?;
        self.expect(ANSWER_WITHIN, &["# "]).map(drop)
    }

    /// Runs a command and returns its output. The guest's shell assembles the markers around the output, so
    /// that the echo of the input is not mistaken for it.
    pub fn run(&mut self, command: &str) -> Result<String> {
        self.type_line(&format!("echo scp''-begin; {command}; echo scp''-end"))?;
        self.expect(ANSWER_WITHIN, &["scp-begin"])?;
        let from = self.seen;
        self.expect(ANSWER_WITHIN, &["scp-end"])?;
        let shown = lock(&self.shown);
        let text = String::from_utf8_lossy(&shown[from..self.seen]);
        Ok(text.trim_end_matches("scp-end").trim().replace('\r', ""))
    }

    /// Leaves the console with the escape key, and checks that the relay exits successfully.
    pub fn leave(mut self) -> Result<()> {
        self.keys.write_all(&[ESCAPE]).context("the console has ended")?;
        self.ends()
    }

    /// Waits for the relaying command to exit, and checks that it succeeded.
    pub fn ends(mut self) -> Result<()> {
        let ended = wait_until(ANSWER_WITHIN * self.patience, || self.child.0.try_wait().ok().flatten());
        match ended {
            Some(status) if status.success() => Ok(()),
            Some(status) => bail!("the console ended with {status}"),
            None => bail!("the console does not end"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A shell script that imitates a guest: it asks for a login name, then echoes and answers commands that
    /// have a terminal's line ending.
    const GUEST: &str = r#"
        line() { read -r -d $'\r' "$1"; }
        line key; printf 'boot noise\nweb login: '
        line name; printf '# '
        while line command; do echo "$command"; eval "$command"; printf '# '; done
    "#;

    #[test]
    fn a_command_is_answered_without_its_echo() {
        let mut console = Console::open(Command::new("bash").args(["-c", GUEST])).expect("starts");
        console.log_in().expect("logs in");
        assert_eq!(console.run("echo hello").expect("answers"), "hello");
        assert_eq!(console.run("echo $((6*7))").expect("answers"), "42");
    }
}
