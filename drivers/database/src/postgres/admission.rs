//! Finds why PostgreSQL [refuses clients](crate::admission).

use std::io;

use scp_model::{database::verifiers, op::EnsureMember};

use super::Postgres;
use crate::admission::Obstacle;

/// Returns rows of four columns, of which the first is their kind.
const FACTS: &str = include_str!("admission.sql");

impl Postgres {
    pub(super) async fn find_obstacles(&self, order: &EnsureMember) -> io::Result<Vec<Obstacle>> {
        let rows = self.query(FACTS).await?;
        let facts: Vec<[String; 4]> = rows.into_iter().filter_map(|row| row.try_into().ok()).collect();
        let find = |wanted_kind: &str, wanted_name: &str| {
            let [_, _, fault, detail] =
                facts.iter().find(|[kind, name, ..]| kind == wanted_kind && name == wanted_name)?;
            Some((fault.as_str(), detail.as_str()))
        };

        let mut obstacles = Vec::new();
        if let Some((_, max)) = find("full", "") {
            obstacles.push(Obstacle::NoConnections { max: max.parse().map_err(io::Error::other)? });
        }
        for (name, stored) in &order.users {
            let user = name.to_string();
            obstacles.extend(match find("user", name.as_str()) {
                None | Some(("disabled", _)) => Some(Obstacle::Disabled { user }),
                Some(("limit", _)) => Some(Obstacle::UserLimit { user }),
                Some((_, verifier)) => {
                    (verifiers(stored).next() != Some(verifier)).then_some(Obstacle::OtherPassword { user })
                }
            });
        }
        for name in &order.schemas {
            let schema = name.to_string();
            obstacles.extend(match find("schema", name.as_str()) {
                None => Some(Obstacle::Dropped { schema }),
                Some(("closed", _)) => Some(Obstacle::Closed { schema }),
                Some(("limit", _)) => Some(Obstacle::SchemaLimit { schema }),
                Some(_) => None,
            });
        }

        for [kind, user, source, schema] in facts {
            match (kind.as_str(), source.as_str()) {
                ("read-only", "user") => obstacles.push(Obstacle::ReadOnlyUser { user, schema }),
                ("read-only", _) => obstacles.push(Obstacle::ReadOnlySchema { user, schema }),
                _ => {}
            }
        }
        Ok(obstacles)
    }
}
