//! SMTP at `localhost:25` in the sandbox. A mail is accepted when it is durable in the node's [queue](crate::Spool),
//! and `scpd` has replicated it. If replication fails, the mail is still accepted: few applications repeat a refused mail.

use std::{io, sync::Arc, time::Duration};

use lettre::Address;
use tokio::{
    io::{AsyncBufReadExt, AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, BufReader},
    net::UnixStream,
    sync::Semaphore,
    task::spawn_blocking,
    time::timeout,
};

use super::{Instance, city, net};
use crate::{Mail, Spool};

pub(super) const PORT: u16 = 25;
const SESSIONS_MAX: usize = 32;
/// Maximum number of mails received concurrently. Each is held in memory until it is queued.
const MAILS_MAX: usize = 2;
const MAIL_BYTES_MAX: usize = 25 << 20;
const COMMAND_BYTES_MAX: usize = 4096;
const RECIPIENTS_MAX: usize = 1000;
/// Idle timeout of a session (RFC 5321, section 4.5.3.2.7).
const IDLE_TIMEOUT: Duration = Duration::from_secs(300);
/// How long to wait for the queue, which `scpd` creates shortly after an application's first instance on the
/// node.
const QUEUE_WITHIN_S: u32 = 15;
/// Replication timeout: long enough for `scpd` to give up on one node, and try the next.
const REPLICATED_WITHIN: Duration = Duration::from_secs(15);
const NO_RELAY: &str = "the city has no mail relay; an administrator sets one: \
    scpctl app settings set --mail-relay smtp://mail.example.org --mail-sender noreply@example.org";

pub(super) fn listen(instance: &Arc<Instance>) -> io::Result<()> {
    let mails = Arc::new(Semaphore::new(MAILS_MAX));
    for listener in instance.network.listen_at_localhost(PORT)? {
        let instance = instance.clone();
        let mails = mails.clone();
        net::serve(listener, SESSIONS_MAX, move |stream| {
            Session::new(instance.clone(), mails.clone(), stream).run()
        });
    }

    Ok(())
}

/// Where a session puts its mails.
pub(super) trait Queue {
    /// Adds a line to the application's log.
    fn note(&self, text: &str);

    fn enqueue(
        &self,
        recipients: &[Address],
        mail: Vec<u8>,
    ) -> impl Future<Output = Result<(), Refusal>> + Send;
}

pub(super) struct Session<Q, S> {
    queue: Arc<Q>,
    mails: Arc<Semaphore>,
    stream: BufReader<S>,
    recipients: Vec<Address>,
    /// The client is `sendmail.sh`, whose msmtp abandons a mail if any recipient is refused.
    is_sendmail: bool,
}

impl<Q: Queue, S: AsyncRead + AsyncWrite + Unpin> Session<Q, S> {
    pub(super) fn new(queue: Arc<Q>, mails: Arc<Semaphore>, stream: S) -> Self {
        Self { queue, mails, stream: BufReader::new(stream), recipients: Vec::new(), is_sendmail: false }
    }

    pub(super) async fn run(mut self) -> io::Result<()> {
        self.reply("220 localhost ESMTP").await?;
        loop {
            let line = String::from_utf8_lossy(&self.read_line(COMMAND_BYTES_MAX).await?).into_owned();
            let (verb, argument) = line.split_once(' ').unwrap_or((&line, ""));
            let verb = verb.to_ascii_uppercase();
            self.is_sendmail |= line == "EHLO sendmail";
            if matches!(&*verb, "EHLO" | "HELO" | "MAIL" | "RSET") {
                self.recipients.clear();
            }

            let reply = match &*verb {
                "EHLO" => format!(
                    "250-localhost\r\n250-8BITMIME\r\n250-AUTH PLAIN LOGIN\r\n250 SIZE {MAIL_BYTES_MAX}"
                ),
                "HELO" | "MAIL" | "RSET" | "NOOP" => "250 OK".into(),
                "AUTH" => self.authenticate(argument).await?.into(),
                "RCPT" => self.add_recipient(argument).into(),
                "DATA" if self.recipients.is_empty() => "503 5.5.1 no valid recipients".into(),
                "DATA" => self.receive().await?,
                "QUIT" => return self.reply("221 bye").await,
                _ => "502 5.5.1 not implemented".into(),
            };
            self.reply(&reply).await?;
        }
    }

    async fn reply(&mut self, text: &str) -> io::Result<()> {
        self.stream.write_all(format!("{text}\r\n").as_bytes()).await
    }

    /// Reads a line without its ending. A line longer than `bytes_max` ends the session.
    async fn read_line(&mut self, bytes_max: usize) -> io::Result<Vec<u8>> {
        let mut line = Vec::new();
        timeout(IDLE_TIMEOUT, (&mut self.stream).take(bytes_max as u64).read_until(b'\n', &mut line))
            .await??;
        if line.pop() != Some(b'\n') {
            self.reply("500 5.5.2 the line is too long").await?;
            return Err(io::ErrorKind::UnexpectedEof.into());
        }

        while line.pop_if(|byte| *byte == b'\r').is_some() {}
        Ok(line)
    }

    /// Accepts any login, because old applications have credentials built in. That is safe, because only the
    /// instance can connect.
    async fn authenticate(&mut self, argument: &str) -> io::Result<&'static str> {
        let (mechanism, initial) = argument.split_once(' ').unwrap_or((argument, ""));
        let prompts: &[&str] = match &*mechanism.to_ascii_uppercase() {
            "PLAIN" => &["334 "],
            // The prompts are `Username:` and `Password:` in Base64.
            "LOGIN" => &["334 VXNlcm5hbWU6", "334 UGFzc3dvcmQ6"],
            _ => return Ok("504 5.5.4 unknown mechanism"),
        };

        // An initial response answers the first prompt.
        let answered = usize::from(!initial.is_empty());
        for prompt in &prompts[answered..] {
            self.reply(prompt).await?;
            self.read_line(COMMAND_BYTES_MAX).await?;
        }

        Ok("235 2.7.0 OK")
    }

    fn add_recipient(&mut self, argument: &str) -> &'static str {
        let path = argument.split_once(':').map_or("", |(_, path)| path);
        let address =
            path.split_once('<').map_or(path, |(_, rest)| rest.split('>').next().unwrap_or_default());
        match address.trim().parse() {
            Ok(_) if self.recipients.len() >= RECIPIENTS_MAX => "452 4.5.3 too many recipients",
            Ok(address) => {
                self.recipients.push(address);
                "250 OK"
            }
            Err(_) if self.is_sendmail => {
                self.queue.note(&format!("a mail to {address:?} was not sent: the address is invalid"));
                "250 OK"
            }
            Err(_) => "553 5.1.3 this is not a mail address",
        }
    }

    async fn receive(&mut self) -> io::Result<String> {
        let _permit = self.mails.clone().acquire_owned().await.map_err(io::Error::other)?;
        self.reply("354 end with a line that is a single dot").await?;

        let mut mail = Vec::new();
        loop {
            let line = self.read_line(MAIL_BYTES_MAX).await?;
            if line == b"." {
                break;
            }

            if mail.len() <= MAIL_BYTES_MAX {
                // Do not pass on a lone CR: some relays treat it as a line ending, and could end the mail there.
                let text = line.strip_prefix(b".").unwrap_or(&line).iter();
                mail.extend(text.map(|byte| if *byte == b'\r' { b' ' } else { *byte }));
                mail.extend(b"\r\n");
            }
        }

        let recipients = std::mem::take(&mut self.recipients);
        let Err(Refusal { code, why }) = self.queue.enqueue(&recipients, mail).await else {
            return Ok("250 2.0.0 queued".into());
        };

        let why = why.replace(['\r', '\n'], " ");
        self.queue.note(&format!("a mail was not sent: {why}"));
        Ok(format!("{code} {why}"))
    }
}

impl Queue for Instance {
    fn note(&self, text: &str) {
        self.log.note(text);
    }

    async fn enqueue(&self, recipients: &[Address], mail: Vec<u8>) -> Result<(), Refusal> {
        let temporary = |why: String| Refusal { code: "451 4.3.0", why };
        if mail.len() > MAIL_BYTES_MAX {
            return Err(Refusal {
                code: "552 5.3.4",
                why: format!("it is larger than {} MiB", MAIL_BYTES_MAX >> 20),
            });
        }
        if self.is_quiet() {
            return Err(temporary(self.quiet_reason()));
        }
        if city::read(self).mail.is_none() {
            return Err(temporary(NO_RELAY.into()));
        }

        let spool = Spool::new(&self.spec.config);
        let key = self.spec.order.key;
        for _ in 0..QUEUE_WITHIN_S {
            if spool.key_file(key.app).exists() {
                break;
            }
            super::next_second().await;
        }

        let mail = Mail { recipients: recipients.iter().map(Address::to_string).collect(), message: mail };
        let socket = spool.socket();
        let added = spawn_blocking(move || spool.add(key, &mail)).await;
        added.unwrap_or_else(|error| Err(error.into())).map_err(|error| temporary(error.to_string()))?;

        let replicated = async { UnixStream::connect(socket).await?.read_u8().await };
        let _ = timeout(REPLICATED_WITHIN, replicated).await;
        Ok(())
    }
}

pub(super) struct Refusal {
    code: &'static str,
    why: String,
}
