//! Sends notices as JSON to webhooks, or by mail. Every attempt ends within [`SEND_TIMEOUT`].

use std::{io, path::PathBuf, process::Stdio, sync::Arc, time::Duration};

use anyhow::{Context, Result, anyhow, bail};
use lettre::{
    Message,
    message::{
        Mailbox,
        header::{ContentType, HeaderName, HeaderValue},
    },
};
use scp_client::{
    input::alert::{self, Destination},
    v1::{Notice, NoticeEvent, NoticeWarning, Severity},
};
use scp_host::{
    keys::Keyring,
    program::{Limit, wait},
};
use scp_model::{ProjectId, Text, Timestamp, app::settings::MailRelay, health::alert::Alert};
use scp_state::State;
use sha2::{Digest, Sha256};
use tokio::{io::AsyncWriteExt, process::Command, time::timeout};

use super::hook;
use crate::{
    outbound::smtp::{Session, city_relay},
    texts::{explained, worded},
};

/// Send timeout. Mail servers that check for spam delay for some seconds. It is shorter than the API's
/// request limit, so that `scpctl alert test` can report it.
const SEND_TIMEOUT: Duration = Duration::from_secs(25);
/// Maximum number of bytes quoted from the error output of `sendmail`.
const COMPLAINT_BYTES_MAX: usize = 1 << 10;

/// Why an address gets nothing, if [`Post::cannot_mail`].
pub(super) const NO_RELAY: &str = "the city has no mail relay, and the sending server has no sendmail";

/// Sends notices from this server, by mail or webhook.
#[derive(Debug, Clone)]
pub struct Post {
    /// Path of the server's `sendmail` program.
    pub sendmail: PathBuf,
}

/// An alert's address, with what is needed to reach it.
pub struct Recipient {
    alert: Alert,
    /// The project that owns the alert.
    project: Option<ProjectId>,
    /// The city's mail relay, used for alerts without their own relay. Its sender address applies to all alerts.
    city_relay: Option<MailRelay>,
    state: Arc<State>,
}

impl Recipient {
    /// The relay's secret is decrypted, unless this node lacks the city's secret.
    pub fn new(alert: &Alert, project: Option<ProjectId>, state: Arc<State>, keyring: &Keyring) -> Self {
        Self { alert: alert.clone(), project, city_relay: city_relay(&state, keyring), state }
    }
}

impl Post {
    pub fn new(sendmail: PathBuf) -> Self {
        Self { sendmail }
    }

    /// Whether an alert is a mail address for which there is neither a relay nor a `sendmail` on this server.
    pub(super) fn cannot_mail(&self, state: &State, alert: &Alert) -> bool {
        let has_relay = alert.relay.is_some() || state.app_settings().mail.is_some();
        let is_mail = matches!(alert::read(&alert.address), Ok(Destination::Mail(_)));
        is_mail && !has_relay && !self.sendmail.exists()
    }

    /// Sends a notice and waits until it is accepted, or returns why it was not.
    pub async fn send(&self, to: &Recipient, notice: &Notice) -> Result<(), Text> {
        worded(match (alert::read(&to.alert.address)?, to.project) {
            (Destination::Hook(url), None) => hook::call(url, notice).await,
            (Destination::Hook(url), Some(project)) => hook::call_as(&to.state, project, url, notice).await,
            (Destination::Mail(address), None) => self.by_mail(to, &address, notice).await,
            // The cause can name the city's relay and its account, which a project's members may not see.
            (Destination::Mail(address), Some(project)) => self.by_mail(to, &address, notice).await.map_err(|error| {
                tracing::warn!(%project, why = explained(&error).as_str(), "the mail of a project's alert was not taken");
                anyhow!(
                    "the city could not send the mail; check the address, or ask an administrator, who finds the cause in the \
                     server's log"
                )
            }),
        })
    }

    async fn by_mail(&self, to: &Recipient, address: &str, notice: &Notice) -> Result<()> {
        let message = mail(to.city_relay.as_ref().map(|city| city.sender.as_str()), address, notice)?;
        let own = to.alert.relay.clone().map(|url| MailRelay::new(url, String::new()));
        match own.or_else(|| to.city_relay.clone()) {
            Some(relay) => {
                timeout(SEND_TIMEOUT, by_relay(relay, address, message)).await.map_err(|_| timed_out())?
            }
            None => self.by_sendmail(address, message).await,
        }
    }

    async fn by_sendmail(&self, to: &str, message: Message) -> Result<()> {
        let program = self.sendmail.display();
        let mut command = Command::new(&self.sendmail);
        // With `-i`, a line with a single dot does not end the message.
        command.args(["-i", "--", to]).env_clear().env("PATH", "/usr/sbin:/usr/bin:/sbin:/bin");
        command.stdin(Stdio::piped()).stdout(Stdio::null()).stderr(Stdio::piped()).kill_on_drop(true);

        let mut child = command.spawn().map_err(|error| {
            anyhow!(
                "this server has no program that sends mail ({program}: {error}); install one, for example \
                 msmtp-mta, or name a mail server: scpctl alert add --help"
            )
        })?;

        let mut input = child.stdin.take().expect("it is piped");
        let text = message.formatted();
        // Ignore a write error. If sendmail has exited without reading, its error output says more than the broken pipe.
        tokio::spawn(async move { input.write_all(&text).await });

        let (status, mut why) = match wait(child, Limit::Deadline(SEND_TIMEOUT)).await {
            Ok(output) => (output.status, output.stderr),
            Err(error) if error.kind() == io::ErrorKind::TimedOut => return Err(timed_out()),
            Err(error) => return Err(error).context(format!("{program} got lost")),
        };
        why.truncate(COMPLAINT_BYTES_MAX);

        if !status.success() {
            bail!("{program} failed ({status}): {}", String::from_utf8_lossy(&why).trim());
        }
        Ok(())
    }
}

fn timed_out() -> anyhow::Error {
    anyhow!("it did not take it within {} s", SEND_TIMEOUT.as_secs())
}

/// A test notice, which only shows that delivery works.
pub fn test_notice(city: String, sent_by: String, link: String, now: Timestamp) -> Notice {
    let warning =
        NoticeWarning { id: "test".into(), text: "Warnings of this city arrive here.".into(), remedy: None };
    Notice {
        city,
        id: warning.id.clone(),
        event: NoticeEvent::Test,
        severity: Severity::Warning,
        text: warning.text.clone(),
        since: now.into(),
        remedy: None,
        command: None,
        sent_by,
        link,
        warnings: vec![warning],
    }
}

async fn by_relay(relay: MailRelay, to: &str, message: Message) -> Result<()> {
    let sender = message.envelope().from().map(ToString::to_string).unwrap_or_default();
    let relay = MailRelay { sender, rewrites_from: false, ..relay };
    let mut session = Session::open(&relay).await?;
    let refused = session.send(&[to.to_owned()], &message.formatted()).await;
    session.close().await;

    match refused?.pop() {
        Some((_, refusal)) => bail!("the relay refuses it: {} {}", refusal.code, refusal.text),
        None => Ok(()),
    }
}

fn mail(from: Option<&str>, to: &str, notice: &Notice) -> Result<Message> {
    let domain = to.rsplit_once('@').map_or("localhost", |(_, domain)| domain);
    let address = |text: String| text.parse::<Mailbox>().context(text);
    let identity =
        format!("{} {:?} {:?} {} {}", notice.city, notice.event, notice.severity, notice.since, notice.text);

    // The ID is the same on every server, so a mail client shows a warning once even if two servers sent it.
    let identity = data_encoding::HEXLOWER.encode(&Sha256::digest(identity)[..16]);
    let sender = match from {
        Some(from) => from.to_owned(),
        None => format!("scpd@{domain}"),
    };

    let mut message = Message::builder()
        .from(address(sender)?)
        .to(address(to.to_owned())?)
        .subject(subject(notice))
        .message_id(Some(format!("<{identity}@{domain}>")))
        .header(ContentType::TEXT_PLAIN)
        .body(body(notice))?;

    // This header suppresses out-of-office replies.
    let name = HeaderName::new_from_ascii_str("Auto-Submitted");
    message.headers_mut().insert_raw(HeaderValue::new(name, "auto-generated".into()));
    Ok(message)
}

/// Builds the mail's subject: one line, short enough for a mail client's message list.
fn subject(notice: &Notice) -> String {
    const CHARACTERS_MAX: usize = 120;

    let beginning = match (notice.event, notice.severity) {
        (NoticeEvent::Begun, Severity::Critical) => "CRITICAL: ",
        (NoticeEvent::Begun, Severity::Warning) => "Warning: ",
        (NoticeEvent::Ended, _) => "Over: ",
        (NoticeEvent::Test, _) => "Test: ",
    };

    let first = notice.warnings.first().map_or("", |warning| warning.text.as_str());
    let text = format!("[{}] {beginning}{first}", notice.city);
    let line: String =
        text.chars().map(|c| if c.is_control() { ' ' } else { c }).take(CHARACTERS_MAX).collect();
    match notice.warnings.len() {
        0 | 1 => line,
        count => format!("{line} (and {} more)", count - 1),
    }
}

fn body(notice: &Notice) -> String {
    let Notice { city, since, sent_by, link, .. } = notice;
    let paragraphs = notice.warnings.iter().map(|warning| match &warning.remedy {
        Some(remedy) => format!("{}\nWhat to do: {remedy}", warning.text),
        None => warning.text.clone(),
    });

    let text = paragraphs.collect::<Vec<_>>().join("\n\n");
    let what = match notice.event {
        NoticeEvent::Begun => format!("{text}\n\nSince: {since}"),
        NoticeEvent::Ended => format!("Resolved:\n\n{text}\n\nIt began: {since}"),
        NoticeEvent::Test => text,
    };

    format!(
        "{what}\n\nThe present state: {link}\nOr run: scpctl status\n\nSent by {sent_by} for the city {city}.\n"
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_hung_sendmail_times_out() {
        let dir = tempfile::tempdir().unwrap();
        let post = Post::new(dir.path().join("sendmail"));
        std::fs::write(&post.sendmail, "#!/bin/sh\nexec sleep 600\n").unwrap();
        std::fs::set_permissions(&post.sendmail, std::os::unix::fs::PermissionsExt::from_mode(0o755))
            .unwrap();

        let notice = test_notice("agueda".into(), "n1".into(), String::new(), Timestamp(0));
        let message = mail(None, "ops@town.example", &notice).unwrap();
        let error = post.by_sendmail("ops@town.example", message).await.unwrap_err();
        assert_eq!(error.to_string(), timed_out().to_string());
    }

    #[test]
    fn a_mail_address_needs_a_relay_or_sendmail() {
        let state = State::default();
        let mail = Alert::new("mailto:ops@town.example".into());
        let without_sendmail = Post::new("/nonexistent/sendmail".into());
        assert!(without_sendmail.cannot_mail(&state, &mail));
        assert!(!Post::new("/bin/sh".into()).cannot_mail(&state, &mail));

        let relayed = Alert { relay: Some("smtp://mail.town.example".into()), ..mail };
        assert!(!without_sendmail.cannot_mail(&state, &relayed));
        assert!(!without_sendmail.cannot_mail(&state, &Alert::new("https://hook.example/town".into())));
    }

    #[test]
    fn a_mail_says_in_its_subject_what_is_the_matter_and_nothing_can_be_smuggled_into_it() {
        let warning = |text: &str| NoticeWarning { id: String::new(), text: text.into(), remedy: None };
        let notice = Notice {
            link: "https://10.0.0.1:8443/".into(),
            warnings: vec![warning("VM web failed\r\nBcc: all@town.example"), warning("VM mail failed")],
            city: "Águeda".into(),
            id: "vm_failing:1".into(),
            event: NoticeEvent::Begun,
            severity: Severity::Critical,
            text: "VM web failed\r\nBcc: all@town.example".into(),
            since: Timestamp(0).into(),
            remedy: Some("See it: scpctl explain web".into()),
            command: None,
            sent_by: "n1".into(),
        };

        let message = mail(None, "ops@town.example", &notice).expect("a mail");
        let text = String::from_utf8(message.formatted()).expect("ASCII");
        let (headers, _) = text.split_once("\r\n\r\n").expect("headers and a body");
        assert!(
            headers.contains("To: ops@town.example") && headers.contains("Auto-Submitted: auto-generated"),
            "{headers}"
        );
        assert!(!headers.lines().any(|line| line.starts_with("Bcc")), "{headers}");
        assert!(subject(&notice).ends_with("(and 1 more)"));
        assert!(["VM mail failed", notice.link.as_str()].iter().all(|part| body(&notice).contains(part)));

        let again = mail(None, "ops@town.example", &notice).expect("a mail");
        let id = |message: &Message| message.headers().get_raw("Message-ID").map(str::to_owned);
        assert!(id(&message).is_some() && id(&message) == id(&again));
    }
}
