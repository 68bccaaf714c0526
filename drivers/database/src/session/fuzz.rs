//! The proxy's entry point for `tools/fuzz`.

use std::{
    io::{self, Cursor},
    sync::Arc,
};

use scp_model::{Epoch, NodeId, ResourceId, database::endpoint::NodeAddress};

use super::{Ends, Protocol, mysql, postgres, wire::Wire};
use crate::{
    reach::{ConnectionKind, Way},
    route::{Clients, Leads, Route},
};

/// Byte that splits the fuzz input into chunks, which the client and the engine send alternately.
pub const TURN: u8 = 0xa5;

fn saying(bytes: &[u8]) -> Wire {
    Wire::new(Box::new(tokio::io::join(Cursor::new(bytes.to_vec()), tokio::io::sink())))
}

/// The first byte selects the engine, and a login or a session. The rest is what the client and the engine send, in turns.
/// Returns whether the login has read all that the client sent, or the session has relayed every message.
pub async fn conversation(bytes: &[u8]) -> bool {
    let Some((mode, bytes)) = bytes.split_first() else { return false };
    let way =
        Way { run: "/nonexistent".into(), identity: "/nonexistent".into(), me: NodeId(1), gate_port: 0 };

    let route = Route {
        database: ResourceId::from_u128(1),
        wanted: ConnectionKind::Write,
        way,
        known: tokio::sync::watch::channel(Arc::default()).1,
        clients: Clients::default(),
        binding: None,
        dialled: None,
    };

    let turns: Vec<&[u8]> = bytes.split(|byte| *byte == TURN).collect();
    let side =
        |first: usize| saying(&turns.iter().skip(first).step_by(2).copied().collect::<Vec<_>>().concat());
    let place = NodeAddress { node: NodeId(1), address: [127, 0, 0, 1].into() };
    let mut ends = Ends {
        client: side(0),
        engine: side(1),
        leads: Leads::ToPrimary(place, Epoch(1)),
        kind: route.wanted,
    };

    match mode % 4 {
        0 => is_complete(postgres::log_in(&mut ends, &route).await),
        1 => is_complete(mysql::log_in(&mut ends, &route).await),
        2 => relay(postgres::logged_in(&route), ends, &turns).await,
        _ => relay(mysql::logged_in(&route), ends, &turns).await,
    }
}

fn is_complete<T>(login: io::Result<T>) -> bool {
    login.err().is_none_or(|error| error.kind() == io::ErrorKind::UnexpectedEof)
}

/// Relays `turns`, the chunks that client and engine send alternately, through a session. The engine's last
/// chunk answers the proxy's queries before a handover.
async fn relay<P: Protocol>(mut session: P, mut ends: Ends, turns: &[&[u8]]) -> bool {
    let Some((last, turns)) = turns.split_last() else { return false };
    for (number, turn) in turns.iter().enumerate() {
        let mut wire = saying(turn);
        let mut to = Default::default();
        std::future::poll_fn(|context| std::task::Poll::Ready(wire.poll_receive(context))).await;
        let passed = wire.pass(P::size, &mut to, |message, to| match number % 2 {
            0 => session.request(message, to),
            _ => session.answer(message, to),
        });

        if passed.is_err() {
            return false;
        }
    }

    ends.engine = saying(last);
    if session.is_idle() {
        drop(session.save(&mut ends).await);
    }

    true
}
