//! How [`Actor`] is stored: level 1 had users without an address, so a user with one is a variant of its own.

use std::net::IpAddr;

use serde::{Deserialize, Serialize};

use crate::{Actor, ApiTokenId, NodeId, UserId};

#[derive(Serialize, Deserialize)]
pub(crate) enum StoredActor {
    User(UserId),
    Node(NodeId),
    Leader(NodeId),
    Local(NodeId),
    UserAt(UserId, IpAddr),
    Program { user: UserId, token: ApiTokenId, address: Option<IpAddr> },
}

impl From<Actor> for StoredActor {
    fn from(actor: Actor) -> Self {
        match actor {
            Actor::User(user, None) => Self::User(user),
            Actor::User(user, Some(address)) => Self::UserAt(user, address),
            Actor::Node(node) => Self::Node(node),
            Actor::Leader(node) => Self::Leader(node),
            Actor::Local(node) => Self::Local(node),
            Actor::Program { user, token, address } => Self::Program { user, token, address },
        }
    }
}

impl From<StoredActor> for Actor {
    fn from(actor: StoredActor) -> Self {
        match actor {
            StoredActor::User(user) => Self::User(user, None),
            StoredActor::UserAt(user, address) => Self::User(user, Some(address)),
            StoredActor::Node(node) => Self::Node(node),
            StoredActor::Leader(node) => Self::Leader(node),
            StoredActor::Local(node) => Self::Local(node),
            StoredActor::Program { user, token, address } => Self::Program { user, token, address },
        }
    }
}
