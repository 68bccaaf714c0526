//! Client methods for the tunnels between nodes.

use reqwest::Method;

use super::{Client, Result, send::Call};
use crate::v1::{Tunnels, TunnelsChange};

impl Client {
    pub async fn get_tunnels(&self) -> Result<Tunnels> {
        self.get(&["v1", "tunnels"]).await
    }

    pub async fn set_tunnels(&self, change: &TunnelsChange) -> Result<Tunnels> {
        self.json(Call::new(Method::PUT, &["v1", "tunnels"]).body(change)).await
    }
}
