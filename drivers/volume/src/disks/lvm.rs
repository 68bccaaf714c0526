//! Creates and grows the platform's logical volume in a volume group. It uses only the group's free extents, and never changes
//! a logical volume that lacks its tag.

use std::io;

use super::tool::{require, run};

const NAME: &str = "scp-volumes";
const TAG: &str = "scp";

#[derive(Debug, PartialEq, Eq)]
enum Step {
    Create,
    Grow,
    Keep,
}

/// Why the logical volume cannot get the wanted size. Its name precedes the message.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
enum Obstacle {
    #[error("has a size that lvs does not print")]
    Unreadable,
    #[error("exists, and the platform did not create it. Rename it, or add it by its path")]
    Foreign,
    #[error("has {size_mib} MiB, and can only grow")]
    Larger { size_mib: u64 },
}

/// Ensures that the logical volume exists with at least that size, and returns its path.
pub(super) async fn ensure(group: &str, size_mib: u64) -> io::Result<String> {
    require("lvs", "lvm2")?;
    let columns = "lv_name,lv_size,vg_extent_size,lv_tags";
    let options =
        ["--noheadings", "--units", "b", "--nosuffix", "--separator", " ", "--options", columns, group];
    let listed = run("lvs", &options).await?;

    let volume = format!("{group}/{NAME}");
    let size = format!("{size_mib}m");
    let step =
        step(&listed, size_mib).map_err(|obstacle| io::Error::other(format!("{volume} {obstacle}")))?;
    let (program, arguments): (&str, &[&str]) = match step {
        // Free extents can still carry the signatures of deleted logical volumes, which must be wiped.
        Step::Create => (
            "lvcreate",
            &["--yes", "--wipesignatures", "y", "--addtag", TAG, "--name", NAME, "--size", &size, group],
        ),
        Step::Grow => ("lvextend", &["--size", &size, &volume]),
        Step::Keep => ("lvchange", &["--activate", "y", &volume]),
    };
    run(program, arguments).await.map(|_| format!("/dev/{volume}"))
}

fn step(listed: &str, size_mib: u64) -> Result<Step, Obstacle> {
    let mut rows = listed.lines().map(|line| line.split_whitespace().collect::<Vec<_>>());
    let Some(row) = rows.find(|row| row.first() == Some(&NAME)) else { return Ok(Step::Create) };
    let number = |column: usize| row.get(column).and_then(|text| text.parse::<u64>().ok());
    let size = number(1).ok_or(Obstacle::Unreadable)?;
    let extent = number(2).ok_or(Obstacle::Unreadable)?;

    if !row.get(3).is_some_and(|tags| tags.split(',').any(|tag| tag == TAG)) {
        return Err(Obstacle::Foreign);
    }

    // LVM rounds up to whole extents.
    match size_mib.saturating_mul(1 << 20) {
        wanted if wanted > size => Ok(Step::Grow),
        wanted if size - wanted < extent => Ok(Step::Keep),
        _ => Err(Obstacle::Larger { size_mib: size >> 20 }),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_platforms_own_volume_grows_and_none_shrinks() {
        let listed =
            |tags: &str| format!("  root 8589934592 4194304 \n  scp-volumes 12884901888 4194304 {tags}\n");
        assert_eq!(step("  root 8589934592 4194304 scp\n", 12_288), Ok(Step::Create));
        assert_eq!(step(&listed("other,scp"), 12_289), Ok(Step::Grow));
        assert_eq!(step(&listed("scp"), 12_285), Ok(Step::Keep));
        assert_eq!(step(&listed("scp"), 12_284), Err(Obstacle::Larger { size_mib: 12_288 }));
        assert_eq!(step(&listed(""), 20_000), Err(Obstacle::Foreign));
    }
}
