//! What another city sends: treaties, requests to the vault that this city hosts, and exports of a vault.

use std::sync::LazyLock;

use scp_backup::{
    partner::export::{EXPORT_HEADER, unpack},
    vault::store::{Limits, Store},
};
use scp_mesh::{Authority, Identity, NodeKey, authority::Subject};
use scp_model::{
    CityId, Digest, Name, Timestamp,
    backup::vault::protocol::{
        VaultRequest,
        repository::{FileKind, FilePart, RepositoryName, RepositoryRequest, View},
    },
    compliance::residency::DataClass,
    treaty::Question,
};
use scp_state::treaty::TreatyTerms;
use sha2::{Digest as _, Sha256};

use super::{as_text, file_set::FileSet, payload};
use crate::{
    Parser, Seeds, Target,
    city::name,
    treaty::{self, Signer},
};

pub const TARGET: Target = Target {
    name: "partner",
    sources: &["control/state/src/treaty.rs", "control/model/src/backup/vault/protocol/repository.rs"],
    parsers: &[
        Parser::new("treaty", |bytes| as_text(bytes, is_accepted), treaty_seeds).accepting(2),
        Parser::new("vault request", vault_requests, vault_seeds),
        Parser::new("export", export, export_seeds),
    ],
};

pub const NOW: Timestamp = Timestamp(1_800_000_000_000);

pub struct City {
    pub identity: Identity,
    name: Name,
    id: CityId,
}

pub static OURS: LazyLock<City> = LazyLock::new(|| City::new("agueda", 1));

impl City {
    fn new(text: &str, number: u128) -> Self {
        let id = CityId::from_u128(number);
        let name = name(text);
        let authority = Authority::create(id, &name, NOW).expect("an authority is created");
        let key = NodeKey::generate().expect("a key is generated");
        let subject = Subject { public_key: key.public_key(), name: name.clone(), addresses: Vec::new() };
        let certificate = authority.issue(&subject, NOW).expect("a certificate is issued");
        let identity = Identity::new(key, &certificate, authority.certificate_pem()).expect("they match");
        Self { identity, name, id }
    }

    fn signer(&self) -> Signer<'_> {
        Signer {
            identity: &self.identity,
            city: self.name.clone(),
            id: self.id,
            country: "PT".parse().expect("it is a country"),
            addresses: vec!["192.0.2.1:7600".parse().expect("it is an address")],
            by: "ana",
            now: NOW,
        }
    }
}

fn is_accepted(text: &str) -> bool {
    treaty::accept(text, Some("Council"), &OURS.signer()).is_ok()
}

/// The other city's offer, and our own offer with its signature.
fn treaty_seeds() -> Seeds {
    let other = City::new("valladolid", 2);
    let offer = |from: &City, to: &City| {
        let terms = TreatyTerms {
            with: to.name.clone(),
            questions: Question::ALL.into(),
            data: DataClass::Internal,
            questions_a_minute: 600,
            until: NOW.plus_ms(1 << 36),
        };
        treaty::offer(terms, "Council", &from.signer())
    };

    let signed = treaty::accept(&offer(&OURS, &other), Some("Council"), &other.signer());
    vec![offer(&other, &OURS).into_bytes(), signed.expect("the offer is valid").treaty.document.into_bytes()]
}

/// Executes a list of requests in a new vault. Returns whether any succeeds.
fn vault_requests(bytes: &[u8]) -> bool {
    let Ok(requests) = scp_codec::from_payload::<Vec<VaultRequest>>(bytes) else { return false };
    let dir = tempfile::tempdir().expect("a temporary directory is created");
    let store = Store::new(dir.path().join("vaults"));
    let limits = Limits { quota_bytes: 1 << 20, keep_s_max: 1000, now: NOW };

    let refused = requests.iter().filter(|request| store.execute(&name("braga"), limits, request).is_err());
    refused.count() < requests.len()
}

fn vault_seeds() -> Seeds {
    let repository = RepositoryName::City;
    let life = |kind| {
        let file = repository.file(kind, Digest(Sha256::digest("content").into()));
        let part = FilePart { file, offset: 0, bytes: "content".into() };
        let requests = [
            RepositoryRequest::SetLockPeriod { seconds: 100 },
            RepositoryRequest::Stage(part.clone()),
            RepositoryRequest::Commit(part),
            RepositoryRequest::Read { file, view: View::Current, offset: 1, length: 4 },
            RepositoryRequest::Delete(file),
            RepositoryRequest::List { repository, kind, view: View::History { to: Some(NOW) }, after: None },
            RepositoryRequest::Revive(repository),
        ];

        let requests = requests.into_iter().map(VaultRequest::Repository);
        payload(&Vec::from_iter(requests.chain([VaultRequest::List { to: None }])))
    };

    [FileKind::Config, FileKind::Lock, FileKind::Index, FileKind::Pack].map(life).into()
}

/// Unpacks the bytes as an export's archive, and as a [`FileSet`] in one, which has the right checksums.
fn export(bytes: &[u8]) -> bool {
    let unpacks = |archive: &[u8]| {
        let dir = tempfile::tempdir().expect("a temporary directory is created");
        unpack(&[EXPORT_HEADER.as_bytes(), archive].concat()[..], dir.path(), Some(NOW)).is_ok()
    };
    unpacks(bytes) | unpacks(&FileSet::decode(bytes).tar())
}

fn export_seeds() -> Seeds {
    let pack = RepositoryName::City.file(FileKind::Pack, Digest([7; 32])).to_string();
    let names = ["as-of-5", "city/config", "recovery/config", &pack];
    let files = FileSet::from_iter(names.map(|name| (name, "content")));
    vec![files.tar(), files.encode()]
}
