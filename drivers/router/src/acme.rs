//! Certificates by ACME. DNS-01 is one call, [`Account::obtain_by_dns`]; HTTP-01 has steps:
//!
//! ```text
//!  Account::create or ::restore ─▶ account.order(host) ─▶ order.challenge() to all routers ─▶ order.finish()
//! ```
//! Each step has a deadline. Orders are not retried here: a CA limits failed orders, so the caller decides when to try again.

mod dns;

use std::{error::Error as _, io, pin::Pin, time::Duration};

use bytes::Bytes;
use http_body_util::BodyExt;
use instant_acme::{
    AccountBuilder, AuthorizationStatus, BodyWrapper, BytesResponse, ChallengeStatus, ChallengeType, Error,
    ExternalAccountKey, HttpClient, Identifier, NewAccount, NewOrder, OrderStatus, Problem, RetryPolicy,
};
use scp_model::app::settings::{DnsUpdates, MacKey};

use crate::certificate::{read_certificates, to_pem};

const STEP_TIMEOUT: Duration = Duration::from_secs(30);
const FINISH_TIMEOUT: Duration = Duration::from_secs(180);
const BAD_NONCE: &str = "urn:ietf:params:acme:error:badNonce";
const NONCE_PAUSE: Duration = Duration::from_millis(500);
const POLLING: RetryPolicy = RetryPolicy::new().backoff(1.5).timeout(Duration::from_secs(80));

/// Awaits a request, and repeats it while the CA rejects its nonce, until the step's deadline. A CA may reject any nonce, and has then
/// not executed the request (RFC 8555, section 6.5). The library gives up after three attempts.
macro_rules! send {
    ($request:expr) => {
        loop {
            match $request.await {
                Err(Error::Api(problem)) if problem.r#type.as_deref() == Some(BAD_NONCE) => {}
                answer => break answer,
            }
            tokio::time::sleep(NONCE_PAUSE).await;
        }
    };
}

/// A certificate authority that speaks ACME.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Directory {
    pub url: String,
    /// An e-mail address for the CA's notices.
    pub contact: Option<String>,
    /// PEM: the CAs to trust for the connection to `url`, instead of the system's.
    pub root: Option<String>,
    /// The key for external account binding (EAB), which ties a new account to a customer of the CA.
    pub external_account: Option<MacKey>,
}

#[derive(Clone)]
pub struct Account {
    inner: instant_acme::Account,
    credentials: String,
}

/// An HTTP-01 challenge, which routers serve from `Routing::challenges`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Challenge {
    pub token: String,
    pub key_authorization: String,
}

pub struct CertificateOrder {
    inner: instant_acme::Order,
    host: String,
    kind: ChallengeType,
    challenge: Option<Challenge>,
    dns_value: Option<String>,
    is_preauthorized: bool,
}

/// A certificate chain and its key, both in PEM.
pub struct Issued {
    pub chain: String,
    pub key: String,
}

impl Account {
    /// Registers a new account, and thereby agrees to the CA's terms of service.
    pub async fn create(directory: &Directory) -> io::Result<Self> {
        let contact = directory.contact.as_ref().map(|contact| format!("mailto:{contact}"));
        let contact: Vec<&str> = contact.as_deref().into_iter().collect();
        let new =
            NewAccount { contact: &contact, terms_of_service_agreed: true, only_return_existing: false };
        let external = match &directory.external_account {
            Some(key) => {
                let secret = data_encoding::BASE64.decode(key.secret.as_bytes()).map_err(io::Error::other)?;
                Some(ExternalAccountKey::new(key.id.clone(), &secret))
            }
            None => None,
        };

        let client = Outbound::to(directory)?;
        let created =
            async { send!(client.builder().create(&new, directory.url.clone(), external.as_ref())) };
        let action = format!("create an ACME account at {}", directory.url);
        let (inner, credentials) = step(&action, STEP_TIMEOUT, created).await?;
        Ok(Self { inner, credentials: serde_json::to_string(&credentials)? })
    }

    /// Restores an account from stored [`Self::credentials`], using the directory URL that they contain.
    pub async fn restore(directory: &Directory, credentials: &str) -> io::Result<Self> {
        let parsed = serde_json::from_str(credentials)
            .map_err(|_| io::Error::other("the stored credentials of the ACME account are damaged"))?;
        let action = format!("use the ACME account at {}", directory.url);
        let builder = Outbound::to(directory)?.builder();
        let inner = step(&action, STEP_TIMEOUT, builder.from_credentials(parsed)).await?;
        Ok(Self { inner, credentials: credentials.to_owned() })
    }

    /// Returns the account's credentials. They are secret, because they hold its private key.
    pub fn credentials(&self) -> &str {
        &self.credentials
    }

    /// Starts an order with the HTTP-01 challenge.
    pub async fn order(&self, host: &str) -> io::Result<CertificateOrder> {
        self.start(host, ChallengeType::Http01).await
    }

    /// Obtains a certificate with the DNS-01 challenge. The host may be a wildcard.
    pub async fn obtain_by_dns(&self, host: &str, server: &DnsUpdates) -> io::Result<Issued> {
        let record = dns::Record::locate(server, host).await?;
        let order = self.start(host, ChallengeType::Dns01).await?;
        let Some(value) = order.dns_value.clone() else { return order.finish().await };
        let issued = match record.publish(&value).await {
            Ok(()) => order.finish().await,
            Err(error) => Err(error),
        };

        if let Err(error) = record.remove(&value).await {
            tracing::warn!(host, %error, "cannot remove the DNS record of an ACME challenge");
        }

        issued
    }

    async fn start(&self, host: &str, kind: ChallengeType) -> io::Result<CertificateOrder> {
        let start = async {
            let mut inner = send!(self.inner.new_order(&NewOrder::new(&[Identifier::Dns(host.to_owned())])))?;
            // The order caches its authorization, so only this first access sends a request.
            send!(async { inner.authorizations().next().await.transpose().map(|_| ()) })?;

            let mut challenge = None;
            let mut dns_value = None;
            let mut is_preauthorized = true;
            if let Some(mut authorization) = inner.authorizations().next().await.transpose()? {
                if authorization.status == AuthorizationStatus::Valid {
                    let has_passed_challenge = authorization.challenges.iter().any(|challenge| {
                        challenge.r#type == kind && challenge.status == ChallengeStatus::Valid
                    });
                    is_preauthorized = !has_passed_challenge;
                } else {
                    let offered = authorization.challenge(kind.clone()).ok_or(NO_CHALLENGE)?;
                    let key_authorization = offered.key_authorization().as_str().to_owned();
                    challenge = Some(Challenge { token: offered.token.clone(), key_authorization });
                    dns_value = Some(offered.key_authorization().dns_value());
                    is_preauthorized = false;
                }
            }

            Ok(CertificateOrder {
                inner,
                host: host.to_owned(),
                kind,
                challenge,
                dns_value,
                is_preauthorized,
            })
        };
        step(&format!("order a certificate for {host}"), STEP_TIMEOUT, start).await
    }
}

const NO_CHALLENGE: Error = Error::Unsupported("this type of challenge for this name");

impl CertificateOrder {
    /// The challenge that every router must serve before [`Self::finish`]. `None` if the CA still has a valid
    /// authorization for this host.
    pub fn challenge(&self) -> Option<&Challenge> {
        self.challenge.as_ref()
    }

    /// Whether the CA has authorized the host without the requested type of challenge: by a contract, or
    /// through a challenge of another type.
    pub fn is_preauthorized(&self) -> bool {
        self.is_preauthorized
    }

    /// Lets the CA fetch the challenge, and obtains a certificate for a new key.
    pub async fn finish(self) -> io::Result<Issued> {
        let Self { mut inner, host, kind, .. } = self;
        let finish = async {
            if let Some(mut authorization) = inner.authorizations().next().await.transpose()?
                && authorization.status == AuthorizationStatus::Pending
            {
                let mut challenge = authorization.challenge(kind).ok_or(NO_CHALLENGE)?;
                send!(challenge.set_ready())?;
            }

            match send!(inner.poll_ready(&POLLING)) {
                Ok(OrderStatus::Ready) => {}
                other => {
                    let cause = failed_challenge(&mut inner).await.map(Error::Api).or(other.err());
                    return Err(cause.unwrap_or(Error::Other("the CA rejected the order".into())));
                }
            }

            let key = send!(inner.finalize())?;
            let chain = send!(inner.poll_certificate(&POLLING))?;
            Ok(Issued { chain, key })
        };
        step(&format!("get a certificate for {host}"), FINISH_TIMEOUT, finish).await
    }
}

/// Returns the error of a failed challenge, which is the reason for an invalid order.
async fn failed_challenge(order: &mut instant_acme::Order) -> Option<Problem> {
    let mut authorizations = order.authorizations();
    let mut authorization = authorizations.next().await?.ok()?;
    send!(authorization.refresh()).ok()?.challenges.iter().find_map(|challenge| challenge.error.clone())
}

/// An HTTP client that connects through the city's outbound proxy, if there is one.
struct Outbound(reqwest::Client);

impl Outbound {
    fn to(directory: &Directory) -> io::Result<Self> {
        if !directory.url.starts_with("https://") {
            return Err(io::Error::other(format!(
                "the ACME directory {:?} is not an https:// URL",
                directory.url
            )));
        }

        let roots = directory.root.as_deref().map(read_certificates).transpose().map_err(|error| {
            io::Error::other(format!("cannot use the root certificate of the ACME server: {error}"))
        })?;
        let roots: Option<String> = roots.map(|certificates| certificates.iter().map(to_pem).collect());
        let client = scp_host::outbound::http_client(roots.as_deref())?.https_only(true);
        let client = client.redirect(reqwest::redirect::Policy::none()).build().map_err(io::Error::other)?;
        Ok(Self(client))
    }

    fn builder(&self) -> AccountBuilder {
        instant_acme::Account::builder_with_http(Box::new(Self(self.0.clone())))
    }
}

impl HttpClient for Outbound {
    fn request(
        &self,
        request: hyper::Request<BodyWrapper<Bytes>>,
    ) -> Pin<Box<dyn Future<Output = Result<BytesResponse, Error>> + Send>> {
        let (parts, body) = request.into_parts();
        let request = self.0.request(parts.method, parts.uri.to_string()).headers(parts.headers);
        Box::pin(async move {
            let body = body.collect().await.map(|body| body.to_bytes()).unwrap_or_default();
            let response = request.body(body).send().await.map_err(|error| Error::Other(Box::new(error)))?;
            Ok(BytesResponse::from(hyper::Response::<reqwest::Body>::from(response)))
        })
    }
}

/// Runs one step with a deadline, and words its failure for the user.
async fn step<T>(
    action: &str,
    patience: Duration,
    work: impl Future<Output = Result<T, Error>>,
) -> io::Result<T> {
    let result = tokio::time::timeout(patience, work).await.unwrap_or(Err(Error::Timeout(None)));
    result.map_err(|error| io::Error::other(format!("cannot {action}: {}", explain(&error))))
}

fn explain(error: &Error) -> String {
    match error {
        Error::Api(problem) => {
            let detail = problem.detail.as_deref().unwrap_or("no reason given");
            format!("the CA answered \"{detail}\"{}", advice(problem))
        }
        Error::Timeout(_) => "the CA did not answer in time".to_owned(),
        Error::Json(_) => "the answer is not ACME; check the directory's URL".to_owned(),
        _ => {
            let causes = std::iter::successors(error.source(), |cause| (*cause).source());
            let text = causes.fold(error.to_string(), |text, cause| format!("{text}: {cause}"));
            let is_untrusted = text.contains("UnknownIssuer");
            text + if is_untrusted { "; set the root certificate of the ACME server" } else { "" }
        }
    }
}

fn advice(problem: &Problem) -> &'static str {
    // The type is a URN that ends with the error's name.
    let name = problem.r#type.as_deref().and_then(|urn| urn.rsplit(':').next()).unwrap_or_default();
    if name == "externalAccountRequired" {
        return "; set the CA's key with --acme-eab-id and --acme-eab-key";
    }

    // The detail is more specific than the other types. It may start with a capital: "External account".
    let detail = problem.detail.as_deref().unwrap_or_default();
    if detail.contains("xternal account") {
        return "; check --acme-eab-id and --acme-eab-key";
    }
    if detail.contains("TXT") {
        return "; the CA must see the zone that --acme-dns-server updates";
    }

    match name {
        "dns" => "; create a DNS record that points the name to the router's address",
        "connection" => "; the name must point to the router's address, and the CA must reach port 80 there",
        "unauthorized" | "incorrectResponse" => {
            "; check that the name points to the router's address and not to another web server"
        }
        "caa" => "; the domain's CAA record does not allow this CA",
        "rateLimited" => "; wait until the CA's rate limit has passed",
        "rejectedIdentifier" => "; this CA does not issue certificates for the name, so upload one",
        "invalidContact" | "unsupportedContact" => "; correct the contact's e-mail address",
        _ => "",
    }
}
