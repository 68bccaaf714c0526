//! Creates a city: `scpctl init`.
//!
//! ```text
//!   key, CA, city key ─▶ founding file ─▶ identity (now a member) ─▶ raft group of one
//!                                                 ─▶ InitCity applied ─▶ newest level ─▶ founding file removed
//! ```
//! A crash before the identity is stored leaves a server without a city: `init` starts over. After a later
//! crash, `scpd` finds the founding file at startup and resumes.

use std::path::Path;

use anyhow::{Context, Result, bail};
use scp_codec as codec;
use scp_mesh::{Authority, CityKey, Clock, Identity, IdentityDirectory, authority::Subject};
use scp_model::{
    Actor, CityId, Command, Country, DepartmentId, Digest, FlavorId, JoinTokenId, Name, ProjectId, Proposal,
    RequestId, Resources, UserId,
    command::{AdmitNode, Attempt, CreateFlavor, CreateUser, InitCity, RecordAttempt},
    node::NodeProfile,
    tenancy::{City, CityRole, ProjectRole},
};
use scp_state::{NewBeginning, State};
use uuid::Uuid;

use crate::{
    consensus::{machine::PROPOSAL_BYTES_MAX, proposer::Proposer},
    identity::admit::located,
};

const FOUNDING_FILE: &str = "founding";
/// Format version of the founding file, which stores the `InitCity` proposal until it is applied.
const FOUNDING_VERSION: u16 = 2;

/// Default VM flavors of a new city. An administrator can change them.
const FLAVORS: [(&str, Resources); 5] = [
    ("tiny", Resources { vcpus: 1, memory_mib: 256, disk_mib: 1 << 10 }),
    ("small", Resources { vcpus: 1, memory_mib: 2 << 10, disk_mib: 20 << 10 }),
    ("medium", Resources { vcpus: 2, memory_mib: 4 << 10, disk_mib: 40 << 10 }),
    ("large", Resources { vcpus: 4, memory_mib: 8 << 10, disk_mib: 80 << 10 }),
    ("xlarge", Resources { vcpus: 8, memory_mib: 16 << 10, disk_mib: 160 << 10 }),
];

/// The parameters that the founder of a city supplies.
pub struct Founding {
    pub name: Name,
    pub country: Country,
    pub profile: NodeProfile,
    /// Argon2id of the password of the user `admin`.
    pub password_hash: String,
}

/// Prepares the city on disk. From then on, this server is its first member.
pub fn prepare(
    data_dir: &Path,
    directory: &IdentityDirectory,
    clock: &dyn Clock,
    founding: Founding,
) -> Result<Identity> {
    let key = directory.load_or_create_key()?;
    let city = CityId(Uuid::new_v4());
    let authority = Authority::create(city, &founding.name, clock.now())?;
    let city_key = CityKey::generate()?;
    let profile = NodeProfile { country: founding.country, ..founding.profile };
    let certificate = authority.issue(&Subject::of(key.public_key(), &profile), clock.now())?;
    let identity = Identity::new(key, &certificate, authority.certificate_pem())?;

    let proposal = Proposal {
        request: RequestId(Uuid::new_v4()),
        actor: Actor::Local(identity.id()),
        time: clock.now(),
        command: Command::InitCity(Box::new(InitCity {
            city,
            name: founding.name,
            country: founding.country,
            ca_certificate: authority.certificate_pem().to_owned(),
            ca_key_sealed: authority.seal(&city_key)?,
            node: first_node(&identity, profile),
            admin: admin(founding.password_hash),
            department: DepartmentId(Uuid::new_v4()),
            project: ProjectId(Uuid::new_v4()),
            flavors: flavors(),
        })),
    };

    directory.store_city_key(&city_key)?;
    write_file(&data_dir.join(FOUNDING_FILE), &codec::encode(FOUNDING_VERSION, &proposal)?)?;
    directory.store(&identity)?;
    Ok(identity)
}

/// Prepares this server to restore a city from a backup. Returns its identity, and the state that its log
/// starts with. The city gets a new id, CA and city key, because somebody may have the old servers' disks.
pub fn prepare_again(
    directory: &IdentityDirectory,
    clock: &dyn Clock,
    backup: &State,
    profile: NodeProfile,
) -> Result<(Identity, State)> {
    let before = backup.city.as_ref().context("the backup has no city in it")?;
    let key = directory.load_or_create_key()?;
    let now = clock.now();
    let id = CityId(Uuid::new_v4());
    let authority = Authority::create(id, &before.name, now)?;
    let city_key = CityKey::generate()?;
    let profile = located(profile, before.country);
    let certificate = authority.issue(&Subject::of(key.public_key(), &profile), now)?;

    let city = City {
        id,
        ca_certificate: authority.certificate_pem().to_owned(),
        ca_key_sealed: authority.seal(&city_key)?,
        // The rebuilt city must not trust the lost city's CAs. Documents that the lost city signed are
        // verified separately, with that city's CA.
        former_authorities: Vec::new(),
        ..before.clone()
    };

    let identity = Identity::new(key, &certificate, authority.certificate_pem())?;
    let node = identity.id();
    let public_key = identity.key.public_key();
    let state = backup.begin_again(&NewBeginning { city, node, public_key, profile, now })?;
    directory.store_city_key(&city_key)?;
    Ok((identity, state))
}

/// Adds an audit entry that marks the gap between the backup and the loss of the servers.
pub async fn audit_rebuild(proposer: &Proposer) -> Result<()> {
    let attempt = Attempt::Request("POST /local/begin-again".into());
    let subject = scp_model::Subject::City;
    let record = RecordAttempt { attempt, subject, who: None, failure: None, omitted: 0 };
    let command = Command::RecordAttempt(Box::new(record));
    let answer = proposer.command(Actor::Local(proposer.me()), command).await?;
    Ok(answer.result?)
}

/// Completes the creation of a city that [`prepare`] began. Does nothing if no creation is pending.
pub async fn complete(data_dir: &Path, proposer: &Proposer) -> Result<()> {
    let path = data_dir.join(FOUNDING_FILE);
    let bytes = match std::fs::read(&path) {
        Ok(bytes) => bytes,
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => return Ok(()),
        Err(error) => return Err(error).with_context(|| format!("cannot read {}", path.display())),
    };

    let proposal: Proposal = codec::decode(FOUNDING_VERSION, &bytes, PROPOSAL_BYTES_MAX)
        .with_context(|| format!("{} is damaged", path.display()))?;
    proposer.raft.initialize().await.context("cannot found the group")?;

    let answer = proposer.propose(proposal).await.context("cannot found the city")?;
    if let Err(rejection) = answer.result {
        bail!("the city cannot be founded: {rejection}");
    }

    // Every log begins at the first level, so that the logs of all releases replay by one rule.
    let me = proposer.me();
    if let Some(raise) = proposer.published.state().raise_level(me, proposer.clock.now()) {
        let answer =
            proposer.command(Actor::Leader(me), raise).await.context("cannot raise the city's level")?;
        answer.result.context("cannot raise the city's level")?;
    }

    std::fs::remove_file(&path).with_context(|| format!("cannot remove {}", path.display()))
}

/// Discards the pending creation of a city, because the server has left it.
pub fn forget(data_dir: &Path) -> Result<()> {
    let path = data_dir.join(FOUNDING_FILE);
    match std::fs::remove_file(&path) {
        Err(error) if error.kind() != std::io::ErrorKind::NotFound => {
            Err(error).with_context(|| format!("cannot remove {}", path.display()))
        }
        Ok(()) | Err(_) => Ok(()),
    }
}

fn first_node(identity: &Identity, profile: NodeProfile) -> AdmitNode {
    AdmitNode {
        token: JoinTokenId::default(),
        secret_digest: Digest::default(),
        node: identity.id(),
        public_key: identity.key.public_key(),
        profile,
    }
}

fn admin(password_hash: String) -> CreateUser {
    CreateUser {
        id: UserId(Uuid::new_v4()),
        name: name("admin"),
        password_hash,
        person: Default::default(),
        city_roles: [CityRole::Admin].into(),
        grants: std::iter::empty::<(ProjectId, ProjectRole)>().collect(),
    }
}

fn flavors() -> Vec<CreateFlavor> {
    let flavor = |(label, resources)| CreateFlavor {
        id: FlavorId(Uuid::new_v4()),
        name: name(label),
        resources,
        nesting: false,
    };
    FLAVORS.into_iter().map(flavor).collect()
}

fn name(text: &str) -> Name {
    Name::new(text).expect("the built-in names are names")
}

/// Writes a file atomically and durably.
pub(crate) fn write_file(path: &Path, bytes: &[u8]) -> Result<()> {
    scp_host::file::replace(path, bytes).with_context(|| format!("cannot write {}", path.display()))
}
