//! Backups of the city's state: a file from which a city can be restored on new servers.
//!
//! ```text
//! file:       a text line that names the format | frame: [`About`] | the state's own snapshot, frame by frame
//! encrypted:  a text line that names the format | salt | such a file, encrypted with an Argon2id key from a passphrase
//! ```
//! A backup contains users with their hashed passwords, projects, keys, VMs with their user data, and networks. It contains no
//! disks, images or database rows, and no key that could be used to impersonate the city.
//!
//! Each node automatically retains several backups, one a day while the state changes. A full disk does no harm: a backup that
//! does not fit is not started.

use std::{
    fs::{self, DirBuilder},
    io::{self, Read, Write},
    os::unix::fs::DirBuilderExt,
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};

use anyhow::{Context, Result, bail};
use bytes::Bytes;
use scp_backend::password::{self, PasswordCost};
use scp_client::local::{BACKUP, ENCRYPTED_BACKUP};
use scp_codec as codec;
use scp_database::sealed;
use scp_host::file::{Readers, replace_with};
use scp_model::{Digest, Level, Name, Timestamp};
use scp_raft::disk::Executor;
use scp_state::State;
use serde::{Deserialize, Serialize};

use crate::{
    consensus::machine::{Published, read_frame, restored},
    startup::{server::SOFTWARE, services::Service},
};

/// Format version of the data after the first line.
const VERSION: u16 = 1;
const ABOUT_BYTES_MAX: usize = 4 << 10;
const SALT_BYTES: usize = 16;
/// Encryption context, so that data encrypted for another purpose cannot be decrypted as a backup.
const SEALED_AS: &str = "city";

/// Number of backups that a node keeps.
pub const KEPT: usize = scp_model::compliance::erasure::STATE_BACKUPS_KEPT;
/// Interval at which a node checks whether a backup is due.
const INTERVAL: Duration = Duration::from_secs(3600);
/// Disk space that must stay free.
pub const FREE_BYTES_MIN: u64 = 512 << 20;
const ENDING: &str = ".backup";

/// A backup's metadata.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct About {
    pub city: Name,
    /// The time of the last command applied to the saved state.
    pub made_at: Timestamp,
    pub index: u64,
    /// Release of the program that wrote the backup.
    pub software: String,
}

/// Why a file is not a usable backup.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum BadBackup {
    #[error("this file is no backup of a city")]
    Foreign,
    #[error("the passphrase is wrong, or the beginning of the backup is damaged")]
    Passphrase,
    #[error(
        "this backup is from a partner city, and needs the recovery code that was in force when it was made"
    )]
    RecoveryCode,
    #[error("the backup is cut short or damaged: {0}")]
    Damaged(String),
    #[error("the backup was written by scpd {0}, which this scpd is too old to read")]
    TooNew(String),
}

/// Writes the whole backup.
pub fn write(state: &State, out: &mut dyn Write) -> Result<()> {
    let city = state.city.as_ref().context("there is no city yet")?;
    let about =
        About { city: city.name.clone(), made_at: state.time, index: state.index, software: SOFTWARE.into() };
    out.write_all(BACKUP.as_bytes())?;
    out.write_all(&codec::encode(VERSION, &about)?)?;
    state.frames().try_for_each(|frame| out.write_all(&frame))?;
    Ok(())
}

/// Encodes a backup of the state, encrypted with the passphrase.
pub async fn encrypted(state: &Arc<State>, passphrase: String) -> Result<Vec<u8>> {
    let state = state.clone();
    let salt = rand::random();
    let made = tokio::task::spawn_blocking(move || {
        let mut plain = Vec::new();
        write(&state, &mut plain)?;
        anyhow::Ok((key(&passphrase, &salt)?, plain))
    });

    let (key, plain) = made.await??;
    let mut out = [ENCRYPTED_BACKUP.as_bytes(), &salt].concat();
    sealed::seal(&key, SEALED_AS, &mut &*plain, &mut out, async { Ok(()) }).await?;
    Ok(out)
}

fn key(passphrase: &str, salt: &[u8; SALT_BYTES]) -> Result<Digest> {
    // Use fixed parameters, not those for logins: the backup file does not record them, so they must never
    // change.
    Ok(Digest(password::key(PasswordCost { memory_kib: 64 << 10, passes: 3, lanes: 4 }, passphrase, salt)?))
}

/// Reads and fully verifies a backup, which may be encrypted.
pub async fn read(backup: Bytes, passphrase: Option<String>) -> Result<(About, State), BadBackup> {
    let plain = match backup.strip_prefix(ENCRYPTED_BACKUP.as_bytes()) {
        Some(sealed) => Bytes::from(opened(sealed, passphrase.unwrap_or_default()).await?),
        None => backup,
    };
    let read = tokio::task::spawn_blocking(move || read_plain(&mut &*plain)).await;
    read.unwrap_or_else(|error| Err(BadBackup::Damaged(error.to_string())))
}

async fn opened(sealed: &[u8], passphrase: String) -> Result<Vec<u8>, BadBackup> {
    let damaged = |why: &dyn ToString| BadBackup::Damaged(why.to_string());
    let (salt, mut sealed) = sealed
        .split_first_chunk()
        .map(|(salt, rest)| (*salt, rest))
        .ok_or_else(|| damaged(&"it has no contents"))?;
    let key = tokio::task::spawn_blocking(move || key(&passphrase, &salt)).await;
    let key = key.map_err(|error| damaged(&error))?.map_err(|error| damaged(&error))?;

    let mut plain = Vec::with_capacity(sealed.len());
    match sealed::open(&key, SEALED_AS, &mut sealed, &mut plain).await {
        Ok(()) => Ok(plain),
        Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => Err(damaged(&"its end is missing")),
        // If even the first block fails to decrypt, the passphrase is wrong.
        Err(_) if plain.is_empty() => Err(BadBackup::Passphrase),
        Err(error) => Err(damaged(&error)),
    }
}

fn read_plain(from: &mut dyn Read) -> Result<(About, State), BadBackup> {
    let about = read_about(from)?;
    let damaged = |error: io::Error| BadBackup::Damaged(error.to_string());
    let first = read_frame(from).map_err(damaged)?.unwrap_or_default();
    let version = codec::Header::parse(&first, codec::PAYLOAD_BYTES_MAX).map(|header| header.version);
    if version.is_ok_and(|version| Level::of_snapshot(version) > Level::KNOWN) {
        return Err(BadBackup::TooNew(about.software));
    }

    let state = restored(&mut first.chain(from), &Executor::Thread).map_err(damaged)?;
    Ok((about, state))
}

fn read_about(from: &mut dyn Read) -> Result<About, BadBackup> {
    let mut line = [0; BACKUP.len()];
    from.read_exact(&mut line).map_err(|_| BadBackup::Foreign)?;
    if line != BACKUP.as_bytes() {
        return Err(BadBackup::Foreign);
    }
    let frame = read_frame(from).map_err(|error| BadBackup::Damaged(error.to_string()))?.unwrap_or_default();
    codec::decode(VERSION, &frame, ABOUT_BYTES_MAX).map_err(|error| BadBackup::Damaged(error.to_string()))
}

/// The directory in which a node stores these backups.
pub fn dir(data_dir: &Path) -> PathBuf {
    data_dir.join("backups")
}

/// Service that keeps one backup of the state for each day on which it changed.
pub struct CityBackups {
    pub data_dir: PathBuf,
    pub published: Published,
}

impl Service for CityBackups {
    const NAME: &str = "city-backups";

    async fn wait_until_ready(&mut self) {
        let mut applied = self.published.applied();
        while self.published.state().city.is_none() && applied.changed().await.is_ok() {}
    }

    async fn reconcile(&mut self) -> Result<()> {
        let data_dir = self.data_dir.clone();
        let state = self.published.state();
        let write = move || keep_todays(&dir(&data_dir), &state, free(&data_dir)?);
        tokio::task::spawn_blocking(write).await?.context("today's backup of the city's state is not written")
    }

    async fn wait(&mut self) {
        tokio::time::sleep(INTERVAL).await;
    }
}

/// Returns the free space on the disk, in bytes.
fn free(data_dir: &Path) -> Result<u64> {
    let disk = rustix::fs::statvfs(data_dir)?;
    Ok(disk.f_bavail * disk.f_frsize)
}

/// Writes a backup, unless today's exists or nothing has changed since the last one. `free` is the free disk
/// space in bytes.
pub fn keep_todays(dir: &Path, state: &State, free: u64) -> Result<()> {
    DirBuilder::new().recursive(true).mode(0o700).create(dir)?;
    let at = jiff::Timestamp::from_millisecond(i64::try_from(state.time.0)?)?;
    let path = dir.join(format!("{}{ENDING}", jiff::tz::Offset::UTC.to_datetime(at).date()));
    let mut kept = kept(dir)?;
    // Treat backups with a future date as the oldest: they were written earlier, when the clock was ahead.
    kept.sort_by_key(|other| *other <= path);

    let newest = kept.last().and_then(|newest| read_about(&mut fs::File::open(newest).ok()?).ok());
    if path.exists() || newest.is_some_and(|newest| newest.index == state.index) {
        return Ok(());
    }

    let size = || state.frames().map(|frame| frame.len() as u64).sum::<u64>();
    if free < FREE_BYTES_MIN || free < FREE_BYTES_MIN + size() {
        bail!("the disk is full: {} MiB are free, and {} MiB stay free", free >> 20, FREE_BYTES_MIN >> 20);
    }

    write_file(&path, state)?;
    let too_many = (kept.len() + 1).saturating_sub(KEPT);
    kept.iter().take(too_many).try_for_each(fs::remove_file)?;
    Ok(())
}

/// The stored backups, oldest first.
fn kept(dir: &Path) -> io::Result<Vec<PathBuf>> {
    let files = fs::read_dir(dir)?.map(|entry| entry.map(|entry| entry.path()));
    let mut files = files.collect::<io::Result<Vec<_>>>()?;
    files.retain(|path| path.to_string_lossy().ends_with(ENDING));
    files.sort_unstable();
    Ok(files)
}

/// Writes a backup file atomically, readable only by root.
fn write_file(path: &Path, state: &State) -> Result<()> {
    let written = replace_with(path, Readers::Owner, |file| {
        let mut file = io::BufWriter::new(file);
        write(state, &mut file).map_err(io::Error::other)?;
        file.flush()
    });
    Ok(written?)
}
