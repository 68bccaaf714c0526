//! Whether a primary admits its clients. The [test write](crate::probe) cannot show that, because the platform's own user has
//! reserved connections and no limits.
//!
//! The engine's accounts, limits and sessions are read through the platform's open connection. So the check takes no slot from a
//! client, and wrong passwords do not affect it.

use std::{io, time::Duration};

use scp_model::{Name, op::EnsureMember};
use tokio::time::{Instant, sleep};

use crate::engine::Engine;

/// How long clients must be refused without a break. A pool that is busy for a moment is no outage, and `scpctl status` waits
/// three seconds for a probe.
const REFUSED_FOR: Duration = Duration::from_secs(2);
const SAMPLE_INTERVAL: Duration = Duration::from_millis(250);
/// Bounds of the setting `max_connections`.
const CONNECTIONS_MAX: u64 = 1_000;
const CONNECTION_MIB_MIN: u64 = 2;

/// The user and the logical database of an application's binding.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct BoundLogin {
    pub user: Name,
    pub schema: Name,
}

/// Why an engine refuses some of its clients.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Obstacle {
    NoConnections {
        max: u64,
    },
    OtherPassword {
        user: String,
    },
    /// The user is missing, locked or expired, or has lost an owner's privileges.
    Disabled {
        user: String,
    },
    UserLimit {
        user: String,
    },
    /// The account at which applications act as this restricted user has got a password.
    RestrictedPassword {
        user: String,
    },
    Dropped {
        schema: String,
    },
    Closed {
        schema: String,
    },
    SchemaLimit {
        schema: String,
    },
    /// An owner's transactions are read-only by a default of the logical database.
    ReadOnlySchema {
        user: String,
        schema: String,
    },
    /// The same, by a default of the user.
    ReadOnlyUser {
        user: String,
        schema: String,
    },
}

impl Obstacle {
    fn refuses(&self, login: &BoundLogin) -> bool {
        match self {
            Self::NoConnections { .. } | Self::RestrictedPassword { .. } => true,
            Self::OtherPassword { user } | Self::Disabled { user } | Self::UserLimit { user } => {
                user == login.user.as_str()
            }
            Self::Dropped { schema } | Self::Closed { schema } | Self::SchemaLimit { schema } => {
                schema == login.schema.as_str()
            }
            Self::ReadOnlySchema { user, schema } | Self::ReadOnlyUser { user, schema } => {
                user == login.user.as_str() && schema == login.schema.as_str()
            }
        }
    }

    /// Whether no owner would choose this.
    fn is_fault_of_user(&self) -> bool {
        matches!(self, Self::OtherPassword { .. } | Self::Disabled { .. } | Self::UserLimit { .. })
    }

    /// The cause, and the command that ends it.
    fn describe(&self, order: &EnsureMember) -> String {
        let name = order.name();
        let restart = format!("scpctl db restart {name}");
        let writable = "-c 'SET default_transaction_read_only = off'";
        match self {
            Self::NoConnections { max } => {
                let more =
                    (max * 2).min(order.resources.memory_mib / CONNECTION_MIB_MIN).min(CONNECTIONS_MAX);
                let remedy = if more > *max {
                    format!("To allow more: scpctl db set {name} max_connections={more}")
                } else {
                    format!("To end them: {restart}")
                };
                format!("all {max} of its connections are taken. {remedy}")
            }
            Self::OtherPassword { user } | Self::RestrictedPassword { user } => {
                format!(
                    "the password of its user {user} was changed inside the engine. To set it back: {restart}"
                )
            }
            Self::Disabled { user } => {
                format!("its user {user} was disabled inside the engine. To enable it: {restart}")
            }
            Self::UserLimit { user } => {
                format!(
                    "its user {user} has reached a connection limit that was set inside the engine. To remove the limit: {restart}"
                )
            }
            Self::Dropped { schema } => {
                format!(
                    "its inner database {schema} was dropped. See how far its backups reach: scpctl db show {name}"
                )
            }
            Self::Closed { schema } => {
                format!(
                    "its inner database {schema} was closed to connections inside the engine. To open it again: {restart}"
                )
            }
            Self::SchemaLimit { schema } => format!(
                "its inner database {schema} has reached its own connection limit. To remove the limit, once a connection is free: \
                 scpctl db connect {name} --database {schema} -- -c 'ALTER DATABASE \"{schema}\" CONNECTION LIMIT -1'"
            ),
            Self::ReadOnlySchema { schema, .. } => format!(
                "its inner database {schema} was made read-only. To allow writes again: scpctl db connect {name} --database {schema} -- \
                 {writable} -c 'ALTER DATABASE \"{schema}\" RESET default_transaction_read_only'"
            ),
            Self::ReadOnlyUser { user, schema } => format!(
                "its user {user} was made read-only. To allow writes again: scpctl db connect {name} --database {schema} --user {user} -- \
                 {writable} -c 'SET ROLE NONE' \
                 -c 'ALTER ROLE SESSION_USER IN DATABASE \"{schema}\" SET default_transaction_read_only = off'"
            ),
        }
    }
}

/// The obstacle that counts as an outage. With `bound` applications, only their logins count. Otherwise the clients are unknown, and
/// may use any of the `possible` logins.
fn outage<'a>(
    obstacles: &'a [Obstacle],
    bound: &[BoundLogin],
    possible: &[BoundLogin],
) -> Option<&'a Obstacle> {
    let obstacle_of = |login: &BoundLogin| obstacles.iter().find(|obstacle| obstacle.refuses(login));
    if !bound.is_empty() {
        return bound.iter().find_map(obstacle_of);
    }

    if possible.iter().all(|login| obstacle_of(login).is_some()) {
        return obstacle_of(possible.first()?);
    }
    obstacles.iter().find(|obstacle| obstacle.is_fault_of_user())
}

/// Fails if clients are refused for [`REFUSED_FOR`]. The engine must have applied `order`.
pub(crate) async fn check(engine: &dyn Engine, order: &EnsureMember, bound: &[BoundLogin]) -> io::Result<()> {
    let mut possible = Vec::new();
    for user in order.users.keys() {
        possible.extend(
            order.schemas.iter().map(|schema| BoundLogin { user: user.clone(), schema: schema.clone() }),
        );
    }

    let started_at = Instant::now();
    loop {
        let obstacles = engine.obstacles(order).await?;
        let Some(obstacle) = outage(&obstacles, bound, &possible) else { return Ok(()) };
        if started_at.elapsed() >= REFUSED_FOR {
            return Err(io::Error::other(obstacle.describe(order)));
        }
        sleep(SAMPLE_INTERVAL).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn login(user: &str, schema: &str) -> BoundLogin {
        BoundLogin { user: Name::new(user).unwrap(), schema: Name::new(schema).unwrap() }
    }

    #[test]
    fn an_obstacle_is_an_outage_only_if_it_refuses_the_likely_clients() {
        let possible =
            [login("app", "shop"), login("app", "old"), login("reports", "shop"), login("reports", "old")];
        let cases = [
            (Obstacle::NoConnections { max: 50 }, true, true),
            (Obstacle::OtherPassword { user: "app".into() }, true, true),
            (Obstacle::Disabled { user: "reports".into() }, false, true),
            (Obstacle::Closed { schema: "shop".into() }, true, false),
            (Obstacle::Dropped { schema: "old".into() }, false, false),
            (Obstacle::ReadOnlySchema { user: "app".into(), schema: "shop".into() }, true, false),
            (Obstacle::ReadOnlyUser { user: "reports".into(), schema: "shop".into() }, false, false),
        ];

        for (obstacle, with_application, without) in cases {
            let obstacles = [obstacle];
            assert_eq!(
                outage(&obstacles, &possible[..1], &possible).is_some(),
                with_application,
                "{obstacles:?}"
            );
            assert_eq!(outage(&obstacles, &[], &possible).is_some(), without, "{obstacles:?}");
        }
    }
}
