//! The outbound proxy and the mail relay: validation of their settings, the connection test, and the mail queue.

use std::{collections::BTreeMap, time::Duration};

use futures::future::join_all;
use rustls::{
    RootCertStore,
    pki_types::{CertificateDer, pem::PemObject},
};
use scp_api_core::{
    authorize::{Action, Scope},
    call::{Answer, Call},
    invalid::Invalid,
    view::node_reference,
};
use scp_backend::{
    QueuedMail,
    requests::{GetMailQueue, QUICK, SLOW, TestOutbound},
};
use scp_model::{
    Kind, NodeId, ResourceKey, Subject, Text,
    app::settings::{MailOauth, MailRelay},
    backup::target::TargetLocation,
    health::alert::Alert,
    login_url::LoginUrl,
    settings::outbound::{OutboundProxy, block},
};
use scp_state::State;

use crate::{
    body::Body,
    input::alert::{self, Destination},
    texts, v1,
};

const MICROSOFT_SCOPE: &str = "https://outlook.office365.com/.default";

pub(crate) async fn test_outbound(call: Call, Body(body): Body<v1::OutboundTest>) -> Answer {
    call.may(Action::AppSourceManage, Scope::City)?;
    let mut targets = destinations(&call.state);
    let mut invalid = Invalid::default();
    if let Some(url) = &body.url
        && let Some(origin) =
            invalid.take("url", alert::origin(url).ok_or_else(texts::must_begin_with_https_http))
    {
        // Test only that server, with its private CA if the city knows one.
        let authority = targets.get(&origin).cloned().flatten();
        targets = BTreeMap::from([(origin, authority)]);
    }
    invalid.finish()?;

    let call = &call;
    let mut checks = Vec::new();
    for (url, authority) in targets {
        for node in call.state.nodes_up() {
            let request = TestOutbound { url: url.clone(), authority: authority.clone() };
            let id = node.id;
            let node = node.profile.name.to_string();
            let destination = url.clone();
            checks.push(async move {
                let reply = call.cluster().call(id, request, SLOW).await;
                let (proxy, outcome) = reply.unwrap_or_else(|error| (None, Err(Text::of(&error))));
                v1::OutboundCheck { node, destination, proxy, failure: outcome.err().map(String::from) }
            });
        }
    }

    let checks = join_all(checks).await;
    call.ok(&v1::OutboundReport { checks })
}

/// Lists the external servers (URL origins) that the city is configured to contact, each with its private CA, if any.
fn destinations(state: &State) -> BTreeMap<String, Option<String>> {
    let settings = state.app_settings();
    let registries = &settings.registries;
    let mirrors =
        [&registries.pypi, &registries.npm, &registries.composer, &registries.debian].into_iter().flatten();
    let tokens = settings.mail.iter().flat_map(|mail| &mail.oauth).map(|oauth| &oauth.token_url);

    let webhooks = state
        .each::<Alert>()
        .filter(|(resource, _)| resource.project.is_none())
        .map(|(_, alert)| &alert.address);
    let mut urls: Vec<_> = mirrors.chain(tokens).chain(webhooks).map(|url| (url.clone(), None)).collect();
    urls.extend(settings.acme.iter().map(|acme| (acme.directory.clone(), acme.root.clone())));
    urls.extend(state.backups.targets.values().filter_map(|target| match &target.access.location {
        TargetLocation::S3 { endpoint, authority, .. } => Some((endpoint.clone(), authority.clone())),
        TargetLocation::Sftp { host, port, .. } if host.contains(':') => {
            Some((format!("sftp://[{host}]:{port}"), None))
        }
        TargetLocation::Sftp { host, port, .. } => Some((format!("sftp://{host}:{port}"), None)),
        TargetLocation::Folder { .. } | TargetLocation::Partner { .. } => None,
    }));

    urls.into_iter().filter_map(|(url, authority)| Some((alert::origin(&url)?, authority))).collect()
}

/// The length and the first mails of each server's queue; `None` if the server does not answer.
pub(super) async fn mail_queues(
    call: &Call,
    timeout: Duration,
) -> Vec<(NodeId, Option<(u64, Vec<QueuedMail>)>)> {
    let mut requests = Vec::new();
    for node in call.state.nodes.values() {
        let id = node.id;
        let is_up = node.is_up();
        requests.push(async move {
            (id, if is_up { call.cluster().call(id, GetMailQueue {}, timeout).await.ok() } else { None })
        });
    }

    join_all(requests).await
}

pub(crate) async fn show_mail_queue(call: Call) -> Answer {
    call.may(Action::NodeRead, Scope::City)?;
    let mut queue = v1::MailQueue { total: 0, mails: Vec::new(), unreachable: Vec::new() };
    for (node, reply) in mail_queues(&call, QUICK).await {
        let node = node_reference(&call.state, node).name;
        let Some((total, mails)) = reply else {
            queue.unreachable.push(node);
            continue;
        };
        queue.total += total;

        for mail in mails {
            let app = call.state.resources.get(&ResourceKey { kind: Kind::App, id: mail.app });
            let project = app.and_then(|resource| call.state.name_of(Subject::Project(resource.project?)));
            queue.mails.push(v1::QueuedMail {
                node: node.clone(),
                project: project.map(ToString::to_string).unwrap_or_default(),
                app: app.map_or_else(|| mail.app.to_string(), |resource| resource.name.to_string()),
                queued_at: mail.queued_at.into(),
                bytes: mail.bytes,
                error: mail.error,
            });
        }
    }

    queue.mails.sort_by_key(|mail| mail.queued_at);
    call.ok(&queue)
}

pub(super) fn changed_proxy(
    before: Option<OutboundProxy>,
    change: &v1::OutboundProxyChange,
    invalid: &mut Invalid,
) -> Option<OutboundProxy> {
    if change.url.as_deref() == Some("") {
        return None;
    }

    let mut proxy = before.unwrap_or_default();
    let url =
        invalid.take("outbound_proxy.url", parse_proxy_url(change.url.as_deref().unwrap_or(&proxy.url)))?;
    // Drop the stored credentials when the proxy's URL changes. Otherwise a caller could learn the password
    // by pointing the URL at their own server.
    if url != proxy.url {
        proxy.url = url;
        proxy.login = None;
    }

    if let Some(login) = &change.login {
        let is_valid = login.is_empty() || login.contains(':') && !login.contains(char::is_control);
        invalid.check(is_valid, "outbound_proxy.login", texts::must_be_user_password());
        proxy.login = if login.is_empty() { None } else { Some(login.clone()) };
    }

    if let Some(pem) = &change.ca {
        proxy.authority = invalid.take("outbound_proxy.ca", parse_authority(pem))?;
    }
    if let Some(list) = &change.exceptions {
        proxy.exceptions = invalid.take("outbound_proxy.exceptions", parse_hosts(list))?;
    }
    if let Some(list) = &change.build_domains {
        proxy.build_domains = invalid.take("outbound_proxy.build_domains", parse_hosts(list))?;
    }

    Some(proxy)
}

fn parse_proxy_url(text: &str) -> Result<String, Text> {
    let place = text.trim().trim_start_matches("http://").trim_end_matches('/');
    if place.contains('@') {
        return Err(texts::cannot_contain_login_give_user());
    }
    let has_port = place.rsplit_once(':').is_some_and(|(_, port)| port.parse::<u16>().is_ok());
    let url = if has_port && !place.contains('/') { alert::origin(&format!("http://{place}")) } else { None };
    url.ok_or_else(texts::must_be_http_host_port)
}

fn parse_hosts(list: &[String]) -> Result<Vec<String>, Text> {
    let is_label = |label: &str| {
        !label.is_empty() && label.chars().all(|c| c.is_ascii_alphanumeric() || "-_".contains(c))
    };
    let read = |text: &str| {
        let host = text.trim_start_matches("*.").trim_matches('.').to_ascii_lowercase();
        let is_domain = host.split('.').all(is_label) && host.contains(char::is_alphabetic);
        if host == "*" || is_domain || block(&host).is_some() {
            Ok(host)
        } else {
            Err(texts::not_domain_address_or_cidr(&format!("{text:?}")))
        }
    };
    list.iter().map(|item| item.trim()).filter(|item| !item.is_empty()).map(read).collect()
}

/// Validates a file of CA certificates; returns `None` for an empty text. A private key is rejected, because every tenant can
/// read this setting. Including one is an easy mistake, since Squid stores the certificate and key in one file.
pub(super) fn parse_authority(pem: &str) -> Result<Option<String>, Text> {
    if pem.is_empty() {
        return Ok(None);
    }
    if pem.contains("PRIVATE KEY") {
        return Err(texts::contains_private_key_give_only());
    }

    let mut roots = RootCertStore::empty();
    let is_valid = CertificateDer::pem_slice_iter(pem.as_bytes())
        .all(|parsed| parsed.is_ok_and(|certificate| roots.add(certificate).is_ok()));
    if is_valid && !roots.is_empty() {
        Ok(Some(pem.to_owned()))
    } else {
        Err(texts::must_be_certificates_in_pem())
    }
}

pub(super) fn set_mail_options(
    relay: &mut MailRelay,
    before: Option<MailRelay>,
    body: &v1::AppSettingsChange,
    invalid: &mut Invalid,
) {
    if let Some(before) = before {
        let is_same =
            LoginUrl::read(&before.url).without_secrets() == LoginUrl::read(&relay.url).without_secrets();
        relay.rewrites_from = before.rewrites_from;
        relay.authority = before.authority;
        relay.oauth = if is_same { before.oauth } else { None };
    }

    relay.rewrites_from = body.mail_rewrite_from.unwrap_or(relay.rewrites_from);
    if let Some(pem) = &body.mail_ca {
        relay.authority = invalid.take("mail_ca", parse_authority(pem)).flatten();
    }
    if let Some(client) = &body.mail_oauth {
        relay.oauth = invalid.take("mail_oauth", parse_oauth(client.clone())).flatten();
    }
}

fn parse_oauth(client: v1::MailOauth) -> Result<Option<MailOauth>, Text> {
    let v1::MailOauth { token_url, client_id, client_secret, scope } = client;
    if token_url.is_empty() && client_id.is_empty() {
        return Ok(None);
    }
    if client_id.is_empty() || client_secret.is_empty() {
        return Err(texts::needs_client_id_secret());
    }

    match alert::read(&token_url) {
        Ok(Destination::Hook(url)) if !url.authority().contains('@') => {
            let scope = scope.unwrap_or_else(|| MICROSOFT_SCOPE.to_owned());
            Ok(Some(MailOauth { token_url: url.to_string(), client_id, client_secret, scope }))
        }
        Ok(_) | Err(_) => Err(texts::needs_https_url_token_endpoint()),
    }
}
