//! Finds the private files exposed by an application release without [serving rules](scp_model::app::serving), as deployed by 0.3.
//!
//! The state has no list of a package's files, so the node that is asked reads the package: once, in the background, and without
//! storing it. Files that the application has written are not seen.

use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex, PoisonError},
    time::Duration,
};

use futures::{
    FutureExt,
    future::{BoxFuture, Shared, join_all},
};
use scp_cluster::chunks;
use scp_model::{ImageId, ResourceId, app::Program, image::Image, sandbox::Power};
use scp_package::served_directories;
use scp_state::apps::AppRecord;
use tokio::{
    io::AsyncWriteExt,
    net::unix::pipe,
    sync::Semaphore,
    time::{Instant, timeout},
};
use tokio_util::task::AbortOnDropHandle;

use super::{
    call::Call,
    reader::{Files, jobs::Job},
    view::Names,
};
use crate::v1;

/// How long a request waits for the scan of a package. A slower scan continues, and a later request gets its
/// result.
const WAIT_MAX: Duration = Duration::from_secs(1);
/// Delay before retrying a package that could not be read.
const RETRY_AFTER: Duration = Duration::from_secs(300);
const NAMES_MAX: usize = 10;

/// The exposed files; `None` if the package could not be read.
type Scan = Shared<BoxFuture<'static, Option<Arc<[String]>>>>;

pub(crate) struct Exposure {
    /// Each application's last scan, with the release that it covers and its start time.
    scans: Mutex<BTreeMap<ResourceId, (u64, Instant, Scan)>>,
    /// Limits scans to one package at a time.
    reader: Semaphore,
}

impl Default for Exposure {
    fn default() -> Self {
        Self { scans: Mutex::default(), reader: Semaphore::new(1) }
    }
}

/// Returns the number, code archive and program of the application's live release, if that release serves
/// files without access rules.
pub(crate) fn unprotected(app: AppRecord<'_>) -> Option<(u64, ImageId, &Program)> {
    let number = app.status.live.filter(|_| app.spec.power == Power::Running)?;
    let release = app.status.releases.get(&number)?;
    let program = &release.template.program;
    let serves_files = program.serving.is_none() && !served_directories(program).is_empty();
    release.code.filter(|_| serves_files).map(|code| (number, code, program))
}

/// A sentence that names the exposed files, if any are known.
pub(crate) async fn of_app(call: &Call, app: AppRecord<'_>) -> Option<String> {
    let files = timeout(WAIT_MAX, scan(call, app)?).await.ok()?.filter(|files| !files.is_empty())?;
    let names: Vec<String> =
        files.iter().take(NAMES_MAX).map(|file| file.replace(char::is_control, "?")).collect();
    let more = files.len() - names.len();
    let more = if more > 0 { format!(", and {more} more") } else { String::new() };
    Some(format!(
        "anybody can download these private files, unless an .htaccess denies them: {}{more}",
        names.join(", ")
    ))
}

/// The warnings of `status` about these applications.
pub(crate) async fn warnings<'a>(call: &Call, apps: Vec<AppRecord<'a>>, names: Names) -> Vec<v1::Warning> {
    let found = join_all(apps.iter().map(|app| of_app(call, *app)).collect::<Vec<_>>()).await;
    let warning = |(app, sentence): (&AppRecord<'a>, Option<String>)| {
        let (code, id, sentence) = ("private_files_served", app.resource.id, sentence?);
        let (name, message) = match names {
            Names::Told => (app.resource.name.to_string(), format!("app {}: {sentence}", app.resource.name)),
            Names::Withheld => (id.to_string(), format!("app {id} serves private files")),
        };
        let remedy = Some(format!("A new push denies them: scpctl app push PATH --name {name}"));
        Some(v1::Warning {
            code: code.into(),
            message,
            remedy,
            id: format!("{code}:{id}"),
            ..Default::default()
        })
    };
    apps.iter().zip(found).filter_map(warning).collect()
}

fn scan(call: &Call, app: AppRecord<'_>) -> Option<Scan> {
    let (release, code, program) = unprotected(app)?;
    let (shared, archive) = (&call.server.shared, call.state.compute.images.get(&code)?);
    let mut scans = shared.exposure.scans.lock().unwrap_or_else(PoisonError::into_inner);
    if let Some((scanned, started, scan)) = scans.get(&app.resource.id)
        && *scanned == release
        && (started.elapsed() < RETRY_AFTER || scan.peek() != Some(&None))
    {
        return Some(scan.clone());
    }
    let task = tokio::spawn(read(shared.clone(), archive.clone(), program.clone()));
    let scan = task.map(|files| files.ok().flatten()).boxed().shared();
    scans.retain(|id, _| call.state.app(*id).is_some());
    scans.insert(app.resource.id, (release, Instant::now(), scan.clone()));
    Some(scan)
}

async fn read(shared: Arc<super::Shared>, archive: Image, program: Program) -> Option<Arc<[String]>> {
    let _turn = shared.exposure.reader.acquire().await.ok()?;
    let list = shared.cluster.image_piece(&archive, archive.content.manifest).await.ok()?;
    let (mut sender, receiver) = pipe::pipe().ok()?;
    let files = Files { input: Some(receiver.into_blocking_fd().ok()?.into()), output: None };
    let (id, pending) = (archive.id, chunks(&list).collect::<Vec<_>>());
    let cluster = shared.cluster.clone();
    // A missing chunk needs no error handling here: the pipe closes, and the package reader reports a truncated archive.
    let feeding = async move {
        for digest in pending {
            sender.write_all(&cluster.image_piece(&archive, digest).await.ok()?).await.ok()?;
        }
        Some(())
    };
    let _feeding = AbortOnDropHandle::new(tokio::spawn(feeding));
    let job = Job::FindExposed { program: Box::new(program) };
    let found = shared.staging.reader.run::<Vec<String>>(job, files, 0).await;
    found
        .inspect_err(|error| tracing::warn!(%id, %error, "cannot search a package for private files"))
        .ok()
        .map(Into::into)
}
