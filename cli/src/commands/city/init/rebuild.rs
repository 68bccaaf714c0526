//! `scpctl init --from-backup` with a backup target, or with a partner city's export of one.

use std::{
    convert::Infallible,
    fs::File,
    io::{self, Seek},
    os::unix::fs::FileExt,
    path::Path,
    time::Duration,
};

use futures::{StreamExt, stream};
use scp_client::{
    client::Client,
    local::{LocalLines, LocalRebuild, LocalRebuildOutcome, LocalRebuilt},
    shell,
};
use scp_model::{CityId, backup::vault::protocol::repository::EXPORT_HEADER};
use scp_workflow::Host;
use tokio::{io::AsyncReadExt, time::sleep};

use super::{Args, Databases, remember, show};
use crate::{
    app::App,
    commands::{city::encryption, restore},
    error::{CliError, Result},
    files,
    local::Local,
    terminal,
};

const POLL_INTERVAL: Duration = Duration::from_millis(250);
const CHUNK_BYTES: usize = 1 << 20;

pub(super) enum Source {
    Url(String),
    Export(File),
}

impl Source {
    /// Returns `None` if `path` is not a backup target, but a file or pipe with a backup of only the city's state.
    pub(super) fn of(path: &Path) -> Result<Option<Self>> {
        let text = path.to_string_lossy();
        let failed = |error: io::Error| CliError::file(path, &error);
        if path.is_dir() {
            let folder =
                if path.is_absolute() { path.to_owned() } else { path.canonicalize().map_err(failed)? };
            return Ok(Some(Self::Url(folder.display().to_string())));
        }

        if path.is_file() {
            let file = File::open(path).map_err(failed)?;
            let mut header = [0; EXPORT_HEADER.len()];
            let is_export = file.read_exact_at(&mut header, 0).is_ok() && header == EXPORT_HEADER.as_bytes();
            return Ok(is_export.then_some(Self::Export(file)));
        }

        if text.starts_with("partner:") {
            return Err(CliError::usage(
                "a server without a city has no treaty, so it cannot reach a partner",
            )
            .remedy(
                "name the file that the partner's administrator writes: scpctl backup vault export CITY FILE",
            ));
        }

        if text.contains("://") || (text.contains('@') && text.contains(':')) {
            return Ok(Some(Self::Url(text.into_owned())));
        }

        // What remains is a pipe, or a path that does not exist.
        if !files::is_stdin(path) {
            path.metadata().map_err(failed)?;
        }
        Ok(None)
    }
}

pub(super) async fn run(source: Source, args: &Args, app: &App) -> Result<()> {
    if args.without_recovery_code || args.passphrase_file.is_some() {
        return Err(CliError::usage("a backup target needs the recovery code, and has no passphrase")
            .remedy("give the code: --recovery-code-file FILE"));
    }

    let (address, export) = match source {
        Source::Url(url) => (Some(args.login.complete(&url, app)?), None),
        Source::Export(file) => (None, Some(file)),
    };

    let local = args.server.local_client(app).await?;
    let disks = args.server.disks.confirm(&local).await?;

    let databases = args.databases.or_else(|| ask_about_databases(app));
    let mut request = LocalRebuild {
        address,
        recovery_code: encryption::read_code(args.recovery_code_file.as_deref(), app)?.reveal(),
        to: args.to,
        as_of: args.as_of,
        latest_databases: databases.map(Databases::is_latest),
        is_rehearsal: args.rehearsal,
        is_original_lost: args.original_is_lost,
        line: args.line,
        node_name: args.server.node_name.clone(),
        zone: args.server.zone.clone(),
    };

    let rebuilt = loop {
        let upload = export.as_ref().map(from_start).transpose();
        let upload =
            upload.map_err(|error| CliError::failed(format!("the export cannot be read: {error}")))?;
        let outcome = tokio::select! {
            outcome = local.rebuild(body(&request, upload)) => outcome,
            never = show_steps(&local, app) => match never {},
        };
        app.waiting(None);

        match outcome? {
            LocalRebuildOutcome::Rebuilt(rebuilt) => break *rebuilt,
            LocalRebuildOutcome::Lines(lines) => request.line = Some(choose_line(&lines, app)?),
        }
    };

    let city = &rebuilt.begun.city;
    app.out.data(&rebuilt, |_| show(city, None))?;
    remember(app, city, None).await;
    explain(&rebuilt, databases, args, app);
    offer_takeover(args, app).await;

    let added = disks.add(app, &city.node_name).await;
    added.map_err(|error| {
        error.because("once the servers have their disks, start the recovery: scpctl restore city")
    })?;
    restore::city::report_ready(app).await;
    warn_of_takeover(app).await;
    Ok(())
}

/// Prints what each state of the databases loses, and prompts for one. Returns `None` without a terminal.
fn ask_about_databases(app: &App) -> Option<Databases> {
    if !terminal::is_there() {
        return None;
    }

    app.out.talk(
        "An application's databases are saved more often than its files. By default they return to the instant of the files, \
         and lose the later rows. With their latest rows instead, those rows lack their files.",
    );
    let is_latest = terminal::confirm("Restore the latest rows, without their files?", false).is_ok();
    Some(if is_latest { Databases::Latest } else { Databases::Consistent })
}

/// Asks which line to restore. Without a terminal or an answer, fails with the command for each line.
fn choose_line(found: &LocalLines, app: &App) -> Result<CityId> {
    if terminal::is_there() {
        app.out.talk(format!("Choose one: {found}."));
        let mut lines = found.lines.iter();
        if let Some(line) = lines.find(|line| terminal::confirm(&format!("Restore {line}?"), false).is_ok()) {
            return Ok(line.city);
        }
    }

    let given: Vec<String> = std::env::args().map(|argument| shell::quoted(&argument)).collect();
    let given = given.join(" ");
    let mut refusal = CliError::usage(found.to_string());
    for line in &found.lines {
        refusal = refusal.because(format!("{given} --line {}", line.city));
    }
    Err(refusal.remedy("run the one of these commands that names the city to restore"))
}

/// Declares the original dead if the administrator says so. A failure is only a warning, because the restore needs no declaration.
pub(super) async fn offer_takeover(args: &Args, app: &App) {
    let Ok(client) = Client::unix(app.socket()) else { return };
    if !restore::city::awaits_takeover(&client).await {
        return;
    }

    let question = "Is the original city lost for good, so that this one continues its backups?";
    if terminal::confirm(question, args.original_is_lost).is_ok()
        && let Err(error) = client.take_over_targets().await
    {
        app.out.note(&format!("warning: {error}"));
    }
}

pub(super) async fn warn_of_takeover(app: &App) {
    if let Ok(client) = Client::unix(app.socket()) {
        restore::city::warn_of_takeover(&client, app).await;
    }
}

/// Another handle of the export, for an upload from its first byte.
fn from_start(export: &File) -> io::Result<File> {
    let mut file = export.try_clone()?;
    file.rewind()?;
    Ok(file)
}

fn body(request: &LocalRebuild, export: Option<File>) -> reqwest::Body {
    let line = (serde_json::json!(request).to_string() + "\n").into_bytes();
    let Some(export) = export else { return line.into() };
    let chunks = stream::try_unfold(tokio::fs::File::from_std(export), |mut file| async move {
        let mut chunk = Vec::<u8>::with_capacity(CHUNK_BYTES);
        let count = file.read_buf(&mut chunk).await?;
        io::Result::Ok((count > 0).then_some((chunk, file)))
    });
    reqwest::Body::wrap_stream(stream::iter([io::Result::Ok(line)]).chain(chunks))
}

async fn show_steps(local: &Local, app: &App) -> Infallible {
    let mut shown = String::new();
    loop {
        sleep(POLL_INTERVAL).await;
        if let Some(step) = local.rebuild_step().await.ok().filter(|step| *step != shown) {
            app.waiting(Some(step.clone()));
            shown = step;
        }
    }
}

fn explain(rebuilt: &LocalRebuilt, databases: Option<Databases>, args: &Args, app: &App) {
    let LocalRebuilt { begun, target, snapshot, partner, warnings } = rebuilt;
    let city = &begun.city.city;
    app.out.talk(format!(
        "{city} is restored to its state at {} (snapshot {snapshot:.8}); its data follows from the target {target}. The recovery code that you gave is in force. \
         Users log in with their passwords, once they trust the new CA: scpctl context show --ca",
        begun.backup_of
    ));
    for warning in warnings {
        app.out.note(&format!("warning: {warning}"));
    }

    app.out.talk(match databases {
        Some(Databases::Latest) => {
            "Applications' databases get their last saved rows. Those from after the backup of the files lack their files."
        }
        Some(Databases::Consistent) | None => {
            "Applications' databases return to the instant of their files, without later rows. The recovery's report \
             has the command for a copy with those rows. With --databases latest a rebuild keeps them, but they lack their files."
        }
    });

    if args.rehearsal {
        app.out.talk(
            "This is a rehearsal: it writes to no backup target, and sends no alerts. Its services are quiet: they send no \
             mail, run no jobs and open no connections. They have the original's addresses, so keep these servers off its networks.",
        );
    }

    if let Some(partner) = partner {
        app.out.talk(format!(
            "The data is in {partner}. Sign a new treaty with that city; its administrator then gives access: \
             scpctl backup vault host {city} --quota SIZE"
        ));
    }

    app.out.talk("The join command is for the next server, as root; for further ones: scpctl token create");
}
