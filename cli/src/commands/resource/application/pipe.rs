//! Passes bytes to and from a script in an application's sandbox, through the terminal of a task.

use std::{io::Write, path::Path, time::Duration};

use scp_client::{
    client::{Client, ClientError, Console, ConsoleInput, ConsoleOutput},
    v1,
};
use scp_workflow::wait;
use tokio::{io::AsyncReadExt, time::timeout};

use crate::{
    app::App,
    commands::project::transfer::checksums,
    error::{CliError, Exit, Result},
};

const READY: &str = "scp-pipe-ready";
const SEND_BYTES: usize = 16 << 10;
/// The number of bytes kept from the end of the script's output, for an error message.
const OUTPUT_BYTES_KEPT: usize = 2 << 10;

/// A connection to a script that runs as a task in an application's sandbox.
pub struct Pipe<'a> {
    app: &'a App,
    client: &'a Client,
    owner: &'a str,
    number: u64,
    input: ConsoleInput,
    output: ConsoleOutput,
    /// Output received from the script that has not been forwarded yet.
    pending: Vec<u8>,
    /// Marker that precedes the script's error messages. It is random, so no file contains it.
    end: String,
}

impl<'a> Pipe<'a> {
    /// Starts a task with the script. `owner` is the application's ID.
    pub async fn open(app: &'a App, client: &'a Client, owner: &'a str, script: &str) -> Result<Self> {
        let end = format!("scp-pipe-end-{}", uuid::Uuid::now_v7().simple());
        // After a failure, the script keeps reading and discarding input until its error messages have been forwarded. If it
        // stopped reading, the pending input would block its output. If it exited, further input would close the terminal.
        let command = format!(
            "stty raw -echo || exit; printf {READY}; ({script}) 2>/tmp/errors; status=$?; \
             printf {end}; tail -n 10 /tmp/errors; \
             [ $status = 0 ] || {{ exec 3<&0; cat <&3 >/dev/null & sleep 1; }}; exit $status"
        );

        let number = client
            .run_task(owner, None, &v1::AppTaskCreate { command, terminal: true, ..Default::default() })
            .await?
            .number;

        // Retry attaching, because the connection is refused until the node has started the sandbox.
        let attach = || async move {
            match client.task_terminal(owner, None, number).await {
                Err(error) if error.code() == "forbidden" || error.code() == "data_forbidden" => Err(error),
                Ok(console) => Ok(Ok(Ok(console))),
                Err(_) => {
                    Ok(ended(client, owner, number).await?.map(Err).ok_or("its task is starting".to_owned()))
                }
            }
        };

        let attached = wait::until(app, "the application", "scpctl status", attach).await;
        if attached.is_err() {
            // Cancel the task. Otherwise it would keep waiting to be placed on a server, and then for a client to attach.
            let _ = client.cancel_task(owner, None, number).await;
        }

        let Console { input, output } = attached?.map_err(|task| failure(&task, &[]))?;
        let mut pipe = Self { app, client, owner, number, input, output, pending: Vec::new(), end };
        let mut before = Vec::new();
        if !copy_until(&mut pipe.output, &mut pipe.pending, READY, &mut before).await? {
            pipe.pending.splice(..0, before);
            return Err(pipe.finish().await.err().unwrap_or_else(interrupted));
        }

        Ok(pipe)
    }

    /// Writes the script's output to `sink`. Returns when the task has succeeded, and so has synced its files.
    pub async fn receive(mut self, sink: &mut impl Write) -> Result<()> {
        let is_complete = copy_until(&mut self.output, &mut self.pending, &self.end, sink).await?;
        self.conclude(is_complete).await
    }

    /// Sends a file to the script, which must read exactly that many bytes. Like [`Self::receive`], returns
    /// when the task has succeeded.
    pub async fn send(mut self, path: &Path) -> Result<()> {
        let mut sink = std::io::sink();
        let is_complete = tokio::select! {
            ended = copy_until(&mut self.output, &mut self.pending, &self.end, &mut sink) => ended?,
            Err(error) = feed(self.app, path, &mut self.input) => return Err(error),
        };
        self.conclude(is_complete).await
    }

    async fn conclude(mut self, is_complete: bool) -> Result<()> {
        if !is_complete {
            self.pending.clear();
        }
        self.finish().await?;
        if is_complete { Ok(()) } else { Err(interrupted()) }
    }

    /// Reads the error messages, and waits for the task's result.
    async fn finish(&mut self) -> Result<()> {
        while let Ok(Some(bytes)) = self.output.receive().await {
            self.pending.extend_from_slice(&bytes);
            self.pending.drain(..self.pending.len().saturating_sub(OUTPUT_BYTES_KEPT));
        }

        let client = self.client;
        let owner = self.owner;
        let number = self.number;
        let result =
            || async move { Ok(ended(client, owner, number).await?.ok_or("its task is ending".to_owned())) };
        let task = wait::until(self.app, "the application", "scpctl status", result).await?;
        if task.phase == "succeeded" { Ok(()) } else { Err(failure(&task, &self.pending)) }
    }
}

async fn ended(
    client: &Client,
    owner: &str,
    number: u64,
) -> std::result::Result<Option<v1::AppTask>, ClientError> {
    let tasks = client.get_resource::<v1::App>(owner, None).await?.spec.tasks;
    Ok(tasks
        .into_iter()
        .find(|task| task.number == number && !matches!(task.phase.as_str(), "pending" | "running")))
}

fn interrupted() -> CliError {
    CliError::failed("the connection to the application's sandbox ended early").remedy("repeat the command")
}

fn failure(task: &v1::AppTask, messages: &[u8]) -> CliError {
    let messages = String::from_utf8_lossy(messages);
    let lines = messages.lines().map(str::trim).chain(task.message.as_deref());
    lines.fold(CliError::failed("the files were not transferred completely"), CliError::because)
}

/// Forwards the output up to a marker word. Returns false if it ended without that word.
async fn copy_until(
    output: &mut ConsoleOutput,
    pending: &mut Vec<u8>,
    word: &str,
    sink: &mut impl Write,
) -> Result<bool> {
    let unwritable = |error| CliError::file(&std::env::temp_dir(), &error);
    loop {
        if let Some(at) = pending.windows(word.len()).position(|window| window == word.as_bytes()) {
            sink.write_all(&pending[..at]).map_err(unwritable)?;
            pending.drain(..at + word.len());
            return Ok(true);
        }

        let passed = pending.len().saturating_sub(word.len());
        sink.write_all(&pending[..passed]).map_err(unwritable)?;
        pending.drain(..passed);

        let Ok(Some(bytes)) = output.receive().await else { return Ok(false) };
        pending.extend_from_slice(&bytes);
    }
}

/// Sends a file to the task's input. If the task ends early, its output has the reason.
async fn feed(app: &App, path: &Path, input: &mut ConsoleInput) -> Result<()> {
    let unreadable = |error| CliError::file(path, &error);
    let mut file = tokio::fs::File::open(path).await.map_err(unreadable)?;
    let bar = checksums::progress(app.out, file.metadata().await.map_err(unreadable)?.len());
    loop {
        let mut buffer = Vec::with_capacity(SEND_BYTES);
        match file.read_buf(&mut buffer).await.map_err(unreadable)? {
            0 => break,
            length => bar.inc(length as u64),
        }

        match timeout(Duration::from_secs(app.global.timeout), input.send(buffer)).await {
            Err(_) => {
                return Err(CliError::new(
                    Exit::Timeout,
                    "timeout",
                    "the unpacking of the files has stalled",
                ));
            }
            Ok(Err(_)) => break,
            Ok(Ok(())) => {}
        }
    }

    bar.finish_and_clear();
    Ok(())
}
