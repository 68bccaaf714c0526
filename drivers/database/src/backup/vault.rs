//! What a node keeps of databases that are backed up here: sealed files, of which it knows the names alone.
//!
//! ```text
//! VAULT/DATABASE/full-MILLISECONDS-NUMBER       everything, at that time
//! VAULT/DATABASE/done-MILLISECONDS-BEGUN        nothing: the one that was begun then was complete at that time
//! VAULT/DATABASE/log-MILLISECONDS-NUMBER-FILE   what was written before that time, and since the log before
//! VAULT/DATABASE/good-MILLISECONDS-NUMBER       nothing: what there was then was restored on trial
//! VAULT/DATABASE/aside-MILLISECONDS-COUNT-FILE  what a former primary had alone since then: so many transactions
//! ```
//! Whoever keeps a database in order removes what is old. What nobody looks after any more goes after [`KEPT_FOR`].

use std::{
    fs, io,
    path::{Path, PathBuf},
    time::Duration,
};

use scp_host::file::{make_dir, sync_dir};
use scp_model::ResourceId;
use tokio::io::{AsyncReadExt, AsyncWriteExt, BufReader, BufWriter, DuplexStream, duplex};

use super::sealed::{NONCE_BYTES, piece};

const BUFFER_BYTES: usize = 1 << 20;
/// Of a database that is no more.
const KEPT_FOR: Duration = Duration::from_secs(14 * 24 * 3600);
/// Whoever wrote it is gone.
const BROKE_OFF_AFTER: Duration = Duration::from_secs(24 * 3600);
/// The node needs room for more important things.
const FREE_BYTES_MIN: u64 = 2 << 30;
const HALF: &str = ".half";

/// Does what is asked for in words, on the stream that it gives back: `list`, `put NAME`, `get NAME`, `remove NAME`.
pub(crate) fn open(vault: &Path, id: ResourceId, words: &[&str]) -> io::Result<DuplexStream> {
    let dir = vault.join(id.to_string());
    let (near, far) = duplex(BUFFER_BYTES);
    match *words {
        ["list"] => {
            let list: String = names(&dir).iter().map(|name| format!("{name}\n")).collect();
            tokio::spawn(async move { drop(say(far, list + "\n").await) });
        }
        ["put", name] => {
            let path = file(&dir, name)?;
            has_room(vault)?;
            make_dir(vault)?;
            make_dir(&dir)?;
            forget_old(vault);
            tokio::spawn(async move {
                if let Err(error) = take(&path, far).await {
                    tracing::warn!(path = %path.display(), %error, "a backup was not taken");
                }
            });
        }
        ["get", name] => {
            let path = file(&dir, name)?;
            let kept = fs::File::open(path)?;
            tokio::spawn(async move {
                let mut far = far;
                let _ = tokio::io::copy(&mut tokio::fs::File::from_std(kept), &mut far).await;
            });
        }
        ["remove", name] => fs::remove_file(file(&dir, name)?)?,
        _ => return Err(io::Error::other("nobody understands what it wants of a backup")),
    }
    Ok(near)
}

async fn say(mut to: DuplexStream, text: String) -> io::Result<()> {
    to.write_all(text.as_bytes()).await?;
    to.shutdown().await
}

/// A name is one of ours, and leads nowhere else.
fn file(dir: &Path, name: &str) -> io::Result<PathBuf> {
    let is_plain = |byte: u8| byte.is_ascii_alphanumeric() || byte == b'-' || byte == b'_';
    let is_ours = ["full-", "done-", "log-", "good-", "aside-"].iter().any(|kind| name.starts_with(kind))
        && name.bytes().all(is_plain);
    if is_ours { Ok(dir.join(name)) } else { Err(io::Error::other("this is no name of a backup")) }
}

fn names(dir: &Path) -> Vec<String> {
    let entries = fs::read_dir(dir).into_iter().flatten().flatten();
    let names = entries.filter_map(|entry| entry.file_name().into_string().ok());
    let mut names: Vec<String> = names.filter(|name| !name.ends_with(HALF)).collect();
    names.sort();
    names
}

fn has_room(vault: &Path) -> io::Result<()> {
    let there = vault.ancestors().find(|dir| dir.exists()).unwrap_or(vault);
    let disk = rustix::fs::statvfs(there)?;
    match disk.f_bavail * disk.f_frsize < FREE_BYTES_MIN {
        true => Err(io::Error::other("the disk of this server is too full for backups")),
        false => Ok(()),
    }
}

async fn take(path: &Path, from: DuplexStream) -> io::Result<()> {
    let mut half = path.as_os_str().to_owned();
    half.push(HALF);
    let half = PathBuf::from(half);
    let mut from = BufReader::new(from);
    let mut to = BufWriter::new(tokio::fs::File::create(&half).await?);
    let taken = async {
        let mut bytes = vec![0; NONCE_BYTES];
        from.read_exact(&mut bytes).await?;
        to.write_all(&bytes).await?;
        loop {
            let length = from.read_u32().await?;
            let (count, is_last) = piece(length)?;
            bytes.resize(count, 0);
            from.read_exact(&mut bytes).await?;
            to.write_u32(length).await?;
            to.write_all(&bytes).await?;
            if is_last {
                to.flush().await?;
                return to.get_ref().sync_all().await;
            }
        }
    };
    if let Err(error) = taken.await {
        let _ = fs::remove_file(&half);
        return Err(error);
    }
    fs::rename(&half, path)?;
    sync_dir(path.parent().unwrap_or(path))?;
    say(from.into_inner(), "kept\n".into()).await
}

/// Databases end, and whoever removed their old backups with them.
fn forget_old(vault: &Path) {
    let files = |dir: &Path| fs::read_dir(dir).into_iter().flatten().flatten().map(|entry| entry.path());
    for file in files(vault).flat_map(|dir| files(&dir).collect::<Vec<_>>()) {
        let age = fs::metadata(&file).and_then(|meta| meta.modified()).ok().and_then(|at| at.elapsed().ok());
        let is_half = file.extension().is_some_and(|extension| HALF.ends_with(&*extension.to_string_lossy()));
        if age.is_some_and(|age| age > if is_half { BROKE_OFF_AFTER } else { KEPT_FOR }) {
            let _ = fs::remove_file(file);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::backup::sealed::{open as unseal, seal};

    #[tokio::test]
    async fn a_backup_is_kept_when_it_is_whole() {
        let dir = tempfile::tempdir().unwrap();
        let (vault, id, secret) =
            (dir.path().join("vault"), ResourceId::from_u128(1), scp_model::Digest([3; 32]));
        let mut stream = open(&vault, id, &["put", "full-1"]).unwrap();
        seal((&secret, "full-1"), &mut &b"all"[..], &mut stream, async { Ok(()) }).await.unwrap();
        let mut answer = String::new();
        stream.read_to_string(&mut answer).await.unwrap();
        assert_eq!(answer, "kept\n");
        // One that breaks off is not there.
        let mut stream = open(&vault, id, &["put", "full-2"]).unwrap();
        stream.write_all(&[0; 30]).await.unwrap();
        drop(stream);
        let mut list = String::new();
        open(&vault, id, &["list"]).unwrap().read_to_string(&mut list).await.unwrap();
        assert_eq!(list, "full-1\n\n");
        let mut opened = Vec::new();
        let mut kept = open(&vault, id, &["get", "full-1"]).unwrap();
        unseal((&secret, "full-1"), &mut kept, &mut opened).await.unwrap();
        assert_eq!(opened, b"all");
        assert!(open(&vault, id, &["get", "full-../../etc/passwd"]).is_err());
        open(&vault, id, &["remove", "full-1"]).unwrap();
        assert!(open(&vault, id, &["get", "full-1"]).is_err());
    }
}
