//! Runs stock restic on the repository `city` of a target, for tests.

use std::process::{Output, Stdio};

use tokio::process::Command;

use super::Relay;

pub const ACCESS_KEY: &str = "tester";
pub const SECRET_KEY: &str = "secret-of-the-test";

/// Runs restic on one backup target. The field is the target's location in restic's syntax.
pub struct Restic(pub String);

impl Restic {
    pub fn through(relay: &Relay) -> Self {
        Self(format!("rest:{}", relay.url()))
    }

    pub async fn output(&self, arguments: &str, input: &[u8]) -> Output {
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(file.path(), input).unwrap();

        let mut restic = Command::new("restic");
        restic.arg("--no-cache").args(arguments.split(' ')).stdin(Stdio::from(file.reopen().unwrap()));
        restic.env_clear().env("PATH", std::env::var_os("PATH").unwrap());
        restic.env("RESTIC_REPOSITORY", format!("{}/city", self.0)).env("RESTIC_PASSWORD", "password");
        restic.env("AWS_ACCESS_KEY_ID", ACCESS_KEY).env("AWS_SECRET_ACCESS_KEY", SECRET_KEY);
        restic.kill_on_drop(true).output().await.unwrap()
    }

    pub async fn run(&self, arguments: &str) -> Vec<u8> {
        let output = self.output(arguments, &[]).await;
        assert!(output.status.success(), "{arguments}: {}", String::from_utf8_lossy(&output.stderr));
        output.stdout
    }

    pub async fn back_up(&self, data: &[u8]) {
        let output = self.output("backup --stdin", data).await;
        assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    }

    pub async fn restores(&self, data: &[u8]) -> bool {
        self.run("dump latest /stdin").await == data
    }
}

pub fn random_bytes(length: usize) -> Vec<u8> {
    let mut bytes = vec![0u8; length];
    rand::fill(&mut bytes[..]);
    bytes
}
