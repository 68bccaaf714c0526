//! Database clients: one writes numbered rows, one per transaction; the others query the highest number.

use std::{sync::Arc, time::Duration};

use tokio::time::timeout;

use super::{Outcome, Shared, lock};
use crate::database::{Database, Session};

/// Statement timeout, longer than a failover. The client then tries another node.
const WRITTEN_WITHIN: Duration = Duration::from_secs(4);
/// Connection timeout. The node may be partitioned, so the writer then tries the next.
const CONNECTED_WITHIN: Duration = Duration::from_secs(2);
const READ_EVERY: Duration = Duration::from_millis(100);

impl Shared {
    pub(super) async fn rows(self: Arc<Self>, database: Database) {
        let mut number = 0;
        while !self.is_over() {
            match self.session(&database).await {
                Some(session) => self.write(&session, &mut number).await,
                None => self.pace().await,
            }
        }
    }

    /// Reads through one fixed node, because a partitioned node is where a stale read could occur.
    pub(super) async fn row_reader(self: Arc<Self>, database: Database, node: usize) {
        while !self.is_over() {
            let client = lock(&self.nodes).get(node).map(|(_, client)| client.clone());
            let token = self.token.lock().await.clone();
            if let Some(client) = client
                && let Ok(console) = client.with_token(&token).connect_database(&database.id, None).await
                && let Ok(session) = database.session(console).await
            {
                self.read(&session).await;
            }
            tokio::time::sleep(READ_EVERY).await;
        }
    }

    /// Queries the highest row number until the connection breaks.
    async fn read(&self, session: &Session) {
        while !self.is_over() {
            let asked_at = self.clock.now();
            let greatest = session.ask("SELECT coalesce(max(n), 0) FROM numbers".into());
            let Ok(answer) = greatest.await else { return };
            lock(&self.greatest).extend(answer.first().map(|number| (*number, asked_at)));
            tokio::time::sleep(READ_EVERY).await;
        }
    }

    async fn session(&self, database: &Database) -> Option<Session> {
        let id = &database.id;
        let connect =
            |client: scp_client::client::Client, _| async move { client.connect_database(id, None).await };
        match self.ask(connect).await.0 {
            Outcome::Answered(console) => {
                timeout(CONNECTED_WITHIN, database.session(console)).await.ok()?.ok()
            }
            Outcome::Refused(_) | Outcome::Unknown | Outcome::NotSent => None,
        }
    }

    /// Writes rows until the connection breaks. No number is reused, so a duplicate is never this client's fault.
    async fn write(&self, session: &Session, number: &mut i64) {
        while !self.is_over() {
            *number += 1;
            let insert = session.ask(format!("INSERT INTO numbers VALUES ({number})"));
            let Ok(Ok(_)) = timeout(WRITTEN_WITHIN, insert).await else { return };
            lock(&self.rows).push((*number, self.clock.now()));
            self.pace().await;
        }
    }
}
