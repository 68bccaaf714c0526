//! The process in the sandbox. It connects to its node once, receives the mount with the disks and a [`FileSearch`], and sends frames.

use std::{
    io::{self, BufRead, BufReader, BufWriter, IoSlice, IoSliceMut, Write},
    mem::MaybeUninit,
    os::{
        fd::{AsFd, OwnedFd},
        unix::{ffi::OsStrExt, net::UnixStream},
    },
    path::{Path, PathBuf},
};

use rustix::net::{
    RecvAncillaryBuffer, RecvAncillaryMessage, RecvFlags, SendAncillaryBuffer, SendAncillaryMessage,
    SendFlags, recvmsg, sendmsg,
};
use scp_client::{
    shell::quoted,
    v1::{FileRecord, SavedFile, SavedFileKind, SavedPath},
};
use scp_model::ResourceId;
use serde::{Deserialize, Serialize};
use tokio::io::AsyncWriteExt;

use super::{
    FRAME_BYTES_MAX, Frame, disks,
    shares::Shares,
    tools::Tools,
    tree::{Node, Tree},
};
use crate::{Error, Result, job::sandboxed::SOCKET};

/// The argument that starts `scpd` as this job.
pub const COMMAND: &str = "backup-files-job";
/// Maximum path length, which is Linux's limit. It also stops endless descent into a directory cycle in a
/// damaged file system.
const PATH_BYTES_MAX: usize = 4096;

#[derive(Clone, Serialize, Deserialize)]
pub struct FileSearch {
    /// The object's kind and name, for messages.
    pub kind: String,
    pub name: String,
    /// The disks, in the order in which the FUSE view has them.
    pub disks: Vec<Disk>,
    /// The shares to search. If `None`, the disks' partitions are searched instead.
    pub shares: Option<Shares>,
    pub partition: Option<u32>,
    pub path: String,
    pub is_listing: bool,
}

#[derive(Clone, Serialize, Deserialize)]
pub struct Disk {
    pub volume: ResourceId,
    pub name: String,
    pub size_bytes: u64,
}

impl FileSearch {
    /// Sends these job parameters, and the descriptor of the FUSE mount with the disks, to a job that has
    /// just connected. The mount then lasts until the job ends.
    pub async fn send(&self, mount: OwnedFd, job: &mut tokio::net::UnixStream) -> io::Result<()> {
        send_mount(job, mount)?;
        let line = serde_json::to_string(self)? + "\n";
        job.write_all(line.as_bytes()).await
    }

    pub(super) fn restore_all(&self) -> String {
        let command = format!("restore {} {}", self.kind, self.name);
        format!("restore a copy, and read the files there: scpctl {command} --as NEW")
    }

    pub(super) fn unreadable(&self, path: &Path, error: &io::Error) -> Error {
        Error::failed(format!("{} cannot be read from the backup of {}", path.display(), self.name))
            .because(error.to_string())
            .remedy(format!("try another time with --to, or {}", self.restore_all()))
    }

    /// Builds the error for a missing file. `path` is the requested path, with forward slashes.
    pub(super) fn not_found(&self, path: &Path) -> Error {
        let parent = path.parent().and_then(Path::to_str).filter(|parent| !parent.is_empty()).unwrap_or(".");
        Error::not_found(format!("the backup of {} has no {}", self.name, quoted(&self.path))).remedy(
            format!(
                "try an earlier time with --to, or list the directory: scpctl restore files {} {} --list",
                self.name,
                quoted(parent)
            ),
        )
    }
}

/// Passes the mount's descriptor to the job. Never blocks, because the socket's buffer is empty.
fn send_mount(job: &tokio::net::UnixStream, mount: OwnedFd) -> io::Result<()> {
    let descriptors = [mount.as_fd()];
    let mut space = [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(1))];
    let mut control = SendAncillaryBuffer::new(&mut space);
    control.push(SendAncillaryMessage::ScmRights(&descriptors));
    sendmsg(job, &[IoSlice::new(b"\n")], &mut control, SendFlags::NOSIGNAL)?;
    Ok(())
}

fn receive_mount(node: &UnixStream) -> io::Result<OwnedFd> {
    let mut space = [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(1))];
    let mut control = RecvAncillaryBuffer::new(&mut space);
    recvmsg(node, &mut [IoSliceMut::new(&mut [0])], &mut control, RecvFlags::CMSG_CLOEXEC)?;

    let mount = match control.drain().next() {
        Some(RecvAncillaryMessage::ScmRights(mut descriptors)) => descriptors.next(),
        _ => None,
    };
    mount.ok_or_else(|| io::Error::other("the node sent no disks"))
}

pub fn main() -> io::Result<()> {
    serve(&UnixStream::connect(SOCKET)?)
}

pub fn serve(node: &UnixStream) -> io::Result<()> {
    let tools = Tools::new(receive_mount(node)?);
    let mut line = String::new();
    BufReader::new(node).read_line(&mut line)?;

    let order: FileSearch = serde_json::from_str(&line)?;
    match run(&order, &tools, node) {
        Ok(()) => send(node, FileRecord::End),
        Err(error) => send(node, FileRecord::Error { problem: Box::new(error.into()) }),
    }
}

fn send(mut output: &UnixStream, frame: impl Into<Frame>) -> io::Result<()> {
    output.write_all(&frame.into().encode())
}

fn run(order: &FileSearch, tools: &Tools, output: &UnixStream) -> Result<()> {
    let mut notes = Vec::new();
    let (mut tree, top) = match &order.shares {
        Some(shares) => shares.find(order, tools)?,
        None => disks::find(order, tools, &mut notes)?,
    };
    for text in notes {
        send(output, FileRecord::Note { text }).map_err(|error| order.unreadable(&top.path, &error))?;
    }

    let mut pending = vec![(PathBuf::new(), top)];
    while let Some((path, node)) = pending.pop() {
        let failed = |error: io::Error| order.unreadable(&node.path, &error);
        let kind = send_entry(order, &mut tree, &path, &node, output).map_err(failed)?;

        // A listing shows only the children of the top directory.
        let descends = !order.is_listing || path.as_os_str().is_empty();
        if kind == SavedFileKind::Directory && descends {
            let children = tree.children(&node).map_err(failed)?;
            // Push in reverse, so that the children are popped in the order of their names.
            pending.extend(children.into_iter().rev().map(|(name, child)| (path.join(name), child)));
        }
    }

    Ok(())
}

fn send_entry(
    order: &FileSearch,
    tree: &mut Tree,
    path: &Path,
    node: &Node,
    output: &UnixStream,
) -> io::Result<SavedFileKind> {
    if path.as_os_str().len() > PATH_BYTES_MAX {
        return Err(io::Error::other("its path is too long"));
    }

    let stat = tree.stat(node)?;
    if !order.is_listing
        && let Some(why) = stat.obstacle
    {
        return Err(io::Error::other(why));
    }

    let kind = stat.file.kind;
    let size = stat.file.size_bytes;
    let entry = SavedFile { path: SavedPath::new(path.as_os_str().as_bytes()), ..stat.file };
    send(output, FileRecord::Entry(entry))?;

    if size > 0 && !order.is_listing {
        let mut data = BufWriter::with_capacity(FRAME_BYTES_MAX, DataFrames { output, sent_bytes: 0 });
        tree.copy(node, size, &mut data)?;
        data.flush()?;
        let sent = data.get_ref().sent_bytes;
        if sent != size {
            return Err(io::Error::other(format!("{sent} bytes were read instead of {size}")));
        }
    }

    Ok(kind)
}

struct DataFrames<'a> {
    output: &'a UnixStream,
    sent_bytes: u64,
}

impl Write for DataFrames<'_> {
    fn write(&mut self, data: &[u8]) -> io::Result<usize> {
        let bytes = data.len().min(FRAME_BYTES_MAX);
        send(self.output, Frame { record: FileRecord::Data { bytes }, data: data[..bytes].to_vec() })?;
        self.sent_bytes += bytes as u64;
        Ok(bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
