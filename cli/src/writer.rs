//! Detects a process that is writing a file, such as a download or a running VM. A concurrent read would be truncated or torn.

use std::{
    fs::{self, Metadata},
    io,
    os::unix::fs::MetadataExt,
    path::Path,
    time::Duration,
};

/// Mask of the access mode in an open file's flags. 0 means read-only.
const ACCESS_MODE: u32 = 0o3;

/// Minimum time for which a file must stay unchanged to count as completely written. The wait is longer for a
/// file that took long to write, because its writer may pause for longer.
const QUIET_MIN: Duration = Duration::from_secs(3);
const QUIET_MAX: Duration = Duration::from_secs(15);
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// Returns whether a recently written file is still changing, by watching it briefly. Returns immediately for
/// an older file.
pub async fn changes(file: &Path, before: &Metadata) -> io::Result<bool> {
    let modified = before.modified()?;
    let writing_time = before.created().ok().and_then(|created| modified.duration_since(created).ok());
    let quiet = writing_time.unwrap_or_default().clamp(QUIET_MIN, QUIET_MAX);
    let deadline = tokio::time::Instant::now() + quiet.saturating_sub(modified.elapsed().unwrap_or_default());
    while tokio::time::Instant::now() < deadline {
        tokio::time::sleep(POLL_INTERVAL).await;
        // Reopen the file, because that makes NFS fetch its attributes again.
        let now = fs::File::open(file)?.metadata()?;
        if now.len() != before.len() || now.modified()? != modified {
            return Ok(true);
        }
    }

    Ok(false)
}

/// A program that has the file open for writing, as far as the caller may see: other users' programs are
/// hidden from all but root.
pub fn of(file: &Metadata) -> Option<String> {
    let own = std::process::id().to_string();
    let processes = fs::read_dir("/proc").ok()?.flatten().map(|entry| entry.path());
    let others = processes.filter(|path| {
        let id = path.file_name().and_then(|name| name.to_str()).unwrap_or_default();
        id != own && id.bytes().all(|digit| digit.is_ascii_digit())
    });

    others.into_iter().find(|process| writes(process, file)).map(|process| {
        let name = fs::read_to_string(process.join("comm")).unwrap_or_default();
        format!("{} (process {})", name.trim(), process.file_name().unwrap_or_default().to_string_lossy())
    })
}

fn writes(process: &Path, file: &Metadata) -> bool {
    let Ok(open) = fs::read_dir(process.join("fd")) else { return false };
    open.flatten().any(|entry| {
        let is_same = fs::metadata(entry.path())
            .is_ok_and(|metadata| (metadata.dev(), metadata.ino()) == (file.dev(), file.ino()));
        is_same && access_mode(&process.join("fdinfo").join(entry.file_name())) != Some(0)
    })
}

fn access_mode(info: &Path) -> Option<u32> {
    let text = fs::read_to_string(info).ok()?;
    let flags = text.lines().find_map(|line| line.strip_prefix("flags:"))?;
    u32::from_str_radix(flags.trim(), 8).ok().map(|flags| flags & ACCESS_MODE)
}

#[cfg(test)]
mod tests {
    use std::process::{Command, Stdio};

    use super::*;

    #[test]
    fn who_writes_a_file_is_named_and_who_reads_it_is_not() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let meta = fs::metadata(file.path()).unwrap();
        assert_eq!(of(&meta), None, "we ourselves do not count");

        for (writes, stdio) in [(false, fs::File::open(file.path())), (true, fs::File::create(file.path()))] {
            let mut child = Command::new("cat").stdin(Stdio::piped()).stdout(stdio.unwrap()).spawn().unwrap();
            let told = of(&meta);
            assert_eq!(told.is_some(), writes, "{told:?}");
            drop(child.stdin.take());
            child.wait().unwrap();
        }
    }
}
