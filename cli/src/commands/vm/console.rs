//! `scpctl vm console` and `scpctl vm log`.

use std::{io::IsTerminal, time::Duration};

use anstream::adapter::StripBytes;
use bytes::Bytes;
use scp_client::{
    client::{ClientError, Console, ConsoleInput, ConsoleOutput},
    v1,
};
use tokio::{
    io::{AsyncReadExt, Stdin},
    signal::unix::{Signal, SignalKind, signal},
};

use crate::{
    app::App,
    commands::vm::phase,
    error::{CliError, Exit, Result},
    output::Out,
    terminal,
};

/// Ctrl-]: leaves the console, as in telnet, virsh and incus.
const ESCAPE: u8 = 0x1d;
/// After piped input has ended, a guest that has been silent for this long is assumed to have finished its
/// output.
const QUIET: Duration = Duration::from_secs(2);
/// Polling interval of `log --follow`, and of a console that reconnects.
const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// How long to wait for a guest that has stopped or moved. It is longer than a failover to another server.
const RECONNECT_WITHIN: Duration = Duration::from_secs(90);

/// Who ended a console.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Ended {
    ByPerson,
    ByGuest,
}

pub async fn run(vm: &str, app: &App) -> Result<()> {
    let project = app.within(vm);
    let interactive = std::io::stdin().is_terminal();
    let mut console = app.client().await?.console(vm, project.as_deref()).await?;

    if interactive {
        app.out.talk(format!(
            "Console of {vm}. Ctrl-] leaves it, and so does Enter ~ . (one after the other); Enter shows a prompt."
        ));
    }

    // Share one reader across connections: it may hold a key typed while the guest restarted.
    let mut stdin = tokio::io::stdin();
    loop {
        let ended = attached(console.input, console.output, &mut stdin, interactive, app.out).await?;
        if !interactive {
            return Ok(());
        }
        if ended == Ended::ByPerson {
            app.out.talk("\nLeft the console; the VM keeps running.");
            return Ok(());
        }

        let Some(reopened) = reconnect(vm, app).await? else { return Ok(()) };
        console = reopened;
    }
}

pub async fn attached(
    input: ConsoleInput,
    output: ConsoleOutput,
    from: &mut Stdin,
    interactive: bool,
    out: Out,
) -> Result<Ended> {
    let stdin = std::os::fd::AsFd::as_fd(&std::io::stdin()).try_clone_to_owned();
    let _restored = match stdin {
        Ok(stdin) if interactive => Some(terminal::raw(stdin).map_err(|error| {
            CliError::failed(format!("the terminal cannot be put into raw mode: {error}"))
        })?),
        _ => None,
    };

    relay(input, output, from, Keys::new(interactive), out).await
}

/// Reopens the console of a VM that has stopped or moved, once it runs again; `None` if it stays stopped.
/// Either outcome is reported.
async fn reconnect(vm: &str, app: &App) -> Result<Option<Console>> {
    let client = app.client().await?;
    let project = app.within(vm);
    let started_at = tokio::time::Instant::now();
    let mut reported_phase = None;
    loop {
        let now = client.get_vm(vm, project.as_deref()).await.map_err(CliError::from);
        match &now {
            Ok(current) if current.phase == v1::VmPhase::Running => {
                match client.console(vm, project.as_deref()).await.map_err(CliError::from) {
                    Ok(console) => {
                        app.out.talk(format!("\nVM {vm} runs again."));
                        return Ok(Some(console));
                    }
                    // Give up if the console ended because the user lost the permission for it.
                    Err(error) if error.exit == Exit::Denied => return Err(error),
                    Err(_) => {}
                }
            }
            Ok(current) if current.phase == v1::VmPhase::Stopped => {
                app.out.talk(format!("\nVM {vm} is stopped. Start it: scpctl vm start {vm}"));
                return Ok(None);
            }
            Ok(current) if reported_phase != Some(current.phase) => {
                app.out.talk(format!("\nVM {vm} is {}. Ctrl-C stops waiting.", phase(current.phase)));
                reported_phase = Some(current.phase);
            }
            Ok(_) => {}
            Err(error) if error.exit == Exit::Unavailable => app.out.detail(&error.what),
            Err(error) if error.exit == Exit::NotFound => {
                return Err(CliError::not_found(format!("VM {vm} was deleted or renamed"))
                    .remedy("see what there is: scpctl vm list"));
            }
            Err(_) => {}
        }

        let is_refused = now.as_ref().is_err_and(|error| error.exit != Exit::Unavailable);
        if started_at.elapsed() > RECONNECT_WITHIN || is_refused {
            let error = now.err().unwrap_or_else(|| CliError::failed(format!("VM {vm} does not run")));
            return Err(error.remedy(format!("see why: scpctl explain {vm}")));
        }

        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// Relays bytes in both directions until one side ends.
async fn relay(
    mut input: ConsoleInput,
    mut output: ConsoleOutput,
    stdin: &mut Stdin,
    mut keys: Keys,
    out: Out,
) -> Result<Ended> {
    let mut signals = Signals::new()?;
    let mut typed = [0u8; 1024];
    let mut at_end = false;
    loop {
        tokio::select! {
            received = output.receive() => match received {
                Ok(Some(bytes)) => out.raw(&bytes)?,
                Ok(None) => return Ok(Ended::ByGuest),
                // Treat a broken connection like a stopped guest: its server may have failed, and the VM may
                // start elsewhere.
                Err(_) if keys.interactive => return Ok(Ended::ByGuest),
                Err(error) => return Err(closed(error)),
            },
            read = stdin.read(&mut typed), if !at_end => match read {
                Ok(0) => at_end = true,
                Ok(count) => {
                    let (passed, leave) = keys.pass(&typed[..count]);
                    if !passed.is_empty() {
                        input.send(Bytes::from(passed)).await?;
                    }
                    if leave {
                        let _ = input.close().await;
                        return Ok(Ended::ByPerson);
                    }
                }
                Err(error) => return Err(CliError::failed(format!("stdin cannot be read: {error}"))),
            },
            () = tokio::time::sleep(QUIET), if at_end => {
                let _ = input.close().await;
                return Ok(Ended::ByPerson);
            }
            () = signals.next() => {
                let _ = input.close().await;
                return Err(CliError::failed("interrupted by a signal"));
            }
        }
    }
}

fn closed(error: ClientError) -> CliError {
    CliError::from(error).remedy("the VM may have moved or ended (scpctl vm list): repeat the command")
}

/// Separates the console's escape keys from the keys for the guest.
struct Keys {
    interactive: bool,
    /// Whether Enter was the last key, after which `~` may start an escape sequence, as in ssh. Many
    /// keyboards have no key for Ctrl-].
    at_start: bool,
    /// Whether a typed `~` is held back until the next key shows if it starts an escape sequence.
    held: bool,
}

impl Keys {
    fn new(interactive: bool) -> Self {
        Self { interactive, at_start: interactive, held: false }
    }

    /// Returns the bytes for the guest, and whether the user wants to leave.
    fn pass(&mut self, typed: &[u8]) -> (Vec<u8>, bool) {
        let mut passed = Vec::with_capacity(typed.len());
        for key in typed {
            let held = std::mem::take(&mut self.held);
            match (held, *key) {
                (_, ESCAPE) | (true, b'.') => return (passed, true),
                (false, b'~') if self.at_start => {
                    self.held = true;
                    continue;
                }
                // Typing `~` twice sends it once.
                (true, b'~') => {}
                (true, _) => passed.push(b'~'),
                (false, _) => {}
            }

            passed.push(*key);
            self.at_start = self.interactive && matches!(key, b'\r' | b'\n');
        }
        (passed, false)
    }
}

/// Terminating signals, which are caught so that the terminal is restored first.
pub struct Signals([Signal; 3]);

impl Signals {
    pub fn new() -> Result<Self> {
        let catch = |kind| {
            signal(kind).map_err(|error| CliError::failed(format!("signals cannot be caught: {error}")))
        };

        Ok(Self([
            catch(SignalKind::interrupt())?,
            catch(SignalKind::terminate())?,
            catch(SignalKind::hangup())?,
        ]))
    }

    pub async fn next(&mut self) {
        let [interrupt, terminate, hangup] = &mut self.0;
        tokio::select! {
            _ = interrupt.recv() => {}
            _ = terminate.recv() => {}
            _ = hangup.recv() => {}
        }
    }
}

pub async fn log(vm: &str, follow: bool, bytes: Option<u64>, app: &App) -> Result<()> {
    let client = app.client().await?;
    // Use the id from here on: a VM that is recreated under the same name is another VM.
    let id = client.get_vm(vm, app.within(vm).as_deref()).await?.id;
    let query = v1::ConsoleLogQuery { bytes, ..v1::ConsoleLogQuery::default() };
    let mut seen = client.console_log(&id, &query).await?;
    let mut shown = Shown::new(app.out);
    shown.write(&seen)?;

    if !follow {
        return Ok(());
    }

    let query = v1::ConsoleLogQuery::default();
    loop {
        tokio::time::sleep(POLL_INTERVAL).await;
        let now = match client.console_log(&id, &query).await.map_err(CliError::from) {
            Ok(now) => now,
            // Keep polling: the VM's node may have failed, and the log continues once the VM restarts elsewhere.
            Err(error) if error.exit == Exit::Unavailable => {
                app.out.detail(error.what);
                continue;
            }
            Err(error) => return Err(error),
        };

        shown.write(unseen(&seen, &now))?;
        seen = now;
    }
}

/// A guest's output. A file gets it unchanged; for a terminal, sequences that would move the cursor or set
/// the title are removed.
struct Shown {
    out: Out,
    strip: Option<StripBytes>,
}

impl Shown {
    fn new(out: Out) -> Self {
        Self { out, strip: std::io::stdout().is_terminal().then(StripBytes::new) }
    }

    fn write(&mut self, bytes: &[u8]) -> Result<()> {
        match &mut self.strip {
            None => self.out.raw(bytes),
            Some(strip) => self.out.raw(&strip.strip_next(bytes).collect::<Vec<_>>().concat()),
        }
    }
}

/// Returns the new bytes of a growing log. `seen` and `now` are the previous and the current tail of the log. Skips the
/// longest prefix of `now` that is a suffix of `seen`; if they do not overlap, returns all of `now`.
fn unseen<'a>(seen: &[u8], now: &'a [u8]) -> &'a [u8] {
    // Knuth-Morris-Pratt: `border[i]` is the length of the longest proper prefix of `now[..=i]` that is also its suffix.
    let mut border = vec![0usize; now.len()];
    for at in 1..now.len() {
        let mut length = border[at - 1];
        while length > 0 && now[at] != now[length] {
            length = border[length - 1];
        }
        border[at] = length + usize::from(now[at] == now[length]);
    }

    let mut matched = 0;
    for byte in seen {
        while matched > 0 && (matched == now.len() || now[matched] != *byte) {
            matched = border[matched - 1];
        }
        matched += usize::from(now.get(matched) == Some(byte));
    }
    &now[matched..]
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_keys_that_end_the_console_are_not_sent() {
        for (typed, expected) in [
            ("ls\r", ("ls\r", false)),
            ("ls\x1dmore", ("ls", true)),
            ("\x03", ("\x03", false)),
            ("~.", ("", true)),
            ("ls\r~.", ("ls\r", true)),
            ("ls ~.", ("ls ~.", false)),
            ("\r~~.", ("\r~.", false)),
            ("\r~/x\r", ("\r~/x\r", false)),
        ] {
            let (passed, leave) = Keys::new(true).pass(typed.as_bytes());
            assert_eq!((std::str::from_utf8(&passed), leave), (Ok(expected.0), expected.1), "{typed:?}");
        }

        // Pass the keys one at a time, as they are typed.
        let mut keys = Keys::new(true);
        let each: Vec<_> = b"a\r~.".iter().map(|key| keys.pass(&[*key])).collect();
        assert_eq!(each, [(b"a".to_vec(), false), (b"\r".to_vec(), false), (vec![], false), (vec![], true)]);
        assert_eq!(
            Keys::new(false).pass(b"\n~."),
            (b"\n~.".to_vec(), false),
            "what is piped is sent as it is"
        );
    }

    #[test]
    fn following_a_log_shows_each_byte_once() {
        let log: Vec<u8> = (0..400u32).flat_map(|line| format!("line {line}\n").into_bytes()).collect();
        for window in [50, 500, 5000] {
            let end = |at: usize| &log[at.saturating_sub(window)..at];
            let mut shown = end(100).to_vec();
            let from = shown.len();

            let mut at = 100;
            while at < log.len() {
                let next = (at + window.min(33)).min(log.len());
                shown.extend(unseen(end(at), end(next)));
                at = next;
            }
            assert_eq!(&shown[from..], &log[100..], "window {window}");
        }
    }

    #[test]
    fn a_gap_or_a_new_log_is_shown_whole() {
        assert_eq!(unseen(b"old boot\n", b"new start\n"), b"new start\n");
        assert_eq!(unseen(b"", b"first"), b"first");
        assert_eq!(unseen(b"same", b"same"), b"");
        assert_eq!(unseen(b"same", b""), b"");
        assert_eq!(unseen(b"longer than now", b"now"), b"");
    }
}
