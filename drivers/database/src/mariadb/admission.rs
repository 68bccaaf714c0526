//! Finds why MariaDB [refuses clients](crate::admission).

use std::io;

use scp_model::{op::EnsureMember, verdict::DatabaseRefusal as Refusal};

use super::{
    MariaDb,
    client::{Line, column},
    users::{Account, RESTRICTED, pattern},
};
use crate::{admission::no_connections, reach::RESTRICTED_SOURCE};

impl MariaDb {
    pub(super) async fn find_refusals(&self, order: &EnsureMember) -> io::Result<Vec<Refusal>> {
        // Each result is recognised by the names of its columns. `Threads_connected` omits the reserved port.
        let query = format!(
            "SELECT @@max_connections AS max; SHOW GLOBAL STATUS LIKE 'Threads_connected'; SHOW DATABASES; SHOW PROCESSLIST;
             SELECT User AS account, Host AS host, Priv AS json FROM mysql.global_priv WHERE Host IN ('%', '{RESTRICTED_SOURCE}');
             SELECT User AS owner, Db AS pattern FROM mysql.db WHERE Host = '%';
             SELECT User AS restricted FROM mysql.roles_mapping WHERE Role = '{RESTRICTED}'"
        );
        let lines = self.here.ask(&[query]).await?;
        let number = |name: &str| {
            let text = lines.iter().find_map(|line| line.get(name)).map_or("", String::as_str);
            text.parse::<u64>().map_err(io::Error::other)
        };

        let mut refusals = Vec::new();
        let max = number("max")?;
        if number("Value")? >= max {
            refusals.push(no_connections(max, order));
        }
        for (user, stored) in &order.users {
            refusals.extend(refusal_of_user(&lines, order, user.as_str(), stored));
        }
        for line in lines_with(&lines, "host", &RESTRICTED_SOURCE.to_string()) {
            if Account(column(line, "json")).has_password() {
                refusals.push(Refusal::RestrictedPassword { user: column(line, "account").into() });
            }
        }
        for schema in &order.schemas {
            if lines_with(&lines, "Database", schema.as_str()).next().is_none() {
                refusals.push(Refusal::Dropped { schema: schema.to_string() });
            }
        }
        Ok(refusals)
    }
}

fn lines_with<'a>(lines: &'a [Line], name: &'a str, value: &'a str) -> impl Iterator<Item = &'a Line> {
    lines.iter().filter(move |line| column(line, name) == value)
}

fn refusal_of_user(lines: &[Line], order: &EnsureMember, name: &str, stored: &str) -> Option<Refusal> {
    let user = name.to_owned();
    let Some(line) = lines_with(lines, "account", name).find(|line| column(line, "host") == "%") else {
        return Some(Refusal::Disabled { user });
    };
    let account = Account(column(line, "json"));

    let is_granted = |schema: &str| {
        lines_with(lines, "owner", name).any(|line| column(line, "pattern") == pattern(schema))
    };
    let is_restricted = lines_with(lines, "restricted", name).next().is_some();
    let is_read_only = order.read_only_users.iter().any(|user| user.as_str() == name);
    let has_grants =
        is_restricted || is_read_only || order.schemas.iter().all(|schema| is_granted(schema.as_str()));
    let sessions = lines_with(lines, "User", name).count();

    if account.is_disabled() || !has_grants {
        Some(Refusal::Disabled { user })
    } else if !account.has_passwords(stored) {
        Some(Refusal::OtherPassword { user })
    } else {
        account.connections_max().is_some_and(|max| sessions >= max).then_some(Refusal::UserLimit { user })
    }
}
