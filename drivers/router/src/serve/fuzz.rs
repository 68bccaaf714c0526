//! Entry point for `tools/fuzz`: a router that listens nowhere, and gets its connections from the caller.

use std::{io, net::IpAddr, path::Path, sync::Arc};

use scp_model::{NodeId, site::routing::Routing};
use tokio::io::DuplexStream;

use super::{
    Server, Settings,
    http::{self, Origin, Scheme},
    table::Table,
};
use crate::Limits;

pub struct DetachedRouter(Arc<Server>);

impl DetachedRouter {
    /// The router sends its login requests to the [socket](crate::staff) in `run`.
    pub fn new(run: &Path, routing: &Routing) -> io::Result<Self> {
        assert!(routing.pools.is_empty(), "a detached router connects to no backend");
        let server = Server::new(Settings {
            run: run.to_owned(),
            logs: run.to_owned(),
            identity: run.to_owned(),
            me: NodeId(1),
            gate_port: 0,
            limits: Limits::default(),
        })?;

        let table = Table::build(serde_json::to_vec(routing)?, &Table::default(), &server.settings)?;
        server.table.send_replace(Arc::new(table));
        Ok(Self(server))
    }

    /// Serves plain HTTP on `stream`, in a task of its own.
    pub fn serve(&self, stream: DuplexStream, address: IpAddr) {
        http::spawn(&self.0, Box::new(stream), Scheme::Http, Origin { address, app: None });
    }
}
