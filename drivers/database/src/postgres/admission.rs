//! Finds why PostgreSQL [refuses clients](crate::admission).

use std::{collections::BTreeSet, io};

use postgres_protocol::escape::escape_identifier;
use scp_model::{database::verifiers, op::EnsureMember, verdict::DatabaseRefusal as Refusal};

use super::Postgres;
use crate::admission::no_connections;

/// Returns rows of four columns, of which the first is their kind.
const FACTS: &str = include_str!("admission.sql");

impl Postgres {
    pub(super) async fn find_refusals(&self, order: &EnsureMember) -> io::Result<Vec<Refusal>> {
        let rows = self.query(FACTS).await?;
        let facts: Vec<[String; 4]> = rows.into_iter().filter_map(|row| row.try_into().ok()).collect();
        let find = |wanted_kind: &str, wanted_name: &str| {
            let [_, _, fault, detail] =
                facts.iter().find(|[kind, name, ..]| kind == wanted_kind && name == wanted_name)?;
            Some((fault.as_str(), detail.as_str()))
        };

        let mut refusals = Vec::new();
        if let Some((_, max)) = find("full", "") {
            refusals.push(no_connections(max.parse().map_err(io::Error::other)?, order));
        }
        for (name, stored) in &order.users {
            let user = name.to_string();
            refusals.extend(match find("user", name.as_str()) {
                None | Some(("disabled", _)) => Some(Refusal::Disabled { user }),
                Some(("limit", _)) => Some(Refusal::UserLimit { user }),
                Some((_, verifier)) => {
                    (verifiers(stored).next() != Some(verifier)).then_some(Refusal::OtherPassword { user })
                }
            });
        }
        for name in &order.schemas {
            let schema = name.to_string();
            refusals.extend(match find("schema", name.as_str()) {
                None => Some(Refusal::Dropped { schema }),
                Some(("closed", _)) => Some(Refusal::Closed { schema }),
                Some(("limit", _)) => Some(Refusal::SchemaLimit { schema }),
                Some(_) => None,
            });
        }

        for [kind, user, source, schema] in facts {
            match (kind.as_str(), source.as_str()) {
                ("read-only", "user") => refusals.push(Refusal::ReadOnlyUser { user, schema }),
                ("read-only", _) => refusals.push(Refusal::ReadOnlySchema { user, schema }),
                _ => {}
            }
        }
        Ok(refusals)
    }

    pub(super) async fn undo_setting(&self, refusal: &Refusal) -> io::Result<()> {
        let statement = match refusal {
            Refusal::SchemaLimit { schema } => {
                format!("ALTER DATABASE {} CONNECTION LIMIT -1", escape_identifier(schema))
            }
            Refusal::ReadOnlySchema { schema, .. } => {
                format!("ALTER DATABASE {} RESET default_transaction_read_only", escape_identifier(schema))
            }
            // The user stays read-only in other databases, for which that may be intended.
            Refusal::ReadOnlyUser { user, schema } => format!(
                "ALTER ROLE {} IN DATABASE {} SET default_transaction_read_only = off",
                escape_identifier(user),
                escape_identifier(schema)
            ),
            Refusal::Disabled { .. } | Refusal::Closed { .. } => {
                let failing = self.failing_preloads(|preload| preload.refusal() == *refusal).await?;
                let resets: BTreeSet<String> = failing.into_iter().map(|preload| preload.reset).collect();
                Vec::from_iter(resets).join("; ")
            }
            Refusal::DiskFull { .. }
            | Refusal::DiskWasFull { .. }
            | Refusal::NoConnections { .. }
            | Refusal::OtherPassword { .. }
            | Refusal::RestrictedPassword { .. }
            | Refusal::UserLimit { .. }
            | Refusal::Dropped { .. } => return Ok(()),
        };

        // Neither a tenant's lock nor a missing replica may hold up the restart.
        let prompt = "SET LOCAL lock_timeout = '1s'; SET LOCAL synchronous_commit = local";
        self.query(&format!("SET TRANSACTION READ WRITE; {prompt}; {statement}")).await.map(drop)
    }
}
