//! Decides when the proxy is hung. The caller sends the requests and replaces the process; the simulator is such a caller too.

use std::{io, time::Duration};

use tokio::time::timeout;

use crate::texts;

/// A proxy that answers no request for this long is hung, and is replaced.
const SILENT_S_MAX: u32 = 8;

/// Number of seconds for which a proxy process has not responded.
#[derive(Default)]
pub struct ProxySilence(u32);

impl ProxySilence {
    pub fn is_hung(&self) -> bool {
        self.0 >= SILENT_S_MAX
    }

    /// Waits for the answer to a request, until the proxy counts as hung.
    pub async fn await_answer(&mut self, request: impl Future<Output = io::Result<()>>) -> io::Result<()> {
        let mut request = std::pin::pin!(request);
        // Count second by second, so that a pause of the whole server counts as only one second.
        while !self.is_hung() {
            self.0 += 1;
            if let Ok(answer) = timeout(Duration::from_secs(1), &mut request).await {
                return answer.inspect(|()| self.0 = 0);
            }
        }

        if scp_mutant::on("proxy-silence-forgotten") {
            self.0 = 0;
        }

        Err(io::Error::other(texts::proxy_does_not_answer()))
    }
}
