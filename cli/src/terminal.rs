//! Terminal handling: password input without echo, and raw mode for consoles. A guard restores the terminal's settings when it
//! is dropped, including on errors and panics.

use std::{
    fs::File,
    io::{IsTerminal, Read, Write},
    os::fd::OwnedFd,
    path::Path,
};

use rustix::termios::{LocalModes, OptionalActions, SpecialCodeIndex, Termios, tcgetattr, tcsetattr};

use crate::{
    error::{CliError, Result},
    files,
    output::Out,
};

/// The longest password that can be typed.
const PASSWORD_BYTES_MAX: usize = 1024;
/// Maximum size of a password file. A larger file is assumed to be the wrong file.
const PASSWORD_FILE_BYTES_MAX: usize = 2 * PASSWORD_BYTES_MAX;

const CTRL_C: u8 = 3;
const CTRL_D: u8 = 4;
const BACKSPACE: u8 = 8;
const CTRL_U: u8 = 21;
const DELETE: u8 = 127;

/// Saved terminal settings, which are restored on drop.
pub struct Restore {
    terminal: OwnedFd,
    before: Termios,
}

impl Drop for Restore {
    fn drop(&mut self) {
        let _ = tcsetattr(&self.terminal, OptionalActions::Drain, &self.before);
    }
}

/// Switches the terminal to raw mode, in which every key goes to the guest, including Ctrl-C.
pub fn raw(terminal: OwnedFd) -> std::io::Result<Restore> {
    change(terminal, |settings| settings.make_raw())
}

/// Switches the terminal to unbuffered input without echo. Ctrl-C arrives as a byte, so that it cannot end
/// the process with the echo off.
fn disable_echo(terminal: OwnedFd) -> std::io::Result<Restore> {
    change(terminal, |settings| {
        settings.local_modes.remove(LocalModes::ECHO | LocalModes::ICANON | LocalModes::ISIG);
        settings.special_codes[SpecialCodeIndex::VMIN] = 1;
        settings.special_codes[SpecialCodeIndex::VTIME] = 0;
    })
}

fn change(terminal: OwnedFd, how: impl FnOnce(&mut Termios)) -> std::io::Result<Restore> {
    let before = tcgetattr(&terminal)?;
    let mut after = before.clone();
    how(&mut after);
    // Keep pending input: a fast typist may have started already.
    tcsetattr(&terminal, OptionalActions::Drain, &after)?;
    Ok(Restore { terminal, before })
}

/// A password from a file, a pipe on stdin (`-`), or typed at the terminal. Never from the command line,
/// where every user of the machine could read it.
pub fn password(prompt: &str, file: Option<&Path>, out: Out) -> Result<String> {
    let Some(path) = file else {
        return ask_without_echo(prompt, || {
            CliError::usage("a password is needed and there is no terminal to type it at")
                .remedy("give it in a file (--password-file FILE) or a pipe (--password-file -)")
        });
    };

    let name = files::shown(path);
    let password = first_line(&files::text(path, PASSWORD_FILE_BYTES_MAX)?, &name)?;
    if password.trim() != password {
        out.talk(format!("A space stands at an end of the password in {name}, and is part of it."));
    }
    Ok(password)
}

fn first_line(text: &str, name: &str) -> Result<String> {
    match text.lines().next() {
        None | Some("") => Err(CliError::usage(format!("{name} holds no password in its first line"))),
        Some(line) => Ok(line.to_owned()),
    }
}

/// Prompts for a secret at the terminal. `option` names the command-line option to suggest if there is no terminal.
pub fn secret(prompt: &str, option: &str) -> Result<String> {
    ask_without_echo(prompt, || {
        CliError::usage(format!(
            "the {} is needed and there is no terminal to type it at",
            prompt.to_lowercase()
        ))
        .remedy(format!("give it with {option}"))
    })
}

fn ask_without_echo(prompt: &str, no_terminal: impl Fn() -> CliError) -> Result<String> {
    let mut terminal = File::options().read(true).write(true).open("/dev/tty").map_err(|_| no_terminal())?;
    if !terminal.is_terminal() {
        return Err(no_terminal());
    }

    let handle = terminal.try_clone().map_err(|_| no_terminal())?;
    // Turn echo off before the prompt: the user may type as soon as it appears.
    let restore = disable_echo(handle.into()).map_err(|_| no_terminal())?;
    let _ = write!(terminal, "{prompt}: ");
    let line = read_unseen(&mut terminal);
    drop(restore);

    let _ = writeln!(terminal);
    match line? {
        Some(password) if !password.is_empty() => Ok(password),
        Some(_) => Err(CliError::usage("the password is empty")),
        None => Err(CliError::failed("broken off")),
    }
}

/// Reads a line key by key. Returns `None` if it is aborted with Ctrl-C or Ctrl-D.
fn read_unseen(from: &mut impl Read) -> Result<Option<String>> {
    let mut line: Vec<u8> = Vec::new();
    let mut key = [0u8; 1];
    loop {
        match from.read(&mut key) {
            Ok(0) => return Ok(None),
            Ok(_) => {}
            Err(error) if error.kind() == std::io::ErrorKind::Interrupted => continue,
            Err(error) => return Err(CliError::failed(format!("the terminal cannot be read: {error}"))),
        }

        match key[0] {
            b'\r' | b'\n' => {
                let line =
                    String::from_utf8(line).map_err(|_| CliError::usage("the password is not UTF-8 text"))?;
                return Ok(Some(line));
            }
            CTRL_C | CTRL_D => return Ok(None),
            BACKSPACE | DELETE => {
                // Erase one character, however many bytes it has. In UTF-8, all but its first are 0b10xxxxxx.
                while line.pop().is_some_and(|byte| byte & 0xc0 == 0x80) {}
            }
            CTRL_U => line.clear(),
            byte if line.len() < PASSWORD_BYTES_MAX => line.push(byte),
            _ => {}
        }
    }
}

/// Whether there is a terminal to prompt at.
pub fn is_there() -> bool {
    std::io::stdin().is_terminal()
}

/// Asks for confirmation at the terminal. Without a terminal, `--yes` is needed.
pub fn confirm(question: &str, yes: bool) -> Result<()> {
    if yes {
        return Ok(());
    }

    let refused = || CliError::usage(format!("{question} Not confirmed")).remedy("add --yes to confirm");
    if !std::io::stdin().is_terminal() {
        return Err(refused());
    }

    let _ = write!(std::io::stderr(), "{question} [y/N] ");
    let mut answer = String::new();
    std::io::stdin().read_line(&mut answer).map_err(|_| refused())?;

    match answer.trim() {
        "y" | "Y" | "yes" => Ok(()),
        _ => Err(refused()),
    }
}

/// Confirms an irreversible action: `name` has to be typed, or given on the command line.
pub fn confirm_by_name(question: &str, name: &str, given: Option<&str>) -> Result<()> {
    let mut typed = String::new();
    let answer = match given {
        Some(given) => given,
        None if std::io::stdin().is_terminal() => {
            let _ = write!(std::io::stderr(), "{question}: ");
            let _ = std::io::stdin().read_line(&mut typed);
            typed.trim()
        }
        None => "",
    };

    if answer == name {
        return Ok(());
    }

    Err(CliError::usage("It is not confirmed; nothing was changed".to_owned())
        .remedy(format!("Add --confirm {name} to confirm")))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_password_is_the_first_line() {
        assert_eq!(first_line("correct horse\n", "x").unwrap(), "correct horse");
        assert_eq!(first_line(" spaces stay \nmore", "x").unwrap(), " spaces stay ");
        assert!(first_line("", "x").is_err());
        assert!(first_line("\n", "x").is_err());
    }

    #[test]
    fn typing_can_be_corrected_and_broken_off() {
        let typed = |keys: &[u8]| read_unseen(&mut &*keys).unwrap();
        assert_eq!(typed(b"secret\r"), Some("secret".into()));
        assert_eq!(typed("caf\u{e9}\u{7f}e\n".as_bytes()), Some("cafe".into()));
        assert_eq!(typed(b"wrong\x15right\n"), Some("right".into()));
        assert_eq!(typed(b"\x7f\x7fa\n"), Some("a".into()));
        assert_eq!(typed(b"sec\x03"), None);
        assert_eq!(typed(b"sec"), None);
    }
}
