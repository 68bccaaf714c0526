//! This node's NFS 4.1 session with a share's server. It has one slot, so calls are made one at a time.

use std::{sync::Arc, time::Duration};

use tokio::time::{Instant, sleep};

use super::wire::{BAD_REPLY, DELAY, GRACE, OK, Operations, Results, SessionId};
use crate::{client::nfs::Nfs, random};

const RETRY_INTERVAL: Duration = Duration::from_millis(100);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Failure {
    /// The server does not know the session: it is another server, or the lease has expired.
    NoSession,
    Status(u32),
}

pub const MALFORMED: Failure = Failure::Status(BAD_REPLY);

pub struct Session {
    nfs: Arc<Nfs>,
    /// The client's identifier, by which a new server recognises it after a failover.
    name: u64,
    pub client: u64,
    /// The session's id, with the sequence number of the next call.
    current: Option<(SessionId, u32)>,
    /// When the last call that renewed the lease was first sent.
    pub renewed: Instant,
}

impl Session {
    pub fn new(nfs: Arc<Nfs>) -> Self {
        let name = u64::from(random()) << 32 | u64::from(random());
        Self { nfs, name, client: 0, current: None, renewed: Instant::now() }
    }

    pub fn is_open(&self) -> bool {
        self.current.is_some()
    }

    pub async fn open(&mut self) -> Result<(), Failure> {
        let mut results = self.call_alone(Operations::exchange_id(self.name)).await?;
        let client = results.long().ok_or(MALFORMED)?;
        let [sequence] = results.words::<1>().ok_or(MALFORMED)?;
        let id = self.call_alone(Operations::create_session(client, sequence)).await?.fixed();
        let id = id.ok_or(MALFORMED)?;

        self.client = client;
        self.current = Some((id, 1));
        Ok(())
    }

    /// Makes the server forget this client, so that after a failover the next server does not wait for it to reclaim locks.
    pub async fn close(&mut self) {
        if let Some((id, _)) = self.current.take() {
            // If these calls fail, the lease expires by itself.
            let _ = self.call_alone(Operations::destroy_session(&id)).await;
            let _ = self.call_alone(Operations::destroy_client(self.client)).await;
        }
    }

    async fn call_alone(&self, operation: Operations) -> Result<Results, Failure> {
        let mut results = Results::new(self.nfs.compound(&operation.compound(None)).await);
        match results.status {
            OK => results.advance().map(|_| results).ok_or(MALFORMED),
            status => Err(Failure::Status(status)),
        }
    }

    /// Makes a call, and fails unless all its operations succeed.
    pub async fn call(&mut self, operations: Operations) -> Result<Results, Failure> {
        let results = self.attempt(operations).await?;
        if results.status == OK { Ok(results) } else { Err(Failure::Status(results.status)) }
    }

    /// Makes a call, and retries while the server is busy or in its grace period. In that period after a
    /// failover, it only lets clients reclaim their earlier locks.
    pub async fn attempt(&mut self, operations: Operations) -> Result<Results, Failure> {
        loop {
            let (id, sequence) = self.current.as_mut().ok_or(Failure::NoSession)?;
            let sent = Instant::now();
            let mut results =
                Results::new(self.nfs.compound(&operations.compound(Some((id, *sequence)))).await);
            match results.advance() {
                Some(OK) => {
                    *sequence = sequence.wrapping_add(1);
                    self.renewed = sent;
                    results.fixed::<36>().ok_or(MALFORMED)?;
                }
                Some(DELAY) => {}
                Some(_) => {
                    self.current = None;
                    return Err(Failure::NoSession);
                }
                None => return Err(MALFORMED),
            }

            if !matches!(results.status, DELAY | GRACE) {
                return Ok(results);
            }

            sleep(RETRY_INTERVAL).await;
        }
    }
}
