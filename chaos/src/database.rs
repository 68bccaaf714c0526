//! A real database in the city under test, and the check of its rows.

mod aside;
mod session;

use std::{
    collections::{BTreeMap, BTreeSet},
    fs,
    path::{Path, PathBuf},
    sync::LazyLock,
    time::Duration,
};

use anyhow::{Context, Result};
use scp_client::{
    client::{Client, Console},
    v1,
};
use scp_servers::{pause, wait_until};
use serde::Deserialize;

pub use self::{aside::find_alone, session::Session};
use crate::{
    city::{SOON, Testbed},
    history::{Micros, seconds},
};

const NAME: &str = "rows";
static PASSWORD: LazyLock<String> = LazyLock::new(|| uuid::Uuid::new_v4().to_string());
const LOOK_EVERY: Duration = Duration::from_millis(200);
/// Maximum number of violations reported per kind.
const TOLD_MAX: usize = 5;

#[derive(Debug, Clone, Copy, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Engine {
    Postgres,
    Mysql,
}

/// Connection details of the database under test.
#[derive(Debug, Clone)]
pub struct Database {
    pub id: String,
    pub engine: Engine,
    password: String,
}

/// The number of an acknowledged row, and the time of the acknowledgement.
pub type Row = (i64, Micros);

impl Database {
    pub async fn session(&self, console: Console) -> Result<Session> {
        Session::open(self.engine, console, &self.password).await
    }

    /// Connects to the database through a node's local socket.
    pub async fn connect(&self, node: &Client) -> Result<Session> {
        self.session(node.connect_database(&self.id, None).await?).await
    }

    pub fn execute(&self, city: &Testbed, statement: &str) -> Result<()> {
        let node = city.local(city.members.keys().next().context("there is no city")?)?;
        city.runtime.block_on(self.numbers(&node, statement)).map(drop)
    }

    async fn numbers(&self, node: &Client, statement: &str) -> Result<Vec<i64>> {
        self.connect(node).await?.ask(statement.into()).await
    }
}

/// Creates the database, with a member on each of three nodes.
pub fn supply(city: &Testbed, engine: Engine) -> Result<Database> {
    let asked = city.members.keys().next().context("there is no city")?;
    let password = PASSWORD.clone();
    let order = v1::DatabaseCreate {
        name: NAME.into(),
        engine: match engine {
            Engine::Postgres => "postgres".into(),
            Engine::Mysql => "mysql".into(),
        },
        memory_mib: Some(256),
        storage_mib: Some(1024),
        password: password.clone(),
        ..v1::DatabaseCreate::default()
    };

    let made = city.ask(asked, |client| async move {
        client.with_deadline(SOON).create_resource::<v1::Database>(&order).await
    })?;
    let database = Database { id: made.id, engine, password };
    wait_until(SOON, || {
        let is_ready = find(city, asked).is_some_and(|database| database.ready);
        if !is_ready {
            pause(LOOK_EVERY);
        }
        is_ready.then_some(())
    })
    .context("the database does not become ready")?;

    let node = city.local(asked)?;

    // `status` warns of a large MariaDB table without a key. A key on `n` would hide duplicated rows.
    let numbers = match engine {
        Engine::Postgres => "CREATE TABLE numbers (n bigint)",
        Engine::Mysql => "CREATE TABLE numbers (n bigint, id bigint AUTO_INCREMENT PRIMARY KEY INVISIBLE)",
    };
    for statement in [numbers, "CREATE TABLE visits (n bigint)"] {
        city.runtime.block_on(database.numbers(&node, statement)).context("its table cannot be made")?;
    }

    Ok(database)
}

/// Commits an extra row through this server's database proxy. The consistency checks ignore the row.
pub fn commit_through(city: &Testbed, server: &str) -> Result<()> {
    let found = find(city, server).context("nobody knows the database")?;
    let engine = if found.engine == "postgres" { Engine::Postgres } else { Engine::Mysql };
    let (database, node) =
        (Database { id: NAME.into(), engine, password: PASSWORD.clone() }, city.local(server)?);
    city.runtime.block_on(database.numbers(&node, "INSERT INTO visits VALUES (0)")).map(drop)
}

fn find(city: &Testbed, asked: &str) -> Option<v1::Database> {
    let found =
        city.ask(asked, |client| async move { client.get_resource::<v1::Database>(NAME, None).await });
    found.ok().map(|database| database.spec)
}

/// Fails unless both replicas follow the primary and have caught up.
pub fn whole(city: &Testbed) -> Result<()> {
    let members =
        city.members.keys().find_map(|name| find(city, name)).context("nobody knows the database")?.members;
    let level = members.iter().filter(|member| member.confirmed && member.phase == "following").count();
    anyhow::ensure!(level == 2, "the members of the database are {members:?}");
    Ok(())
}

/// The engines' log files in a server's directory.
pub fn logs(dir: &Path) -> Vec<PathBuf> {
    let entries = |dir: &Path| fs::read_dir(dir).into_iter().flatten().flatten().map(|entry| entry.path());
    let members = entries(&dir.join("databases")).flat_map(|database| entries(&database).collect::<Vec<_>>());
    members.map(|member| member.join("engine.log")).filter(|log| log.exists()).collect()
}

/// The server of the database's primary.
pub fn primary(city: &Testbed) -> Option<String> {
    let mut alive = city.members.keys().filter(|name| city.is_alive(name));
    alive.find_map(|name| find(city, name)?.primary).map(|node| node.name)
}

/// Reports stale reads: responses that lack a row that was acknowledged before their request.
pub fn old_answers(answers: &[Row], told: &[Row]) -> Option<String> {
    if answers.is_empty() {
        return Some("nobody was told what is in the database".into());
    }

    let is_old = |(greatest, asked_at): &&Row| {
        // Binary search is valid: a single client writes the rows in order, so they are sorted by acknowledgement time.
        let known = told.partition_point(|(_, told_at)| told_at < asked_at);
        told[..known].last().is_some_and(|(number, _)| number > greatest)
    };

    let old: Vec<_> = answers.iter().filter(is_old).collect();
    let (_, first) = old.first()?;
    let (_, last) = old.last()?;
    Some(format!(
        "{} of {} answers of the database are old, between {:.2} and {:.2}",
        old.len(),
        answers.len(),
        seconds(*first),
        seconds(*last)
    ))
}

/// Reports lost and duplicated rows, or why they cannot be checked.
pub fn verdict(city: &Testbed, database: &Database, told: &[Row]) -> Vec<String> {
    let mut trouble = None;
    let read = wait_until(SOON, || {
        let read = city.members.keys().next().context("there is no city").and_then(|asked| {
            let node = city.local(asked)?;
            city.runtime.block_on(database.numbers(&node, "SELECT n FROM numbers"))
        });
        read.map_err(|error| trouble = Some(error)).ok()
    });

    match read {
        Some(numbers) => judge(&numbers, told),
        None => vec![format!(
            "the database cannot be read: {:#}",
            trouble.unwrap_or_else(|| anyhow::anyhow!("no answer"))
        )],
    }
}

fn judge(numbers: &[i64], told: &[Row]) -> Vec<String> {
    let mut counts: BTreeMap<i64, usize> = BTreeMap::new();
    for number in numbers {
        *counts.entry(*number).or_default() += 1;
    }

    let lost: BTreeSet<_> =
        told.iter().map(|(number, _)| number).filter(|it| !counts.contains_key(it)).collect();
    let doubled: Vec<_> = counts.iter().filter(|(_, count)| **count > 1).map(|(number, _)| number).collect();
    let mut wrong = Vec::new();
    if told.is_empty() {
        wrong.push("no row was ever said to be safe".into());
    }

    if !lost.is_empty() {
        let some: Vec<_> = lost.iter().take(TOLD_MAX).collect();
        wrong.push(format!(
            "{} of {} rows that were said to be safe are lost: {some:?}",
            lost.len(),
            told.len()
        ));
    }

    if !doubled.is_empty() {
        let some: Vec<_> = doubled.iter().take(TOLD_MAX).collect();
        wrong.push(format!("{} rows are there more than once: {some:?}", doubled.len()));
    }

    wrong
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_was_said_to_be_safe_is_there_once() {
        assert_eq!(judge(&[1, 2, 3], &[(1, 10), (3, 20)]), Vec::<String>::new());
        let wrong = judge(&[1, 2, 2], &[(1, 10), (3, 20)]);
        assert!(wrong[0].contains("1 of 2 rows"), "{wrong:?}");
        assert!(wrong[1].contains("1 rows are there more than once"), "{wrong:?}");
        assert_eq!(judge(&[1], &[]), ["no row was ever said to be safe"]);
    }

    #[test]
    fn an_answer_is_old_when_it_lacks_what_was_safe_before_the_question() {
        let told = [(1, 10), (2, 20)];
        assert_eq!(old_answers(&[(0, 10), (1, 20), (1, 11), (2, 21), (3, 21)], &told), None);
        assert!(old_answers(&[(0, 11), (1, 20)], &told).is_some_and(|it| it.starts_with("1 of 2 answers")));
        assert!(old_answers(&[], &told).is_some());
    }
}
