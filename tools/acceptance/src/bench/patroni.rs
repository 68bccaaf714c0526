//! Three servers with PostgreSQL, Patroni and etcd, set up as in Patroni's manual, behind HAProxy.

use std::{collections::BTreeMap, fs, path::Path, time::Duration};

use anyhow::{Context, Result};
use scp_servers::{City, output_of, wait_until};

use super::db::time_to_next_row;
use crate::demo::database::Writer;

const SERVERS: [&str; 3] = ["n4", "n5", "n6"];
/// Where HAProxy listens.
const PORT: &str = "5000";
/// A fixed password is harmless here: these servers exist only on this machine, for this benchmark.
const PASSWORD: &str = "measured";
const DATA: &str = "/var/lib/scp";
const UP_WITHIN: Duration = Duration::from_secs(180);

pub struct Patroni {
    addresses: BTreeMap<&'static str, String>,
}

impl Patroni {
    /// Starts the cluster, and waits until both replicas follow the primary.
    pub fn start(city: &mut City) -> Result<Self> {
        let mut addresses = BTreeMap::new();
        for name in SERVERS {
            let server = city.servers.get(name)?;
            server.start()?;
            addresses.insert(name, server.address.clone());
        }

        let it = Self { addresses };
        for name in SERVERS {
            it.start_on(city, name)?;
        }
        it.wait_whole(city)?;
        it.query(city, SERVERS[0], "CREATE TABLE numbers (n bigint)")?;
        Ok(it)
    }

    fn start_on(&self, city: &mut City, name: &str) -> Result<()> {
        let share = city.share();
        fs::write(share.join(format!("{name}.yml")), self.config(name)).context("Patroni's file")?;
        fs::write(share.join("haproxy.cfg"), self.haproxy()).context("HAProxy's file")?;

        let own = &self.addresses[name];
        let peers: Vec<String> =
            self.addresses.iter().map(|(name, address)| format!("{name}=http://{address}:2380")).collect();
        let etcd = format!(
            "exec etcd --name {name} --data-dir {DATA}/etcd --initial-cluster {} --initial-cluster-state new \
             --listen-peer-urls http://{own}:2380 --initial-advertise-peer-urls http://{own}:2380 \
             --listen-client-urls http://{own}:2379 --advertise-client-urls http://{own}:2379",
            peers.join(",")
        );

        let patroni = format!(
            "mkdir -p {DATA}/pg && chown postgres {DATA}/pg && chmod 700 {DATA}/pg && \
             export PATH=$(printf %s: /usr/lib/postgresql/*/bin)$PATH && \
             exec setpriv --reuid postgres --regid postgres --init-groups patroni {name}.yml"
        );

        for (program, line) in
            [("etcd", etcd.as_str()), ("patroni", &patroni), ("haproxy", "exec haproxy -db -f haproxy.cfg")]
        {
            let mut command = city.command(name, &["sh", "-c", line])?;
            city.servers.get(name)?.spawn(program, &mut command)?;
        }

        Ok(())
    }

    /// Builds Patroni's configuration, with defaults for all settings that affect the failover time.
    fn config(&self, name: &str) -> String {
        let own = &self.addresses[name];
        let members: Vec<String> =
            self.addresses.values().map(|address| format!("'{address}:2379'")).collect();
        format!(
            "scope: bench
name: {name}
restapi: {{ listen: '{own}:8008', connect_address: '{own}:8008' }}
etcd3: {{ hosts: [{}] }}
bootstrap:
  dcs:
    synchronous_mode: true
    postgresql: {{ use_pg_rewind: true }}
  initdb: [{{ encoding: UTF8 }}, data-checksums]
postgresql:
  listen: '{own}:5432'
  connect_address: '{own}:5432'
  data_dir: {DATA}/pg/data
  pgpass: {DATA}/pg/pgpass
  parameters: {{ unix_socket_directories: '{DATA}/pg' }}
  pg_hba: ['local all all trust', 'host all all all scram-sha-256', 'host replication all all scram-sha-256']
  authentication:
    superuser: {{ username: postgres, password: {PASSWORD} }}
    replication: {{ username: replicator, password: {PASSWORD} }}
    rewind: {{ username: rewinder, password: {PASSWORD} }}
",
            members.join(", ")
        )
    }

    /// Builds HAProxy's configuration, as in Patroni's own example.
    fn haproxy(&self) -> String {
        let servers: String = self
            .addresses
            .iter()
            .map(|(name, address)| format!("  server {name} {address}:5432 maxconn 100 check port 8008\n"))
            .collect();
        format!(
            "global
  maxconn 100
defaults
  mode tcp
  retries 2
  timeout client 30m
  timeout connect 4s
  timeout server 30m
  timeout check 5s
listen primary
  bind *:{PORT}
  option httpchk OPTIONS /primary
  http-check expect status 200
  default-server inter 3s fall 3 rise 2 on-marked-down shutdown-sessions
{servers}"
        )
    }

    /// Runs a statement through the HAProxy on `server`.
    fn query(&self, city: &City, server: &str, statement: &str) -> Result<String> {
        let words = ["psql", "-qAt", "-h", "127.0.0.1", "-p", PORT, "-U", "postgres", "-c", statement];
        let mut command = city.command(server, &words)?;
        Ok(output_of("psql", command.env("PGPASSWORD", PASSWORD))?.trim().to_owned())
    }

    fn wait_whole(&self, city: &City) -> Result<()> {
        let count = "SELECT count(*) FROM pg_stat_replication WHERE state = 'streaming'";
        let is_whole = || (self.query(city, SERVERS[0], count).ok()? == "2").then_some(());
        let logs = city.servers.run.dir.join(SERVERS[0]);
        wait_until(UP_WITHIN, is_whole)
            .with_context(|| format!("Patroni's replicas do not follow: {}", log_of(&logs)))
    }

    fn primary(&self, city: &City) -> Result<&'static str> {
        let address = self.query(city, SERVERS[0], "SELECT host(inet_server_addr())")?;
        let found = self.addresses.iter().find(|(_, known)| **known == address).map(|(name, _)| *name);
        found.with_context(|| format!("{address} is no server of Patroni's"))
    }

    /// Measures the time from the loss of the primary's server to the next committed row.
    pub fn lose_primary(&self, city: &mut City) -> Result<f64> {
        let primary = self.primary(city)?;
        let witness = SERVERS.into_iter().find(|name| *name != primary).context("there are three")?;
        let words = ["sh", "writer.sh", "postgres", "127.0.0.1", PORT, "postgres"];
        let mut command = city.command(witness, &words)?;
        command.env("PGPASSWORD", PASSWORD);

        let writer = Writer::run(city, command, "postgres")?;
        let took = time_to_next_row(&writer, || city.power_off(primary))?;
        writer.end()?;
        city.servers.get(primary)?.start()?;
        self.start_on(city, primary)?;
        self.wait_whole(city)?;
        Ok(took)
    }
}

/// Returns the end of Patroni's log on a server.
fn log_of(dir: &Path) -> String {
    let text = fs::read_to_string(dir.join("patroni.log")).unwrap_or_default();
    text.lines().last().unwrap_or("it said nothing").to_owned()
}
