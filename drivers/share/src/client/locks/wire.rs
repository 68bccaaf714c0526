//! The operations of NFS 4.1 (RFC 8881) that locks need, in XDR.

use nfs3_types::nfs3::nfs_fh3;

use super::ranges::{Kind, Range};
use crate::fuse::TRANSFER_BYTES_MAX;

pub const OK: u32 = 0;
pub const BAD_REPLY: u32 = 10036;
pub const DELAY: u32 = 10008;
pub const DENIED: u32 = 10010;
pub const GRACE: u32 = 10013;

/// An NFS state id. Its sequence number is always 0, which the server takes to mean the latest.
pub type StateId = [u8; 16];
pub type SessionId = [u8; 16];

/// The owner of an open file or a lock at the server.
#[derive(Clone, Copy)]
pub struct Owner {
    pub client: u64,
    pub inode: u64,
    pub number: u64,
}

/// The numbers of operations (`nfs_opnum4`).
enum Opcode {
    Close = 4,
    GetAttr = 9,
    Lock = 12,
    LockTest = 13,
    Unlock = 14,
    Open = 18,
    PutFileHandle = 22,
    Write = 38,
    ExchangeId = 42,
    CreateSession = 43,
    DestroySession = 44,
    Sequence = 53,
    DestroyClientId = 57,
    ReclaimComplete = 58,
}

/// The operations of one COMPOUND call.
#[derive(Default)]
pub struct Operations {
    count: u32,
    bytes: Vec<u8>,
}

impl Operations {
    fn operation(mut self, opcode: Opcode) -> Self {
        self.count += 1;
        self.words(&[opcode as u32])
    }

    fn words(mut self, words: &[u32]) -> Self {
        self.bytes.extend(words.iter().flat_map(|word| word.to_be_bytes()));
        self
    }

    fn long(self, number: u64) -> Self {
        self.fixed(&number.to_be_bytes())
    }

    fn fixed(mut self, bytes: &[u8]) -> Self {
        self.bytes.extend_from_slice(bytes);
        self.bytes.resize(self.bytes.len().next_multiple_of(4), 0);
        self
    }

    fn opaque(self, bytes: &[u8]) -> Self {
        self.words(&[bytes.len() as u32]).fixed(bytes)
    }

    fn owner(self, owner: Owner) -> Self {
        self.long(owner.client).words(&[16]).long(owner.inode).long(owner.number)
    }

    fn range(self, range: Range) -> Self {
        let length = if range.last >= Range::ALL.last { u64::MAX } else { range.last - range.first + 1 };
        self.long(range.first).long(length)
    }

    /// Encodes the call's arguments. With a `session`, a SEQUENCE operation for the session's only slot comes first.
    pub fn compound(&self, session: Option<(&SessionId, u32)>) -> Vec<u8> {
        const MINOR_VERSION: u32 = 1;
        const EMPTY_TAG: u32 = 0;

        let count = self.count + u32::from(session.is_some());
        let mut call = Self::default().words(&[EMPTY_TAG, MINOR_VERSION, count]);
        if let Some((id, sequence)) = session {
            // Have the server cache the reply, in case the call is repeated.
            call = call.operation(Opcode::Sequence).fixed(id).words(&[sequence, 0, 0, 1]);
        }
        call.fixed(&self.bytes).bytes
    }

    pub fn exchange_id(name: u64) -> Self {
        const NO_PNFS: u32 = 0x1_0000;
        Self::default()
            .operation(Opcode::ExchangeId)
            .long(name)
            .opaque(format!("scp-{name:x}").as_bytes())
            .words(&[NO_PNFS, 0, 0])
    }

    pub fn create_session(client: u64, sequence: u32) -> Self {
        // Channel attributes: padding; sizes of request, reply and cached reply; operations; slots; no RDMA.
        let channel = [0, TRANSFER_BYTES_MAX + 4096, 4096, 4096, 8, 1, 0];
        let without_callbacks = [0x4000_0000, 1, 0];
        let start = Self::default().operation(Opcode::CreateSession).long(client).words(&[sequence, 0]);
        start.words(&channel).words(&channel).words(&without_callbacks)
    }

    pub fn destroy_session(id: &SessionId) -> Self {
        Self::default().operation(Opcode::DestroySession).fixed(id)
    }

    pub fn destroy_client(client: u64) -> Self {
        Self::default().operation(Opcode::DestroyClientId).long(client)
    }

    pub fn reclaim_complete() -> Self {
        Self::default().operation(Opcode::ReclaimComplete).words(&[0])
    }

    /// Starts a call on a file. Ganesha's NFS 3 and NFS 4 handles differ only in padding; their fifth byte is
    /// the length of the rest.
    pub fn on(file: &nfs_fh3) -> Self {
        let unpadded = file.data.get(4).and_then(|length| file.data.get(..5 + usize::from(*length)));
        Self::default().operation(Opcode::PutFileHandle).opaque(unpadded.unwrap_or(&file.data))
    }

    pub fn open(self, owner: Owner, may_write: bool, reclaims: bool) -> Self {
        const NO_DELEGATION: u32 = 0x400;
        const ACCESS_READ: u32 = 1;
        const ACCESS_BOTH: u32 = 3;
        const CLAIM_PREVIOUS: u32 = 1;
        const CLAIM_FILE_HANDLE: u32 = 4;

        let access = if may_write { ACCESS_BOTH } else { ACCESS_READ };
        let claim: &[u32] = if reclaims { &[CLAIM_PREVIOUS, 0] } else { &[CLAIM_FILE_HANDLE] };
        self.operation(Opcode::Open)
            .words(&[0, access | NO_DELEGATION, 0])
            .owner(owner)
            .words(&[0])
            .words(claim)
    }

    pub fn close(self, open: &StateId) -> Self {
        self.operation(Opcode::Close).words(&[0]).fixed(open)
    }

    /// Starts a LOCK operation, which [`Self::for_new_owner`] or [`Self::for_known_owner`] must complete.
    pub fn lock(self, range: Range, kind: Kind, reclaims: bool) -> Self {
        self.operation(Opcode::Lock).words(&[kind_number(kind), reclaims.into()]).range(range)
    }

    pub fn for_new_owner(self, owner: Owner, open: &StateId) -> Self {
        self.words(&[1, 0]).fixed(open).words(&[0]).owner(owner)
    }

    pub fn for_known_owner(self, locks: &StateId) -> Self {
        self.words(&[0]).fixed(locks).words(&[0])
    }

    pub fn test(self, owner: Owner, range: Range, kind: Kind) -> Self {
        self.operation(Opcode::LockTest).words(&[kind_number(kind)]).range(range).owner(owner)
    }

    pub fn unlock(self, locks: &StateId, range: Range) -> Self {
        self.operation(Opcode::Unlock).words(&[kind_number(Kind::Exclusive), 0]).fixed(locks).range(range)
    }

    pub fn write_durably(self, open: &StateId, offset: u64, bytes: &[u8]) -> Self {
        const FILE_SYNC: u32 = 2;
        self.operation(Opcode::Write).fixed(open).long(offset).words(&[FILE_SYNC]).opaque(bytes)
    }

    /// Adds a GETATTR for the change attribute, whose value differs after each change of the file.
    pub fn and_change(self) -> Self {
        const CHANGE: u32 = 1 << 3;
        // The attributes are requested in a bitmap of one word.
        self.operation(Opcode::GetAttr).words(&[1, CHANGE])
    }
}

fn kind_number(kind: Kind) -> u32 {
    match kind {
        Kind::Shared => 1,
        Kind::Exclusive => 2,
    }
}

/// The unread results of a call. Each method returns `None` if they are too short.
pub struct Results {
    /// The status of the last operation. The server stops at the first failure.
    pub status: u32,
    bytes: Vec<u8>,
    read: usize,
}

impl Results {
    pub fn new(bytes: Vec<u8>) -> Self {
        let mut results = Self { status: BAD_REPLY, bytes, read: 0 };
        // A reply starts with its status, the length of its tag (always empty), and the number of results.
        if let Some([status, 0, _count]) = results.words() {
            results.status = status;
        }
        results
    }

    pub fn fixed<const N: usize>(&mut self) -> Option<[u8; N]> {
        let bytes = *self.bytes.get(self.read..)?.first_chunk()?;
        self.read += N;
        Some(bytes)
    }

    pub fn words<const N: usize>(&mut self) -> Option<[u32; N]> {
        let words: Option<Vec<u32>> = (0..N).map(|_| self.fixed().map(u32::from_be_bytes)).collect();
        words?.try_into().ok()
    }

    pub fn long(&mut self) -> Option<u64> {
        self.fixed().map(u64::from_be_bytes)
    }

    /// Advances to the result of the next operation, and returns its status.
    pub fn advance(&mut self) -> Option<u32> {
        self.words().map(|[_operation, status]| status)
    }

    /// Advances past [`Operations::on`].
    pub fn of_file(&mut self) -> Option<&mut Self> {
        let put_file_handle = self.advance();
        let next_operation = self.advance();
        put_file_handle.and(next_operation).map(|_| self)
    }

    pub fn state_id(&mut self) -> Option<StateId> {
        let mut id: StateId = self.fixed()?;
        // The first four bytes are the sequence number.
        id[..4].fill(0);
        Some(id)
    }

    /// Reads the conflicting lock.
    pub fn conflict(&mut self) -> Option<(Range, Kind)> {
        let first = self.long()?;
        let length = self.long()?;
        let [kind] = self.words()?;
        // Ganesha gives the length 0 for a lock to the end of the file.
        let last = first.saturating_add(length.wrapping_sub(1)).min(Range::ALL.last);

        // 1 and 3 are read locks, without and with waiting.
        let kind = if kind % 2 == 1 { Kind::Shared } else { Kind::Exclusive };
        Some((Range { first, last }, kind))
    }

    /// Returns the file's change attribute. [`Operations::and_change`] must have been the call's last operation.
    pub fn change(&self) -> Option<u64> {
        self.bytes.last_chunk().copied().map(u64::from_be_bytes)
    }
}
