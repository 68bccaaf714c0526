//! Test support: runs the real `scpctl` in its own home directory, and a mock `scpd` on a unix socket.

#![allow(dead_code, reason = "each test binary uses its part")]

pub mod city;

use std::{
    path::{Path, PathBuf},
    process::{Command, Output, Stdio},
};

use axum::Router;
use serde_json::Value;

/// A home directory and a socket for one test.
pub struct TestHome {
    pub dir: tempfile::TempDir,
}

/// A command's output and exit status.
#[derive(Debug)]
pub struct Said {
    pub code: i32,
    pub out: String,
    pub err: String,
}

impl TestHome {
    pub fn new() -> Self {
        // Create the directory beside the binaries, so that they can be linked into it. Socket paths need a short name.
        let dir = tempfile::Builder::new().prefix("s").tempdir_in(env!("CARGO_TARGET_TMPDIR"));
        Self { dir: dir.expect("a directory can be made") }
    }

    pub fn path(&self, name: &str) -> PathBuf {
        self.dir.path().join(name)
    }

    pub fn socket(&self) -> PathBuf {
        self.path("sock")
    }

    pub fn config(&self) -> PathBuf {
        self.path("config.toml")
    }

    pub fn write(&self, name: &str, text: &str) -> PathBuf {
        let path = self.path(name);
        std::fs::write(&path, text).expect("the file can be written");
        // Backdate the file, because `image add` waits to see whether a recently written file still changes.
        let earlier = std::time::SystemTime::now() - std::time::Duration::from_secs(60);
        std::fs::File::open(&path).and_then(|file| file.set_modified(earlier)).expect("its time can be set");
        path
    }

    pub fn command(&self) -> Command {
        self.command_of(Path::new(env!("CARGO_BIN_EXE_scpctl")))
    }

    pub fn command_of(&self, program: &Path) -> Command {
        let mut command = Command::new(program);
        for (name, _) in std::env::vars_os() {
            if name.to_string_lossy().starts_with("SCP_") {
                command.env_remove(name);
            }
        }

        command.env("HOME", self.dir.path()).env("SCP_CONFIG", self.config()).stdin(Stdio::null());
        command
    }

    /// Runs `scpctl` with these arguments, which are split at spaces.
    pub fn run(&self, words: &str) -> Said {
        said(self.command().args(words.split_whitespace()).output().expect("scpctl can be run"))
    }

    /// Like `run`, over the mock's socket.
    pub fn over_socket(&self, words: &str) -> Said {
        let mut command = self.command();
        command.arg("--socket").arg(self.socket()).args(words.split_whitespace());
        said(command.output().expect("scpctl can be run"))
    }
}

pub fn said(output: Output) -> Said {
    Said {
        code: output.status.code().expect("it was not killed"),
        out: String::from_utf8(output.stdout).expect("it writes text"),
        err: String::from_utf8(output.stderr).expect("it writes text"),
    }
}

impl Said {
    #[track_caller]
    pub fn ok(self) -> Self {
        assert_eq!(self.code, 0, "{self:#?}");
        self
    }

    #[track_caller]
    pub fn failed(self, code: i32) -> Self {
        assert_eq!(self.code, code, "{self:#?}");
        self
    }

    #[track_caller]
    pub fn json(&self) -> Value {
        serde_json::from_str(&self.out).unwrap_or_else(|error| panic!("{error}: {self:#?}"))
    }
}

/// Serves a router on a unix socket from a thread of its own, to the end of the process. It listens when
/// this returns.
pub fn serve(socket: &Path, router: Router) {
    let listener = std::os::unix::net::UnixListener::bind(socket).expect("the socket can be bound");
    listener.set_nonblocking(true).expect("the socket can be made non-blocking");
    std::thread::spawn(move || {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
        runtime.expect("a runtime can be started").block_on(async move {
            let listener = tokio::net::UnixListener::from_std(listener).expect("the socket is one");
            axum::serve(listener, router).await.expect("it serves to the end");
        });
    });
}
