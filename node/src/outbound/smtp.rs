//! The SMTP client for applications' mail and for alerts. It connects directly, and never sends a login without TLS.

use std::time::Duration;

use anyhow::{Context, Result, bail};
use lettre::transport::smtp::{
    Error,
    authentication::{Credentials, Mechanism},
    client::{AsyncSmtpConnection, Certificate, TlsParameters},
    extension::{ClientId, Extension},
    response::Response,
};
use reqwest::Url;
use scp_host::{keys::Keyring, outbound::login_of};
use scp_model::{app::settings::MailRelay, login_url::LoginUrl};
use scp_state::State;
use tokio::time::timeout;

use super::oauth;
use crate::texts;

const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);
const COMMAND_TIMEOUT: Duration = Duration::from_secs(60);
/// Timeout for the reply to a message, from RFC 5321, section 4.5.3.2.6. A shorter one causes duplicate mail.
const MESSAGE_TIMEOUT: Duration = Duration::from_secs(600);
const QUIT_TIMEOUT: Duration = Duration::from_secs(2);
/// Maximum refused recipients in one transaction. Relays disconnect a client after several errors, and then
/// no recipient would get the mail.
const REFUSALS_MAX: usize = 4;
/// The enhanced status codes (RFC 3463) of a bad recipient, and of a message that is too large.
const FINAL_STATUSES: [&str; 8] = ["5.1.1", "5.1.2", "5.1.3", "5.1.6", "5.1.10", "5.2.1", "5.2.3", "5.3.4"];
/// Phrases that indicate a bad recipient or an oversized message, for relays without enhanced status codes,
/// such as Exim. A refusal with any other wording is retried.
const FINAL_PHRASES: [&str; 9] = [
    "unknown user",
    "user unknown",
    "unknown recipient",
    "recipient unknown",
    "invalid recipient",
    "no such",
    "unrouteable",
    "message size",
    "too large",
];

/// Returns the city's mail relay with its OAuth client secret decrypted. It stays encrypted if this node lacks the city's secret.
pub(crate) fn city_relay(state: &State, keyring: &Keyring) -> Option<MailRelay> {
    let mut relay = state.app_settings().mail.clone()?;
    if let Some(oauth) = &mut relay.oauth
        && let Ok(secret) = super::unseal(state, keyring, &oauth.client_secret)
    {
        oauth.client_secret = secret;
    }
    Some(relay)
}

/// A negative reply of the relay.
#[derive(Clone)]
pub(crate) struct Refusal {
    pub(crate) code: String,
    /// The server's reply, which may quote an address.
    pub(crate) text: String,
}

impl Refusal {
    /// Whether the refusal is permanent. A 5xx reply alone does not decide that: relays also send it for a
    /// wrong sender, greeting or login, or an exhausted quota, which affect all mail and can be corrected.
    pub(crate) fn is_final(&self) -> bool {
        let text = self.text.to_ascii_lowercase();
        let status = text.split(' ').next().unwrap_or_default();
        if !self.code.starts_with('5') || self.code == "530" || status.starts_with("5.7.") {
            false
        } else if status.starts_with("5.") {
            FINAL_STATUSES.contains(&status) || text.contains("recipient address rejected")
        } else {
            !text.contains("sender") && FINAL_PHRASES.iter().any(|phrase| text.contains(phrase))
        }
    }
}

/// Returns `None` for a positive reply. An error means that the connection has failed.
fn refusal(reply: Result<Response, Error>) -> Result<Option<Refusal>> {
    let Err(error) = reply else { return Ok(None) };
    let Some(code) = error.status() else { return Err(flatten_error(error)) };
    let text = std::error::Error::source(&error).map(ToString::to_string).unwrap_or_default();
    Ok(Some(Refusal { code: code.to_string(), text: format!("{:.500}", text.replace(['\r', '\n'], " ")) }))
}

/// Flattens an error, because lettre's messages already include their causes.
fn flatten_error(error: Error) -> anyhow::Error {
    anyhow::Error::msg(error.to_string())
}

pub(crate) struct Session {
    connection: AsyncSmtpConnection,
    relay: MailRelay,
    /// Whether the session needs a reset, because a transaction was started and the relay has not accepted
    /// its message.
    needs_reset: bool,
}

impl Session {
    pub(crate) async fn open(relay: &MailRelay) -> Result<Self> {
        let connection = timeout(COMMAND_TIMEOUT, Box::pin(connect(relay)))
            .await
            .with_context(texts::relay_did_not_respond_in)??;
        Ok(Self { connection, relay: relay.clone(), needs_reset: false })
    }

    async fn command(&mut self, line: &str) -> Result<Option<Refusal>> {
        let sent = self.connection.command(format!("{line}\r\n"));
        let reply = timeout(COMMAND_TIMEOUT, sent).await.with_context(texts::relay_did_not_respond_in)?;
        refusal(reply)
    }

    /// Sends a message, and returns the recipients who did not get it. After an error the session is
    /// unusable.
    pub(crate) async fn send(
        &mut self,
        recipients: &[String],
        message: &[u8],
    ) -> Result<Vec<(String, Refusal)>> {
        if std::mem::replace(&mut self.needs_reset, true) {
            self.command("RSET").await?;
        }

        let mut start = format!("MAIL FROM:<{}>", self.relay.sender);
        let is_international = !start.is_ascii() || recipients.iter().any(|recipient| !recipient.is_ascii());
        if is_international && self.connection.server_info().supports_feature(Extension::SmtpUtfEight) {
            start += " SMTPUTF8";
        }
        if !message.is_ascii() && self.connection.server_info().supports_feature(Extension::EightBitMime) {
            start += " BODY=8BITMIME";
        }

        if let Some(Refusal { code, text }) = self.command(&start).await? {
            bail!(texts::relay_refuses_sender().colon(&format!("{code} {text}")));
        }

        let mut accepted = Vec::new();
        let mut refused = Vec::new();
        for recipient in recipients {
            if refused.len() >= REFUSALS_MAX {
                // Insert at the front, so that the next attempt starts with the recipients that were not
                // tried.
                let untried =
                    Refusal { code: "452".into(), text: "too many other recipients were refused".into() };
                refused.insert(0, (recipient.clone(), untried));
                continue;
            }

            match self.command(&format!("RCPT TO:<{recipient}>")).await? {
                None => accepted.push(recipient.clone()),
                Some(refusal) => refused.push((recipient.clone(), refusal)),
            }
        }

        if !accepted.is_empty() {
            match self.transfer(message).await? {
                None => self.needs_reset = false,
                Some(refusal) => {
                    refused.extend(accepted.into_iter().map(|recipient| (recipient, refusal.clone())))
                }
            }
        }
        Ok(refused)
    }

    async fn transfer(&mut self, message: &[u8]) -> Result<Option<Refusal>> {
        if let Some(refusal) = self.command("DATA").await? {
            return Ok(Some(refusal));
        }

        let rewritten =
            if self.relay.rewrites_from { Some(rewrite_from(message, &self.relay.sender)) } else { None };
        let message = rewritten.as_deref().unwrap_or(message);
        // Strip the final line ending, because lettre adds its own.
        let sent = self.connection.message(message.strip_suffix(b"\r\n").unwrap_or(message));
        refusal(timeout(MESSAGE_TIMEOUT, sent).await.with_context(texts::relay_did_not_respond_in)?)
    }

    pub(crate) async fn close(mut self) {
        // Ignore errors: all replies that matter have arrived.
        let _ = timeout(QUIT_TIMEOUT, self.connection.abort()).await;
    }
}

/// How a connection to the relay gets TLS.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Encryption {
    /// TLS from the first byte.
    Implicit,
    /// STARTTLS with a verified certificate.
    Required,
    /// The same if the relay offers it.
    VerifiedIfOffered,
    /// STARTTLS with any certificate if that works, as mail servers use it among themselves (RFC 7435).
    BestEffort,
}

impl Encryption {
    /// Returns the encryption and the port. A login needs verified TLS, whatever the URL's options are.
    fn of(url: &Url, relay: &MailRelay) -> (Self, u16) {
        let option = url.query_pairs().find(|(name, _)| name == "tls").map(|(_, value)| value);
        let has_login = relay.oauth.is_some() || login_of(url).is_some() || url.password().is_some();

        let encryption = match option.as_deref() {
            _ if url.scheme() == "smtps" => Self::Implicit,
            _ if has_login => Self::Required,
            None => Self::BestEffort,
            Some("opportunistic") => Self::VerifiedIfOffered,
            Some(_) => Self::Required,
        };
        let default_port = match encryption {
            Self::Implicit => 465,
            _ if option.is_some() || relay.oauth.is_some() => 587,
            Self::Required | Self::VerifiedIfOffered | Self::BestEffort => 25,
        };
        (encryption, url.port().unwrap_or(default_port))
    }
}

async fn connect(relay: &MailRelay) -> Result<AsyncSmtpConnection> {
    let url = Url::parse(&LoginUrl::read(&relay.url).escaped()?).with_context(texts::relay_url_invalid)?;
    let host = url.host_str().unwrap_or_default().trim_matches(['[', ']']);
    let (encryption, port) = Encryption::of(&url, relay);
    let name = greeting(&url, &relay.sender);

    let open = async |implicit_tls| {
        let address = (host.to_owned(), port);
        let connected =
            AsyncSmtpConnection::connect_tokio1(address, Some(CONNECT_TIMEOUT), &name, implicit_tls, None);
        connected.await.map_err(flatten_error).with_context(texts::cannot_connect_relay)
    };
    let parameters = || tls(relay, host, encryption);
    let implicit_tls = if encryption == Encryption::Implicit { Some(parameters()?) } else { None };
    let mut connection = open(implicit_tls).await?;

    let starts_tls = match encryption {
        Encryption::Implicit => false,
        Encryption::Required => true,
        Encryption::VerifiedIfOffered | Encryption::BestEffort => connection.can_starttls(),
    };
    if starts_tls && let Err(error) = connection.starttls(parameters()?, &name).await {
        if encryption != Encryption::BestEffort {
            return Err(flatten_error(error).context(texts::cannot_start_tls_with_relay()));
        }
        tracing::warn!(%error, "the mail relay offers TLS, but it fails; sending without it");
        connection = open(None).await?;
    }

    log_in(&mut connection, relay, &url).await?;
    Ok(connection)
}

/// Logs in with OAuth, or with the password in the relay's URL. Does nothing if the relay has neither.
async fn log_in(connection: &mut AsyncSmtpConnection, relay: &MailRelay, url: &Url) -> Result<()> {
    let (mechanisms, credentials) = match (&relay.oauth, login_of(url)) {
        (Some(client), login) => {
            let token = oauth::token(client).await.with_context(texts::cannot_get_oauth_token)?;
            let mailbox = match login {
                Some((user, _)) => user,
                None => relay.sender.clone(),
            };
            (vec![Mechanism::Xoauth2], Credentials::new(mailbox, token))
        }
        (None, Some((user, password))) if !password.is_empty() => {
            (vec![Mechanism::Plain, Mechanism::Login], Credentials::new(user, password))
        }
        (None, _) => return Ok(()),
    };

    let login = connection.auth(&mechanisms, &credentials).await.inspect_err(|_| oauth::forget_token());
    login.map_err(flatten_error).with_context(texts::cannot_log_in_relay)?;
    Ok(())
}

fn tls(relay: &MailRelay, host: &str, encryption: Encryption) -> Result<TlsParameters> {
    scp_host::install_crypto_provider();
    let mut builder = TlsParameters::builder(host.to_owned());
    if let Some(authority) = &relay.authority {
        builder =
            builder.add_root_certificate(Certificate::from_pem(authority.as_bytes()).map_err(flatten_error)?);
    }

    builder
        .dangerous_accept_invalid_certs(encryption == Encryption::BestEffort)
        .build()
        .map_err(flatten_error)
}

/// The name for `EHLO`: the URL's path, or the server's host name. Relays refuse a name without a domain.
fn greeting(url: &Url, sender: &str) -> ClientId {
    let own = rustix::system::uname().nodename().to_string_lossy().into_owned();
    ClientId::Domain(match url.path().trim_matches('/') {
        "" if own.contains('.') => own,
        "" => format!("{own}.{}", sender.rsplit('@').next().unwrap_or_default()),
        name => name.to_owned(),
    })
}

/// Puts the sender's address into `From:`, and retains the display name. Replies still go to the original address.
fn rewrite_from(message: &[u8], sender: &str) -> Vec<u8> {
    let mut headers = Vec::<Vec<u8>>::new();
    let mut length = 0;
    for line in message.split_inclusive(|byte| *byte == b'\n') {
        let is_continuation = matches!(line[0], b' ' | b'\t');
        if is_continuation && let Some(folded) = headers.last_mut() {
            folded.extend_from_slice(line);
        } else if line.contains(&b':') {
            headers.push(line.to_vec());
        } else {
            break;
        }
        length += line.len();
    }

    let is_named = |header: &[u8], name: &str| {
        header.get(..name.len()).is_some_and(|start| start.eq_ignore_ascii_case(name.as_bytes()))
    };
    let original = headers
        .iter()
        .find(|header| is_named(header, "from:"))
        .map(|header| header["from:".len()..].to_vec())
        .unwrap_or_default();
    headers.retain(|header| !is_named(header, "from:") && !is_named(header, "sender:"));

    let name = original.iter().rposition(|byte| *byte == b'<').map(|end| &original[..end]);
    let name = name.filter(|name| !name.contains(&b'@')).unwrap_or(b" ".as_slice());
    headers.push([b"From:".as_slice(), name, format!("<{sender}>\r\n").as_bytes()].concat());

    if original.contains(&b'@') && !headers.iter().any(|header| is_named(header, "reply-to:")) {
        headers.push([b"Reply-To:".as_slice(), original.as_slice()].concat());
    }

    [headers.concat().as_slice(), &message[length..]].concat()
}

#[cfg(test)]
mod tests {
    use super::{Encryption, MailRelay, Refusal, Url, rewrite_from};

    #[test]
    fn only_a_relay_without_a_login_and_options_is_unverified() {
        for (url, encryption, port) in [
            ("smtp://mail", Encryption::BestEffort, 25),
            ("smtp://mail:587/town", Encryption::BestEffort, 587),
            ("smtp://mail?tls=opportunistic", Encryption::VerifiedIfOffered, 587),
            ("smtp://mail:25?tls=required", Encryption::Required, 25),
            ("smtp://a:b@mail/town", Encryption::Required, 25),
            ("smtp://a:b@mail?tls=opportunistic", Encryption::Required, 587),
            ("smtps://a:b@mail", Encryption::Implicit, 465),
        ] {
            let relay = MailRelay::new(url.into(), "noreply@town.example".into());
            assert_eq!(Encryption::of(&Url::parse(url).unwrap(), &relay), (encryption, port), "{url}");
        }
    }

    #[test]
    fn a_refusal_that_an_administrator_can_correct_is_not_final() {
        for (code, text, is_final) in [
            ("550", "5.1.1 User unknown in relay recipient table", true),
            ("550", "Unrouteable address", true),
            ("550", "Unrouteable address Sender verify failed", false),
            ("550", "relay not permitted", false),
            ("550", "Delivery is not allowed to this address.", false),
            ("552", "Too many recipients", false),
            ("554", "Message rejected: Email address is not verified.", false),
            ("550", "5.1.0 <s@y>: Sender address rejected", false),
            ("554", "5.2.252 SendAsDenied", false),
            ("554", "5.7.1 <a@x>: Recipient address rejected: Access denied", false),
            ("450", "greylisted", false),
        ] {
            assert_eq!(Refusal { code: code.into(), text: text.into() }.is_final(), is_final, "{text}");
        }
    }

    #[test]
    fn a_rewritten_mail_retains_its_name_its_reply_address_and_its_body() {
        for (before, after) in [
            (
                "FROM: Ana\n <a@x>\nSender: b@x\n\nFrom: c\n",
                "From: Ana\n <s@y>\nReply-To: Ana\n <a@x>\n\nFrom: c\n",
            ),
            ("From: a@x, B <b@x>\nReply-To: r@x\n\n", "Reply-To: r@x\nFrom: <s@y>\n\n"),
            ("To: t@x\n\nhi\n", "To: t@x\nFrom: <s@y>\n\nhi\n"),
        ] {
            let rewritten = rewrite_from(before.replace('\n', "\r\n").as_bytes(), "s@y");
            assert_eq!(String::from_utf8_lossy(&rewritten), after.replace('\n', "\r\n"));
        }
    }
}
