//! What cannot be restored is no backup: once a week each is, beside its primary, and the engine's own tools look at the result.
//!
//! One at a time on a node. It has a disk and a sandbox of its own, which are gone afterwards.

use std::{fs, io, path::PathBuf, time::Duration};

use scp_host::file::make_dir;
use scp_model::database::{self, Restore};
use scp_sandbox::{IDS, Sandbox, USER};
use tokio::time::timeout;

use super::{Vaults, restore};
use crate::{
    engine::{Site, engine_of},
    storage,
};

const NAME: &str = "trial";
/// Below those of members.
const FIRST_ID: u32 = 0x4000_0000 - IDS;
/// Restoring a large one takes hours.
const WITHIN: Duration = Duration::from_secs(12 * 3600);

/// Restores the newest backup of a database whose member has that site, and checks it.
pub(super) async fn run(vaults: Vaults, engine: database::Engine, site: Site) -> io::Result<()> {
    let trials = vaults.trials.clone();
    let _turn = trials.lock().await;
    let data = site.run.join(NAME);
    let image = vaults.vault.join("trial.img");
    clean(&site, (&image, &data)).await?;
    let tried = timeout(WITHIN, try_it(&vaults, engine, &site, (&image, &data))).await;
    let cleaned = clean(&site, (&image, &data)).await;
    tried.map_err(|_| io::Error::other("restoring it on trial takes too long"))?.and(cleaned)
}

async fn clean(site: &Site, (image, data): (&PathBuf, &PathBuf)) -> io::Result<()> {
    site.sandboxes.remove(NAME).await?;
    storage::release(data).await?;
    match fs::remove_file(image) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
        Ok(()) | Err(_) => Ok(()),
    }
}

async fn try_it(
    vaults: &Vaults,
    engine: database::Engine,
    site: &Site,
    (image, data): (&PathBuf, &PathBuf),
) -> io::Result<()> {
    make_dir(&vaults.vault)?;
    let owner = FIRST_ID + USER;
    // The log to apply needs room beside what there is.
    storage::ensure(image, site.resources.disk_mib * 3 / 2, (data, owner)).await?;
    let sandbox = Sandbox {
        root: scp_sandbox::Root::of_node(),
        name: NAME.into(),
        first_id: FIRST_ID,
        memory_mib: site.resources.memory_mib,
        vcpus: 1,
        data: data.clone(),
    };
    site.sandboxes.ensure(&sandbox).await?;
    let site = Site {
        name: NAME.into(),
        data: data.clone(),
        owner,
        pid: site.run.join("trial.pid"),
        log: vaults.vault.join("trial.log"),
        ..site.clone()
    };
    let (from, password) =
        (Restore { of: site.database, secret: site.secret, to: None, aside: None }, site.password());
    let logs = site.data.join("restore");
    let engine = engine_of(engine, site);
    restore(vaults, &from, (&*engine, &password), &logs).await?;
    engine.check().await
}
