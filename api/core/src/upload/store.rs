//! The one way in which a request or an operation stores a project's new file on this node.
//!
//! # Guarantees
//! - The file counts against the project's disk quota from its first byte, together with the others that arrive on this node. The
//!   commit checks the quota again, for those on other nodes.
//! - It takes no more than the project's [share of the system disk](scp_host::space).

use std::{
    io,
    sync::{Arc, Mutex},
};

use futures::StreamExt;
use scp_backend::{ByteStream, ClusterError};
use scp_client::v1::Problem;
use scp_host::lock;
use scp_model::{
    ImageId, ProjectId, Rejection,
    image::{CHUNK_BYTES, ImageContent},
};
use scp_state::State;

use crate::{
    call::Call,
    slots::{Holder, Slot},
};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Format {
    /// A user's disk image, whose format is detected and possibly converted.
    Detected,
    /// Bytes that are stored as they are.
    Raw,
}

#[derive(Debug, Clone, Copy)]
pub struct NewFile {
    pub id: ImageId,
    pub project: ProjectId,
    pub format: Format,
    /// The length, or 0 if it is not known yet.
    pub expected_bytes: u64,
}

/// What an arriving file holds of its project's quota.
struct Reservation {
    state: Arc<State>,
    project: ProjectId,
    bytes: Slot,
    /// Set once the file has outgrown the quota.
    refusal: Option<Rejection>,
}

impl Reservation {
    /// Returns whether the quota allows that length.
    fn extend_to(&mut self, length: u64) -> bool {
        self.bytes.try_grow(length.saturating_sub(self.bytes.amount()));
        self.refusal = self.state.may_store(self.project, self.bytes.held()).err();
        self.refusal.is_none()
    }
}

/// Extends the reservation for each further chunk, and breaks off when the quota is used up.
fn within_quota(bytes: ByteStream, reservation: Arc<Mutex<Reservation>>) -> ByteStream {
    let mut length = 0;
    Box::pin(bytes.map(move |piece| {
        let piece = piece?;
        length += piece.len() as u64;
        let mut reservation = lock(&reservation);
        let fits = length < reservation.bytes.amount() + CHUNK_BYTES || reservation.extend_to(length);
        if fits { Ok(piece) } else { Err(io::ErrorKind::QuotaExceeded.into()) }
    }))
}

/// Stores a file. The caller commits the command that records it.
pub async fn store(call: &Call, file: NewFile, bytes: ByteStream) -> Result<ImageContent, Problem> {
    let NewFile { id, project, format, expected_bytes } = file;
    let shared = &call.server.shared;
    let over_quota = |rejection| call.refused(None, Some(project), rejection);

    let slot = shared.arriving.empty(Holder::Project(project));
    let mut reservation = Reservation { state: call.state.clone(), project, bytes: slot, refusal: None };
    reservation.extend_to(expected_bytes.max(1));
    if let Some(rejection) = reservation.refusal.take() {
        return Err(over_quota(rejection));
    }

    let reservation = Arc::new(Mutex::new(reservation));
    let bytes = within_quota(bytes, reservation.clone());
    let _arrival = shared.options.system_disk.charge(id, project);
    let taken = match format {
        Format::Detected => call.cluster().take_image(id, bytes).await,
        Format::Raw => call.cluster().take_disk(id, bytes).await,
    };

    let refusal = lock(&reservation).refusal.take();
    taken.map_err(|error| match (refusal, error) {
        (Some(rejection), _) => over_quota(rejection),
        (None, full @ ClusterError::DiskFull { .. }) => {
            Problem::from(full).remedy(call.how_to_free_space(project))
        }
        (None, error) => error.into(),
    })
}
