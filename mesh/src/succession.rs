//! Further certificates that the city's CA issues about CAs: its successor, and a limited form of itself for browsers.
//!
//! ```text
//! a server's chain after two replacements:   leaf ◀─ CA 3 by CA 2 ◀─ CA 2 by CA 1,   and CA 3 by itself
//! ```
//! A client that trusts any of the three accepts it, so a replacement interrupts nobody. A client that trusts only CA 3 refuses
//! whatever the keys of CA 1 and CA 2 sign. All have one name, so the cross-certificates do not count against a limit on the length
//! of a path (RFC 5280, section 4.2.1.9).

use std::net::IpAddr;

use rcgen::{CidrSubnet, GeneralSubtree, KeyPair, NameConstraints, PKCS_ECDSA_P256_SHA256};
use rustls::pki_types::DnsName;
use scp_model::Timestamp;

use crate::{
    authority::{
        Authority, AuthorityError, Subject, authority_params, issue_error, lifetime, serial, signed,
    },
    certificate,
};

impl Authority {
    /// Creates a CA with a new key, and the cross-certificate (PEM) by which this CA vouches for that key.
    pub fn successor(&self, now: Timestamp) -> Result<(Self, String), AuthorityError> {
        let key = KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256).map_err(issue_error)?;
        let names = self.names()?;
        let (from, validity_ms) = lifetime(now);
        let mut cross = authority_params(names.clone(), &key, from, validity_ms)?;
        cross.serial_number = Some(serial(self.certificate(), now));
        cross.use_authority_key_identifier_extension = true;

        let cross = signed(|| cross.signed_by(&key, self.issuer()))?.pem();
        Ok((Self::with_key(self.city(), names, key, from, validity_ms)?, cross))
    }

    /// Issues a certificate (PEM) for this CA's key that is restricted to these domains and servers.
    pub fn limited(
        &self,
        domains: &[String],
        servers: &[Subject],
        now: Timestamp,
    ) -> Result<String, AuthorityError> {
        let key = self.issuer().key();
        let (from, validity_ms) = lifetime(now);
        let mut params = authority_params(self.names()?, key, from, validity_ms)?;

        // Derive the serial number from the domains, because Firefox refuses two certificates with the same
        // issuer and serial number.
        params.serial_number = Some(serial(domains.join(",").as_bytes(), now));
        params.name_constraints = Some(constraints(domains, servers));
        Ok(signed(|| params.self_signed(key))?.pem())
    }

    fn names(&self) -> Result<rcgen::DistinguishedName, AuthorityError> {
        certificate::subject_names(self.certificate())
            .map_err(|error| AuthorityError::Issue { why: error.to_string() })
    }
}

/// Builds the name constraints. They must permit every name in a node's certificate, so they include
/// `localhost` and the loopback addresses.
fn constraints(domains: &[String], servers: &[Subject]) -> NameConstraints {
    let names = servers
        .iter()
        .map(|server| server.name.to_string())
        .filter(|name| DnsName::try_from(name.as_str()).is_ok());
    let names: Vec<String> = names.collect();
    let loopback: [IpAddr; 2] = [[127, 0, 0, 1].into(), [0, 0, 0, 0, 0, 0, 0, 1].into()];
    let mut addresses: Vec<IpAddr> =
        servers.iter().flat_map(|server| server.addresses.clone()).chain(loopback).collect();
    addresses.sort_unstable();
    addresses.dedup();

    let only =
        |address: IpAddr| CidrSubnet::from_addr_prefix(address, if address.is_ipv4() { 32 } else { 128 });
    let permitted =
        domains.iter().chain(&names).cloned().chain(["localhost".to_owned()]).map(GeneralSubtree::DnsName);

    // A permitted name also permits its subdomains. Exclude those for servers' names, because a server may be
    // named like a top-level domain, such as `cloud`.
    let below = names.iter().map(|name| format!(".{name}"));
    let is_needed = |suffix: &String| {
        domains.iter().chain(&names).any(|domain| domain.ends_with(suffix))
            || domains.iter().any(|domain| *domain == suffix[1..])
    };

    NameConstraints {
        permitted_subtrees: permitted
            .chain(addresses.into_iter().map(only).map(GeneralSubtree::IpAddress))
            .collect(),
        excluded_subtrees: below.filter(|suffix| !is_needed(suffix)).map(GeneralSubtree::DnsName).collect(),
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use rustls::{
        RootCertStore, client::verify_server_cert_signed_by_trust_anchor, pki_types::UnixTime,
        server::ParsedCertificate,
    };
    use scp_model::{CityId, Name};

    use super::*;
    use crate::{
        HttpsIdentity, HttpsKey, Identity, Members, NodeKey,
        authority::Service,
        https,
        tls::{self, Standing},
    };

    const NOW: Timestamp = Timestamp(1_800_000_000_000);

    fn first() -> Authority {
        Authority::create(CityId::from_u128(1), &Name::new("porto").unwrap(), NOW).unwrap()
    }

    fn next(authority: &Authority) -> Authority {
        let (next, cross) = authority.successor(NOW).unwrap();
        next.with_cross_certificates(cross)
    }

    fn subject(key: &NodeKey) -> Subject {
        Subject {
            public_key: key.public_key(),
            name: Name::new("cloud").unwrap(),
            addresses: vec![[10, 0, 0, 1].into()],
        }
    }

    fn node(authority: &Authority) -> Identity {
        let key = NodeKey::generate().unwrap();
        let certificate = authority.issue(&subject(&key), NOW).unwrap();
        Identity::new(key, &certificate, authority.certificate_pem()).unwrap()
    }

    fn client_accepts(trusted: &str, chain: &[rustls::pki_types::CertificateDer<'_>]) -> bool {
        let mut roots = RootCertStore::empty();
        roots.add(certificate::from_pem(trusted).unwrap()).unwrap();

        let (leaf, at) = (ParsedCertificate::try_from(&chain[0]).unwrap(), Duration::from_millis(NOW.0));
        let algorithms = crate::crypto_provider().signature_verification_algorithms.all;
        verify_server_cert_signed_by_trust_anchor(
            &leaf,
            &roots,
            &chain[1..],
            UnixTime::since_unix_epoch(at),
            algorithms,
        )
        .is_ok()
    }

    #[test]
    fn old_clients_accept_the_new_ca_and_updated_ones_refuse_the_old() {
        let old = first();
        let new = next(&old);
        assert!(client_accepts(old.certificate_pem(), &node(&new).chain()));
        assert!(client_accepts(new.certificate_pem(), &node(&new).chain()));
        assert!(!client_accepts(new.certificate_pem(), &node(&old).chain()));
        assert!(
            !client_accepts(new.certificate_pem(), &node(&next(&old)).chain()),
            "a thief's own successor"
        );
    }

    #[test]
    fn after_a_replacement_the_old_ca_vouches_only_for_members() {
        let old = first();
        let new = next(&old);
        let (late, renewed, forged) = (node(&old), node(&new), node(&old));
        let members: Members =
            [&late, &renewed].map(|it| (it.id(), it.key.public_key())).into_iter().collect();
        let before = members.clone().known_until(NOW).with_authorities([old.certificate_pem()]);
        let after = members.known_until(NOW).with_authorities([new.certificate_pem(), old.certificate_pem()]);

        let accepts = |judge: &Identity, members: &Members, peer: &Identity| {
            let members = Members::from_text(&members.to_text()).unwrap();
            tls::judge(&peer.chain(), judge.authority_der(), Some(&members), NOW)
                .is_ok_and(|it| it.1 == Standing::Full)
        };

        assert!(accepts(&late, &before, &forged), "until the replacement, the CA's key makes members");
        assert!(accepts(&late, &before, &renewed) && accepts(&renewed, &before, &late));
        assert!(accepts(&renewed, &after, &late) && accepts(&late, &after, &renewed));

        for judge in [&late, &renewed] {
            assert!(!accepts(judge, &after, &forged) && !accepts(judge, &after, &node(&next(&old))));
        }
        assert!(!accepts(&renewed, &before, &forged), "the state is replayed after a restart");
    }

    #[test]
    fn the_limited_ca_vouches_only_for_the_towns_names() {
        let (authority, key) = (next(&first()), NodeKey::generate().unwrap());
        let limited = authority.limited(&["apps.internal".into()], &[subject(&key)], NOW).unwrap();
        let accepts = |name: &str, addresses: Vec<IpAddr>| {
            let (key, service) =
                (HttpsKey::generate().unwrap(), Service { names: vec![name.into()], addresses });
            let papers = https::issue_for_service(&authority, key.public_half(), &service, NOW).unwrap();
            client_accepts(&limited, &HttpsIdentity::new(&key, &papers).unwrap().chain())
        };

        assert!(accepts("*.apps.internal", vec![]) && accepts("cloud", vec![[10, 0, 0, 1].into()]));
        assert!(!accepts("bank.example", vec![]) && !accepts("bank.cloud", vec![]));
        assert!(!accepts("cloud", vec![[10, 0, 0, 2].into()]));
    }
}
