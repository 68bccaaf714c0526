//! Passes the router's connections on to [any port of a service](scp_model::site::ports), from their clients' addresses.
//!
//! Each names its port in a greeting, so publishing a port restarts nothing. Only the router reaches the listener, which is at
//! localhost outside the services' namespaces.

use std::{
    io,
    net::{Ipv4Addr, SocketAddr},
    sync::Arc,
};

use scp_host::{datagram, gateway};
use scp_model::site::ports::Greeting;
use tokio::{
    io::copy_bidirectional,
    net::TcpStream,
    sync::{Mutex, watch},
};

use super::{CONNECTIONS_MAX, Connection, Server};
use crate::{supervisor::net, visitors};

impl Server {
    /// Does nothing unless the instance is a container of a Compose file.
    pub(super) fn accept_published(self: &Arc<Self>) -> io::Result<()> {
        let order = &self.instance.spec.order;
        let Some(port) = order.service.as_ref().and_then(|service| order.program.front_port_of(service))
        else {
            return Ok(());
        };

        let listener = self.instance.network.listen_in_front((Ipv4Addr::LOCALHOST, port).into())?;
        let server = self.clone();
        net::serve(listener, CONNECTIONS_MAX, move |router| server.clone().serve_published(router));
        Ok(())
    }

    async fn serve_published(self: Arc<Self>, mut router: TcpStream) -> io::Result<()> {
        let greeting: Greeting = serde_json::from_str(&gateway::read_request(&mut router).await?)?;
        match greeting {
            Greeting::Http { port } => {
                let connection = Connection {
                    server: self,
                    peer: Ipv4Addr::LOCALHOST.into(),
                    side: None,
                    other_port: Some(port),
                    is_from_router: true,
                    upstream: Mutex::default(),
                };
                let is_closing = watch::Sender::new(false);
                connection.serve(router, is_closing.subscribe()).await
            }
            Greeting::Tcp { port, client } => {
                let network = &self.instance.network;
                let source = visitors::source_of_client(client.ip(), network.address);
                let mut process = network.connect_from(source, (network.address, port).into()).await?;
                copy_bidirectional(&mut router, &mut process).await.map(drop)
            }
            Greeting::Udp { port, client } => self.relay_datagrams(router, port, client).await,
        }
    }

    /// Returns when the router ends the session.
    async fn relay_datagrams(&self, mut router: TcpStream, port: u16, client: SocketAddr) -> io::Result<()> {
        let network = &self.instance.network;
        let address = visitors::source_of_client(client.ip(), network.address);
        // Keep the client's port, which protocols such as STUN report. Clients that share a stand-in need different ones.
        let source_port = if address == client.ip() { client.port() } else { 0 };
        let process =
            network.connect_udp_from((address, source_port).into(), (network.address, port).into())?;

        let (mut from_router, mut to_router) = router.split();
        let upload = async {
            while let Ok(sent) = datagram::read(&mut from_router).await {
                process.send(&sent).await?;
            }
            io::Result::Ok(())
        };
        let download = async {
            while let Ok((reply, _)) = datagram::receive(&process).await {
                datagram::write(&mut to_router, &reply).await?;
            }
            io::Result::Ok(())
        };

        tokio::select! {
            result = upload => result,
            result = download => result,
        }
    }
}
