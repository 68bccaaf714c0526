//! `scpctl support-bundle`: writes one archive with the facts that diagnose a city.
//!
//! ```text
//! city    the API, from one node's own state ─▶ allow-list of fields ─┐
//! server  fixed commands and scpd's log, as root on a server ─────────┼─▶ index ─▶ tar.zst
//!                                   all free text ─▶ redact ──────────┘
//! ```
//!
//! # Guarantees
//! - Every item has a deadline. An item that fails is named in the index and on stderr, with the reason.
//! - No item needs a quorum, and the server's facts do not need `scpd`.
//! - The archive is built in memory. The file is new and has mode 0600; it is removed if it cannot be written completely.

mod city;
mod redact;
mod server;

use std::{
    collections::BTreeMap,
    fs::{self, OpenOptions},
    io::{self, IsTerminal, Write},
    os::unix::fs::OpenOptionsExt,
    path::{Path, PathBuf},
    time::Duration,
};

use serde::Serialize;

use crate::{
    app::{App, now_ms},
    error::{CliError, Exit, Result},
    files,
    output::{bytes, count, fields, table},
};

/// Deadline for collecting one item. It is longer than the client waits for one unresponsive node, so that it
/// can still try the next.
const ITEM_DEADLINE: Duration = Duration::from_secs(15);
/// The error code when `scpctl` has no saved context to connect with. On a server, it implies that the
/// fallback, `scpd`'s socket, is missing too.
const NO_CONTEXT: &str = "no_context";
const EXTENSION: &str = ".tar.zst";

/// Collect the facts that diagnose a city into one archive, without secrets or tenants' data
///
/// The archive has the city's status, servers, disks, operations and recent events, and the state and placement of
/// its objects. As root on a server, it also has that server's system facts and the redacted log of scpd.
/// It contains names and IP addresses. Nothing is sent anywhere.
///
/// The command needs an administrator. It works without a quorum, and on a server whose scpd is down.
/// Each item may take 15 seconds, or --timeout. The file index.txt names the items that are missing.
///
/// Examples:
///   scpctl support-bundle
///   scpctl support-bundle /media/usb/n1.tar.zst
#[derive(Debug, clap::Args)]
#[command(verbatim_doc_comment)]
pub struct Args {
    /// The archive to create (- for stdout) [default: scp-support-HOST-TIME.tar.zst]
    file: Option<PathBuf>,
}

/// A file of the archive, or the reason why it is missing.
struct Item {
    name: String,
    content: std::result::Result<String, String>,
}

impl Item {
    fn missing(name: impl Into<String>, why: impl Into<String>) -> Self {
        Self { name: name.into(), content: Err(why.into()) }
    }
}

/// The result of the command, for `--output json`.
#[derive(Serialize)]
struct Summary {
    file: String,
    size_bytes: u64,
    collected: Vec<String>,
    /// The reason for each missing item.
    missing: BTreeMap<String, String>,
}

pub async fn run(args: &Args, app: &App) -> Result<()> {
    let host = rustix::system::uname().nodename().to_string_lossy().into_owned();
    let now = jiff::Timestamp::now();
    let folder = format!("scp-support-{host}-{}", now.strftime("%Y%m%dT%H%M%SZ"));
    let file = args.file.clone().unwrap_or_else(|| format!("{folder}{EXTENSION}").into());
    check_destination(&file)?;

    let spinner = app.spinner("Collecting");
    let collected = collect(app).await;
    spinner.finish_and_clear();

    let (items, state) = collected?;
    let header = [
        ("created", format!("{now:.0}")),
        ("host", host),
        ("scpctl", env!("CARGO_PKG_VERSION").to_owned()),
        ("city's state", state),
    ];

    let archive = pack(&folder, &index(header, &items), &items)
        .map_err(|error| CliError::failed(format!("the archive cannot be built: {error}")))?;
    if files::is_stdin(&file) {
        app.out.raw(&archive)?;
    } else {
        write_new(&file, &archive)?;
    }

    report(app, &file, archive.len() as u64, &items)
}

/// All items, and a description of how current the city's state is.
async fn collect(app: &App) -> Result<(Vec<Item>, String)> {
    let deadline =
        if app.global.is_timeout_default { ITEM_DEADLINE } else { Duration::from_secs(app.global.timeout) };

    let is_server = server::is_root_on_server(&app.socket());
    let of_city = async {
        match city::connect(app, deadline).await {
            Ok(client) => Ok(city::collect(&client, deadline).await),
            Err(error) if is_server && !is_callers_mistake(&error) => {
                let why =
                    if &*error.code == NO_CONTEXT { "scpd is not running".into() } else { reason(&error) };
                Ok((vec![Item::missing("city/", why)], "not available".to_owned()))
            }
            Err(error) => Err(error),
        }
    };

    let of_server = async {
        let items = if is_server {
            server::collect(app, deadline).await
        } else {
            vec![Item::missing("server/", "system facts and the log need root on a server")]
        };
        Ok::<_, CliError>(items)
    };

    let ((mut items, state), of_server) = tokio::try_join!(of_city, of_server)?;
    items.extend(of_server);
    Ok((items, state))
}

fn is_callers_mistake(error: &CliError) -> bool {
    matches!(error.exit, Exit::Denied | Exit::Usage | Exit::NotFound) && &*error.code != NO_CONTEXT
}

fn reason(error: &CliError) -> String {
    let causes = error.why.first().map(|why| format!(" ({why})")).unwrap_or_default();
    redact::secrets(&format!("{}{causes}", error.what))
}

/// Runs a request with a deadline. Adds a little slack, so that the client times out first, since its error
/// names the cause.
async fn within<T>(deadline: Duration, request: impl Future<Output = Result<T>>) -> Result<T> {
    tokio::time::timeout(deadline + Duration::from_secs(1), request).await.unwrap_or_else(|_| {
        let what = format!("scpd did not respond within {} s", deadline.as_secs());
        Err(CliError::new(Exit::Unavailable, "unreachable", what))
    })
}

fn index(header: [(&str, String); 4], items: &[Item]) -> String {
    let row = |item: &Item| match &item.content {
        Ok(text) => [item.name.clone(), bytes(text.len() as u64)],
        Err(why) => [item.name.clone(), format!("MISSING: {why}")],
    };

    format!(
        "Support bundle of the Storm Cloud Platform\n\n{}\n{}\n{} marks text that could hold a secret or a tenant's data.\n",
        fields(header),
        table(["ITEM", "SIZE"], items.iter().map(row)),
        redact::MARK,
    )
}

fn pack(folder: &str, index: &str, items: &[Item]) -> io::Result<Vec<u8>> {
    let mut archive = tar::Builder::new(zstd::Encoder::new(Vec::new(), 0)?);
    let collected = items.iter().filter_map(|item| Some((item.name.as_str(), item.content.as_deref().ok()?)));
    for (name, text) in [("index.txt", index)].into_iter().chain(collected) {
        let mut header = tar::Header::new_gnu();
        header.set_size(text.len() as u64);
        header.set_mode(0o600);
        header.set_uid(0);
        header.set_gid(0);
        header.set_mtime(now_ms() / 1000);
        archive.append_data(&mut header, format!("{folder}/{name}"), text.as_bytes())?;
    }

    archive.into_inner()?.finish()
}

/// Fails early if [`write_new`] would reject this path, so that the bundle is not collected in vain.
fn check_destination(file: &Path) -> Result<()> {
    if files::is_stdin(file) {
        if io::stdout().is_terminal() {
            return Err(CliError::usage("an archive cannot be written to a terminal")
                .remedy("write it to a file: scpctl support-bundle"));
        }
        return Ok(());
    }

    if file.symlink_metadata().is_ok() {
        return Err(write_error(file, &io::ErrorKind::AlreadyExists.into()));
    }

    let directory = files::folder_of(file);
    fs::metadata(directory).map(drop).map_err(|error| CliError::file(directory, &error))
}

fn write_new(file: &Path, archive: &[u8]) -> Result<()> {
    let created = OpenOptions::new().write(true).create_new(true).mode(0o600).open(file);
    let mut created = created.map_err(|error| write_error(file, &error))?;
    created.write_all(archive).and_then(|()| created.sync_all()).map_err(|error| {
        let error = write_error(file, &error);
        match fs::remove_file(file) {
            Ok(()) => error,
            Err(why) => error.because(format!("the incomplete file cannot be removed: {why}")),
        }
    })
}

fn write_error(file: &Path, error: &io::Error) -> CliError {
    use io::ErrorKind::{AlreadyExists, QuotaExceeded, ReadOnlyFilesystem, StorageFull};
    match error.kind() {
        AlreadyExists => {
            CliError::new(Exit::Refused, "file_exists", format!("{} already exists", file.display()))
                .remedy("name a new file, or let the command choose a name: scpctl support-bundle")
        }
        StorageFull | QuotaExceeded | ReadOnlyFilesystem => CliError::file(file, error).remedy(format!(
            "write it to another disk, or to memory: scpctl support-bundle /dev/shm/support{EXTENSION}"
        )),
        _ => CliError::file(file, error),
    }
}

fn report(app: &App, file: &Path, size_bytes: u64, items: &[Item]) -> Result<()> {
    let mut summary = Summary {
        file: file.display().to_string(),
        size_bytes,
        collected: Vec::new(),
        missing: BTreeMap::new(),
    };

    for Item { name, content } in items {
        match content {
            Ok(_) => summary.collected.push(name.clone()),
            Err(why) => {
                app.out.note(&format!("warning: {name} is missing: {why}"));
                summary.missing.insert(name.clone(), why.clone());
            }
        }
    }

    if summary.missing.contains_key("city/") {
        app.out.talk("For the city's state, run this command on another server too.");
    }

    app.out.talk(format!(
        "The bundle has {} in {}. It contains names and IP addresses: read it before you pass it on.",
        count(summary.collected.len(), "item"),
        bytes(size_bytes)
    ));

    if files::is_stdin(file) {
        Ok(())
    } else {
        app.out.data(&summary, |summary| format!("{}\n", summary.file))
    }
}
