//! Backend connections that belong to one client.
//!
//! NTLM and Negotiate authenticate a connection instead of a request (RFC 4559, section 6), so whoever used that connection
//! next would have the login. Once a client has sent such credentials, it uses only connections of its own.

use std::sync::{Arc, Mutex};

use hyper::{HeaderMap, header};
use scp_host::lock;

use super::upstream::Connection;
use crate::serve::{backend::Backend, pool::Pool};

/// Authentication schemes that are known to authenticate each request separately. Any other scheme may
/// authenticate the whole connection.
const PER_REQUEST_SCHEMES: [&str; 7] =
    ["basic", "bearer", "digest", "token", "oauth", "dpop", "aws4-hmac-sha256"];
/// Maximum idle connections, enough for the concurrent requests of an HTTP/2 client.
const IDLE_MAX: usize = 8;

/// Backend connections reserved for one client, the most recently used last. `None` until the client logs in.
#[derive(Default)]
pub(super) struct PrivateConnections(Mutex<Option<Vec<Idle>>>);

type Idle = (Arc<Backend>, Connection);

impl PrivateConnections {
    /// Whether the request with these headers needs a backend connection that is reserved for this client.
    pub fn are_needed(&self, headers: &HeaderMap) -> bool {
        let logs_in = headers.get_all(header::AUTHORIZATION).iter().any(|value| {
            let scheme = value.as_bytes().split(|byte| *byte == b' ').next().unwrap_or_default();
            !PER_REQUEST_SCHEMES.iter().any(|known| scheme.eq_ignore_ascii_case(known.as_bytes()))
        });

        let mut idle = lock(&self.0);
        if logs_in {
            idle.get_or_insert_default();
        }
        idle.is_some()
    }

    /// The backend of a pool to which the client has a connection.
    pub fn backend_in(&self, pool: &Pool) -> Option<Arc<Backend>> {
        let idle = lock(&self.0);
        let mut backends = idle.iter().flatten().rev().map(|(backend, _)| backend);
        backends.find(|own| pool.backends().any(|backend| Arc::ptr_eq(backend, own))).cloned()
    }

    pub fn put(&self, backend: Arc<Backend>, connection: Connection) {
        if let Some(idle) = lock(&self.0).as_mut() {
            idle.retain(|(_, connection)| !connection.sender.is_closed());
            idle.drain(..idle.len().saturating_sub(IDLE_MAX - 1));
            idle.push((backend, connection));
        }
    }

    pub async fn take(&self, backend: &Arc<Backend>) -> Option<Connection> {
        let (_, mut connection) = {
            let mut idle = lock(&self.0);
            let idle = idle.as_mut()?;
            let at = idle.iter().rposition(|(other, _)| Arc::ptr_eq(other, backend))?;
            idle.remove(at)
        };
        connection.sender.ready().await.ok().map(|()| connection)
    }
}
