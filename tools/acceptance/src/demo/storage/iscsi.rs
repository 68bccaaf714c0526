//! QEMU's initiator, on a machine outside the city, writes records through the loss of the exporting server.

use std::{
    fs,
    io::{BufRead, BufReader, Write},
    net::{SocketAddr, TcpStream},
    process::{Command, Stdio},
    sync::mpsc,
    time::Duration,
};

use anyhow::{Context, Result, bail};
use scp_servers::{City, Outsider, SOON, now, run, wait_for, wait_until};

use crate::{
    background::KillOnDrop,
    demo::{
        common::{create_public_network, other_than, string, two_replicas},
        figures::Figures,
        timeline::{Timeline, seconds},
    },
};

const VOLUME: &str = "ledger";
const INITIATOR: &str = "10.77.0.202";
/// An address outside the export's allowed range.
const NEIGHBOUR: &str = "10.77.0.203";
/// Number of records written before the server is killed, and again after.
const RECORDS_EACH_SIDE: usize = 300;
const RECORD_BYTES: usize = 4096;
/// Connect timeout, because the firewall silently drops a connection that it does not allow.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);

struct Target {
    machine: Outsider,
    url: String,
    user: String,
    password: String,
}

impl Target {
    fn command(&self, program: &str) -> Command {
        let mut command = self.machine.command(program);
        command.env("LIBISCSI_CHAP_USERNAME", &self.user).env("LIBISCSI_CHAP_PASSWORD", &self.password);
        command
    }
}

/// Writes all records in one iSCSI session. It sends no flush, so only the target makes a record durable.
struct Writer {
    child: KillOnDrop,
    /// Receives the last output line of each write.
    outcomes: mpsc::Receiver<String>,
}

impl Writer {
    fn start(target: &Target) -> Result<Self> {
        let mut command = target.command("qemu-io");
        command.args(["--format", "raw", "--cache", "unsafe", &target.url]);

        let mut child = command
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .spawn()
            .context("qemu-io cannot be started")?;
        let lines =
            BufReader::new(child.stdout.take().expect("its output is a pipe")).lines().map_while(Result::ok);
        let (sender, outcomes) = mpsc::sync_channel(1);
        let mut last_lines = lines.filter(|line| line.contains("ops/sec") || line.contains("failed"));
        std::thread::spawn(move || last_lines.try_for_each(|line| sender.send(line)));
        Ok(Self { child: KillOnDrop(child), outcomes })
    }

    fn send(&mut self, record: usize) -> Result<()> {
        let input = self.child.0.stdin.as_mut().expect("its input is a pipe");
        writeln!(input, "write -P {} {} {RECORD_BYTES}", pattern(record), record * RECORD_BYTES)
            .context("qemu-io has ended")
    }

    fn await_acknowledgement(&self, record: usize) -> Result<()> {
        let outcome = self
            .outcomes
            .recv_timeout(SOON)
            .with_context(|| format!("record {record} is not acknowledged"))?;
        if outcome.contains("failed") {
            bail!("the initiator got an error for record {record}: {outcome}");
        }

        Ok(())
    }
}

/// The byte that fills a record. It is never 0, the content of an unwritten record.
fn pattern(record: usize) -> u8 {
    (record % 255) as u8 + 1
}

pub fn play(city: &mut City, timeline: &mut Timeline, figures: &mut Figures) -> Result<()> {
    let target = export(city, figures)?;
    let home = string(&city.ask("n1", &["iscsi-export", "show", VOLUME])?["served_by"]["name"])?.to_owned();
    timeline.reached(format!("{home} exports volume {VOLUME} at {}", target.url));
    let (mut writer, mut pause) = (Writer::start(&target)?, Duration::ZERO);
    for record in 0..2 * RECORDS_EACH_SIDE {
        let sent_at = now();
        writer.send(record)?;
        if record == RECORDS_EACH_SIDE {
            timeline.reached(format!("kill -9 for everything on {home}, with a write in flight"));
            city.power_off(&home)?;
        }
        writer.await_acknowledgement(record)?;
        pause = pause.max(now() - sent_at);
        figures.set("iscsi_acked_records", record + 1);
    }
    drop(writer);
    figures.set("iscsi_pause_s", seconds(pause));

    let copy = city.share().join("ledger.raw");
    run(target.command("qemu-img").args(["convert", "-f", "raw", "-O", "raw", &target.url]).arg(&copy))?;
    let disk = fs::read(&copy).context("the copy of the volume cannot be read")?;
    let has = |record: usize| {
        disk.get(record * RECORD_BYTES..(record + 1) * RECORD_BYTES)
            == Some(&[pattern(record); RECORD_BYTES][..])
    };
    let lost = (0..2 * RECORDS_EACH_SIDE).filter(|record| !has(*record)).count();
    figures.set("iscsi_lost_records", lost);
    let witness = other_than(&home);
    let heir = city.ask(witness, &["iscsi-export", "show", VOLUME])?["served_by"]["name"].clone();
    timeline.reached(format!(
        "{} serves the same address after {:.1} s; {lost} records are lost",
        string(&heir)?,
        pause.as_secs_f64()
    ));
    city.start(&home)
}

fn export(city: &City, figures: &mut Figures) -> Result<Target> {
    create_public_network(city)?;
    city.scpctl("n1", &["volume", "create", VOLUME, "--size", "16MiB", "--wait"])?;

    let export =
        city.ask("n1", &["volume", "export-iscsi", VOLUME, "--allow", &format!("{INITIATOR}/32")])?;
    let chap = wait_until(SOON, || city.ask("n1", &["iscsi-export", "credentials", VOLUME]).ok());
    let chap = chap.context("the export has no credentials")?;
    let portal: SocketAddr = string(&export["portal"])?.parse()?;

    let target = Target {
        machine: city.servers.outsider("host", INITIATOR)?,
        url: format!("iscsi://{portal}/{}/{}", string(&export["target"])?, export["lun"]),
        user: string(&chap["user"])?.to_owned(),
        password: string(&chap["password"])?.to_owned(),
    };

    let logs_in = |mut command: Command| {
        command.args(["20", "qemu-img", "info", &target.url]).output().is_ok_and(|it| it.status.success())
    };
    wait_for(SOON, || logs_in(target.command("timeout"))).context("the initiator cannot log in")?;
    two_replicas(city, "n1", VOLUME)?;

    let neighbour = city.servers.outsider("guest", NEIGHBOUR)?;
    let from_elsewhere = neighbour.inside(|| TcpStream::connect_timeout(&portal, CONNECT_TIMEOUT).is_ok())?;
    let without_password = logs_in(target.machine.command("timeout"));
    figures.set("iscsi_unauthorized_logins", u8::from(from_elsewhere) + u8::from(without_password));
    Ok(target)
}
