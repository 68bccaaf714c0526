//! Local port forwarding: tunnels each connection to a local port into the city through a node.

use std::{
    future::Future,
    net::{Ipv4Addr, SocketAddr},
};

use scp_client::client::{Console, Result as Answer};
use tokio::net::{TcpListener, TcpStream};

use crate::error::{CliError, Result};

pub struct Tunnel {
    listener: TcpListener,
    pub port: u16,
}

impl Tunnel {
    /// Listens on `port`, or on any free port if it is 0.
    pub async fn open(port: u16) -> Result<Self> {
        let failed = |error| CliError::failed(format!("port {port} of this machine cannot be used: {error}"));
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, port)).await.map_err(failed)?;
        let port = listener.local_addr().map_err(failed)?.port();
        Ok(Self { listener, port })
    }

    /// The next local connection, and its peer.
    pub async fn accept(&self) -> (TcpStream, SocketAddr) {
        loop {
            if let Ok(accepted) = self.listener.accept().await {
                return accepted;
            }
        }
    }

    /// Carries all connections, until the future is dropped.
    pub async fn serve<F>(self, connect: impl Fn() -> F)
    where
        F: Future<Output = Answer<Console>> + Send + 'static,
    {
        let mut connections = tokio::task::JoinSet::new();
        loop {
            let (stream, _) = self.accept().await;
            while connections.try_join_next().is_some() {}
            let connected = connect();
            connections.spawn(async move {
                match connected.await {
                    Ok(console) => drop(console.carry(stream).await),
                    Err(error) => eprintln!("not connected: {error}"),
                }
            });
        }
    }
}
