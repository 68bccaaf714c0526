//! Read-only users. They are members of [`READERS`], and bypass row security.
//!
//! The group has grants of its own, because `pg_read_all_data` covers the passwords in the catalog too. PostgreSQL cannot deny
//! what `PUBLIC` has, so each privilege of `PUBLIC` that can write passes to the other roles. Event triggers keep both true within
//! each transaction that changes the schema, and refuse the readers' own DDL.
//!
//! No grant covers future large objects. So readers skip those checks with `lo_compat_privileges`, and lack the functions that write.
//!
//! A role that a dump has restricted stays in that group too, so that it never becomes an owner.

use std::io;

use postgres_protocol::escape::{escape_identifier, escape_literal};
use scp_model::{Name, op::EnsureMember};
use tokio_postgres::Client;

use super::{OWNERS, Postgres, READERS, column};

const IS_INSTALLED: &str = "SELECT 1 FROM pg_event_trigger WHERE evtname = 'scp_confine_readers'";
const MEMBERS: &str = "SELECT member::regrole FROM pg_auth_members WHERE roleid = 'scp_readers'::regrole";
/// A session keeps the role that it has set. So a reader's comment records a time after its change was committed, and older sessions
/// are ended. That includes those on a replica that has become the primary.
const END_OLDER_SESSIONS: &str = "
    DO $$DECLARE reader regrole; BEGIN
        FOR reader IN SELECT member FROM pg_auth_members
            WHERE roleid = 'scp_readers'::regrole AND shobj_description(member, 'pg_authid') IS NULL
        LOOP
            EXECUTE format('COMMENT ON ROLE %s IS %L', reader, clock_timestamp());
        END LOOP;
        PERFORM pg_terminate_backend(pid) FROM pg_stat_activity JOIN pg_auth_members ON member = usesysid
            WHERE CASE WHEN roleid = 'scp_readers'::regrole
                THEN backend_start < shobj_description(member, 'pg_authid')::timestamptz END;
    END$$";

/// The statements that give existing roles the requested access. They must run in one transaction.
pub(super) fn access_changes(order: &EnsureMember) -> String {
    let array = |names: Vec<&Name>| {
        let names: Vec<String> = names.iter().map(|name| escape_literal(name.as_str())).collect();
        format!("ARRAY[{}]::text[]::text", names.join(", "))
    };
    let (read_only, writable) = order.users.keys().partition(|user| order.read_only_users.contains(*user));
    format!(
        "SELECT set_config('scp.read_only', {}, true), set_config('scp.writable', {}, true);\n{}",
        array(read_only),
        array(writable),
        include_str!("access.sql")
    )
}

impl Postgres {
    pub(super) async fn end_writable_sessions(&self) -> io::Result<()> {
        self.query(END_OLDER_SESSIONS).await.map(drop)
    }
}

/// Confines the readers in the logical database of `client`, and then admits them. Their objects pass to the owners.
pub(super) async fn confine(client: &Client, database: &Name) -> io::Result<()> {
    let readers = column(client, MEMBERS).await?.join(", ");
    let is_installed = !column(client, IS_INSTALLED).await?.is_empty();
    let name = escape_identifier(database.as_str());
    if readers.is_empty() {
        // Once the group cannot connect, the event triggers leave the grants of `PUBLIC` alone.
        if is_installed {
            column(client, &format!("REVOKE CONNECT ON DATABASE {name} FROM {READERS}")).await?;
        }
        return Ok(());
    }

    if !is_installed {
        column(client, include_str!("readers.sql")).await?;
    }

    let statements = format!(
        "REASSIGN OWNED BY {readers} TO {OWNERS}; SELECT scp_confine_readers(NULL);
         GRANT CONNECT ON DATABASE {name} TO {READERS}"
    );
    column(client, &statements).await.map(drop)
}
