//! Connects to a database member on any node.

use std::{
    fs, io,
    net::{Ipv4Addr, SocketAddr, TcpListener},
    path::{Path, PathBuf},
    str::FromStr,
};

use async_trait::async_trait;
use rustix::process::Pid;
use scp_host::gateway;
use scp_host::namespace::Namespace;
use scp_host::process;
use scp_model::{NodeId, ResourceId, database::endpoint::NodeAddress};
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::{TcpSocket, TcpStream},
};

use crate::{
    backup::{backup_store, request_archive},
    clients::Connection,
    engine::COPY_PORT,
    lease::Lease,
    mariadb,
    paths::running,
    postgres, witness,
};

pub(crate) use gateway::Stream;

/// The source address of [`ConnectionKind::Restricted`]. From there the engines admit a dump's restricted users without a password.
pub(crate) const RESTRICTED_SOURCE: Ipv4Addr = Ipv4Addr::new(127, 0, 0, 2);

/// The kind of connection that a client wants to a database.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum ConnectionKind {
    /// A connection to the primary.
    Write,
    /// A connection to the primary for an application that the proxy has admitted, and that acts as a restricted user.
    Restricted,
    /// A connection to any member.
    Read,
    /// A connection to the primary, for replication.
    Follow,
    /// A physical copy of all of the member's data.
    Copy,
}

impl ConnectionKind {
    pub(crate) const fn word(self) -> &'static str {
        match self {
            Self::Write => "write",
            Self::Restricted => "restricted",
            Self::Read => "read",
            Self::Follow => "follow",
            Self::Copy => "copy",
        }
    }
}

impl FromStr for ConnectionKind {
    type Err = io::Error;

    fn from_str(word: &str) -> io::Result<Self> {
        let kinds = [Self::Write, Self::Restricted, Self::Read, Self::Follow, Self::Copy];
        let known = kinds.into_iter().find(|wanted| wanted.word() == word);
        known.ok_or_else(|| io::Error::other(format!("nobody wants {word:?} of a database")))
    }
}

/// The members on this node, for connections that come through its gateway.
pub struct Members {
    pub run: PathBuf,
    /// The directory in which this node's members are stored.
    pub data: PathBuf,
    /// The directory in which this node stores the backups of other members.
    pub backup_store: PathBuf,
}

#[async_trait]
impl gateway::Others for Members {
    async fn open(&self, wanted: &str) -> io::Result<Box<dyn Stream>> {
        let database = |id: &str| id.parse().map_err(|_| io::Error::other("this is no database"));
        match wanted.split(' ').collect::<Vec<_>>()[..] {
            ["member", id, wanted] => connect_locally(&self.run, database(id)?, wanted.parse()?).await,
            ["lease", id, primary] => {
                let primary = primary.parse().map_err(|_| io::Error::other("this is no node"))?;
                Lease::of(&self.run, database(id)?).grant(primary)?;
                Ok(Box::new(tokio::io::empty()))
            }
            ["sequence", id, member, number] => {
                let member = member.parse().map_err(|_| io::Error::other("this is no node"))?;
                let dir = self.data.join(database(id)?.to_string());
                let number = number.parse().map_err(io::Error::other)?;
                let stored = witness::record(dir, member, number).await?;
                Ok(Box::new(tokio::io::join(io::Cursor::new(stored.to_be_bytes()), tokio::io::sink())))
            }
            ["vault", id, ref words @ ..] => {
                Ok(Box::new(backup_store::open(&self.backup_store, database(id)?, words).await?))
            }
            ["archive", id] => {
                request_archive(&self.run, database(id)?)?;
                Ok(Box::new(tokio::io::empty()))
            }
            _ => Err(io::Error::other("nobody understands what it wants")),
        }
    }
}

/// Connects to the member on this node, if it has the wanted role.
async fn connect_locally(run: &Path, id: ResourceId, wanted: ConnectionKind) -> io::Result<Box<dyn Stream>> {
    let dir = running(run, id);
    let engine = connect_to_engine(&dir, wanted);
    Ok(match wanted {
        ConnectionKind::Write | ConnectionKind::Restricted => {
            let connection = Connection::open(&dir, Lease::of(run, id), engine).await?;
            guard(&dir, connection.local_port()?, Box::new(connection)).await?
        }
        ConnectionKind::Read => {
            let connection = engine.await?;
            guard(&dir, connection.local_addr()?.port(), Box::new(connection)).await?
        }
        ConnectionKind::Follow if scp_mutant::on("replicas-not-awaited") => {
            Box::new(in_batches(engine.await?))
        }
        ConnectionKind::Follow | ConnectionKind::Copy => Box::new(engine.await?),
    })
}

/// Wraps an engine connection, so that the client gets no acknowledgement for a commit whose wait for a
/// replica was cut short. PostgreSQL and MariaDB each have a guard, which does nothing for the other engine.
async fn guard(dir: &Path, local_port: u16, engine: Box<dyn Stream>) -> io::Result<Box<dyn Stream>> {
    mariadb::ack_guard::guard(dir, postgres::ack_guard::guard(dir, local_port, engine)?).await
}

/// Used by a seeded bug: forwards the engine's output late.
fn in_batches(engine: TcpStream) -> impl Stream {
    let (mut from, to) = engine.into_split();
    let (late, mut held) = tokio::io::duplex(1 << 20);
    tokio::spawn(async move {
        let mut batch = vec![0; 4 << 20];
        while let Ok(length @ 1..) = from.read(&mut batch).await {
            tokio::time::sleep(std::time::Duration::from_millis(50)).await;
            held.write_all(&batch[..length]).await?;
        }
        io::Result::Ok(())
    });
    tokio::io::join(late, to)
}

async fn connect_to_engine(dir: &Path, wanted: ConnectionKind) -> io::Result<TcpStream> {
    let is_ready = match wanted {
        ConnectionKind::Read => true,
        ConnectionKind::Write | ConnectionKind::Restricted => dir.join("write").exists(),
        ConnectionKind::Follow | ConnectionKind::Copy => dir.join("follow").exists(),
    };

    if !is_ready {
        return Err(io::Error::other("the member here does not take writes yet"));
    }

    let door = fs::read_to_string(dir.join("door"))?;
    let (port, pid) = door.split_once(' ').ok_or_else(|| io::Error::other("the member has no door"))?;
    let port =
        if wanted == ConnectionKind::Copy { COPY_PORT } else { port.parse().map_err(io::Error::other)? };
    let sandbox = process::find(Path::new(pid)).ok_or_else(|| io::Error::other("the member does not run"))?;

    if wanted == ConnectionKind::Follow
        && port == mariadb::PORT
        && let Ok(reserved) = connect(sandbox, (Ipv4Addr::LOCALHOST, mariadb::RESERVED_PORT).into()).await
    {
        return Ok(reserved);
    }

    let source = (wanted == ConnectionKind::Restricted).then_some(RESTRICTED_SOURCE);
    connect_from(sandbox, source, SocketAddr::from((Ipv4Addr::LOCALHOST, port))).await
}

/// Connects to an address from the network namespace of a process.
pub(crate) async fn connect(process: Pid, address: SocketAddr) -> io::Result<TcpStream> {
    connect_from(process, None, address).await
}

async fn connect_from(process: Pid, source: Option<Ipv4Addr>, address: SocketAddr) -> io::Result<TcpStream> {
    // Create the socket inside the process's network namespace. It stays in that namespace afterwards.
    let creation =
        tokio::task::spawn_blocking(move || Namespace::of_process(process)?.run(TcpSocket::new_v4)?);
    let socket = creation.await.map_err(io::Error::other)??;
    if let Some(source) = source {
        socket.bind((source, 0).into())?;
    }

    let stream = socket.connect(address).await?;
    stream.set_nodelay(true)?;
    Ok(stream)
}

pub(crate) fn listen(namespace: &Namespace, address: SocketAddr) -> io::Result<TcpListener> {
    let listener = namespace.run(|| TcpListener::bind(address))??;
    listener.set_nonblocking(true)?;
    Ok(listener)
}

/// The caller's identity, and the addresses of other nodes' gateways.
#[derive(Debug, Clone)]
pub struct Way {
    pub run: PathBuf,
    pub identity: PathBuf,
    pub me: NodeId,
    pub gate_port: u16,
}

impl Way {
    pub(crate) async fn reach(
        &self,
        id: ResourceId,
        place: NodeAddress,
        wanted: ConnectionKind,
    ) -> io::Result<Box<dyn Stream>> {
        if place.node == self.me {
            return connect_locally(&self.run, id, wanted).await;
        }
        self.ask(place, &format!("member {id} {}", wanted.word())).await
    }

    /// Opens the stream that another node's gateway provides for `wanted`.
    pub(crate) async fn ask(&self, place: NodeAddress, wanted: &str) -> io::Result<Box<dyn Stream>> {
        let gate = SocketAddr::new(place.address, self.gate_port);
        let mut stream = gateway::reach(&self.identity, place.node, gate).await?;
        stream.write_all(format!("{wanted}\n").as_bytes()).await?;
        stream.flush().await?;
        gateway::answer(&mut stream).await?;
        Ok(Box::new(stream))
    }
}
