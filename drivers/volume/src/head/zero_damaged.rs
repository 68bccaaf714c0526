//! Replaces the blocks that no replica has intact with zeros. Until then, a VM that reads one is paused again and again.

use std::io;

use scp_model::{Text, texts};
use tokio::sync::{mpsc, oneshot};

use super::{Event, Head, guest::Answers, link::Link};

/// Number of blocks from one replica's list that are tried per request. Zeroing one costs a flush.
const BLOCKS_MAX: usize = 256;

/// The offsets of the zeroed blocks.
pub(super) type Outcome = Result<Vec<u64>, Text>;

impl Head {
    pub(super) fn zero_damaged(&self, done: oneshot::Sender<Outcome>) {
        // Any replica's list will do, because it includes the blocks that are damaged on all replicas.
        let link = match self.links.values().next() {
            Some((link, _)) if self.core.sync().is_ready => link.clone(),
            Some(_) | None => return drop(done.send(Err("the volume is not open yet".into()))),
        };
        let events = self.events.clone();
        tokio::spawn(async move {
            let zeroed = run(&link, &events).await;
            let outcome =
                zeroed.map_err(|error| texts::explanation(&"the damaged blocks cannot be zeroed", &error));
            drop(done.send(outcome));
        });
    }
}

async fn run(link: &Link, events: &mpsc::UnboundedSender<Event>) -> io::Result<Vec<u64>> {
    let mut zeroed = Vec::new();
    for offset in link.damage(0).await?.into_iter().take(BLOCKS_MAX) {
        let (answers, mut answer) = Answers::channel();
        drop(events.send(Event::ReadOrZero { offset, answers }));
        match answer.recv().await {
            Some((reply, read)) if reply.error == 0 => {
                if read.is_empty() {
                    zeroed.push(offset);
                }
            }
            // Return the blocks zeroed so far; the next request will report the failure.
            _ if !zeroed.is_empty() => break,
            Some(_) => {
                let why = "a replica has failed or is not in sync, and may have them intact; bring it back, or remove it";
                return Err(io::Error::other(why));
            }
            None => return Err(io::Error::other("the volume was closed")),
        }
    }
    Ok(zeroed)
}
