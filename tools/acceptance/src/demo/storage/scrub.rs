//! Flips bits in each replica of a volume in turn, while its guest runs.

use std::{
    fs::{self, File},
    os::unix::fs::FileExt,
    path::{Path, PathBuf},
};

use anyhow::{Context, Result, ensure};
use scp_servers::City;

use super::{ENCRYPTED, device_of, in_guest};
use crate::demo::{
    common::{items, string, two_replicas},
    figures::Figures,
    timeline::Timeline,
};

/// Offset of the volume's first byte in a replica's file.
const DATA_OFFSET: u64 = 65 << 20;
/// Offsets of the flipped bits, in three blocks of the 4 MiB that the guest writes.
const FLIPPED: [u64; 3] = [17, (1 << 20) + 4095, (3 << 20) + 2048];

pub fn play(city: &mut City, timeline: &mut Timeline, figures: &mut Figures) -> Result<()> {
    let volume = two_replicas(city, "n1", ENCRYPTED)?;
    let device = device_of(&volume)?;
    in_guest(city, &format!("dd if=/dev/urandom of={device} bs=1M count=4 iflag=fullblock conv=fsync"))?;

    let read = format!(
        "echo 3 > /proc/sys/vm/drop_caches && dd if={device} of=/tmp/read bs=1M count=4 && md5sum < /tmp/read"
    );
    let written = in_guest(city, &read)?;

    let (mut flipped, mut left) = (0, 0);
    for replica in items(&volume["replicas"]) {
        let server = string(&replica["node"]["name"])?;
        let path = file_of(city.servers.get(server)?.disks(), string(&volume["id"])?)?;
        let file = File::options().read(true).write(true).open(&path)?;
        let before = bytes_at(&file)?;
        for (offset, byte) in FLIPPED.iter().zip(before) {
            file.write_all_at(&[byte ^ 0x10], DATA_OFFSET + offset)?;
        }
        file.sync_all()?;
        flipped += FLIPPED.len();

        // Continue if the check fails because damage remains: the figures show that.
        let outcome = city
            .scpctl("n1", &["volume", "check", ENCRYPTED])
            .map_or_else(|it| format!("{it:#}"), |_| "done".into());
        left += bytes_at(&File::open(&path)?)?
            .iter()
            .zip(before)
            .filter(|(now, before)| **now != *before)
            .count() as u64;
        timeline.reached(format!(
            "{} bits are flipped in the replica on {server}; scpctl volume check: {outcome}",
            FLIPPED.len()
        ));
    }

    let checked = city.ask("n1", &["volume", "show", ENCRYPTED])?;
    let sum = |field: &str| {
        items(&checked["replicas"])
            .map(|it| it[field].as_u64())
            .sum::<Option<u64>>()
            .context("a count is missing")
    };

    figures.set("scrub_flipped_bits", flipped);
    figures.set("scrub_repaired", sum("repaired_blocks")?);
    figures.set("scrub_bad_blocks_left", sum("damaged_blocks")?.max(left));
    ensure!(in_guest(city, &read)? == written, "the guest reads other data than it wrote");

    Ok(())
}

fn bytes_at(file: &File) -> Result<[u8; FLIPPED.len()]> {
    let mut bytes = [0; FLIPPED.len()];
    for (offset, byte) in FLIPPED.iter().zip(&mut bytes) {
        file.read_exact_at(std::slice::from_mut(byte), DATA_OFFSET + offset)?;
    }
    Ok(bytes)
}

fn file_of(disks: &Path, volume: &str) -> Result<PathBuf> {
    let dir = disks.join("var/lib/scp/volumes").join(volume);
    let mut files = fs::read_dir(&dir)?.flatten().map(|epoch| epoch.path().join("disk.raw"));
    files.find(|file| file.exists()).with_context(|| format!("{} has no replica", dir.display()))
}
