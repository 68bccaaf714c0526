//! `cargo xtask bench backup`: backups and a restore of a volume, beside stock restic on a plain file with the same random data.
//!
//! The city has one server, an encrypted volume with one replica, and no limit on background work. Both sides write to a folder on
//! the same disk, and start without their data in the page cache. The city's times are those of whole runs, which also save the
//! project and the state; `unchanged_s` is that fixed cost. The restored volume is compared. The `cpu_` figures
//! are the processor time of all of the server's processes, which other work on the machine distorts less.
//!
//! `SCP_BENCH_BACKUP_MIB` lists the sizes, for example `256,1024`. A size needs three times as much free space.

use anyhow::{Context, Result};
use scp_servers::{City, Options};
use serde_json::{Value, json};

use crate::{
    cargo, demo,
    packages::{self, Step},
    progress,
};

const SIZES_MIB: &str = "1024,10240";

pub fn measure() -> Result<Vec<Value>> {
    let sizes = std::env::var("SCP_BENCH_BACKUP_MIB").unwrap_or_else(|_| SIZES_MIB.into());
    packages::install(&[Step::Build, Step::Disaster, Step::Servers])?;

    let script = cargo::root().join("tools/acceptance/src/bench/backup/steps.sh");
    let (binaries, mut measures) = (super::release_binaries()?, Vec::new());
    for size in sizes.split(',') {
        let mib = size.parse::<u64>().ok().filter(|mib| *mib >= 8 && mib.is_multiple_of(4));
        let mib = mib.context("SCP_BENCH_BACKUP_MIB must list multiples of 4, from 8 on")?;
        let printed = City::build(&binaries, &Options { count: 1, libvirt: true })?.run(|city| {
            demo::found_quietly(city)?;
            demo::common::create_public_network(city)?;
            city.step("n1", &script, &["measure", &mib.to_string()])
        })?;

        for line in printed.lines() {
            progress!("{line}");
            let mut measure: Value = serde_json::from_str(line)?;
            measure["bench"] = json!("backup");
            measures.push(measure);
        }
    }

    Ok(measures)
}
