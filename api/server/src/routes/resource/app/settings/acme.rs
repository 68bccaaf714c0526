//! Changes of the settings for ACME. No error quotes a key.

use std::net::{IpAddr, SocketAddr};

use data_encoding::{BASE64, BASE64_NOPAD};
use scp_api_core::{
    call::Call,
    invalid::{Invalid, Unusable},
};
use scp_model::{
    app::settings::{Acme, AppSettings, DnsUpdates, MacKey, WildcardOrder},
    site::check_host,
};

use super::{mail_address, optional, url};
use crate::{texts, v1::AppSettingsChange};

const TSIG_ALGORITHMS: [&str; 6] =
    ["hmac-md5", "hmac-sha1", "hmac-sha224", "hmac-sha256", "hmac-sha384", "hmac-sha512"];
const KEY_BYTES_MAX: usize = 512;
const DNS_PORT: u16 = 53;

pub(super) fn set(call: &Call, settings: &mut AppSettings, body: &AppSettingsChange, invalid: &mut Invalid) {
    let before = settings.acme.take().unwrap_or_default();
    let Some(directory) = optional(body.acme_directory.as_deref(), Some(&before.directory)) else {
        invalid.check(!sets_details(body), "acme_directory", texts::needed_for_other_settings_acme());
        return;
    };
    let Some(directory) = invalid.take("acme_directory", url(&directory, &["https://"])) else { return };
    let contact = optional(body.acme_contact.as_deref(), before.contact.as_deref());
    let contact = contact.and_then(|text| invalid.take("acme_contact", mail_address(&text)));
    let root = optional(body.acme_root.as_deref(), before.root.as_deref());

    let is_same_ca = before.directory == directory;
    let former_id = before.external_account.as_ref().map(|account| account.id.clone());
    let kept_account = if is_same_ca { before.external_account } else { None };
    let external_account = external_account(kept_account, body, invalid);
    let is_same_customer = external_account.as_ref().map(|account| &account.id) == former_id.as_ref();
    let account =
        if is_same_ca && is_same_customer && before.contact == contact { before.account } else { None };

    let dns = dns_updates(before.dns, body, invalid);

    let mut names = before.names;
    for (name, project) in &body.acme_names {
        let name = name.trim_end_matches('.').to_ascii_lowercase();
        invalid.take("acme_name", check_host(&name));
        if project.is_empty() {
            invalid.check(names.remove(&name).is_some(), "acme_name", texts::not_assigned(&name));
        } else if let Some(project) =
            invalid.take("acme_name", call.find_project(project).map_err(Unusable::from))
        {
            names.insert(name, project.id);
        }
    }

    let order = Some(WildcardOrder { pending_since: Some(call.cluster().now()), failure: None });
    let is_issued = settings.wildcard.is_some() && before.wildcard == Some(WildcardOrder::default());
    let is_same_order = is_same_ca && settings.domain == call.state.app_settings().domain;
    let wildcard = match body.acme_wildcard {
        // Do not order the same certificate again, because CAs limit the number of duplicates.
        Some(true) if is_issued && is_same_order && body.wildcard.is_none() => before.wildcard,
        Some(true) => order,
        Some(false) => None,
        None if body.wildcard.is_some() => None,
        None if !is_same_order => before.wildcard.and(order),
        None => before.wildcard,
    };

    let has_server = dns.is_some() || body.acme_dns_server.as_ref().is_some_and(|server| !server.is_empty());
    invalid.check(
        wildcard.is_none() || has_server,
        "acme_dns_server",
        texts::needed_for_wildcard_certificate_by(),
    );

    settings.acme = Some(Acme { directory, contact, root, account, external_account, dns, names, wildcard });
}

/// Whether the request sets any ACME setting other than the directory.
fn sets_details(body: &AppSettingsChange) -> bool {
    let fields = [
        &body.acme_contact,
        &body.acme_root,
        &body.acme_eab_id,
        &body.acme_eab_key,
        &body.acme_dns_server,
        &body.acme_dns_key,
    ];
    let mut values = fields.into_iter().flatten().chain(body.acme_names.values());
    values.any(|value| !value.is_empty()) || body.acme_wildcard == Some(true)
}

fn external_account(
    before: Option<MacKey>,
    body: &AppSettingsChange,
    invalid: &mut Invalid,
) -> Option<MacKey> {
    match (body.acme_eab_id.as_deref().map(str::trim), body.acme_eab_key.as_deref()) {
        (None, None) => before,
        (Some(""), _) => None,
        (Some(id), Some(key)) => {
            let secret = base64_secret(key).ok_or_else(texts::ca_hmac_key_in_base64);
            Some(MacKey { id: id.into(), secret: invalid.take("acme_eab_key", secret)? })
        }
        (Some(id), None) => invalid.take(
            "acme_eab_key",
            before.filter(|key| key.id == id).ok_or_else(texts::needed_with_key_identifier),
        ),
        (None, Some(_)) => invalid.take("acme_eab_id", Err(texts::needed_with_key())),
    }
}

fn dns_updates(
    before: Option<DnsUpdates>,
    body: &AppSettingsChange,
    invalid: &mut Invalid,
) -> Option<DnsUpdates> {
    let server = match (body.acme_dns_server.as_deref(), &body.acme_dns_key) {
        (None, None) => return before,
        (Some(""), _) => return None,
        (Some(text), _) => dns_server(text).ok_or_else(texts::host_name_or_address_with),
        (None, Some(_)) => before
            .as_ref()
            .map(|updates| (updates.host.clone(), updates.port))
            .ok_or_else(texts::needed_with_key),
    };

    let key = match &body.acme_dns_key {
        Some(text) => tsig_key(text).ok_or_else(texts::output_tsig_keygen_or_hmac),
        None => before.map(|updates| updates.key).ok_or_else(texts::needed_with_dns_server),
    };

    // Report both fields before giving up on either.
    let server = invalid.take("acme_dns_server", server);
    let key = invalid.take("acme_dns_key", key);
    let (host, port) = server?;
    Some(DnsUpdates { host, port, key: key? })
}

fn dns_server(text: &str) -> Option<(String, u16)> {
    let bare = text.parse::<IpAddr>().map(|address| SocketAddr::new(address, DNS_PORT));
    if let Ok(address) = bare.or_else(|_| text.parse::<SocketAddr>()) {
        return Some((address.ip().to_string(), address.port()));
    }

    let (host, port) = match text.split_once(':') {
        Some((host, port)) => (host, port.parse().ok()?),
        None => (text, DNS_PORT),
    };
    let host = host.trim_end_matches('.').to_ascii_lowercase();
    check_host(&host).ok().map(|()| (host, port))
}

/// Parses a TSIG key. Each part of the result is safe to use as one word in an `nsupdate` script.
fn tsig_key(text: &str) -> Option<MacKey> {
    let lines = text.lines().map(str::trim).filter(|line| !line.starts_with('#') && !line.starts_with("//"));
    let words = lines.flat_map(|line| line.split([' ', '\t', '"', '{', '}', ';', ':']));
    let words: Vec<&str> = words.filter(|word| !word.is_empty()).collect();
    let (algorithm, name, secret) = match words[..] {
        ["key", name, "algorithm", algorithm, "secret", secret]
        | ["key", name, "secret", secret, "algorithm", algorithm]
        | [algorithm, name, secret] => (algorithm.to_ascii_lowercase(), name, base64_secret(secret)?),
        _ => return None,
    };

    let is_name = name.len() <= 253 && name.bytes().all(|c| c.is_ascii_alphanumeric() || b"-_.".contains(&c));
    if is_name && TSIG_ALGORITHMS.contains(&algorithm.as_str()) {
        Some(MacKey { id: format!("{algorithm}:{name}"), secret })
    } else {
        None
    }
}

/// Normalises a secret to standard Base64. Accepts the standard and URL-safe alphabets, with or without padding.
fn base64_secret(text: &str) -> Option<String> {
    let text = text.trim().trim_end_matches('=').replace('-', "+").replace('_', "/");
    let bytes = BASE64_NOPAD.decode(text.as_bytes()).ok()?;
    if (1..=KEY_BYTES_MAX).contains(&bytes.len()) { Some(BASE64.encode(&bytes)) } else { None }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_and_servers_are_read_in_their_usual_forms_and_stay_single_words() {
        let key = MacKey { id: "hmac-sha256:acme".into(), secret: "+/8=".into() };
        for text in
            ["key \"acme\" {\r\n\talgorithm hmac-sha256;\n\tsecret \"+/8=\";\n};\n", "HMAC-SHA256:acme:-_8\n"]
        {
            assert_eq!(tsig_key(text).as_ref(), Some(&key));
        }

        for text in ["", "+/8=", "gss:acme:+/8=", "hmac-sha256:acme:+/8=\nsend"] {
            assert_eq!(tsig_key(text), None);
        }

        for (text, host, port) in
            [("NS.example.", "ns.example", 53), ("::1", "::1", 53), ("[::1]:54", "::1", 54)]
        {
            assert_eq!(dns_server(text), Some((host.to_owned(), port)));
        }

        assert_eq!(dns_server("ns\nsend"), None);
    }
}
