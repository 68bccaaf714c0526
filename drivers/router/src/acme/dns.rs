//! The TXT record of a DNS-01 challenge: written with `nsupdate` (RFC 2136), and observed with `dig`.

use std::{io, process::Stdio, time::Duration};

use scp_host::program::{self, Limit};
use scp_model::app::settings::DnsUpdates;
use tokio::{io::AsyncWriteExt, process::Command, time::Instant};

const PROGRAM_LIMIT: Limit = Limit::Deadline(Duration::from_secs(30));
const POLL_INTERVAL: Duration = Duration::from_secs(2);
/// Maximum wait for the TXT record to reach a secondary DNS server that answers queries.
const PROPAGATION_MAX: Duration = Duration::from_secs(300);
/// A firewall may block queries to secondary servers. They are assumed to have the record after this time.
const PROPAGATION_ASSUMED: Duration = Duration::from_secs(60);
const DNS_PORT: u16 = 53;

/// A DNS record. Both names end with a dot.
pub(super) struct Record<'a> {
    server: &'a DnsUpdates,
    zone: String,
    name: String,
}

impl<'a> Record<'a> {
    /// Finds the server's zone that contains the host's challenge.
    pub(super) async fn locate(server: &'a DnsUpdates, host: &str) -> io::Result<Self> {
        let name = format!("_acme-challenge.{}.", host.trim_start_matches("*."));
        let mut zone = name.as_str();
        while let Some((_, parent)) = zone.split_once('.') {
            let answers = query(&server.host, server.port, zone, "SOA").await?;
            if answers.is_some_and(|answers| !answers.is_empty()) {
                return Ok(Self { server, zone: zone.to_owned(), name: name.clone() });
            }
            zone = parent;
        }

        Err(io::Error::other(format!(
            "the DNS server {} has no zone for {host}; --acme-dns-server must name the zone's primary server",
            server.host
        )))
    }

    /// Writes the TXT record, replacing any that an interrupted ACME order left, and waits until the zone's servers have it.
    pub(super) async fn publish(&self, value: &str) -> io::Result<()> {
        let name = &self.name;
        self.update(&format!("update delete {name} TXT\nupdate add {name} 60 TXT \"{value}\"")).await?;
        if !self.query_primary(name, "TXT").await?.iter().any(|served| served == value) {
            return Err(io::Error::other(format!(
                "the DNS server accepted {name} but does not serve it; check that name for a CNAME, a delegation or another view"
            )));
        }

        let started_at = Instant::now();
        for secondary in self.query_primary(&self.zone, "NS").await? {
            let addresses = self.query_primary(&secondary, "A").await?;
            if addresses.contains(&self.server.host) || secondary.trim_end_matches('.') == self.server.host {
                continue;
            }

            let address = addresses.first().unwrap_or(&secondary);
            loop {
                let served = query(address, DNS_PORT, name, "TXT").await.ok().flatten();
                let waited = started_at.elapsed();
                match served {
                    Some(values) if values.iter().any(|served| served == value) => break,
                    None if waited > PROPAGATION_ASSUMED => break,
                    Some(_) if waited > PROPAGATION_MAX => {
                        return Err(io::Error::other(format!(
                            "{name} did not reach the DNS server {secondary} in {} s; check NOTIFY and zone transfers",
                            PROPAGATION_MAX.as_secs()
                        )));
                    }
                    Some(_) | None => {}
                }
                tokio::time::sleep(POLL_INTERVAL).await;
            }
        }

        Ok(())
    }

    pub(super) async fn remove(&self, value: &str) -> io::Result<()> {
        self.update(&format!("update delete {} TXT \"{value}\"", self.name)).await
    }

    async fn query_primary(&self, name: &str, kind: &str) -> io::Result<Vec<String>> {
        Ok(query(&self.server.host, self.server.port, name, kind).await?.unwrap_or_default())
    }

    async fn update(&self, changes: &str) -> io::Result<()> {
        let DnsUpdates { host, port, key } = self.server;
        let script = format!(
            "server {host} {port}\nkey {} {}\nzone {}\ncheck-names no\n{changes}\nsend\n",
            key.id, key.secret, self.zone
        );

        let mut command = Command::new("nsupdate");
        command.args(["-v", "-t", "15"]).stdin(Stdio::piped()).stdout(Stdio::null()).stderr(Stdio::piped());

        let mut child = command.kill_on_drop(true).spawn().map_err(explain_missing)?;
        if let Some(mut input) = child.stdin.take() {
            input.write_all(script.as_bytes()).await?;
        }

        let output = program::wait(child, PROGRAM_LIMIT).await?;
        if output.status.success() {
            return Ok(());
        }

        // Mask the secret, because nsupdate quotes a key that it cannot use.
        let message = String::from_utf8_lossy(&output.stderr).replace(&key.secret, "***");
        let advice = if message.contains("BADTIME") || message.contains("clocks") {
            "compare the servers' clocks"
        } else if message.contains("NOTAUTH") {
            "check --acme-dns-key"
        } else if message.contains("REFUSED") {
            "allow the key to update TXT records of that name"
        } else {
            "check --acme-dns-server, which every server must reach by TCP"
        };

        let cause = message.lines().last().unwrap_or_default().trim_start_matches("; ");
        Err(io::Error::other(format!("cannot update {} at {host}: {cause}; {advice}", self.name)))
    }
}

/// The first field of each record with this name and type, or `None` if the server is not authoritative for
/// the name.
async fn query(server: &str, port: u16, name: &str, kind: &str) -> io::Result<Option<Vec<String>>> {
    let mut command = Command::new("dig");
    command.args(["-r", "+noall", "+comments", "+answer", "+norecurse", "+time=3", "+tries=2", "-p"]);
    command.arg(port.to_string()).arg(format!("@{server}")).args(["-q", name, "-t", kind]);
    command.env("IDN_DISABLE", "1").kill_on_drop(true);

    let output = program::output(&mut command, PROGRAM_LIMIT).await.map_err(explain_missing)?;
    if !output.status.success() {
        return Err(io::Error::other(format!(
            "the DNS server {server} does not answer at UDP port {port}; check --acme-dns-server and the firewall"
        )));
    }

    let text = String::from_utf8_lossy(&output.stdout);
    let is_authoritative = text.contains("flags: qr aa");
    let values = text.lines().filter_map(|line| parse_answer(line, name, kind));
    Ok(is_authoritative.then(|| values.collect()))
}

/// Returns the value of a line `OWNER TTL IN TYPE VALUE` of `dig`, if the record has this name and type.
fn parse_answer(line: &str, name: &str, kind: &str) -> Option<String> {
    let fields: Vec<&str> = line.split_whitespace().collect();
    let [owner, _ttl, "IN", record_kind, value, ..] = fields[..] else { return None };
    let is_match = record_kind == kind && owner.eq_ignore_ascii_case(name);
    is_match.then(|| value.trim_matches('"').to_owned())
}

fn explain_missing(error: io::Error) -> io::Error {
    match error.kind() {
        io::ErrorKind::NotFound => {
            io::Error::other("DNS-01 needs nsupdate and dig on every server: apt install bind9-dnsutils")
        }
        _ => error,
    }
}
