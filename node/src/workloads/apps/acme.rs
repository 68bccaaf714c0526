//! Obtains and renews certificates by ACME, on the leader, one at a time.
//!
//! ```text
//!  order ─▶ the challenge is committed ─▶ every router answers it ─▶ the CA validates ─▶ the certificate is committed
//! ```
//! A DNS-01 challenge goes to the DNS server instead of the routers.
//! A leader that is replaced meanwhile leaves a challenge behind, and the next one orders again.

use std::{ops::RangeInclusive, time::Duration};

use anyhow::{Context, Result, ensure};
use scp_model::{
    Actor, Command, ProjectId, ResourceId, ResourceKey, Timestamp,
    app::settings::{Acme, AppSettings, DnsUpdates, MacKey, WildcardOrder},
    command::ChangeResource,
    resource::{Of, Spec},
    site::{Certificate, Issued},
};
use scp_router::acme::{Account, CertificateOrder, Directory};
use scp_state::State;

use super::inspect_certificate;
use crate::{
    consensus::proposer::Proposer,
    identity::secrets::{self, Unreadable},
    startup::services::Service,
    workloads::clipped,
};

const ROUND_INTERVAL: Duration = Duration::from_secs(1);
/// Time within which followers apply a commit and configure their routers.
const PROPAGATION_DELAY: Duration = Duration::from_secs(1);
/// The pause after a failed order. Let's Encrypt allows five failed validations an hour for a host name. It also limits the
/// orders of an account, which all projects share, so a name that keeps failing is tried less and less often.
const RETRY_MS: RangeInclusive<u64> = 15 * 60_000..=6 * 3_600_000;

pub(super) struct AcmeOrders(pub(super) Proposer);

/// When a certificate is to be ordered next.
fn next_order(certificate: &Certificate, created_at: Timestamp) -> Timestamp {
    let needed_at = match &certificate.issued {
        Some(issued) if !certificate.is_interim => issued.renewal_at(),
        Some(_) | None => created_at,
    };
    after_pause(needed_at, certificate.failure.as_ref())
}

fn next_wildcard_order(settings: &AppSettings) -> Option<Timestamp> {
    let order = settings.acme.as_ref()?.wildcard.as_ref()?;
    let needed_at = order.pending_since.or(settings.wildcard.as_ref().map(Issued::renewal_at));
    Some(after_pause(needed_at.unwrap_or_default(), order.failure.as_ref()))
}

fn after_pause(needed_at: Timestamp, failure: Option<&(Timestamp, String)>) -> Timestamp {
    let Some((failed_at, _)) = failure else { return needed_at };
    let pause_ms = (failed_at.since_ms(needed_at) / 4).clamp(*RETRY_MS.start(), *RETRY_MS.end());
    failed_at.plus_ms(pause_ms).max(needed_at)
}

struct DueCertificate {
    id: ResourceId,
    project: Option<ProjectId>,
    host: String,
}

/// Picks the due certificate that has waited longest, so that names whose orders fail slowly do not starve
/// the others.
fn due(state: &State, now: Timestamp) -> Option<DueCertificate> {
    let has_route =
        |certificate: &Certificate| state.takers_of(&certificate.host).any(|(path, _)| path.is_some());
    let ordered = state.each::<Certificate>().filter(|(resource, certificate)| {
        certificate.is_acme && (resource.project.is_none() || has_route(certificate))
    });
    let (at, resource, certificate) = ordered
        .map(|(resource, certificate)| (next_order(certificate, resource.created_at), resource, certificate))
        .min_by_key(|(at, ..)| *at)?;
    if at > now {
        return None;
    }

    Some(DueCertificate { id: resource.id, project: resource.project, host: certificate.host.clone() })
}

fn is_renewal(state: &State, id: ResourceId) -> bool {
    state.each::<Certificate>().any(|(resource, certificate)| {
        resource.id == id && certificate.issued.is_some() && !certificate.is_interim
    })
}

impl AcmeOrders {
    /// Updates a resource. Has no effect if the resource is gone, or `change` returns `None`.
    async fn change<T: Of>(&self, id: ResourceId, change: impl FnOnce(&T) -> Option<Spec>) -> Result<()> {
        let state = self.0.published.state();
        let Some(resource) = state.resources.get(&ResourceKey { kind: T::KIND, id }) else { return Ok(()) };
        let Some(spec) = T::of(&resource.spec).and_then(change) else { return Ok(()) };

        let command =
            Command::ChangeResource(Box::new(ChangeResource { id, basis: resource.generation, spec }));
        let answer = self.0.command(Actor::Leader(self.0.me()), command).await?;
        Ok(answer.result?)
    }

    /// Changes a certificate, unless a user has meanwhile uploaded one or renamed the console.
    async fn change_certificate(
        &self,
        id: ResourceId,
        host: &str,
        change: impl FnOnce(&mut Certificate),
    ) -> Result<()> {
        let changed = |before: &Certificate| {
            if !before.is_acme || before.host != host {
                return None;
            }

            let mut certificate = before.clone();
            change(&mut certificate);
            Some(Spec::Certificate(certificate))
        };
        self.change(id, changed).await
    }

    async fn account(&self, acme: &Acme) -> Result<Account> {
        let mut directory = Directory {
            url: acme.directory.clone(),
            contact: acme.contact.clone(),
            root: acme.root.clone(),
            external_account: None,
        };

        if let Some(credentials) = &acme.account {
            let state = self.0.published.state();
            let key = scp_model::encryption::secret::key_of(None);
            match secrets::opened(&state, &self.0.keyring(), key, credentials).await {
                Err(Unreadable::Lost) => {}
                opened => return Ok(Account::restore(&directory, &opened?).await?),
            }
        }

        if let Some(key) = &acme.external_account {
            directory.external_account = Some(self.opened(key).await?);
        }

        let account = Account::create(&directory).await?;
        let stored = |settings: &AppSettings| {
            // Store the new account unless the settings that define it have changed meanwhile. Unrelated changes must
            // not discard it, because a CA may accept an external account binding (EAB) key only once.
            let mut settings = settings.clone();
            let current = settings.acme.as_mut()?;
            let is_same_account = current.directory == acme.directory
                && current.contact == acme.contact
                && current.external_account == acme.external_account;
            if !is_same_account {
                return None;
            }

            current.account = Some(account.credentials().to_owned());
            Some(Spec::AppSettings(settings))
        };

        self.change(AppSettings::ID, stored).await?;
        Ok(account)
    }

    async fn opened(&self, key: &MacKey) -> Result<MacKey> {
        let state = self.0.published.state();
        let name = scp_model::encryption::secret::key_of(None);
        let secret = secrets::opened(&state, &self.0.keyring(), name, &key.secret).await;
        Ok(MacKey {
            id: key.id.clone(),
            secret: secret.with_context(|| format!("cannot read the key {}", key.id))?,
        })
    }

    async fn by_dns(&self, acme: &Acme, account: &Account, host: &str) -> Result<Issued> {
        let server = acme.dns.as_ref().context("no DNS server is set: scpctl app settings set --help")?;
        let server = DnsUpdates { key: self.opened(&server.key).await?, ..server.clone() };
        inspected(&account.obtain_by_dns(host, &server).await?)
    }

    async fn by_http(&self, order: CertificateOrder, id: ResourceId, host: &str) -> Result<Issued> {
        if let Some(challenge) = order.challenge() {
            let challenge = (challenge.token.clone(), challenge.key_authorization.clone());
            self.change_certificate(id, host, |certificate| certificate.challenge = Some(challenge)).await?;
            tokio::time::sleep(PROPAGATION_DELAY).await;
        }
        inspected(&order.finish().await?)
    }

    /// Orders a certificate. Any project can add a route for any unused host name, so a route does not show
    /// ownership. The city's DNS key and CA account therefore validate only names assigned to the project.
    /// Other names must resolve to the router, for HTTP-01.
    async fn obtain(
        &self,
        acme: &Acme,
        id: ResourceId,
        project: Option<ProjectId>,
        host: &str,
    ) -> Result<Issued> {
        let owner = acme.owner_of(host);
        let is_assigned = project.is_none() || owner == project;
        let refusal = format!(
            "{host} is not assigned to this project; an administrator assigns it: scpctl app settings set --acme-name {host}=PROJECT"
        );
        ensure!(is_assigned || owner.is_none() && acme.external_account.is_none(), refusal);

        let account = self.account(acme).await?;
        if !is_assigned || acme.dns.is_none() {
            let order = account.order(host).await?;
            // The CA may have cached an authorization obtained with the city's DNS key, and would then skip
            // the HTTP-01 challenge for a name not assigned to this project. Allow that only for a renewal.
            let may_borrow_proof = acme.dns.is_some() && order.is_preauthorized();
            ensure!(!may_borrow_proof || is_renewal(&self.0.published.state(), id), refusal);
            return self.by_http(order, id, host).await;
        }

        let error = match self.by_dns(acme, &account, host).await {
            Ok(issued) => return Ok(issued),
            Err(error) => error,
        };

        // Fall back to HTTP-01: the name may be outside the DNS server's zones, or the key may not be allowed
        // to change it.
        let second = async { self.by_http(account.order(host).await?, id, host).await };
        second.await.with_context(|| format!("{error:#}. HTTP-01 failed too"))
    }

    async fn order_wildcard(&self, acme: &Acme, domain: &str) -> Result<()> {
        let host = format!("*.{domain}");
        let outcome = async { self.by_dns(acme, &self.account(acme).await?, &host).await }.await;
        let now = self.0.clock.now();

        // Record the result, unless a user has changed the request meanwhile.
        let record = |before: &AppSettings| {
            if before.domain != domain {
                return None;
            }

            let mut settings = before.clone();
            let current = settings.acme.as_mut()?;
            if current.wildcard != acme.wildcard {
                return None;
            }

            let order = current.wildcard.as_mut()?;
            match outcome {
                Ok(issued) => {
                    *order = WildcardOrder::default();
                    settings.wildcard = Some(issued);
                }
                Err(error) => order.failure = Some((now, clipped(&format!("{error:#}")))),
            }

            Some(Spec::AppSettings(settings))
        };

        self.change(AppSettings::ID, record)
            .await
            .with_context(|| format!("the certificate of {host} is not stored"))
    }
}

fn inspected(issued: &scp_router::acme::Issued) -> Result<Issued> {
    let (inspected, _hosts) = inspect_certificate(&issued.chain, &issued.key)?;
    Ok(inspected)
}

impl Service for AcmeOrders {
    const NAME: &str = "acme";
    /// Longer than all steps of a DNS-01 order and an HTTP-01 order together, so that an order's own failure
    /// is recorded first.
    const DEADLINE: Duration = Duration::from_secs(1200);

    /// A failed order does not fail the service. It is recorded on the certificate.
    async fn reconcile(&mut self) -> Result<()> {
        let state = self.0.published.state();
        let is_leader = self.0.raft.status().borrow().leader == Some(self.0.me());
        if !is_leader || state.backups.lineage.is_rehearsal {
            return Ok(());
        }
        let Some(acme) = &state.app_settings().acme else { return Ok(()) };

        if next_wildcard_order(state.app_settings()).is_some_and(|at| at <= self.0.clock.now()) {
            return Box::pin(self.order_wildcard(acme, &state.app_settings().domain)).await;
        }
        let Some(DueCertificate { id, project, host }) = due(&state, self.0.clock.now()) else {
            return Ok(());
        };

        let outcome = Box::pin(self.obtain(acme, id, project, &host)).await;
        let now = self.0.clock.now();
        let record = |certificate: &mut Certificate| {
            certificate.challenge = None;
            certificate.failure = None;
            match outcome {
                Ok(issued) => {
                    certificate.issued = Some(issued);
                    certificate.is_interim = false;
                }
                Err(error) => certificate.failure = Some((now, clipped(&format!("{error:#}")))),
            }
        };

        self.change_certificate(id, &host, record)
            .await
            .with_context(|| format!("the certificate of {host} is not stored"))
    }

    async fn wait(&mut self) {
        tokio::time::sleep(ROUND_INTERVAL).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_name_that_keeps_failing_is_ordered_less_often() {
        let minute = |count: u64| Timestamp(count * 60_000);
        let issued = Issued {
            chain: String::new(),
            key: String::new(),
            issuer: String::new(),
            not_before: minute(0),
            not_after: minute(9000),
        };

        for (issued, failed_at, next) in [
            (None, None, 0),
            (None, Some(1), 16),
            (None, Some(400), 500),
            (None, Some(9000), 9360),
            (Some(&issued), None, 6000),
            (Some(&issued), Some(6001), 6016),
        ] {
            let certificate = Certificate {
                host: "shop.example.org".into(),
                is_acme: true,
                issued: issued.cloned(),
                is_interim: false,
                challenge: None,
                failure: failed_at.map(|at| (minute(at), "no DNS record".into())),
                upload: None,
            };
            assert_eq!(next_order(&certificate, minute(0)), minute(next), "{failed_at:?}");
        }
    }
}
