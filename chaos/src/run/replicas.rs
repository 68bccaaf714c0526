//! Faults that are judged by acknowledged writes: a replica that loses data, a process that hangs.

use std::{fs, time::Duration};

use anyhow::{Context, Result, ensure};
use scp_servers::{now, pause, records::RecordWatch, wait_until};

use super::{LOOK_EVERY, Run};
use crate::{
    city::SOON,
    copies,
    scenario::{Damage, Step, Target},
    volume,
    workload::Workload,
};

/// Time limit for converting the previous release's qcow2 replicas to the current format after an upgrade.
/// They are converted one at a time.
const CONVERTED_WITHIN: Duration = Duration::from_secs(120);
/// Number of records that the test guest writes between the server's backup and the damage to its replica.
const RECORDS_AT_RISK: usize = 50;

impl Run {
    /// Damages a replica or member, or awaits a hung process's replacement. Returns a note for the report, if any.
    pub(super) fn play_on_data(
        &mut self,
        step: &Step,
        targets: &[String],
        load: &Workload,
    ) -> Result<Option<String>> {
        match (step.damage, step.replaced_within_ms) {
            (Some(damage), _) if step.target == Target::Standby => {
                self.damage_member(damage, &targets[0]).map(Some)
            }
            (Some(damage), _) => self.damage_replica(step, damage, &targets[0]).map(Some),
            (None, Some(limit)) => self.await_replacement(step, &targets[0], limit, load).map(Some),
            (None, None) => Ok(None),
        }
    }

    fn records(&self) -> Result<&RecordWatch> {
        self.records.as_ref().context("no guest writes records")
    }

    fn await_replacement(
        &mut self,
        step: &Step,
        name: &str,
        limit_ms: u64,
        load: &Workload,
    ) -> Result<String> {
        let (start, part, server) = (now(), step.part()?, self.city.server(name)?);
        let hung = server.pids_of(part)?;
        let is_replaced = || {
            pause(LOOK_EVERY);
            server
                .pids_of(part)
                .ok()
                .filter(|pids| !pids.is_empty() && pids.iter().all(|pid| !hung.contains(pid)))
        };

        wait_until(SOON, is_replaced)
            .with_context(|| format!("the hung {part:?} on {name} is not replaced"))?;

        let (replaced_ms, rows) = (start.elapsed().as_millis(), load.rows().len() + 2);
        self.records.iter().try_for_each(|records| records.wait_for(2).map(drop))?;
        if self.database.is_some() {
            wait_until(SOON, || (load.rows().len() >= rows).then_some(()))
                .context("the database takes no row")?;
        }

        let note = format!(
            "{part:?} replaced after {replaced_ms} ms, writes after {} ms",
            start.elapsed().as_millis()
        );
        if start.elapsed() > Duration::from_millis(limit_ms) {
            self.violations.push(format!("{note}; {limit_ms} ms are allowed"));
        }

        Ok(note)
    }

    /// Damages the volume replica on server `name` while that server is off. After the replica has resynced,
    /// powers off the other replica's server, so that only the repaired replica is left.
    fn damage_replica(&mut self, step: &Step, damage: Damage, name: &str) -> Result<String> {
        let converted = wait_until(CONVERTED_WITHIN, || {
            pause(LOOK_EVERY);
            let volume = volume::whole(&self.city).ok()?;
            let has_checksums = |format: Option<&str>| format.is_some_and(|format| format != "qcow2");
            volume.spec.replicas.iter().all(|it| has_checksums(it.format.as_deref())).then_some(volume)
        });

        let volume = converted.context("the replicas are not in sync, or are still qcow2")?;
        let mut holders = volume.spec.replicas.iter().map(|replica| replica.node.name.clone());
        let other = holders.find(|holder| holder != name).context("there is no other replica")?;

        if matches!(damage, Damage::Restore | Damage::RestoreVolumes) {
            self.back_up(name)?;
        }
        self.records()?.wait_for(RECORDS_AT_RISK)?;

        // Both servers go off at the same instant, so that neither replica becomes stale.
        let off = if step.without_others { vec![name, &other] } else { vec![name] };
        off.iter().try_for_each(|name| self.city.server(name)?.set_cable(false))?;
        off.iter().try_for_each(|name| self.city.power_off(name))?;
        self.damage_files(damage, name, &volume.id)?;
        self.city.switch_on(name)?;

        if step.without_others {
            self.expect_waiting(name, &other, damage)?;
        }

        self.city.wait_for_scpd(name)?;
        self.records()?.wait_for(10)?;
        self.calm().context("the damaged replica is not resynced")?;
        self.judge_records()?;
        self.talk(&format!("power_cut {other}, which has the other replica"));
        self.city.power_off(&other)?;
        self.records()?.wait_for(10)?;
        self.city.switch_on(&other)?;
        Ok(format!("{damage:?}, then {other} was lost"))
    }

    /// Backs up the server's data, like a snapshot of the running server.
    fn back_up(&self, name: &str) -> Result<()> {
        self.city.server(name)?.set_frozen(true)?;
        let copied = copies::copy(&copies::data(&self.city, name)?, &copies::backup(&self.city, name)?);
        self.city.server(name)?.set_frozen(false)?;
        copied?;
        self.records()?.wait_for(10)?;
        let is_whole = wait_until(SOON, || volume::whole(&self.city).map_err(|_| pause(LOOK_EVERY)).ok());
        is_whole.map(drop).context("the replicas are not in sync after the backup")
    }

    fn damage_files(&self, damage: Damage, name: &str, volume: &str) -> Result<()> {
        let data = copies::data(&self.city, name)?;
        let mut files =
            fs::read_dir(data.join("volumes").join(volume))?.flatten().map(|dir| dir.path().join("disk.raw"));
        let file = files.find(|file| file.exists()).context("the server has no replica")?;
        match damage {
            Damage::Restore => copies::copy(&copies::backup(&self.city, name)?, &data),
            Damage::RestoreVolumes => {
                copies::copy(&copies::backup(&self.city, name)?.join("volumes"), &data.join("volumes"))
            }
            Damage::Delete => Ok(fs::remove_file(file)?),
            Damage::Truncate => {
                let file = fs::File::options().write(true).open(file)?;
                Ok(file.set_len(file.metadata()?.len() / 2)?)
            }
        }
    }

    /// Checks that the guest does not run while only the damaged replica is available, and that `status` says
    /// why. Then starts the server with the intact replica again.
    fn expect_waiting(&mut self, name: &str, other: &str, damage: Damage) -> Result<()> {
        pause(Duration::from_secs(1));
        let before = self.records()?.count();

        // Expect no warning if the whole data directory was restored. A server with an outdated Raft log does
        // not participate until both other servers are up, so the city has no quorum.
        if damage != Damage::Restore {
            let warning = wait_until(SOON, || {
                pause(LOOK_EVERY);
                self.city
                    .status(name)
                    .ok()?
                    .warnings
                    .into_iter()
                    .find(|it| it.code == "volume_replica_damaged")
            });
            self.talk(&warning.context("status does not name the damaged replica")?.message);
        }

        pause(Duration::from_secs(5));
        ensure!(self.records()?.count() == before, "the guest writes to the damaged replica on {name}");
        self.city.switch_on(other)
    }
}
