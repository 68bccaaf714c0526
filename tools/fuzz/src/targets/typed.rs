//! What users type, paste and upload as the values of requests. `apply` repeats some of these parsers on every server.

use std::str::FromStr;

use scp_client::{
    input::{address, alert, recovery_code::RecoveryCode, ssh_key, text, user_data},
    v1::Time,
};
use scp_mesh::token::{JoinSecret, JoinToken};
use scp_model::{
    Digest, JoinTokenId, Name, Timestamp,
    app::cron::{self, Offsets, Schedule},
    backup::target::BackupRetention,
    compliance::residency::{Clause, Day, Place},
    login_url::LoginUrl,
    network::IpRange,
    resource::label::Selector,
    site::Route,
    volume::iscsi::Lun,
};

use super::as_text;
use crate::{Parser, Seeds, Target, seeds};

pub const TARGET: Target = Target {
    name: "typed",
    sources: &[
        "api/client/src/input",
        "control/model/src/app/cron.rs",
        "control/model/src/compliance/residency/mod.rs",
    ],
    parsers: &[
        Parser::new(
            "cron",
            |bytes| as_text(bytes, schedule),
            || seeds::literals("control/model/src/app/cron.rs"),
        )
        .accepting(5),
        Parser::new(
            "URL with a login",
            |bytes| as_text(bytes, login_url),
            || seeds::literals("control/model/src/login_url.rs"),
        )
        .accepting(5),
        Parser::new("value", |bytes| as_text(bytes, value), value_seeds).accepting(20),
        Parser::new(
            "join token",
            |bytes| as_text(bytes, join_token),
            || {
                let token = JoinToken {
                    id: JoinTokenId::from_u128(1),
                    secret: JoinSecret([2; 16]),
                    authority: Digest([3; 32]),
                };
                vec![token.to_string().into_bytes()]
            },
        ),
        Parser::new("SSH key", public_key, || seeds::files("cli/tests/inputs/files/keys")).accepting(5),
        Parser::new("user data", cloud_init, || seeds::files("cli/tests/inputs/files/user-data"))
            .accepting(5),
        Parser::new("certificate file", scp_server::fuzz::certificate_file, certificate_seeds).accepting(2),
    ],
};

fn schedule(text: &str) -> bool {
    const DAY_MS: u64 = 24 * 3600 * 1000;
    let Ok(schedule) = cron::split_zone(text).1.parse::<Schedule>() else { return false };
    let after = Timestamp(20_000 * DAY_MS);
    let now = Timestamp(20_002 * DAY_MS);
    let zone = Offsets { changed_at: Timestamp(20_001 * DAY_MS), before_s: 7200, after_s: 3600 };

    let due = schedule.last_due_in(zone, after, now);
    assert!(due.is_none_or(|due| after < due && due <= now), "{text:?} is due at {due:?}");
    true
}

fn login_url(text: &str) -> bool {
    let url = LoginUrl::read(text);
    drop((url.masked_password(), url.masked_login(), url.without_secrets()));
    if let Ok(escaped) = url.escaped() {
        assert_eq!(LoginUrl::read(&escaped).place(), url.place(), "{text:?} leads elsewhere as {escaped:?}");
    }
    url.user().is_some()
}

fn parses<T: FromStr>(text: &str) -> bool {
    text.parse::<T>().is_ok()
}

fn value(text: &str) -> bool {
    drop((address::read(text), alert::origin(text), alert::name_of(text), text::plain(text)));
    parses::<Name>(text)
        | parses::<Time>(text)
        | parses::<Day>(text)
        | parses::<IpRange>(text)
        | parses::<Selector>(text)
        | parses::<Route>(text)
        | parses::<Place>(text)
        | parses::<Clause>(text)
        | parses::<Lun>(text)
        | parses::<BackupRetention>(text)
        | parses::<RecoveryCode>(text)
        | alert::read(text).is_ok()
        | alert::relay(text).is_ok()
        | scp_formats::parse_health(text).is_ok()
        | scp_formats::time_zone::checked(text).is_ok()
}

fn value_seeds() -> Seeds {
    let tested = [
        "control/model/src/backup/target/retention.rs",
        "control/model/src/volume/iscsi.rs",
        "control/model/src/resource/label.rs",
        "control/model/src/network/range.rs",
        "control/model/src/compliance/residency/mod.rs",
        "control/model/src/compliance/residency/day.rs",
        "control/model/src/site/mod.rs",
        "api/client/src/input/address.rs",
        "api/client/src/input/alert.rs",
        "api/client/src/v1/time.rs",
    ];
    tested.into_iter().flat_map(seeds::literals).collect()
}

fn join_token(text: &str) -> bool {
    let Ok(token) = text.parse::<JoinToken>() else { return false };
    assert_eq!(token.to_string().parse::<JoinToken>(), Ok(token));
    true
}

fn public_key(bytes: &[u8]) -> bool {
    let Ok(text) = text::decode(bytes) else { return false };
    drop(scp_server::ssh_keys::public_key(&text));
    ssh_key::read(&text).is_ok()
}

fn cloud_init(bytes: &[u8]) -> bool {
    !user_data::read(bytes.to_vec()).bytes.is_empty()
}

/// A certificate and a key, in PEM, DER and PFX.
fn certificate_seeds() -> Seeds {
    let issued = rcgen::generate_simple_self_signed(["town.example".to_owned()]).expect("the name is valid");
    let certificate = issued.cert.der().to_vec();
    let key = issued.signing_key.serialize_der();

    let chain = p12_keystore::PrivateKeyChain::new(
        "town",
        p12_keystore::PrivateKey::from_der(&key).expect("it is PKCS #8"),
        [p12_keystore::Certificate::from_der(&certificate).expect("it is a certificate")],
    );
    let mut store = p12_keystore::KeyStore::new();
    store.add_entry("town", p12_keystore::KeyStoreEntry::PrivateKeyChain(chain));
    let pfx = store.writer("").encryption_iterations(1).mac_iterations(1).write().expect("it is written");

    vec![(issued.cert.pem() + &issued.signing_key.serialize_pem()).into_bytes(), certificate, key, pfx]
}
