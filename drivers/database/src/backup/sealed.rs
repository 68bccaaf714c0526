//! Backup encryption: reading a file needs the database's secret, and any change, truncation or substitution is detected.
//!
//! A file is a nonce followed by chunks. Each chunk has a length, whose highest bit marks the last chunk, and ciphertext from the
//! STREAM construction (Hoang, Reyhanitabar, Rogaway and Vizár, 2015) with XChaCha20-Poly1305.

use std::{fs, io, os::unix::fs::FileExt, path::Path};

use scp_cipher::{Decryptor, Encryptor, NONCE_BYTES};
use scp_model::Digest;
use sha2::{Digest as _, Sha256};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};

const PIECE_BYTES: usize = 256 << 10;
const TAG_BYTES: usize = 16;
const LENGTH_BYTES: u64 = 4;
/// Distance between the starts of two pieces in a file.
const STRIDE: u64 = LENGTH_BYTES + (PIECE_BYTES + TAG_BYTES) as u64;
/// The bit of a piece's length that marks the last piece.
const LAST: u32 = 1 << 31;
pub(super) const DAMAGED: &str = "a part of a backup is damaged";

fn key(secret: &Digest) -> [u8; 32] {
    Sha256::new().chain_update(b"backup").chain_update(secret.0).finalize().into()
}

fn broken() -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, DAMAGED)
}

/// Decodes the length of the next encrypted piece, and whether it is the last. Fails if the length exceeds
/// the maximum.
pub(super) fn piece(length: u32) -> io::Result<(usize, bool)> {
    let bytes = (length & !LAST) as usize;
    if bytes > PIECE_BYTES + TAG_BYTES { Err(broken()) } else { Ok((bytes, length & LAST != 0)) }
}

/// Returns the plain text size of an intact encrypted file of `sealed_bytes`.
pub(super) fn plain_bytes(sealed_bytes: u64) -> u64 {
    let pieces_bytes = sealed_bytes.saturating_sub(NONCE_BYTES as u64);
    pieces_bytes.saturating_sub(pieces_bytes.div_ceil(STRIDE) * (LENGTH_BYTES + TAG_BYTES as u64))
}

/// Whether a file lacks its last piece. It needs no key and reads four bytes, as all other pieces have one size.
pub(super) fn is_truncated(path: &Path) -> io::Result<bool> {
    let file = fs::File::open(path)?;
    let mut length = [0; 4];
    let size = file.metadata()?.len();
    let pieces_before_last = size.saturating_sub(NONCE_BYTES as u64 + 1) / STRIDE;
    let last_offset = NONCE_BYTES as u64 + pieces_before_last * STRIDE;
    if size < last_offset + LENGTH_BYTES {
        return Ok(true);
    }

    file.read_exact_at(&mut length, last_offset)?;
    let Ok((bytes, is_last)) = piece(u32::from_be_bytes(length)) else { return Ok(true) };
    Ok(!is_last || last_offset + LENGTH_BYTES + bytes as u64 != size)
}

/// Reads until the piece is full or the input ends.
async fn fill(from: &mut (impl AsyncRead + Unpin), piece: &mut Vec<u8>) -> io::Result<()> {
    piece.clear();
    from.take(PIECE_BYTES as u64).read_to_end(piece).await.map(drop)
}

/// Encrypts and forwards all data. At the end of the input, `ended` reports whether the data was complete.
pub async fn seal(
    secret: &Digest,
    name: &str,
    from: &mut (impl AsyncRead + Unpin),
    to: &mut (impl AsyncWrite + Unpin),
    ended: impl Future<Output = io::Result<()>>,
) -> io::Result<u64> {
    let nonce: [u8; NONCE_BYTES] = rand::random();
    let mut sealer = Encryptor::new(&key(secret), &nonce);
    to.write_all(&nonce).await?;

    // Read one piece ahead, to know which one is the last.
    let mut current = Vec::new();
    let mut next = Vec::new();
    let mut total = 0;
    fill(from, &mut current).await?;

    loop {
        fill(from, &mut next).await?;
        total += current.len() as u64;
        if next.is_empty() {
            ended.await?;
            let sealed = sealer.encrypt_last(name, &current).ok_or_else(broken)?;
            to.write_u32(LAST | u32::try_from(sealed.len()).map_err(io::Error::other)?).await?;
            to.write_all(&sealed).await?;
            to.flush().await?;
            return Ok(total);
        }

        let sealed = sealer.encrypt_next(name, &current).ok_or_else(broken)?;
        to.write_u32(u32::try_from(sealed.len()).map_err(io::Error::other)?).await?;
        to.write_all(&sealed).await?;
        std::mem::swap(&mut current, &mut next);
    }
}

/// Decrypts a file that was sealed under this name, and writes the plain text.
pub async fn open(
    secret: &Digest,
    name: &str,
    from: &mut (impl AsyncRead + Unpin),
    to: &mut (impl AsyncWrite + Unpin),
) -> io::Result<()> {
    open_with_any(&[*secret], name, from, to).await
}

/// Decrypts a file with whichever of the secrets opens its first piece.
pub(crate) async fn open_with_any(
    secrets: &[Digest],
    name: &str,
    from: &mut (impl AsyncRead + Unpin),
    to: &mut (impl AsyncWrite + Unpin),
) -> io::Result<()> {
    let mut nonce = [0; NONCE_BYTES];
    from.read_exact(&mut nonce).await?;

    let mut openers: Vec<_> = secrets.iter().map(|secret| Decryptor::new(&key(secret), &nonce)).collect();
    loop {
        let (bytes, is_last) = piece(from.read_u32().await?)?;
        let mut sealed = vec![0; bytes];
        from.read_exact(&mut sealed).await?;
        if is_last {
            let opened = openers.into_iter().find_map(|opener| opener.decrypt_last(name, &sealed));
            to.write_all(&opened.ok_or_else(broken)?).await?;
            return to.flush().await;
        }

        // Keep only the secret that opens this piece.
        let opened = (0..openers.len()).find_map(|at| Some((at, openers[at].decrypt_next(name, &sealed)?)));
        let (at, opened) = opened.ok_or_else(broken)?;
        openers = vec![openers.swap_remove(at)];
        to.write_all(&opened).await?;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    async fn sealed(text: &[u8]) -> Vec<u8> {
        let mut sealed = Vec::new();
        let secret = Digest([1; 32]);
        let done = seal(&secret, "full-1", &mut &*text, &mut sealed, async { Ok(()) }).await;
        assert_eq!(done.unwrap(), text.len() as u64);
        assert_eq!(plain_bytes(sealed.len() as u64), text.len() as u64);
        sealed
    }

    #[tokio::test]
    async fn it_opens_as_it_was_and_not_when_anything_is_changed() {
        for length in [0, 1, PIECE_BYTES, 2 * PIECE_BYTES + 7] {
            let text: Vec<u8> = (0..length).map(|at| (at % 251) as u8).collect();
            let sealed = sealed(&text).await;
            let secret = Digest([1; 32]);
            let mut opened = Vec::new();
            open(&secret, "full-1", &mut &*sealed, &mut opened).await.unwrap();
            assert_eq!(opened, text);

            let mut changed = sealed.clone();
            *changed.last_mut().unwrap() ^= 1;

            let wrong = [
                open(&secret, "full-2", &mut &*sealed, &mut Vec::new()).await,
                open(&Digest([2; 32]), "full-1", &mut &*sealed, &mut Vec::new()).await,
                open(&secret, "full-1", &mut &*changed, &mut Vec::new()).await,
                open(&secret, "full-1", &mut &sealed[..sealed.len() - 1], &mut Vec::new()).await,
            ];
            assert!(wrong.iter().all(Result::is_err), "{wrong:?}");
        }
    }

    #[tokio::test]
    async fn a_truncated_file_is_recognized_without_the_key() {
        let file = tempfile::NamedTempFile::new().unwrap();
        for length in [0, 1, PIECE_BYTES, 2 * PIECE_BYTES, 2 * PIECE_BYTES + 7] {
            let sealed = sealed(&vec![7; length]).await;
            let first_piece = NONCE_BYTES + 4 + PIECE_BYTES + TAG_BYTES;
            for kept in [0, NONCE_BYTES, first_piece.min(sealed.len()), sealed.len() - 1, sealed.len()] {
                fs::write(&file, &sealed[..kept]).unwrap();
                assert_eq!(
                    !is_truncated(file.path()).unwrap(),
                    kept == sealed.len(),
                    "{kept} of {} bytes",
                    sealed.len()
                );
            }
        }
    }

    #[tokio::test]
    async fn what_broke_off_has_no_end() {
        let (text, mut half) = (vec![7; 10], Vec::new());
        let broke = async { Err(io::Error::other("it ended early")) };
        assert!(seal(&Digest([1; 32]), "full-1", &mut &*text, &mut half, broke).await.is_err());
        assert!(open(&Digest([1; 32]), "full-1", &mut &*half, &mut Vec::new()).await.is_err());
    }

    #[test]
    fn the_ciphertext_is_that_of_libsodium() {
        let nonce = std::array::from_fn(|at| at as u8);
        let mut sealer = Encryptor::new(&key(&Digest([1; 32])), &nonce);
        let first = sealer.encrypt_next("full-1", b"first").unwrap();
        let last = sealer.encrypt_last("full-1", b"last").unwrap();

        assert_eq!(data_encoding::HEXLOWER.encode(&first), "75e1c56464b1bcf7a6ffd62d20aae2b93d18e2cc78");
        assert_eq!(data_encoding::HEXLOWER.encode(&last), "d191dc47eac3f8c2e45ad3ddcb6a77fa8121c9ee");
    }
}
