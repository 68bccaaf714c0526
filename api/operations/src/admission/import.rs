//! Checks that a database connection opened for an import cannot export data without an audit record.

use scp_api_core::call::Call;
use scp_backend::Duplex;
use scp_model::{Subject, command::Access};
use tokio::io::{AsyncReadExt, AsyncWriteExt, duplex, split};

/// Bytes that an import's connection may read without counting as an export: enough for a login, and for the
/// queries that inspect the database.
const ALLOWANCE_BYTES: usize = 64 << 10;
const BUFFER_BYTES: usize = 64 << 10;

/// Monitors a connection that the client claims is an import. If the database sends back much more than it
/// receives, the connection is audited as an export.
pub fn watched(call: Call, subject: Subject, database: Box<dyn Duplex>) -> Box<dyn Duplex> {
    let (outer, inner) = duplex(BUFFER_BYTES);
    tokio::spawn(async move {
        let (mut from_client, mut to_client) = split(inner);
        let (mut from_database, mut to_database) = split(database);
        let sent = std::sync::atomic::AtomicUsize::new(0);
        let order = std::sync::atomic::Ordering::Relaxed;
        let upload = async {
            let mut buffer = vec![0; BUFFER_BYTES];
            while let count @ 1.. = from_client.read(&mut buffer).await.ok()? {
                sent.fetch_add(count, order);
                to_database.write_all(&buffer[..count]).await.ok()?;
                to_database.flush().await.ok()?;
            }
            Some(())
        };

        let download = async {
            let mut buffer = vec![0; BUFFER_BYTES];
            let mut returned = 0;
            let mut is_recorded = false;
            while let count @ 1.. = from_database.read(&mut buffer).await.ok()? {
                returned += count;
                if !is_recorded && returned > ALLOWANCE_BYTES + sent.load(order) {
                    call.look(Access::DatabaseConnection, subject).await.ok()?;
                    is_recorded = true;
                }
                to_client.write_all(&buffer[..count]).await.ok()?;
            }

            Some(())
        };

        tokio::select! {
            _ = upload => {}
            _ = download => {}
        }
    });
    Box::new(outer)
}
