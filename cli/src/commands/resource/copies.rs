//! Volume snapshots (to an image) and exports (to a file).

use std::{fs, io, os::unix::fs::FileExt, path::Path, pin::pin, time::Duration};

use futures::{Stream, StreamExt};
use indicatif::ProgressBar;
use scp_client::{
    client::{Client, ClientError},
    v1,
};
use tokio::time::{Instant, sleep, timeout};

use crate::{
    app::App,
    commands::image::bar,
    commands::operation::{follow, progress},
    commands::workflow::write_file,
    error::{CliError, Exit, Result},
    output::bytes,
    wait,
};

/// How long a resumable download may receive nothing before it reconnects.
const RECONNECT_AFTER: Duration = Duration::from_secs(30);
/// Size of the blocks that become holes if they contain only zeros.
const HOLE_BYTES: usize = 64 << 10;

pub(super) async fn snapshot(app: &App, volume: &str, name: &str) -> Result<v1::Image> {
    let about = v1::ImageUpload {
        name: name.into(),
        project: app.project(),
        visibility: v1::Visibility::Private,
        ..Default::default()
    };
    snapshot_as(app, volume, about).await
}

/// Creates a volume or share with the contents of `volume`, through a temporary snapshot.
pub(super) async fn clone(
    app: &App,
    volume: &str,
    order: v1::VolumeCreate,
    is_protected: bool,
) -> Result<v1::Resource<v1::Volume>> {
    let snapshot = snapshot(app, volume, &order.name).await?;
    let order = v1::VolumeCreate { image: Some(snapshot.id.clone()), ..order };
    let created = super::create_protected::<v1::Volume>(app, &order, is_protected).await;

    // A snapshot stored in the volume's replicas can be deleted immediately, because they retain it until the
    // clone has copied the data. A snapshot that was copied to an image must stay, as the clone's base image.
    if snapshot.in_replicas {
        app.client().await?.delete_image(&snapshot.id, None).await?;
    }
    created
}

/// Takes a snapshot of a volume. `about` gives the name and settings of the resulting image.
pub(crate) async fn snapshot_as(app: &App, volume: &str, about: v1::ImageUpload) -> Result<v1::Image> {
    let client = app.client().await?;
    let about = v1::ImageUpload { volume: Some(volume.into()), ..about };
    if about.standalone {
        app.out.talk(format!("Copying volume {volume}. It stays in use."));
    }

    let image =
        follow(app, async |client| client.snapshot_volume(Client::new_image_id(), &about).await).await?;
    if app.global.wait { wait::replicated(app, client, &image.id).await } else { Ok(image) }
}

/// Exports a volume to a file, which has a temporary name until it is complete.
pub(super) async fn export(app: &App, volume: &str, file: &Path) -> Result<()> {
    if file.exists() {
        let remedy = "give another name, or move it away";
        return Err(CliError::usage(format!("{} is there already", file.display())).remedy(remedy));
    }

    let again = format!("repeat it: scpctl volume export {volume} {}", file.display());
    let fill = async |part: &Path| download(app, volume, part, |path| fs::File::create(path)).await.map(drop);
    let written = write_file(file, fill).await;
    written.map_err(|error| if &*error.code == "failed" { error.remedy(again) } else { error })?;

    let length = file.metadata().map_err(|error| CliError::file(file, &error))?.len();
    app.out.talk(format!("{} has what was in volume {volume} ({}).", file.display(), bytes(length)));
    Ok(())
}

/// Downloads a volume to a sparse file. The file is created only after the server has accepted the request.
pub(crate) async fn download(
    app: &App,
    volume: &str,
    path: &Path,
    create: fn(&Path) -> io::Result<fs::File>,
) -> Result<fs::File> {
    let failed = |error: io::Error| CliError::file(path, &error);
    let client = app.client().await?;
    let silence_max = silence_max(app);
    let within = app.within(volume);
    let request = timeout(silence_max, client.read_volume(volume, within.as_deref()));
    let (length, contents) = request.await.map_err(|_| stalled(silence_max))??;
    let bar = if app.out.animated() { bar(length) } else { ProgressBar::hidden() };

    let to = create(path).map_err(failed)?;
    let mut contents = pin!(contents);
    let mut at = 0;
    while let Some(piece) = timeout(silence_max, contents.next()).await.map_err(|_| stalled(silence_max))? {
        let piece = piece?;
        write(&to, at, &piece).map_err(failed)?;
        at += piece.len() as u64;
        bar.set_position(at);
    }

    bar.finish_and_clear();
    if at != length {
        return Err(CliError::failed(format!("volume {volume} was interrupted after {}", bytes(at))));
    }

    to.set_len(length).map_err(failed)?;
    Ok(to)
}

/// Downloads from `offset` on, and passes the data to `store`. `open` returns the remaining length and a
/// stream for a given offset; it is called again to resume after a broken connection.
pub(crate) async fn receive<F, S, B>(
    mut offset: u64,
    open: impl Fn(u64) -> F,
    store: &mut (dyn FnMut(&[u8]) -> Result<()> + Send),
    app: &App,
) -> Result<()>
where
    F: Future<Output = std::result::Result<(u64, S), ClientError>>,
    S: Stream<Item = std::result::Result<B, ClientError>>,
    B: AsRef<[u8]>,
{
    let bar = progress(app.out, 0);
    let mut received_at = Instant::now();
    let silent = || stalled(silence_max(app));
    loop {
        let rest = async {
            let (length, pieces) = timeout(RECONNECT_AFTER, open(offset)).await.map_err(|_| silent())??;
            let end = offset + length;
            let mut pieces = pin!(pieces);
            bar.set_length(end);

            while let Some(piece) = timeout(RECONNECT_AFTER, pieces.next()).await.map_err(|_| silent())? {
                let piece = piece?;
                store(piece.as_ref())?;
                offset += piece.as_ref().len() as u64;
                received_at = Instant::now();
                bar.set_position(offset);
            }

            if offset < end { Err(silent()) } else { Ok(()) }
        };

        let outcome: Result<()> = rest.await;
        let is_interrupted = outcome.as_ref().is_err_and(|error| error.exit == Exit::Unavailable);
        if !is_interrupted || received_at.elapsed() >= app.wait_limit() {
            bar.finish_and_clear();
            return outcome;
        }

        sleep(Duration::from_secs(1)).await;
    }
}

/// How long a download may receive nothing. A shorter `--timeout` must not break a download from a busy server.
pub(crate) fn silence_max(app: &App) -> Duration {
    const SECONDS_MIN: u64 = 30;
    Duration::from_secs(app.global.timeout.max(SECONDS_MIN))
}

/// Builds the error for a stalled download. Only a timeout detects this, because a hung server keeps its
/// connections open.
pub(crate) fn stalled(silence: Duration) -> CliError {
    CliError::new(
        Exit::Unavailable,
        "download_stalled",
        format!("the download has stalled for {} s", silence.as_secs()),
    )
    .remedy("repeat the command when scpctl status is healthy; --timeout sets how long it waits")
}

/// Writes a piece at offset `at`, leaving holes where it has zeros.
pub(crate) fn write(to: &fs::File, at: u64, piece: &[u8]) -> io::Result<()> {
    let offsets = (at..).step_by(HOLE_BYTES);
    for (offset, block) in offsets.zip(piece.chunks(HOLE_BYTES)) {
        if block.iter().any(|byte| *byte != 0) {
            to.write_all_at(block, offset)?;
        }
    }
    Ok(())
}
