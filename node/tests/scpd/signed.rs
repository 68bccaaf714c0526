//! Tests that anyone with the city's CA certificate can verify a node's signatures.

use scp_client::{signed, v1};
use scp_mesh::{
    Authority, NodeKey,
    authority::{NODE_VALIDITY_MS, Subject},
};
use scp_model::{CityId, Name, Timestamp, node::NodeProfile};

/// The tests' current time: 2026-06-30.
const NOW: Timestamp = Timestamp(1_782_777_600_000);

fn authority() -> Authority {
    Authority::create(CityId::from_u128(1), &name("porto"), NOW).expect("an authority is made")
}

fn name(text: &str) -> Name {
    Name::new(text).expect("a name")
}

fn said() -> signed::Said {
    let reference = |name: &str| v1::Reference { id: "1".into(), name: name.into() };
    let holding = v1::Holding {
        kind: "volume_copy".into(),
        name: "register".into(),
        project: Some(reference("health")),
        project_path: None,
        node: reference("n1"),
        zone: Some("town-hall".into()),
        country: "PT".into(),
        legal_basis: "eea".into(),
        since: NOW.into(),
        until: None,
        forbidden: None,
        in_trash: false,
        outside: None,
    };

    signed::Said::Where(v1::Where {
        city: reference("porto"),
        controller: None,
        country: "PT".into(),
        at: NOW.into(),
        answered_at: NOW.into(),
        known_from: NOW.into(),
        project: None,
        holdings: vec![holding],
        not_listed: Vec::new(),
        warnings: Vec::new(),
    })
}

fn signed_by(authority: &Authority, issued_at: Timestamp) -> String {
    let key = NodeKey::generate().expect("a key is made");
    let profile = NodeProfile {
        name: name("n1"),
        zone: name("town-hall"),
        country: "PT".parse().expect("a country"),
        mesh_address: "192.0.2.1:7400".parse().expect("an address"),
        api_address: "192.0.2.1:7443".parse().expect("an address"),
        software: "0.1.0".into(),
        protocol: scp_model::PROTOCOL,
        capacity: Default::default(),
        reserved: Default::default(),
        compute: scp_model::node::Compute::Tcg,
    };

    let subject = Subject::of(key.public_key(), &profile);
    let certificate = authority.issue(&subject, issued_at).expect("a certificate is issued");
    signed::sign(&said(), &certificate, |message| key.sign(message))
}

#[test]
fn a_signed_answer_is_believed_as_it_is_and_with_no_byte_changed() {
    let authority = authority();
    let text = signed_by(&authority, NOW);
    assert_eq!(signed::verify(&text, authority.certificate_pem()), Ok(said()));

    for at in 0..text.len() {
        for bit in [0x01, 0x20] {
            let mut changed = text.clone().into_bytes();
            changed[at] ^= bit;
            let Ok(changed) = String::from_utf8(changed) else { continue };
            let believed = signed::verify(&changed, authority.certificate_pem());
            assert!(believed.is_err(), "byte {at} was changed: {believed:?}");
        }
    }

    assert!(signed::verify(&text[..text.len() - 1], authority.certificate_pem()).is_err(), "it was cut");
    assert!(
        signed::verify(&format!("{text}\n"), authority.certificate_pem()).is_err(),
        "something was added"
    );
}

#[test]
fn only_a_node_of_the_city_is_believed_and_only_while_its_certificate_was_valid() {
    let (ours, other) = (authority(), authority());
    let foreign = signed::verify(&signed_by(&other, NOW), ours.certificate_pem());
    assert!(matches!(foreign, Err(signed::SignedError::Signer { .. })), "{foreign:?}");
    let long_ago = Timestamp(NOW.0 - 2 * NODE_VALIDITY_MS);
    let expired = signed::verify(&signed_by(&ours, long_ago), ours.certificate_pem());
    assert!(matches!(expired, Err(signed::SignedError::Signer { .. })), "{expired:?}");
}
