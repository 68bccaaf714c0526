//! One thread that creates sockets in named network namespaces. A socket stays in the namespace where it was created.

use std::{
    fs::{self, File},
    io,
    net::SocketAddr,
    os::{fd::AsFd, unix::fs::MetadataExt},
    path::{Path, PathBuf},
    sync::mpsc,
};

use rustix::thread::{LinkNameSpaceType, move_into_link_name_space};
use scp_host::namespace::NAMES;
use tokio::{net::TcpSocket, sync::oneshot};

/// A job for the socket thread. Its argument is the process's own network namespace, to which it must return.
type Job = Box<dyn FnOnce(&File) + Send>;

pub(super) struct Sockets(mpsc::Sender<Job>);

impl Sockets {
    pub fn start() -> io::Result<Self> {
        let home = File::open("/proc/thread-self/ns/net")?;
        let (jobs, queue) = mpsc::channel::<Job>();
        let work = move || queue.into_iter().for_each(|job| job(&home));
        std::thread::Builder::new().name("namespaces".to_owned()).spawn(work)?;
        Ok(Self(jobs))
    }

    /// A socket of the address's family. The error is `NotFound` if the namespace does not exist.
    pub async fn create(&self, namespace: Option<&str>, address: SocketAddr) -> io::Result<TcpSocket> {
        let create = move || if address.is_ipv4() { TcpSocket::new_v4() } else { TcpSocket::new_v6() };
        let Some(name) = namespace else { return create() };
        let path = path(name)?;
        self.run(move |home| {
            match enter(&File::open(path)?) {
                // The namespace's file exists briefly before the namespace is mounted on it, and after it is
                // unmounted.
                Err(rustix::io::Errno::INVAL) => return Err(io::ErrorKind::NotFound.into()),
                entered => entered?,
            }

            let socket = create();
            // Return to our own namespace. Staying in the other one would keep it and its devices alive after its deletion.
            enter(home)?;
            socket
        })
        .await?
    }

    pub async fn probe(&self) -> io::Result<()> {
        self.run(|_| ()).await
    }

    async fn run<T: Send + 'static>(&self, work: impl FnOnce(&File) -> T + Send + 'static) -> io::Result<T> {
        let (done, result) = oneshot::channel();
        let _ = self.0.send(Box::new(move |home| drop(done.send(work(home)))));
        result.await.map_err(|_| io::Error::other("the thread that creates sockets has ended"))
    }
}

/// Returns an ID that distinguishes a namespace from an earlier one of the same name, as long as a socket
/// keeps the earlier one alive.
pub(super) fn namespace_id(name: &str) -> Option<u64> {
    Some(fs::metadata(path(name).ok()?).ok()?.ino())
}

fn path(name: &str) -> io::Result<PathBuf> {
    if name.is_empty() || name.contains('/') {
        return Err(io::Error::other(format!("{name:?} is not the name of a network namespace")));
    }
    Ok(Path::new(NAMES).join(name))
}

fn enter(namespace: &File) -> rustix::io::Result<()> {
    move_into_link_name_space(namespace.as_fd(), Some(LinkNameSpaceType::Network))
}
