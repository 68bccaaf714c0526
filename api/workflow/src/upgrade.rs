//! Follows a database's major upgrade or its revert. The scheduler and the members do the work.

use scp_client::v1::{Database, DatabaseUpgrade};

use crate::{Error, Host, Result, texts, wait};

/// Time limit of an upgrade, which takes hours for a large database.
const UPGRADE_S: u64 = 48 * 3600;

/// Returns when the last requested upgrade is done, and the database responds.
pub async fn finish(id: &str, name: &str, host: &dyn Host) -> Result<()> {
    host.extend_wait(UPGRADE_S);
    let client = host.client().await?;
    let remedy = format!("scpctl db show {name}");
    let ended = wait::until(host, "the upgrade", &remedy, || async {
        let spec = client.get_resource::<Database>(id, None).await?.spec;
        let obstacles = obstacles(&spec);
        Ok(match (spec.upgrade, spec.awaited_runtime) {
            (Some(upgrade), _) if ["done", "failed"].contains(&upgrade.phase.as_str()) => Ok(upgrade),
            (_, Some(runtime)) => {
                Err(format!("building {runtime} from Debian's packages; the database serves"))
            }
            (upgrade, None) => Err(upgrade.as_ref().map(describe).unwrap_or_default() + &obstacles),
        })
    });

    let ended = ended.await?;
    if let Some(why) = ended.message {
        return Err(Error::failed(format!("{name} keeps version {}", ended.from))
            .because(why)
            .remedy(texts::correct_try_again_see_state().colon(&format!("scpctl db show {name}"))));
    }

    wait::database(host, client, id).await?;
    host.say(format!("{name} has version {}.", ended.to));
    Ok(())
}

/// Human-readable description of an upgrade's progress.
pub fn describe(upgrade: &DatabaseUpgrade) -> String {
    let doing = match upgrade.phase.as_str() {
        "rehearsing" => "rehearsing on a test restore; the database serves",
        "ready" => "waiting until all members run; the database serves",
        "converting" => "converting the primary; clients wait",
        "resyncing" => "copying the replicas, and making a full backup",
        phase => phase,
    };

    let message = upgrade.message.as_ref().map(|why| format!(": {why}")).unwrap_or_default();
    format!("from {} to {}: {doing}{message}", upgrade.from, upgrade.to)
}

/// Describes why the members are not running, as a suffix for a progress line.
fn obstacles(database: &Database) -> String {
    let failing =
        database.members.iter().filter(|member| member.phase == "failing" || !member.up).map(|member| {
            let why = match member.message.as_deref() {
                Some(message) if member.up => message,
                _ => "the server is down",
            };
            format!("on {}, {why}", member.node.name)
        });
    failing.chain(database.obstacle.clone()).flat_map(|why| ["; ".into(), why]).collect()
}
