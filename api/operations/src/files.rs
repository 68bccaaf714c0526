//! The files of operations, such as dumps. The city replicates them as archives, so that another runner can continue.
//!
//! ```text
//! each chunk of the archive = the file's sealed key, padded with blanks | ChaCha20-Poly1305 of the data | tag
//! ```
//! The nonce is the chunk's number. The associated data is the file's user, so nobody else imports or downloads it.

use std::{io, sync::Arc, time::Duration};

use bytes::Bytes;
use data_encoding::BASE64;
use futures::{StreamExt, stream};
use ring::aead::{Aad, CHACHA20_POLY1305, LessSafeKey, MAX_TAG_LEN, Nonce, UnboundKey};
use scp_api_core::{
    call::Call,
    upload::{self, Format, NewFile},
};
use scp_backend::{ByteStream, Consistency, chunks};
use scp_client::{problem::Code, v1::Problem};
use scp_host::space;
use scp_model::{
    Actor, Command, ImageId, Kind, Name, ProjectId, Subject,
    command::CreateArchive,
    encryption::secret::key_of,
    image::{CHUNK_BYTES, IMAGE_BYTES_MAX, Image, ReplicaStatus, Visibility},
};
use scp_state::feasibility::ban_of_new_image;
use tokio::{
    io::AsyncReadExt,
    time::{Instant, sleep},
};
use tokio_util::io::StreamReader;

/// The name given to the hidden image that holds an operation's file.
pub const NAME: &str = "operation-file";
/// The same for an archive that waits for its deployment.
pub const STAGED_NAME: &str = "staged-package";
const HEADER_BYTES: usize = 128;
const OVERHEAD_BYTES: u64 = (HEADER_BYTES + MAX_TAG_LEN) as u64;
const DATA_BYTES: u64 = CHUNK_BYTES - OVERHEAD_BYTES;
/// How long to wait for the scheduler to assign a replica of a file. It does so within this time if any node can take one.
const ASSIGNED_WITHIN: Duration = Duration::from_secs(3);
/// The slowest replication rate allowed for. The timeout is the time to copy the file at this rate, plus
/// [`COPY_STARTS_WITHIN_S`].
const COPY_BYTES_A_SECOND: u64 = 5 << 20;
const COPY_STARTS_WITHIN_S: u64 = 20;

fn cipher(key: &[u8]) -> Option<Arc<LessSafeKey>> {
    Some(Arc::new(LessSafeKey::new(UnboundKey::new(&CHACHA20_POLY1305, key).ok()?)))
}

fn nonce(number: u64) -> Nonce {
    Nonce::assume_unique_for_key(
        *u128::from(number).to_le_bytes().first_chunk().expect("a nonce has 12 bytes"),
    )
}

fn owner(call: &Call) -> Aad<[u8; 16]> {
    Aad::from(if let Actor::User(id, _) = call.actor().without_address() {
        id.0.into_bytes()
    } else {
        [0; 16]
    })
}

/// Fails with [`Code::NoRoom`] if the city cannot store a file of `size_bytes` for an operation. `scpctl`
/// then runs the operation's steps on the client instead.
pub async fn has_room(call: &Call, project: ProjectId, size_bytes: u64) -> Result<(), Problem> {
    let state = &call.state;
    let shared = &call.server.shared;
    let refused = |why: String| {
        Err(Problem::new(Code::NoRoom, why)
            .remedy("Stream the dump from your computer: scpctl db import --help"))
    };

    if let Some(package) = shared.options.jobs.as_ref().map_or(Some("runc"), |jobs| jobs.missing_package()) {
        return refused(format!("the server lacks the Debian package {package}"));
    }
    if let Err(over_quota) = state.may_store(project, size_bytes) {
        return refused(over_quota.to_string());
    }

    let room = shared.staging.spare_bytes(Some(project)).await?.min(IMAGE_BYTES_MAX) / space::COPIES;
    if size_bytes > room {
        let room = scp_workflow::text::bytes(room);
        return refused(format!("the server's system disk has room for a dump of only {room}"));
    }

    let mut holders = state
        .nodes
        .values()
        .filter(|node| ban_of_new_image(state, project, Visibility::Private, node).is_none());

    let data = state.resources.values().filter(|resource| {
        resource.project == Some(project) && matches!(resource.spec.kind(), Kind::Database | Kind::Volume)
    });
    let data: Vec<Subject> = data.map(|resource| Subject::Resource(resource.key())).collect();
    if holders
        .any(|node| data.iter().any(|subject| state.forbids_transit(*subject, node, state.time).is_some()))
    {
        return refused(
            "some of the project's data has stricter data rules than its stored files would".into(),
        );
    }

    Ok(())
}

/// Encrypts a file and stores it on this node. Returns the command that records it.
pub async fn store(
    call: &Call,
    id: ImageId,
    project: ProjectId,
    name: &str,
    expected_bytes: u64,
    bytes: ByteStream,
) -> Result<Command, Problem> {
    let cluster = call.cluster();
    let key = rand::random::<[u8; 32]>();
    let owner = owner(call);
    let header =
        format!("{:HEADER_BYTES$}", cluster.seal_secret(key_of(Some(project)), BASE64.encode(&key)).await?);
    let cipher = cipher(&key).expect("the key has the cipher's length");
    let encrypted = stream::try_unfold((StreamReader::new(bytes.fuse()), 0), move |(mut reader, number)| {
        let mut chunk = header.clone().into_bytes();
        let cipher = cipher.clone();
        async move {
            chunk.reserve_exact(CHUNK_BYTES as usize - HEADER_BYTES);
            let read_bytes = (&mut reader).take(DATA_BYTES).read_to_end(&mut chunk).await?;
            // An empty file still gets its first chunk.
            if read_bytes == 0 && number > 0 {
                return Ok(None);
            }
            let tag = cipher.seal_in_place_separate_tag(nonce(number), owner, &mut chunk[HEADER_BYTES..]);
            chunk.extend_from_slice(tag.expect("a chunk is within the cipher's limit").as_ref());
            io::Result::Ok(Some((Bytes::from(chunk), (reader, number + 1))))
        }
    });

    let file = NewFile { id, project, format: Format::Raw, expected_bytes };
    let content = upload::store(call, file, Box::pin(encrypted)).await?;
    let held_by = cluster.node();
    let name = Name::new(name).expect("it is a name");
    let visibility = Visibility::Private;
    Ok(Command::CreateArchive(Box::new(CreateArchive { id, project, name, visibility, content, held_by })))
}

/// Waits until a file has a second replica, if one gets assigned. With only one replica the operation still
/// works, but does not survive the loss of this server.
pub async fn await_replica(call: &Call, id: ImageId) -> Option<()> {
    let start = Instant::now();
    loop {
        let state = call.cluster().read(Consistency::Stale).await.ok()?.state;
        let file = state.compute.images.get(&id)?;
        let has_replica = file.holders().count() >= 2;
        if has_replica || call.is_dry_run() || state.nodes_up().nth(1).is_none() {
            return None;
        }

        let is_assigned = file.replicas.values().any(|replica| *replica == ReplicaStatus::Assigned);
        let limit = if is_assigned {
            Duration::from_secs(COPY_STARTS_WITHIN_S + file.content.size_bytes / COPY_BYTES_A_SECOND)
        } else {
            ASSIGNED_WITHIN
        };
        if start.elapsed() > limit {
            return None;
        }
        sleep(super::runner::DEBOUNCE).await;
    }
}

pub fn length(file: &Image) -> u64 {
    let stored = file.content.size_bytes;
    stored.saturating_sub(stored.div_ceil(CHUNK_BYTES) * OVERHEAD_BYTES)
}

/// The file's bytes from an offset on. Fails with [`io::ErrorKind::InvalidData`] if the file is not the
/// caller's.
pub async fn read(call: &Call, file: &Image, offset: u64) -> Result<ByteStream, Problem> {
    let cluster = call.server.shared.cluster.clone();
    let file = Arc::new(file.clone());
    let owner = owner(call);

    let list = cluster.image_piece(&file, file.content.manifest).await?;
    let wanted: Vec<_> =
        (0..).zip(chunks(&list)).filter(|(number, _)| *number >= offset / DATA_BYTES).collect();
    Ok(Box::pin(stream::iter(wanted).then(move |(number, digest)| {
        let cluster = cluster.clone();
        let file = file.clone();
        async move {
            let foreign =
                || io::Error::new(io::ErrorKind::InvalidData, "it is not a file that you have uploaded");
            let mut chunk = Vec::from(cluster.image_piece(&file, digest).await.map_err(io::Error::other)?);
            let (header, data) = chunk.split_at_mut_checked(HEADER_BYTES).ok_or_else(foreign)?;
            let key = cluster
                .open_secret(key_of(Some(file.project)), header.trim_ascii())
                .map_err(io::Error::other)?;
            let cipher = BASE64.decode(&key).ok().and_then(|key| cipher(&key)).ok_or_else(foreign)?;
            let data_bytes = cipher.open_in_place(nonce(number), owner, data).map_err(|_| foreign())?.len();

            // Only the first wanted chunk has bytes before the offset.
            let end = HEADER_BYTES + data_bytes;
            let start = HEADER_BYTES + offset.saturating_sub(number * DATA_BYTES) as usize;
            Ok(Bytes::from(chunk).slice(start.min(end)..end))
        }
    })))
}
