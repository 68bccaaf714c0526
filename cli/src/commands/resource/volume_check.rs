//! `scpctl volume check` and `zero-damaged`, and the rows of `volume show` about checksums and limits.

use std::{cell::Cell, time::Duration};

use scp_client::{
    client::Client,
    v1::{Volume, VolumeChange, VolumeReplica, ZeroedBlocks},
};
use tokio::time::Instant;

use crate::{
    app::App,
    error::{CliError, Result},
    wait,
};

/// Block repairs count as finished when none has succeeded for this long. The time allows for starting the
/// volume's head, which is not running if no VM uses the volume.
const REPAIRED_WITHIN: Duration = Duration::from_secs(30);

fn sum(volume: &Volume, count: fn(&VolumeReplica) -> u64) -> u64 {
    volume.replicas.iter().map(count).sum()
}

/// Formats block counts as "3 on n1, 1 on n2", or returns `None` if no replica has such blocks.
fn by_node(volume: &Volume, count: fn(&VolumeReplica) -> u64) -> Option<String> {
    let replicas = volume.replicas.iter().filter(|replica| count(replica) > 0);
    let parts: Vec<String> =
        replicas.map(|replica| format!("{} on {}", count(replica), replica.node.name)).collect();
    if parts.is_empty() { None } else { Some(parts.join(", ")) }
}

fn is_qcow2(replica: &VolumeReplica) -> bool {
    replica.format.as_deref() == Some("qcow2")
}

/// The progress of the replica that is being converted, encrypted or flattened.
pub(super) fn conversion(volume: &Volume) -> Option<String> {
    let mut replicas = volume.replicas.iter().filter(|replica| replica.up);
    replicas
        .find_map(|replica| Some(format!("{} % copied on {}", replica.converted_percent?, replica.node.name)))
}

pub(super) fn details(volume: &Volume) -> impl Iterator<Item = (&'static str, String)> {
    let qcow2_nodes: Vec<&str> = volume
        .replicas
        .iter()
        .filter(|replica| is_qcow2(replica))
        .map(|replica| replica.node.name.as_str())
        .collect();
    let unconverted = if qcow2_nodes.is_empty() {
        None
    } else {
        Some(format!("on {} (not converted yet)", qcow2_nodes.join(", ")))
    };

    let rows = [
        ("without checksums", unconverted),
        ("conversion", conversion(volume)),
        ("damaged blocks", by_node(volume, |replica| replica.damaged_blocks)),
        ("repaired blocks", by_node(volume, |replica| replica.repaired_blocks)),
        ("IOPS limit", volume.iops_limit.map(|limit| limit.to_string())),
        ("bandwidth limit", volume.mib_per_s_limit.map(|limit| format!("{limit} MiB/s"))),
    ];
    rows.into_iter().filter_map(|(name, value)| Some((name, value?)))
}

pub(super) async fn run(app: &App, name: &str) -> Result<()> {
    let client = app.client().await?;
    let change = VolumeChange { check: true, ..VolumeChange::default() };
    let before = client.change_resource::<Volume>(name, app.within(name).as_deref(), &change).await?;
    let is_pending = |replica: &&VolumeReplica| replica.checked < before.spec.checks;

    let last_damaged = Cell::new(0);
    let progressed_at = Cell::new(Instant::now());
    let after = wait::until(app, "the check", &format!("scpctl volume show {name}"), async || {
        let volume = client.get_resource::<Volume>(&before.id, None).await?;
        let replicas = &volume.spec.replicas;
        let reading = replicas.iter().filter(is_pending).find(|replica| replica.up && !is_qcow2(replica));
        let damaged = sum(&volume.spec, |replica| replica.damaged_blocks);
        if reading.is_some() || damaged != last_damaged.get() {
            last_damaged.set(damaged);
            progressed_at.set(Instant::now());
        }

        let has_source = is_clone(&volume.spec) || replicas.iter().filter(|replica| replica.up).count() > 1;
        let may_repair = has_source && progressed_at.get().elapsed() < REPAIRED_WITHIN;
        Ok(match reading {
            Some(replica) => Err(format!("reading the replica on {}", replica.node.name)),
            None if damaged > 0 && may_repair => Err(format!("repairing {damaged} blocks")),
            None => Ok(volume),
        })
    })
    .await?;

    app.out.data(&after, super::show)?;
    if let Some(damaged) = by_node(&after.spec, |replica| replica.damaged_blocks) {
        return Err(damage_error(&after.spec, name, &damaged));
    }

    if let Some(replica) = after.spec.replicas.iter().find(is_pending) {
        let why = if replica.up { "it has no checksums yet" } else { "it is unreachable" };
        let error = CliError::failed(format!("the replica on {} was not checked: {why}", replica.node.name));
        return Err(error.remedy(format!("Repeat the check later: scpctl volume check {name}")));
    }

    let repaired = sum(&after.spec, |replica| replica.repaired_blocks)
        .saturating_sub(sum(&before.spec, |replica| replica.repaired_blocks));
    let is_compared = compare(app, name, &after.id).await?;
    app.out.talk(format!("All replicas match their checksums. Blocks repaired: {repaired}."));
    if is_compared {
        app.out.talk("The replicas in sync are identical.");
    } else {
        app.out.talk(
            "The replicas were not compared, and an image under them may be unchecked. Repeat the check after the \
             upgrade to 0.5.",
        );
    }

    Ok(())
}

fn damage_error(volume: &Volume, name: &str, damaged: &str) -> CliError {
    let why = format!("volume {name} has damaged blocks that no reachable replica has intact: {damaged}");
    let repeat_first =
        if is_clone(volume) { "Repeat the check first: an image's repair can take minutes. " } else { "" };

    let remedy = format!(
        "{repeat_first}Bring back its other replicas, or restore a backup. Otherwise an administrator can give these blocks up: \
         scpctl volume zero-damaged {name}"
    );
    CliError::failed(why).remedy(remedy)
}

fn is_clone(volume: &Volume) -> bool {
    volume.image.is_some() && !volume.flattened
}

/// Fails unless the in-sync replicas have the same contents. Returns false if the comparison was
/// [skipped](scp_client::v1::ReplicaDifferences::skipped).
async fn compare(app: &App, name: &str, id: &str) -> Result<bool> {
    let client = app.client().await?;
    let mut next = Some(0);
    while let Some(offset) = next {
        let step = match client.compare_replicas(id, offset).await {
            Ok(step) if step.skipped => return Ok(false),
            Ok(step) => step,
            Err(error) => {
                let mut error = CliError::from(error);
                error.what = format!("the replicas of volume {name} were not compared: {}", error.what);
                return Err(error.remedy(format!("Repeat the check later: scpctl volume check {name}")));
            }
        };

        if let Some(first) = step.offsets.first() {
            let why = format!("the replicas of volume {name} differ, first in the 4 KiB at offset {first}");
            return Err(CliError::failed(why).remedy(format!(
                "Each matches its checksums, so the right one is unknown. Restore a backup; or keep one replica, check \
                 the guest's data, and add the others again: scpctl volume replicas {name} 1"
            )));
        }

        next = step.next_offset;
    }

    Ok(true)
}

pub(super) async fn zero_damaged(app: &App, name: &str, yes: bool) -> Result<()> {
    let project = app.within(name);
    let zero = async |client: &Client| client.zero_damaged_blocks(name, project.as_deref()).await;
    app.confirm(&format!("Replace the damaged blocks of volume {name} with zeros?"), yes, &zero).await?;

    let client = app.client().await?;
    let mut zeroed = ZeroedBlocks::default();

    // Defer any error, so that the blocks zeroed before it are still printed.
    let result = loop {
        match zero(client).await {
            Ok(next) if !next.offsets.is_empty() => zeroed.offsets.extend(next.offsets),
            result => break result,
        }
    };

    let line = |offset: &u64| format!("zeroed 4 KiB at offset {offset}\n");
    app.out.data(&zeroed, |zeroed| zeroed.offsets.iter().map(line).collect())?;
    result?;
    app.out.talk(match zeroed.offsets.len() {
        0 => {
            format!("No block is known to be damaged on all replicas. To search: scpctl volume check {name}")
        }
        count => format!("Blocks zeroed: {count}. Check the file systems in the guest."),
    });

    Ok(())
}
