//! Entry points for `tools/fuzz`. They read what the tools print about a guest's disk, and return whether they accept it.

use super::{ext4, ntfs};

pub fn debugfs(printed: &[u8]) -> bool {
    let stat = ext4::parse_stat(&String::from_utf8_lossy(printed));
    if let Some((_, size)) = &stat {
        let _ = ext4::inline_target(printed, *size as usize);
    }
    ext4::parse_listing(printed).is_some() || stat.is_some()
}

pub fn ntfs_3g(printed: &str) -> bool {
    let has_entries = ntfs::parse_listing(printed, "").is_some_and(|entries| !entries.is_empty());
    ntfs::parse_stat(printed).is_some() || has_entries
}
