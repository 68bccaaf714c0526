//! The steps of the sovereignty demo, in order. A failed check of a risk is recorded, and the demo continues.

use std::{collections::BTreeSet, fs};

use anyhow::{Context, Result, ensure};
use serde_json::Value;

use super::{ABROAD, AGUEDA, Demo, MANCHESTER, search::Hit};
use crate::{
    demo::{self, storage, volume},
    progress,
};

/// Each marker text planted in the project's data, and a kind of location in which the first search must find it.
const PLANTED: [(&str, &str); 19] = [
    ("volume", "volume_copy"),
    ("disk", "volume_copy"),
    ("trash", "volume_copy"),
    ("share", "volume_copy"),
    ("image", "image_copy"),
    ("scan", "image_copy"),
    ("snapshot", "image_copy"),
    ("package", "image_copy"),
    ("userdata", "vm"),
    ("console", "vm"),
    ("postgres", "database_member"),
    ("postgres", "database_backup"),
    ("mariadb", "database_member"),
    ("mariadb", "database_backup"),
    ("backup", "volume_backup"),
    ("share", "volume_backup"),
    ("variable", "app_instance"),
    ("log", "app_logs"),
    ("request", "app_logs"),
];
const IN_VAULT: [&str; 5] = ["volume", "disk", "share", "postgres", "mariadb"];
const ENCRYPTED_PLACES: [&str; 4] = ["volume_copy", "volume_backup", "database_member", "database_backup"];

fn holds(condition: bool, otherwise: &str) -> Result<()> {
    condition.then_some(()).with_context(|| otherwise.to_owned())
}

/// Checks that there are no search hits. The error names the first hit.
fn none<'a>(mut hits: impl Iterator<Item = &'a Hit>, what: &str) -> Result<()> {
    hits.next().map_or(Ok(()), |hit| anyhow::bail!("{what}: {hit:?}"))
}

impl Demo<'_> {
    pub(super) fn scenes(&mut self) -> Result<()> {
        self.found()?;
        self.plant()?;
        self.use_as_tenant()?;
        self.fail_servers()?;
        self.transfer()?;
        self.leave()?;
        self.back_up_in_partner()?;
        self.check_history()?;

        let partner = self.erase()?;
        self.lose_the_city(&partner)
    }

    fn check(&mut self, risk: &'static str, step: &str) {
        let checked = self.run(&AGUEDA, step);
        self.risks.record(risk, checked);
    }

    fn observe(&mut self, after: &str) -> Result<Vec<Hit>> {
        let hits = self.compare_with_where(after, &Value::Null)?;
        self.seen.extend(hits.iter().cloned());
        Ok(hits)
    }

    fn found(&mut self) -> Result<()> {
        self.city.write("suffix", &self.city.servers.run.id)?;
        self.city.set_flags(ABROAD, "--country GB")?;
        self.city.start_all()?;

        self.run(&AGUEDA, "found_agueda")?;
        self.run(&MANCHESTER, "found_manchester")?;
        self.city.join("n1", &AGUEDA.servers[1..])?;
        self.city.wait_until_ready(4)?;
        self.run(&AGUEDA, "people")?;
        self.timeline.reached("two cities; the project health may keep personal data only in the EEA");
        demo::supply(self.city, &mut self.timeline)
    }

    fn plant(&mut self) -> Result<()> {
        self.written = self.step(&AGUEDA, &["plant"])?.lines().map(str::to_owned).collect();
        self.figures.add("records_written", self.written.len());
        self.timeline.reached("ana has planted a marker in every kind of data");
        self.run(&AGUEDA, "back_up")?;

        let hits = self.observe("the volumes are backed up")?;
        let found: BTreeSet<(&str, &str)> =
            hits.iter().map(|hit| (hit.marker.as_str(), hit.place())).collect();
        let missing = PLANTED.iter().filter(|it| !found.contains(*it));
        let missing = missing
            .inspect(|(marker, place)| progress!("the search finds no marker {marker} in a {place}"))
            .count();
        self.figures.add("markers_not_found", missing);
        self.figures.add("markers_before_erase", hits.len());

        // Exempt the image's marker, because the base image of an encrypted volume is not encrypted.
        let plain = hits
            .iter()
            .filter(|it| ENCRYPTED_PLACES.contains(&it.place()) && !it.is_encrypted && it.marker != "image");
        self.risks.record(
            "confidentiality",
            none(plain, "readable without a key").and(holds(missing == 0, "the search is blind")),
        );
        Ok(())
    }

    fn use_as_tenant(&mut self) -> Result<()> {
        self.check("confidentiality", "confidentiality");
        self.check("transparency", "transparency");

        let restored = self.step(&AGUEDA, &["restore_alone"]).and_then(|restored| {
            let patients = self.written.iter().filter(|record| record.starts_with("patient "));
            holds(
                patients.eq(restored.lines().collect::<BTreeSet<_>>()),
                "the restored database has other records",
            )
        });

        self.risks.record("tenant_tools", restored);
        self.observe("ana has restored a volume from the trash, and a database from its backups").map(drop)
    }

    /// Runs the failure scenarios of `demo volume` and `demo storage`, on separate VMs. The failures also
    /// move the project's data between servers.
    fn fail_servers(&mut self) -> Result<()> {
        let flipped = storage::flip_bits(self.city, &mut self.timeline);
        self.risks.record("integrity", flipped);
        volume::lose_servers(self.city, &mut self.timeline)?;
        self.city.scpctl("n1", &["vm", "stop", "ledger", "--wait"])?;

        let [late, missing] = ["old_epoch_writes", "volume_lost_records"]
            .map(|name| self.timeline.figures.values[name].as_u64());
        self.figures.set("old_epoch_writes", late);
        self.run(&AGUEDA, "recovered")?;

        let lost = self.count_lost("failure_lost_records", &AGUEDA, "records")?;
        let is_intact = (late, missing, lost) == (Some(0), Some(0), 0);
        self.risks.record("integrity", holds(is_intact, "a record is lost, or a fenced guest has written"));
        self.observe("a server was killed, and another one was frozen")?;

        // Exempt the Raft log and the state's backups, which every server of the city has.
        let abroad = self
            .seen
            .iter()
            .filter(|it| it.server == ABROAD || MANCHESTER.servers.contains(&it.server.as_str()));
        let forbidden =
            abroad.filter(|it| it.server != ABROAD || !matches!(it.place(), "raft_log" | "state_backups"));
        self.risks.record("location", none(forbidden, "outside the EEA"));
        self.check("location", "location");
        Ok(())
    }

    fn transfer(&mut self) -> Result<()> {
        self.run(&AGUEDA, "publish")?;
        self.check("subcontractors", "invite");

        let refused = self.run(&MANCHESTER, "is_stranger");
        self.risks.record("subcontractors", refused);
        self.run(&MANCHESTER, "accept")?;
        self.run(&AGUEDA, "ratify")?;

        let by_policy = self.run(&MANCHESTER, "pull_is_refused");
        self.step(&AGUEDA, &["adequacy_ends", "today"])?;
        self.run(&AGUEDA, "accept_adequacy")?;

        let by_date = self.run(&MANCHESTER, "pull_is_refused");
        self.step(&AGUEDA, &["adequacy_ends", "1 year"])?;
        self.run(&MANCHESTER, "pull")?;

        let hits = self
            .observe("Manchester has copied personal data, once policy and adequacy decision allowed it")?;
        let has_arrived =
            hits.iter().any(|it| super::is_pulled_image(it) && it.server == MANCHESTER.servers[0]);
        self.risks.record(
            "transfers",
            by_policy.and(by_date).and(holds(has_arrived, "the image is not in Manchester")),
        );

        Ok(())
    }

    fn leave(&mut self) -> Result<()> {
        self.run(&AGUEDA, "export_project")?;
        self.check("applicable_law", "law");
        self.timeline.reached("ana has exported the project");

        let plain = self.count_lost("plain_lost_records", &MANCHESTER, "records_without_platform")?;
        self.timeline.reached("plain QEMU boots the exported disk, and plain engines load the dumps");
        self.run(&MANCHESTER, "import_project")?;

        let imported = self.count_lost("exit_lost_records", &MANCHESTER, "records")?;
        self.run(&MANCHESTER, "use_home_password")?;
        self.risks.record("lock_in", holds(plain + imported == 0, "records are lost"));
        self.observe("the project runs in Manchester too").map(drop)
    }

    fn back_up_in_partner(&mut self) -> Result<()> {
        self.run(&MANCHESTER, "host_vault")?;
        self.run(&AGUEDA, "add_vault")?;

        let hits = self.observe("Manchester stores Águeda's backups")?;
        let in_vault = || hits.iter().filter(|it| it.place() == "vault");
        let missing = IN_VAULT.iter().filter(|marker| !in_vault().any(|it| it.marker == **marker));
        let missing =
            missing.inspect(|marker| progress!("the search finds no marker {marker} in the vault")).count();
        self.figures.add("markers_not_found", missing);

        self.risks.record(
            "confidentiality",
            none(in_vault().filter(|it| !it.is_encrypted), "the partner can read it"),
        );
        Ok(())
    }

    /// Rebuilds the city from its backups at the partner. They still contain the erased project, which is why
    /// the erasure certificate must list them.
    fn lose_the_city(&mut self, partner: &Value) -> Result<()> {
        for name in AGUEDA.servers {
            let server = self.city.servers.get(name)?;
            server.kill_everything()?;
            ["var", "etc"].into_iter().try_for_each(|dir| fs::remove_dir_all(server.disks().join(dir)))?;
            let _ = fs::remove_file(server.disks().join("scpctl.toml"));
        }

        self.timeline.reached("all servers of Águeda are destroyed, with their disks");
        self.run(&MANCHESTER, "hand_over")?;
        ["n1", "n2"].into_iter().try_for_each(|server| self.city.start(server))?;
        self.run(&AGUEDA, "init_from_backup")?;
        self.city.join("n1", &["n2"])?;

        for (site, step) in
            [(&AGUEDA, "invite"), (&MANCHESTER, "accept"), (&AGUEDA, "ratify"), (&MANCHESTER, "host_vault")]
        {
            self.run(site, step)?;
        }

        self.run(&AGUEDA, "restore_from_vault")?;
        let lost = self.count_lost("vault_lost_records", &AGUEDA, "records")?;
        self.timeline
            .reached(format!("a new city has restored the project from Manchester; {lost} records are lost"));
        self.compare_with_where("the new city", partner)?;

        let home = self.certificate(&AGUEDA, "erase")?;
        self.compare_with_certificates(&home, partner)
    }

    /// Checks that the history of `scpctl where` has every place in which any search has found a marker.
    fn check_history(&mut self) -> Result<()> {
        let (home, partner) =
            (self.holdings(&AGUEDA, "2000-01-01")?, self.holdings(&MANCHESTER, "2000-01-01")?);
        let checked =
            none(self.seen.iter().filter(|hit| !self.is_listed(hit, &home, &partner)), "never listed");
        self.risks.record("provider_chain", checked);
        Ok(())
    }

    fn certificate(&self, site: &super::Site, step: &str) -> Result<Value> {
        let certificate: Value = serde_json::from_str(&self.step(site, &[step])?)?;
        ensure!(
            certificate["key_destroyed_at"].is_string(),
            "{} has not destroyed the key: {certificate}",
            site.name
        );
        Ok(certificate)
    }

    /// Erases the project, and returns Manchester's erasure certificate.
    fn erase(&mut self) -> Result<Value> {
        self.run(&AGUEDA, "require_two_people")?;
        self.check("administrators", "administrator_alone");

        let partner = self.certificate(&MANCHESTER, "erase")?;
        let home = self.certificate(&AGUEDA, "erase_with_two_people")?;
        self.risks
            .record("tenant_tools", holds(home["requested_by"] == "ana", "ana has not erased the project"));

        let names_law = self.step(&AGUEDA, &["names_law", "erasure.txt"]).map(drop);
        self.risks.record("applicable_law", names_law);
        self.timeline.reached("both cities have erased the project");
        self.compare_with_certificates(&home, &partner).map(|()| partner)
    }
}
