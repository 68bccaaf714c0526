//! The supervisor's entry points for `tools/fuzz`: what visitors and a tenant's program send to it.

use std::{
    path::Component,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
};

use lettre::Address;
use tokio::sync::Semaphore;

use super::{
    dns, guard,
    mail::{Queue, Refusal, Session},
    static_files,
};

/// Decodes the path of a URL, and asserts that it stays in its directory.
pub fn url_path(encoded: &str) -> bool {
    let normal = guard::normalised(&guard::without_parameters(encoded));
    assert!(normal.split('/').all(|segment| segment != ".."), "{normal}");

    let Some(name) = static_files::file_name(encoded) else { return false };
    assert!(
        name.components().all(|part| matches!(part, Component::Normal(_) | Component::CurDir)),
        "{name:?}"
    );
    true
}

/// Parses a `Range` header, and asserts that the range is within the file.
pub fn range(header: &str) -> bool {
    const FILE_BYTES: u64 = 1000;
    let Some(range) = static_files::parse_range(header, FILE_BYTES) else { return false };
    assert!(range.start < range.end && range.end <= FILE_BYTES, "{range:?}");
    true
}

pub fn dns_query(query: &[u8]) -> bool {
    let Some((name, end)) = dns::question(query) else { return false };
    dns::reply(&query[..end], dns::find("172.17.255.2 php\n", &name)).starts_with(&query[..2])
}

/// A queue that checks each mail, and remembers only whether there was one.
#[derive(Default)]
struct CheckingQueue(AtomicBool);

impl Queue for CheckingQueue {
    fn note(&self, _: &str) {}

    async fn enqueue(&self, recipients: &[Address], mail: Vec<u8>) -> Result<(), Refusal> {
        assert!(!recipients.is_empty());
        assert!(
            mail.windows(2).all(|pair| (pair[0] == b'\r') == (pair[1] == b'\n')),
            "a line ends without CRLF"
        );
        self.0.store(true, Ordering::Relaxed);
        Ok(())
    }
}

/// Serves an SMTP client that sends `bytes`, and returns whether it has sent a mail.
pub async fn smtp_session(bytes: &[u8]) -> bool {
    let queue = Arc::new(CheckingQueue::default());
    let stream = tokio::io::join(bytes, tokio::io::sink());
    drop(Session::new(queue.clone(), Arc::new(Semaphore::new(1)), stream).run().await);
    queue.0.load(Ordering::Relaxed)
}
