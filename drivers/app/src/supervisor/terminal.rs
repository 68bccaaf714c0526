//! Runs a command on a pseudo-terminal, for the one user who attaches. The session is not logged.

use std::{
    fs::File,
    io::{self, IoSliceMut},
    mem::MaybeUninit,
    os::fd::{AsRawFd, OwnedFd},
    time::Duration,
};

use rustix::{
    net::{RecvAncillaryBuffer, RecvAncillaryMessage, RecvFlags, recvmsg},
    termios::{Winsize, tcsetwinsize},
};
use scp_sandbox::{Process, ProcessOutput};
use tokio::{
    io::{AsyncWriteExt, Interest, copy},
    net::{UnixListener, UnixStream, unix::pipe},
    time::{sleep, timeout},
};

use super::{Instance, Prepared, sandbox::Exit};
use crate::{bridge, layout::TERMINAL_SOCKET, tree::through};

const END_OF_INPUT: u8 = 0x04;
const HANGUP_POLL: Duration = Duration::from_millis(200);
/// Time allowed for a slow client to read the command's last output.
const FLUSH_WITHIN: Duration = Duration::from_secs(10);

pub(super) async fn serve(instance: &Instance, prepared: &Prepared) -> io::Result<Exit> {
    let dir = File::open(&instance.paths.run)?;
    let limit = instance.spec.config.limits.attach;
    let listener = UnixListener::bind(through(&dir).join(TERMINAL_SOCKET))?;
    let nobody =
        |_| io::Error::other(format!("nobody attached to its terminal within {} s", limit.as_secs()));
    let (mut client, _) = timeout(limit, listener.accept()).await.map_err(nobody)??;
    drop(listener);
    instance.record_start()?;

    let console = UnixListener::bind(through(&dir).join("console.sock"))?;
    // Go through /proc, so that the path fits in a socket address wherever the directory is.
    let path = format!("/proc/{}/fd/{}/console.sock", std::process::id(), dir.as_raw_fd());

    let process = &prepared.launch.process;
    let entered = running_service(instance)?;
    if entered.is_none()
        && let Some(name) = instance.spec.named_service.as_ref()
    {
        let note = format!("Service {name} is not running. This is a new sandbox with its files.\r\n");
        client.write_all(note.as_bytes()).await?;
    }

    // Use the running service's sandbox, if there is one. That sandbox outlives the terminal, so the command
    // is ended by SIGHUP when the terminal closes.
    let sandbox = entered.as_ref().unwrap_or(&instance.paths.sandbox);
    let mut running =
        prepared.sandbox.start_in(sandbox, process, ProcessOutput::Terminal(path.into())).await?;

    let master = receive_descriptor(&console.accept().await?.0).await?;
    set_window_size(&master, process)?;
    rustix::io::ioctl_fionbio(&master, true)?;
    let mut keyboard = pipe::Sender::from_owned_fd_unchecked(master.try_clone()?)?;
    let mut screen = pipe::Receiver::from_owned_fd_unchecked(master)?;

    let (mut reader, mut writer) = client.into_split();
    let probe = rustix::io::fcntl_dupfd_cloexec(reader.as_ref(), 0)?;
    // The copy ends with an error when no process has the terminal open.
    let mut output = std::pin::pin!(async { drop(copy(&mut screen, &mut writer).await) });
    let input = async {
        // Input for a terminal that has been closed is dropped.
        let _ = copy(&mut reader, &mut keyboard).await;
        let _ = keyboard.write_all(&[END_OF_INPUT]).await;
        std::future::pending().await
    };
    let hangup = async {
        // Detect a hangup with empty writes, which fail only when the client has closed both directions.
        while rustix::io::write(&probe, &[]) != Err(rustix::io::Errno::PIPE) {
            sleep(HANGUP_POLL).await;
        }
    };

    let mut is_flushed = false;
    let exit = tokio::select! {
        exit = running.exit() => exit,
        never = async { (&mut output).await; is_flushed = true; std::future::pending().await } => never,
        never = input => never,
        () = hangup => return Err(io::Error::other(scp_model::texts::task_terminal_closed())),
    };

    prepared.sandbox.kill_processes().await;
    if !is_flushed {
        let _ = timeout(FLUSH_WITHIN, output).await;
    }
    Ok(exit)
}

fn set_window_size(master: &OwnedFd, process: &Process) -> io::Result<()> {
    let size = |name: &str, default| {
        process.environment.get(name).and_then(|value| value.parse().ok()).unwrap_or(default)
    };
    let window =
        Winsize { ws_row: size("LINES", 24), ws_col: size("COLUMNS", 80), ws_xpixel: 0, ws_ypixel: 0 };
    Ok(tcsetwinsize(master, window)?)
}

/// The sandbox name of the Compose service that the user has selected, if that service is running.
fn running_service(instance: &Instance) -> io::Result<Option<String>> {
    let Some(name) = &instance.spec.named_service else { return Ok(None) };
    let Some(key) = bridge::running_instance(&instance.spec)? else { return Ok(None) };
    let paths = instance.spec.config.instance(key).service(name.as_str());
    Ok(paths.sandboxes.find(&paths.sandbox).is_some().then_some(paths.sandbox))
}

async fn receive_descriptor(stream: &UnixStream) -> io::Result<OwnedFd> {
    let receive = || {
        let mut space = [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(1))];
        let mut control = RecvAncillaryBuffer::new(&mut space);
        let mut name = [0; 256];
        recvmsg(stream, &mut [IoSliceMut::new(&mut name)], &mut control, RecvFlags::CMSG_CLOEXEC)?;
        let descriptor = control.drain().find_map(|message| match message {
            RecvAncillaryMessage::ScmRights(mut descriptors) => descriptors.next(),
            _ => None,
        });
        descriptor.ok_or_else(|| io::Error::other("runc sent no terminal"))
    };
    stream.async_io(Interest::READABLE, receive).await
}
