//! Pulls a public image of another city, piece by piece.
//!
//! A piece is a chunk of the file or the list of all chunks, and is named by its digest. The receiver therefore verifies each
//! piece, and requests a lost piece again from whichever server responds.

use std::{io, time::Duration};

use axum::{
    body::{Bytes, to_bytes},
    http::HeaderMap,
};
use futures::{Stream, StreamExt, stream};
use scp_api_core::{
    call::Call,
    cities::{asked_by, refusal, treaty_in_force},
    run::Run,
    upload::{Format, NewFile, store},
};
use scp_backend::{CityQuestion, chunks};
use scp_client::{
    problem::Code,
    v1::{self, Problem},
};
use scp_model::{
    Digest, Name, ProjectId, Rejection, Subject,
    compliance::residency::DataClass,
    image::{CHUNK_BYTES, ImageContent, Origin},
    login_url::percent_encoded,
};
use sha2::{Digest as _, Sha256};
use tokio::time::{Instant, sleep};

/// Number of chunks fetched concurrently, which is enough to fill a 1 Gbit/s link to another country.
const AHEAD: usize = 4;
/// How long a copy waits for an unreachable city before giving up. If the city returns in time, the copy resumes at the
/// same chunk. The value stays below the 15 minutes without data after which an operation fails.
const OUTAGE_MAX: Duration = Duration::from_secs(14 * 60);
/// Maximum attempts for a chunk that fails for any other reason.
const ATTEMPTS: u32 = 5;
const PAUSE: Duration = Duration::from_secs(2);
/// Pause after hitting the treaty's rate limit. The limit counts requests per minute, and a large image has
/// more chunks than it allows.
const PAUSE_AT_LIMIT: Duration = Duration::from_secs(20);

/// An image of another city, and how to request it there.
struct Source {
    call: Call,
    city: Name,
    image: String,
    headers: HeaderMap,
}

/// Imports an image from another city, and records its data class in `origin`.
pub(crate) async fn take(
    run: &Run,
    origin: &mut Origin,
    image: scp_model::ImageId,
    project: ProjectId,
) -> Result<ImageContent, Problem> {
    let call = &run.call;
    treaty_in_force(call, &origin.city).await?;
    call.asks_abroad(origin.city.clone(), format!("/v1/images/{}", origin.image)).await?;

    let source = Source {
        city: origin.city.clone(),
        image: origin.image.to_string(),
        headers: asked_by(call, &HeaderMap::new())?,
        call: call.clone(),
    };

    let about = source.ask(&[]).await?;
    let about: v1::Image = serde_json::from_slice(&about).map_err(|_| broken("its answer makes no sense"))?;
    if about.visibility != v1::Visibility::Public {
        return Err(Problem::invalid_field("from", "is not a public image there"));
    }

    origin.class = kept_class(call, &about, project)?;
    let manifest: Digest = about.manifest.parse().map_err(|_| broken("its release gives no images away"))?;
    let list = source.piece(manifest).await?;
    let wanted: Vec<Digest> = chunks(&list).collect();
    if wanted.len() as u64 != about.size_bytes.div_ceil(CHUNK_BYTES) {
        return Err(broken("the list of chunks is not as long as the image"));
    }

    run.expect_bytes(about.size_bytes);
    let bytes = run.counted(Box::pin(source.contents(wanted)));
    let format = match about.format {
        // Do not detect the format of a raw image: it may be a copy of a disk, whose guest can write any
        // header.
        v1::ImageFormat::Raw if !about.is_iso => Format::Raw,
        v1::ImageFormat::Qcow2 | v1::ImageFormat::Raw => Format::Detected,
    };

    let content =
        store(call, NewFile { id: image, project, format, expected_bytes: about.size_bytes }, bytes).await?;
    if content.digest.to_string() != about.digest {
        return Err(broken("the bytes are not those of the image"));
    }
    Ok(content)
}

/// Returns the data class that the copy inherits, or `None` for public data. It is checked before the other
/// city sends any data.
fn kept_class(call: &Call, about: &v1::Image, project: ProjectId) -> Result<Option<DataClass>, Problem> {
    let class = about.data_class.as_deref().map(str::parse::<DataClass>).transpose();
    let class = class.map_err(|_| broken("its data class is unknown here"))?;
    let Some(class) = class.filter(|class| *class > DataClass::Public) else { return Ok(None) };

    let here = call.state.nodes.get(&call.cluster().node());
    match here.map_or(Ok(()), |here| call.state.accepts_class(project, class, here)) {
        Ok(()) => Ok(Some(class)),
        Err(rejection @ Rejection::Invalid { .. }) => {
            let name = call.state.name_of(Subject::Project(project)).map(Name::to_string).unwrap_or_default();
            let remedy = format!(
                "Pull it into another project, or declare the class: scpctl project policy {name} --class public,{class}"
            );
            Err(Problem::from(rejection).remedy(remedy))
        }
        Err(rejection) => Err(rejection.into()),
    }
}

/// Whether a retry is pointless, because the other city would give the same response.
fn is_final(problem: &Problem) -> bool {
    [Code::NoTreaty, Code::NotFound, Code::DataForbidden].iter().any(|code| problem.code == code.text())
}

fn broken(why: &str) -> Problem {
    Problem::new(Code::BadContent, format!("the other city's image cannot be copied: {why}"))
}

impl Source {
    async fn ask(&self, below: &[&str]) -> Result<Bytes, Problem> {
        let path = [&["/v1/images", &percent_encoded(&self.image)], below].concat().join("/");
        // Check for each piece: a copy takes minutes, and must end when its treaty does.
        let treaty = treaty_in_force(&self.call, &self.city).await?;
        let question = CityQuestion { treaty, path, headers: self.headers.clone() };
        let answer = self.call.cluster().ask_city(question).await?;
        if !answer.status().is_success() {
            return Err(refusal(answer).await);
        }

        let bytes = to_bytes(answer.into_body(), 2 * CHUNK_BYTES as usize).await;
        bytes.map_err(|_| Problem::new(Code::Timeout, "the other city's answer broke off"))
    }

    /// Fetches and verifies one piece. Links break, so everything except a final refusal is retried.
    async fn piece(&self, digest: Digest) -> Result<Bytes, Problem> {
        let mut failures = 0;
        let started = Instant::now();
        loop {
            let problem = match self.ask(&["pieces", &digest.to_string()]).await {
                Ok(bytes) if Sha256::digest(&bytes)[..] == digest.0 => return Ok(bytes),
                Ok(_) => broken("a chunk is damaged"),
                Err(problem) if is_final(&problem) => return Err(problem),
                Err(problem) => problem,
            };

            // An outage or a rate limit does not use up the attempts: only `OUTAGE_MAX` bounds it.
            let is_outage = matches!(problem.status, 424 | 429 | 502..=504);
            if !is_outage {
                failures += 1;
            }
            if failures == ATTEMPTS || started.elapsed() >= OUTAGE_MAX {
                return Err(problem);
            }

            let pause = if problem.code == Code::TooManyQuestions.text() { PAUSE_AT_LIMIT } else { PAUSE };
            sleep(pause).await;
        }
    }

    fn contents(self, chunks: Vec<Digest>) -> impl Stream<Item = io::Result<Bytes>> + Send {
        let source = std::sync::Arc::new(self);
        let fetched = stream::iter(chunks).map(move |digest| {
            let source = source.clone();
            async move { source.piece(digest).await.map_err(|problem| io::Error::other(problem.detail)) }
        });
        fetched.buffered(AHEAD)
    }
}
