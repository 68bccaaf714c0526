//! The access logs. Requests append to memory; a background thread writes, and lines that do not fit are dropped.

use std::{
    collections::BTreeMap,
    fs::{self, File},
    io::{self, Write},
    os::unix::fs::{DirBuilderExt, OpenOptionsExt},
    path::{Path, PathBuf},
    sync::Mutex,
    time::{Duration, UNIX_EPOCH},
};

use scp_host::lock;
use scp_model::{ResourceId, app::order::LogLine};
use tokio::{sync::Notify, time::sleep};

const FLUSH_INTERVAL: Duration = Duration::from_millis(100);
const FILE_BYTES_MAX: usize = 1 << 20;
const BUFFERED_BYTES_MAX: usize = 4 << 20;

pub(super) struct AccessLog {
    dir: PathBuf,
    buffered: Mutex<Buffered>,
    first_line: Notify,
}

#[derive(Default)]
struct Buffered {
    by_owner: BTreeMap<ResourceId, Vec<u8>>,
    bytes: usize,
}

impl AccessLog {
    pub fn new(dir: PathBuf) -> Self {
        Self { dir, buffered: Mutex::default(), first_line: Notify::new() }
    }

    pub fn add(&self, owner: ResourceId, text: String) {
        let time_us = UNIX_EPOCH.elapsed().unwrap_or_default().as_micros().try_into().unwrap_or(u64::MAX);
        let line = LogLine { time_us, source: "router".to_owned(), release: 0, epoch: 0, text };
        let Buffered { by_owner, bytes } = &mut *lock(&self.buffered);
        if *bytes == 0 {
            self.first_line.notify_one();
        }
        let lines = by_owner.entry(owner).or_default();
        let before = lines.len();
        let is_written = serde_json::to_writer(&mut *lines, &line).is_ok();
        lines.push(b'\n');
        if !is_written || lines.len() > FILE_BYTES_MAX || *bytes >= BUFFERED_BYTES_MAX {
            lines.truncate(before);
        }
        *bytes += lines.len() - before;
    }

    pub async fn run(&self) {
        let mut was_failing = false;
        loop {
            self.first_line.notified().await;
            sleep(FLUSH_INTERVAL).await;
            let Some(result) = self.flush().await else { continue };
            if let (Err(error), false) = (&result, was_failing) {
                tracing::warn!(%error, "cannot write an access log; its lines are dropped");
            }
            was_failing = result.is_err();
        }
    }

    /// Writes the buffered lines. Returns `None` if there were none.
    pub async fn flush(&self) -> Option<io::Result<()>> {
        let Buffered { by_owner, bytes } = std::mem::take(&mut *lock(&self.buffered));
        if bytes == 0 {
            return None;
        }
        let dir = self.dir.clone();
        let write = move || {
            let results = by_owner.iter().map(|(owner, lines)| append(&dir.join(owner.to_string()), lines));
            results.fold(Ok(()), Result::and)
        };
        tokio::task::spawn_blocking(write).await.ok()
    }
}

fn append(dir: &Path, lines: &[u8]) -> io::Result<()> {
    let path = dir.join("router.log");
    match fs::metadata(&path) {
        Ok(file) if file.len() + lines.len() as u64 > FILE_BYTES_MAX as u64 => {
            fs::rename(&path, dir.join("router.log.1"))?;
        }
        Ok(_) => {}
        Err(_) => fs::DirBuilder::new().recursive(true).mode(0o700).create(dir)?,
    }
    let mut file = File::options().create(true).append(true).mode(0o600).open(&path)?;
    let length = file.metadata()?.len();
    // Truncate on failure, so that a full disk does not leave half a line.
    file.write_all(lines).inspect_err(|_| drop(file.set_len(length)))
}
