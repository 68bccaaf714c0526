//! Decides when the proxy is hung. The caller sends the requests and replaces the process; the simulator is such a caller too.

use std::{io, time::Duration};

use tokio::time::timeout;

/// A proxy that answers no request for this long is hung, and is replaced.
const SILENT_S_MAX: u32 = 8;

/// For how many seconds one proxy process has not answered.
#[derive(Default)]
pub struct ProxySilence(u32);

impl ProxySilence {
    pub fn is_hung(&self) -> bool {
        self.0 >= SILENT_S_MAX
    }

    /// Waits for the answer to a request, until the proxy counts as hung.
    pub async fn await_answer(&mut self, request: impl Future<Output = io::Result<()>>) -> io::Result<()> {
        let mut request = std::pin::pin!(request);
        // Second by second: time in which the whole server stood still counts once.
        while !self.is_hung() {
            self.0 += 1;
            if let Ok(answer) = timeout(Duration::from_secs(1), &mut request).await {
                return answer.inspect(|()| self.0 = 0);
            }
        }
        if scp_mutant::on("proxy-silence-forgotten") {
            self.0 = 0;
        }
        Err(io::Error::other("the proxy does not answer"))
    }
}
