//! A QMP (QEMU Machine Protocol) client for `qemu-storage-daemon`: one line of JSON each way.

use std::{io, path::Path, time::Duration};

use serde_json::{Value, json};
use tokio::{
    io::{AsyncBufReadExt, AsyncWriteExt, BufReader, Lines, ReadHalf, WriteHalf},
    net::UnixStream,
    time::timeout,
};

/// Timeout of a command, which takes milliseconds unless the disk hangs.
const ANSWERED_WITHIN: Duration = Duration::from_secs(20);

/// A QMP client. Another client waits until this one is done.
pub struct Monitor {
    lines: Lines<BufReader<ReadHalf<UnixStream>>>,
    to: WriteHalf<UnixStream>,
}

impl Monitor {
    pub async fn open(socket: &Path) -> io::Result<Self> {
        let (from, to) = tokio::io::split(UnixStream::connect(socket).await?);
        let mut monitor = Self { lines: BufReader::new(from).lines(), to };
        monitor.order("qmp_capabilities", json!({})).await?;
        Ok(monitor)
    }

    /// Executes a QMP command and waits for its reply.
    pub async fn order(&mut self, what: &str, arguments: Value) -> io::Result<Value> {
        let order = json!({ "execute": what, "arguments": arguments });
        self.to.write_all(format!("{order}\n").as_bytes()).await?;

        let answer = async {
            while let Some(line) = self.lines.next_line().await? {
                let message: Value = serde_json::from_str(&line)?;
                if let Some(answer) = message.get("return") {
                    return Ok(answer.clone());
                }

                if let Some(error) = message.get("error") {
                    return Err(io::Error::other(format!(
                        "{what}: {}",
                        error["desc"].as_str().unwrap_or("failed")
                    )));
                }
            }
            Err(io::Error::from(io::ErrorKind::UnexpectedEof))
        };

        let answered = timeout(ANSWERED_WITHIN, answer).await;
        answered.unwrap_or_else(|_| Err(io::Error::other(format!("{what}: no answer"))))
    }
}
