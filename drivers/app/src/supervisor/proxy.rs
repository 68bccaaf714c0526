//! The outbound proxy as a build sees it: a port at `localhost` without a login. `scpd` checks and forwards the requests.

use std::{io, net::Ipv4Addr};

use scp_model::app::order::Work;
use tokio::{
    io::{AsyncWriteExt, copy_bidirectional},
    net::{TcpStream, UnixStream},
};

use super::{Instance, city, net};
use crate::runtime::Launch;

const CONNECTIONS_MAX: usize = 128;
const VARIABLES: [&str; 4] = ["http_proxy", "https_proxy", "HTTP_PROXY", "HTTPS_PROXY"];

/// Sets the proxy variables, unless the application sets one of them itself.
pub(super) fn offer(instance: &Instance, launch: &mut Launch) -> io::Result<()> {
    let order = &instance.spec.order;
    let is_wanted = matches!(order.work, Work::Build(_))
        && !order.is_isolated
        && !VARIABLES.iter().any(|name| order.env.contains_key(*name));
    if !is_wanted {
        return Ok(());
    }
    let Some(card) = order.card.as_ref() else { return Ok(()) };
    let Some(mut direct) = city::read(instance).proxy_exceptions else { return Ok(()) };
    direct.extend(["localhost", "127.0.0.1", card.domain.as_str()].map(str::to_owned));
    direct.extend(
        card.addresses
            .iter()
            .filter(|address| address.address.is_ipv4())
            .map(|address| address.subnet.to_string()),
    );
    direct.extend(order.env.get("no_proxy").or(order.env.get("NO_PROXY")).cloned());

    let listener = instance.network.listen((Ipv4Addr::LOCALHOST, 0).into())?;
    let url = format!("http://{}", listener.local_addr()?);
    let environment = &mut launch.process.environment;
    environment.extend(VARIABLES.map(|name| (name.to_owned(), url.clone())));
    environment.extend(["no_proxy", "NO_PROXY"].map(|name| (name.to_owned(), direct.join(","))));
    let socket = instance.spec.config.proxy_socket();
    let key = order.key;
    net::serve(listener, CONNECTIONS_MAX, move |mut client: TcpStream| {
        let socket = socket.clone();
        async move {
            let mut node = UnixStream::connect(socket).await?;
            node.write_u128(key.app.0.as_u128()).await?;
            node.write_u64(key.epoch.0).await?;
            copy_bidirectional(&mut client, &mut node).await.map(drop)
        }
    });
    Ok(())
}
