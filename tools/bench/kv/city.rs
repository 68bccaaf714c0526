//! A city of three nodes on loopback, with clients of its HTTPS API.

use std::{path::Path, time::Duration};

use anyhow::{Context, Result, bail};
use scp_bench::process::{cpu_time, free_ports, start_node};
use scp_client::{
    client::Client,
    local::{LocalInit, LocalJoin},
    v1::{self, Consistency, JoinTokenCreate, KeypairCreate, ProjectCreate, QuotaSet, TokenRequest},
};
use scp_model::ProjectId;
use scp_servers::LoopbackNode;
use uuid::Uuid;

pub const NODES: usize = 3;
/// Maximum number of polls in a wait, which takes seconds on an idle machine.
const TRIES: usize = 600;
const PAUSE: Duration = Duration::from_millis(100);

struct Node {
    scpd: LoopbackNode,
    id: String,
}

pub struct LoopbackCity {
    nodes: Vec<Node>,
    api_ports: Vec<u16>,
    authority: String,
    token: String,
    project: ProjectId,
    /// An HTTPS client for all nodes, like that of `scpctl`.
    pub https: Client,
}

impl LoopbackCity {
    pub async fn start(scpd: &Path, dir: &Path) -> Result<Self> {
        let ports = free_ports(2 * NODES)?;
        let mut nodes = Vec::new();
        for at in 0..NODES {
            let scpd = start_node(scpd, &dir.join(format!("n{at}")), at, ports[at], ports[NODES + at])?;
            nodes.push(Node { scpd, id: String::new() });
        }

        for node in &nodes {
            node.wait().await?;
        }

        let password = Uuid::new_v4().to_string();
        let (authority, user) = found(&mut nodes, &password).await?;
        let addresses = ports[NODES..].iter().map(|port| format!("127.0.0.1:{port}"));
        let https = Client::https(addresses, &authority)?;
        let login = TokenRequest { user, password, lifetime_s: None };
        let token = https.login(&login).await.context("cannot log in")?.token;
        let https = https.with_token(&token);

        let city = Self {
            nodes,
            api_ports: ports[NODES..].to_vec(),
            authority,
            token,
            project: project(&https).await?,
            https,
        };

        city.wait_for_voters().await?;
        Ok(city)
    }

    /// Returns a client that asks only one node.
    pub fn client_of(&self, at: usize) -> Result<Client> {
        let address = format!("127.0.0.1:{}", self.api_ports[at]);
        Ok(Client::https([address], &self.authority)?.with_token(&self.token))
    }

    async fn wait_for_voters(&self) -> Result<()> {
        for _ in 0..TRIES {
            if self.nodes[0].client()?.status().await.is_ok_and(|status| status.voters == NODES as u64) {
                return Ok(());
            }
            tokio::time::sleep(PAUSE).await;
        }
        bail!("the city does not get {NODES} voters\n{}", self.nodes[0].scpd.process.log_end())
    }

    pub fn token(&self) -> &str {
        &self.token
    }

    /// Returns a separate HTTP client for one of the nodes, and the URL for watching keypairs there.
    pub fn http(&self, number: usize) -> Result<(reqwest::Client, String)> {
        let mut tls = (*scp_client::client::client_config(&self.authority)?).clone();
        tls.alpn_protocols = vec![b"h2".to_vec()];
        let client = reqwest::Client::builder().no_proxy().tls_backend_preconfigured(tls).build()?;
        let port = self.api_ports[number % NODES];
        Ok((client, format!("https://127.0.0.1:{port}/v1/events/watch?subject_kind=keypair")))
    }

    pub fn pids(&self) -> Vec<u32> {
        self.nodes.iter().map(|node| node.scpd.process.pid()).collect()
    }

    pub fn cpu(&self) -> Duration {
        self.nodes.iter().map(|node| cpu_time(&node.scpd.process)).sum()
    }

    /// Kills the leader, and returns its index.
    pub async fn kill_leader(&mut self) -> Result<usize> {
        for _ in 0..TRIES {
            for node in &self.nodes {
                let stale = node.client()?.with_consistency(Consistency::Stale);
                let Ok(v1::Status { leader: Some(leader), .. }) = stale.status().await else { continue };
                if let Some(at) = self.nodes.iter().position(|node| node.id == leader) {
                    self.nodes[at].scpd.process.kill();
                    return Ok(at);
                }
            }
            tokio::time::sleep(PAUSE).await;
        }
        bail!("no node of the city leads")
    }

    /// Restarts a node, and waits until it serves requests.
    pub async fn restart(&mut self, at: usize) -> Result<()> {
        self.nodes[at].scpd.restart()?;
        self.nodes[at].wait().await?;

        let client = self.client_of(at)?;
        for _ in 0..TRIES {
            if client.get_project(&self.project.to_string()).await.is_ok() {
                return Ok(());
            }
            tokio::time::sleep(PAUSE).await;
        }
        bail!("a node that was started again is not there\n{}", self.nodes[at].scpd.process.log_end())
    }

    /// Builds a keypair whose public key has 256 bytes.
    pub fn keypair(&self, name: String) -> KeypairCreate {
        let project = Some(self.project.to_string());
        KeypairCreate { id: None, name, project, public_key: value(Uuid::now_v7()) }
    }
}

/// Builds the value that is written to both etcd and the city: a unique OpenSSH key with a comment, 256 bytes in all.
pub fn value(id: Uuid) -> String {
    const BYTES: usize = 256;

    let mut blob = b"\x00\x00\x00\x0bssh-ed25519\x00\x00\x00\x20".to_vec();
    blob.extend_from_slice(id.as_bytes());
    blob.extend_from_slice(id.as_bytes());

    let mut line = String::with_capacity(BYTES);
    line.push_str("ssh-ed25519 ");
    data_encoding::BASE64.encode_append(&blob, &mut line);
    line.push(' ');

    let mut line = line.into_bytes();
    line.resize(BYTES, b'c');
    String::from_utf8(line).expect("letters and digits")
}

impl Node {
    fn client(&self) -> Result<Client> {
        Ok(Client::unix(&self.scpd.socket)?)
    }

    async fn wait(&self) -> Result<()> {
        for _ in 0..TRIES {
            if self.client()?.local_status().await.is_ok() {
                return Ok(());
            }
            tokio::time::sleep(PAUSE).await;
        }
        bail!("scpd does not come up\n{}", self.scpd.process.log_end())
    }
}

/// Founds a city on the nodes. Returns its CA certificate and its administrator's name.
async fn found(nodes: &mut [Node], password: &str) -> Result<(String, String)> {
    let order = LocalInit {
        city: "bench".into(),
        country: "PT".into(),
        node_name: None,
        zone: None,
        admin_password: Some(password.into()),
    };

    let first = nodes[0].client()?;
    let made = first.local_init(&order).await.context("the city cannot be founded")?;
    nodes[0].id = made.node;

    for node in &mut nodes[1..] {
        let token = first.create_join_token(&JoinTokenCreate::default()).await?;
        let order =
            LocalJoin { address: token.join_address, token: token.token, node_name: None, zone: None };
        node.id = node.client()?.local_join(&order).await.context("a node cannot join")?.node;
    }

    Ok((made.ca_certificate, made.admin_user))
}

async fn project(client: &Client) -> Result<ProjectId> {
    let quota = QuotaSet { keypairs: Some(1_000_000), ..QuotaSet::default() };
    let order = ProjectCreate { id: None, name: "kv".into(), department: None, quota: Some(quota) };
    let project = client.create_project(&order).await?;
    Ok(project.id.parse()?)
}
