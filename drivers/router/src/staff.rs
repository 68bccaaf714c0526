//! Both ends of `staff.sock`, at which `scpd` answers the router's [login requests](scp_model::site::staff).

use std::{fs, io, os::unix::fs::PermissionsExt, path::Path, time::Duration};

use scp_model::site::staff::{Reply, Request};
use tokio::{
    net::{UnixListener, UnixStream},
    time::{Instant, sleep, timeout},
};

use crate::control;

const SOCKET: &str = "staff.sock";
/// Connection timeout, which covers a restart of `scpd`.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);
const CONNECT_RETRY_DELAY: Duration = Duration::from_millis(200);
/// Timeout for a reply from `scpd`. It is longer than `scpd` itself waits for the user directory.
pub(crate) const REPLY_TIMEOUT: Duration = Duration::from_secs(30);

/// Binds the socket in the router's run directory. Only root can open it.
pub fn listen(run: &Path) -> io::Result<UnixListener> {
    scp_host::file::make_dir(run)?;
    let temporary = run.join("staff.new");
    scp_host::file::ignore_missing(fs::remove_file(&temporary))?;
    let listener = UnixListener::bind(&temporary)?;
    fs::set_permissions(&temporary, fs::Permissions::from_mode(0o600))?;
    fs::rename(&temporary, run.join(SOCKET))?;
    Ok(listener)
}

/// Reads the request of an accepted connection.
pub async fn receive(stream: &mut UnixStream) -> io::Result<Request> {
    // Check the peer's user, because the socket briefly had the umask's permissions after it was created.
    if stream.peer_cred()?.uid() != rustix::process::geteuid().as_raw() {
        return Err(io::ErrorKind::PermissionDenied.into());
    }
    timeout(REPLY_TIMEOUT, control::receive(stream)).await?
}

pub async fn reply(stream: &mut UnixStream, reply: &Reply) -> io::Result<()> {
    timeout(REPLY_TIMEOUT, control::send(stream, reply)).await?
}

/// Sends a request to `scpd`. The caller sets the timeout.
pub(crate) async fn request(run: &Path, request: &Request) -> io::Result<Reply> {
    let started = Instant::now();
    let mut stream = loop {
        match UnixStream::connect(run.join(SOCKET)).await {
            Err(_) if started.elapsed() < CONNECT_TIMEOUT => sleep(CONNECT_RETRY_DELAY).await,
            connected => break connected?,
        }
    };
    control::send(&mut stream, request).await?;
    control::receive(&mut stream).await
}
