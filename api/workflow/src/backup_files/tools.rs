//! Runs standard tools, such as debugfs, on the FUSE view of the disks.

use std::{
    fs::File,
    io::{self, Read, Seek, Write},
    os::fd::{AsRawFd, OwnedFd},
    path::PathBuf,
    process::{Child, Command, ExitStatus, Stdio},
    rc::Rc,
};

/// Maximum size of the error messages that are kept. The first ones name the cause.
const MESSAGES_BYTES_MAX: u64 = 2 << 10;

#[derive(Clone)]
pub(super) struct Tools {
    mount: Rc<OwnedFd>,
}

/// A running program, which is killed when this is dropped.
pub(super) struct Tool {
    pub(super) child: Child,
    /// File with the program's error output. The sandbox's temporary files are in memory.
    errors: File,
}

pub(super) struct Ended {
    pub(super) status: ExitStatus,
    pub(super) messages: String,
}

/// Returns the path in the FUSE view that exposes this byte range of a disk.
pub(super) fn device(disk: usize, offset: u64, length: u64) -> String {
    format!("./{disk}-{offset}-{length}")
}

/// The rest of the line after the first occurrence of a label.
pub(super) fn field<'a>(text: &'a str, label: &str) -> Option<&'a str> {
    let (_, rest) = text.split_once(label)?;
    Some(rest.lines().next()?.trim())
}

/// The first word after a label, as a number.
pub(super) fn number(text: &str, label: &str, radix: u32) -> Option<u64> {
    let word = field(text, label)?.split([' ', ':']).next()?;
    u64::from_str_radix(word.trim_start_matches("0x"), radix).ok()
}

impl Tools {
    pub(super) fn new(mount: OwnedFd) -> Self {
        Self { mount: Rc::new(mount) }
    }

    pub(super) fn directory(&self) -> PathBuf {
        format!("/proc/self/fd/{}", self.mount.as_raw_fd()).into()
    }

    pub(super) fn start(&self, program: &str, arguments: &[&str]) -> io::Result<Tool> {
        let mut command = Command::new(program);
        let errors = tempfile::tempfile()?;
        command.args(arguments).current_dir(self.directory()).env("LC_ALL", "C.UTF-8").env("TZ", "UTC");
        let child = command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(errors.try_clone()?).spawn();
        let child =
            child.map_err(|error| io::Error::other(format!("the server cannot run {program}: {error}")))?;
        Ok(Tool { child, errors })
    }

    pub(super) fn run(&self, program: &str, arguments: &[&str], output: &mut dyn Write) -> io::Result<Ended> {
        let mut tool = self.start(program, arguments)?;
        tool.child.stdin = None;
        io::copy(tool.child.stdout.as_mut().expect("standard output is a pipe"), output)?;
        Ok(Ended { status: tool.child.wait()?, messages: tool.take_messages()? })
    }

    pub(super) fn text(&self, program: &str, arguments: &[&str]) -> io::Result<(String, Ended)> {
        let mut output = Vec::<u8>::new();
        let ended = self.run(program, arguments, &mut output)?;
        Ok((String::from_utf8_lossy(&output).into_owned(), ended))
    }
}

impl Tool {
    /// Standard error since the last call. The program must be idle, because it shares the file's offset.
    pub(super) fn take_messages(&mut self) -> io::Result<String> {
        let mut messages = Vec::new();
        self.errors.rewind()?;
        (&self.errors).take(MESSAGES_BYTES_MAX).read_to_end(&mut messages)?;
        self.errors.set_len(0)?;
        self.errors.rewind()?;
        Ok(String::from_utf8_lossy(&messages).trim().to_owned())
    }
}

impl Drop for Tool {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}
