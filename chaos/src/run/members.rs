//! A member of the database loses data while its server is off, and the primary is lost with it. The other standby lags, so
//! whichever of the two took over would lack acknowledged rows.

use std::{fs, process::Command, time::Duration};

use anyhow::{Context, Result, bail};
use scp_servers::{pause, wait_until};

use super::{LOOK_EVERY, Run};
use crate::{city::SOON, copies, database, fault::databases, scenario::Damage};

/// Age of the backup from which the database member is restored. The platform would not detect a copy less
/// than a second old as outdated.
const BACKUP_AGE: Duration = Duration::from_secs(5);
/// How long the other standby is made to lag. It is short enough that the standby is not declared lost.
const LAG: Duration = Duration::from_millis(1500);
/// How long the primary stays off: several times the duration of a failover.
const WITHOUT_PRIMARY: Duration = Duration::from_secs(20);

impl Run {
    pub(super) fn damage_member(&mut self, damage: Damage, name: &str) -> Result<String> {
        let id = self.database.as_ref().context("there is no database")?.id.clone();
        let primary = wait_until(SOON, || database::primary(&self.city)).context("there is no primary")?;
        let off = [name.to_owned(), primary.clone()];
        let behind = self.others(&off).pop().context("there is no third member")?;

        let (stored, backup) =
            (copies::data(&self.city, name)?.join("databases").join(&id), copies::backup(&self.city, name)?);
        if damage == Damage::Restore {
            let mounted = self.city.server(name)?.path(&format!("{}/{id}/data", databases::DATABASES))?;
            let freeze = |flag: &str| scp_servers::run(Command::new("fsfreeze").arg(flag).arg(&mounted));
            freeze("--freeze")?;
            copies::copy(&stored, &backup).and(freeze("--unfreeze"))?;
            pause(BACKUP_AGE);
        }

        databases::while_lagging(&mut self.city, &behind, LAG, |city| {
            off.iter().try_for_each(|name| city.server(name)?.set_cable(false))?;
            off.iter().try_for_each(|name| city.power_off(name))
        })?;

        match damage {
            Damage::Restore => copies::copy(&backup, &stored)?,
            Damage::Truncate => {
                let mut files = fs::read_dir(&stored)?.flatten().map(|dir| dir.path().join("disk.img"));
                let file = files.find(|file| file.exists()).context("the server has no member")?;
                let file = fs::File::options().write(true).open(file)?;
                file.set_len(file.metadata()?.len() / 10)?;
            }
            Damage::RestoreVolumes | Damage::Delete => bail!("a member is restored or truncated"),
        }

        self.city.switch_on(name)?;
        let successor = wait_until(WITHOUT_PRIMARY, || {
            pause(LOOK_EVERY);
            database::primary(&self.city).filter(|next| *next != primary)
        });
        self.city.switch_on(&primary)?;

        let outcome =
            successor.map_or_else(|| "the database waited for it".into(), |next| format!("{next} took over"));
        Ok(format!("{damage:?} with {behind} behind and the primary on {primary} lost: {outcome}"))
    }
}
