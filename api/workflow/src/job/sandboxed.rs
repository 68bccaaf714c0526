//! The process that runs a job on a server, and its protocol with the runner.
//!
//! The job opens a connection to one Unix socket for each [`Ask`], and sends it as a line of JSON. The runner decrypts the input and
//! encrypts the output, so no plain text reaches a disk.

use std::{
    fs::File,
    io::{self, BufRead, BufReader, Read, Seek, SeekFrom, Write},
    net::Ipv4Addr,
    os::{fd::OwnedFd, unix::net::UnixStream},
    process::Stdio,
    sync::{Mutex, PoisonError},
};

pub use scp_formats::dump::ROOTS;
use scp_model::message::Codes;
use serde::{Deserialize, Serialize, de::DeserializeOwned};
use tokio::net::TcpListener;

use super::{Checkpoint, Context, Input, Job, Outcome};
use crate::{Exit, Result};

/// The argument that starts `scpd` as a job process.
pub const COMMAND: &str = "operation-job";
/// The socket's name in the job's working directory.
pub const SOCKET: &str = "runner";
/// Maximum size of the program output that is stored in the operation's record. The end of the error output
/// is kept, and the start of the query output.
const TEXT_BYTES_MAX: usize = 4 << 10;
const BUFFER_BYTES: usize = 256 << 10;

#[derive(Serialize, Deserialize)]
pub enum Ask {
    /// Requests the job's parameters. The reply is [`JobParameters`].
    Order,
    /// The runner sends the input from this offset on.
    Input(u64),
    /// The job sends its output.
    Output,
    /// The runner turns this connection into a tunnel to the database's primary, or to the job's [source](super::source).
    Tunnel,
    /// Saves a checkpoint. The runner acknowledges this request, `Say` and `End` with JSON `null`.
    Save(Checkpoint),
    Say(String),
    End(Result<Outcome>, Codes),
}

#[derive(Serialize, Deserialize)]
pub struct JobParameters {
    pub job: Job,
    pub input_bytes: u64,
}

fn open(ask: &Ask) -> io::Result<UnixStream> {
    let mut connection = UnixStream::connect(SOCKET)?;
    connection.write_all((serde_json::to_string(ask)? + "\n").as_bytes())?;
    Ok(connection)
}

fn request<T: DeserializeOwned>(ask: &Ask) -> io::Result<T> {
    Ok(serde_json::from_reader(BufReader::new(open(ask)?))?)
}

pub fn main() -> io::Result<()> {
    let JobParameters { job, input_bytes } = request(&Ask::Order)?;
    let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build()?;
    let _entered = runtime.enter();
    let listener = runtime.block_on(TcpListener::bind((Ipv4Addr::LOCALHOST, 0)))?;
    let port = listener.local_addr()?.port();
    let errors = tempfile::tempfile()?;
    runtime.spawn(forward(listener));

    let sandbox = Sandbox { port, input_bytes, errors, printed: Mutex::default() };
    let mut codes = Codes::default();
    let ended = codes.record(|| job.run(&sandbox));
    let errors = sandbox.last_errors()?;
    let ended = match ended {
        Ok(outcome) => {
            for line in &errors {
                sandbox.say(line);
            }
            Ok(Outcome { printed: sandbox.printed.into_inner().unwrap_or_default(), ..outcome })
        }
        Err(mut error) => {
            if errors.iter().any(|line| crate::dump::is_lost_connection(line)) {
                error.exit = Exit::Unavailable;
            }
            error.why.splice(..0, errors);
            Err(error)
        }
    };

    let mut sentences: Vec<&String> = Vec::new();
    if let Err(error) = &ended {
        sentences.push(&error.what);
        sentences.extend(error.why.iter().chain(&error.remedy));
    }
    let codes = codes.of(sentences.into_iter().map(String::as_str)).within(TEXT_BYTES_MAX);
    request(&Ask::End(ended, codes))
}

async fn forward(listener: TcpListener) -> io::Result<()> {
    loop {
        let (mut client, _) = listener.accept().await?;
        let runner = open(&Ask::Tunnel)?;
        client.set_nodelay(true)?;
        runner.set_nonblocking(true)?;
        let mut runner = tokio::net::UnixStream::from_std(runner)?;
        tokio::spawn(async move {
            tokio::io::copy_bidirectional_with_sizes(&mut client, &mut runner, BUFFER_BYTES, BUFFER_BYTES)
                .await
        });
    }
}

struct Sandbox {
    port: u16,
    input_bytes: u64,
    /// File with the programs' error output. The sandbox's temporary files are in memory.
    errors: File,
    printed: Mutex<String>,
}

impl Sandbox {
    /// Returns the last lines of error output. Each is shortened, because MariaDB's client repeats a failed
    /// statement with all of its rows.
    fn last_errors(&self) -> io::Result<Vec<String>> {
        const LINES: usize = 12;
        (&self.errors).rewind()?;

        let shorten =
            |line: Vec<u8>| String::from_utf8_lossy(&line[..line.len().min(TEXT_BYTES_MAX / LINES)]).into();
        let lines = BufReader::new(&self.errors).split(b'\n').map(|line| line.map(shorten));
        let mut lines: Vec<String> = lines.collect::<io::Result<_>>()?;
        lines.retain(|line| !line.is_empty());
        Ok(lines.split_off(lines.len().saturating_sub(LINES)))
    }
}

impl Context for Sandbox {
    fn port(&self) -> u16 {
        self.port
    }

    fn input(&self) -> io::Result<Box<dyn Input>> {
        Ok(Box::new(StoredInput { length: self.input_bytes, position: 0, connection: None }))
    }

    fn output(&self) -> io::Result<File> {
        Ok(OwnedFd::from(open(&Ask::Output)?).into())
    }

    fn errors(&self) -> Stdio {
        match self.errors.try_clone() {
            Ok(errors) => Stdio::from(errors),
            Err(_) => Stdio::inherit(),
        }
    }

    fn say(&self, text: &str) {
        // Ignore a failure: if the runner is gone, the job fails at its next read or write.
        let _ = request::<()>(&Ask::Say(text.into()));
    }

    fn print(&self, line: &[u8]) {
        let mut printed = self.printed.lock().unwrap_or_else(PoisonError::into_inner);
        let Some(room @ 1..) = TEXT_BYTES_MAX.checked_sub(printed.len()) else { return };
        printed.push_str(&String::from_utf8_lossy(&line[..line.len().min(room)]));
        if printed.len() >= TEXT_BYTES_MAX {
            self.say("warning: the output of the script's queries is cut off. With --direct it is complete");
        }
    }

    fn save(&self, checkpoint: Checkpoint) -> io::Result<()> {
        request(&Ask::Save(checkpoint))
    }
}

/// The job's input, streamed from the runner. Each seek opens a new connection.
struct StoredInput {
    length: u64,
    position: u64,
    connection: Option<UnixStream>,
}

impl Read for StoredInput {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        if self.position >= self.length || buffer.is_empty() {
            return Ok(0);
        }

        let connection = match self.connection.take() {
            Some(connection) => connection,
            None => open(&Ask::Input(self.position))?,
        };
        let count = self.connection.insert(connection).read(buffer)?;
        self.position += count as u64;

        // Treat an early end as an error, so that a lost runner does not look like the end of the file.
        if count == 0 {
            return Err(io::ErrorKind::ConnectionAborted.into());
        }
        Ok(count)
    }
}

impl Seek for StoredInput {
    fn seek(&mut self, to: SeekFrom) -> io::Result<u64> {
        let position = match to {
            SeekFrom::Start(position) => Some(position),
            SeekFrom::End(by) => self.length.checked_add_signed(by),
            SeekFrom::Current(by) => self.position.checked_add_signed(by),
        };

        let position = position.ok_or(io::ErrorKind::InvalidInput)?;
        if position != self.position {
            self.position = position;
            self.connection = None;
        }
        Ok(position)
    }
}
