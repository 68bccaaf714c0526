//! Connects to a published address as a visitor does, and checks the certificate that is served there.

use std::{
    collections::{BTreeMap, BTreeSet},
    net::SocketAddr,
    sync::{Arc, Mutex},
    time::{Duration, SystemTime, UNIX_EPOCH},
};

use anyhow::{Context, Result};
use scp_backend::probe::{Outcome, Reach};
use scp_router::CertificateInfo;
use tokio::{
    net::TcpStream,
    time::{Instant, timeout},
};

/// Time for a connection. It allows for a lost packet, and ends before `status` stops waiting.
const CONNECTS_WITHIN: Duration = Duration::from_millis(2_500);
/// The same for an address that may never answer this server, and must not delay every `status`.
const MAY_CONNECT_WITHIN: Duration = Duration::from_millis(200);
/// A certificate's issuer may have a clock that is ahead of this server's.
const CLOCK_SKEW_MS: u64 = 5 * 60_000;
/// Time after the first visit to a host name in which its router gets a certificate.
const ISSUED_WITHIN: Duration = Duration::from_secs(20);

/// What this process has visited.
#[derive(Default, Clone)]
pub(super) struct Reached {
    /// The addresses to which it has connected. The city has few.
    addresses: Arc<Mutex<BTreeSet<SocketAddr>>>,
    /// The first visit to each host name. The state does not know since when a route exists.
    hosts: Arc<Mutex<BTreeMap<String, Instant>>>,
}

impl Reached {
    /// Records a visit to `host`, and excuses a missing certificate while that name is new.
    fn excuse(&self, host: &str, outcome: Outcome, now: Instant) -> Outcome {
        let first = *scp_host::lock(&self.hosts).entry(host.to_owned()).or_insert(now);
        let is_awaited = matches!(outcome, Outcome::CertificateUnfit) && now - first < ISSUED_WITHIN;
        if is_awaited { Outcome::CertificateAwaited } else { outcome }
    }
}

pub(super) async fn visit(
    reached: &Reached,
    address: SocketAddr,
    host: Option<&str>,
    reach: Reach,
) -> Result<Outcome> {
    let has_worked = scp_host::lock(&reached.addresses).contains(&address);
    let is_expected = has_worked || reach == Reach::Expected;
    let limit = if is_expected { CONNECTS_WITHIN } else { MAY_CONNECT_WITHIN };
    let Ok(Ok(stream)) = timeout(limit, TcpStream::connect(address)).await else {
        return Ok(if is_expected { Outcome::Blocked { has_worked } } else { Outcome::OutOfReach });
    };
    scp_host::lock(&reached.addresses).insert(address);

    let Some(host) = host else { return Ok(Outcome::Passed) };
    let served = scp_router::probe::served_certificate(stream, host).await;
    let served = served.with_context(|| format!("TLS with {address} failed"))?;
    let now_ms = SystemTime::now().duration_since(UNIX_EPOCH)?.as_millis().try_into()?;
    Ok(reached.excuse(host, check_certificate(&served, host, now_ms), Instant::now()))
}

fn check_certificate(served: &CertificateInfo, host: &str, now_ms: u64) -> Outcome {
    let parent = host.split_once('.').map(|(_, parent)| parent);
    let covers =
        |name: &String| name == host || name.strip_prefix("*.").is_some_and(|rest| Some(rest) == parent);
    if !served.hosts.iter().any(covers) || served.not_before.0 > now_ms + CLOCK_SKEW_MS {
        Outcome::CertificateUnfit
    } else if served.not_after.0 < now_ms {
        Outcome::CertificateExpired
    } else {
        Outcome::Passed
    }
}

#[cfg(test)]
mod tests {
    use scp_model::Timestamp;
    use tokio::net::TcpListener;

    use super::*;

    #[test]
    fn only_a_new_host_name_may_lack_its_certificate() {
        let reached = Reached::default();
        let now = Instant::now();
        let unfit = |host, at| reached.excuse(host, Outcome::CertificateUnfit, at);

        assert_eq!(unfit("town.example", now), Outcome::CertificateAwaited);
        assert_eq!(unfit("town.example", now + ISSUED_WITHIN), Outcome::CertificateUnfit);
        assert_eq!(unfit("new.example", now + ISSUED_WITHIN), Outcome::CertificateAwaited);
        assert_eq!(
            reached.excuse("old.example", Outcome::CertificateExpired, now),
            Outcome::CertificateExpired
        );
    }

    #[test]
    fn a_certificate_must_name_the_host_and_be_valid_now() {
        let served = CertificateInfo {
            hosts: vec!["town.example".into(), "*.apps.example".into()],
            not_before: Timestamp(1_000_000),
            not_after: Timestamp(2_000_000),
            issuer: "a private CA".into(),
            chain: String::new(),
        };

        for (host, now_ms, expected) in [
            ("town.example", 999_000, Outcome::Passed),
            ("shop.apps.example", 2_000_000, Outcome::Passed),
            ("www.shop.apps.example", 1_500_000, Outcome::CertificateUnfit),
            ("town.example", 1, Outcome::CertificateUnfit),
            ("town.example", 2_000_001, Outcome::CertificateExpired),
        ] {
            assert_eq!(check_certificate(&served, host, now_ms), expected, "{host} at {now_ms}");
        }
    }

    #[tokio::test]
    async fn an_address_that_may_be_out_of_reach_fails_only_after_it_has_worked() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        let reached = Reached::default();
        assert_eq!(visit(&reached, address, None, Reach::Possible).await.unwrap(), Outcome::Passed);

        drop(listener);
        let after_success = visit(&reached, address, None, Reach::Possible).await;
        assert_eq!(after_success.unwrap(), Outcome::Blocked { has_worked: true });
        let without_success = visit(&Reached::default(), address, None, Reach::Possible).await;
        assert_eq!(without_success.unwrap(), Outcome::OutOfReach);
    }
}
