//! Fault injection: how each fault is applied to a server and reverted.
//!
//! nftables drops packets inside the server's network namespace, with one table per fault, so that reverting one fault does not
//! affect another; [`crate::delay`] delays packets. Only links between servers are affected: clients reach every node, and see
//! what it can do without the others. The exception is `unplug`, which cuts all traffic.

pub(crate) mod databases;

use std::{
    fs,
    io::Write,
    os::unix::fs::FileExt,
    path::{Path, PathBuf},
    time::Duration,
};

use anyhow::{Context, Result, bail};
use rustix::process::Signal;
use scp_client::v1::QuotaSet;
use scp_servers::{Part, pause, wait_until};

use crate::{
    city::{CLIENTS, CLIENTS_ADDRESS, DATA_DIR, Testbed},
    copies,
    delay::{Delay, Late},
    disk, operator,
    release::{self, Release},
    scenario::{Fault, Step, Way},
    vms,
};

/// Injects the step's fault into each target. Returns a note for the report, if any.
pub fn inject(
    city: &mut Testbed,
    step: &Step,
    targets: &[String],
    peers: &[String],
) -> Result<Option<String>> {
    if step.fault == Fault::Corrupt {
        let file = step.file.as_deref().context("a scenario that was checked names the file")?;
        let notes: Result<Vec<_>> = targets.iter().map(|name| corrupt(city, name, file)).collect();
        return notes.map(|notes| Some(notes.join("; ")));
    }

    if step.fault == Fault::Clock {
        let seconds = step.shift_s.context("a scenario that was checked says how far")?;
        city.shift_clocks(targets, seconds)?;
        return Ok(Some(format!("{seconds:+} s")));
    }

    match step.fault {
        Fault::Renumber => return operator::renumber(city, targets).map(|()| None),
        Fault::LoseForGood => return operator::lose(city, targets).map(|()| None),
        // `run::replicas` injects this fault, because it needs to follow the writes of the test guest.
        Fault::DamageReplica => return Ok(None),
        Fault::Reinstall => return release::reinstall(city, targets).map(Some),
        Fault::PowerCut if step.replica_behind_ms > 0 => {
            let lag = Duration::from_millis(step.replica_behind_ms);
            return databases::lose_primary_with_lag(city, &targets[0], lag).map(Some);
        }
        _ => {}
    }

    inject_each(city, step, targets, peers)
}

/// Injects the faults that apply to one server at a time.
fn inject_each(
    city: &mut Testbed,
    step: &Step,
    targets: &[String],
    peers: &[String],
) -> Result<Option<String>> {
    for name in targets {
        match step.fault {
            Fault::Kill => city.signal(name, Signal::KILL)?,
            Fault::Terminate => city.signal(name, Signal::TERM)?,
            Fault::Pause => city.signal(name, Signal::STOP)?,
            Fault::PowerCut => {
                if step.scpd_first_ms > 0 {
                    city.signal(name, Signal::KILL)?;
                    pause(Duration::from_millis(step.scpd_first_ms));
                }
                city.power_off(name)?;
            }
            Fault::PutBack => {
                copies::save(city, name)?;
                city.wait_for_scpd(name)?;
                if let (true, Some((behind, _))) = (step.without_others, two_others(city, name)) {
                    city.signal(&behind, Signal::KILL)?;
                }
            }
            Fault::Clone => {
                let of = city.members.keys().next().context("there is no city")?.clone();
                return copies::clone(city, &of, name).map(Some);
            }
            Fault::Unplug => city.server(name)?.set_cable(false)?,
            Fault::Cut | Fault::Lose => filter(city, step, name, peers)?,
            Fault::Delay => hold(city, step, name, peers)?,
            Fault::SlowDisk => {
                let limit = step.writes_per_s.context("a scenario that was checked says how slow")?;
                let dir = city.server(name)?.path(DATA_DIR)?;
                disk::slow_down(&group(city, name), city.pid(name)?, &dir, limit)?;
            }
            Fault::Freeze => city.server(name)?.set_frozen(true)?,
            Fault::FillDisk => fill_disk(city, name)?,
            Fault::FillDatabase => databases::fill_all(city, name)?,
            Fault::Crash => signal(city, name, step.part()?, Signal::KILL)?,
            Fault::Hang => signal(city, name, step.part()?, Signal::STOP)?,
            Fault::Drain => drop(city.ask(name, |client| async move { client.drain_node(name).await })?),
            Fault::Join => city.join(name)?,
            Fault::Leave => city.leave(name)?,
            Fault::Cordon => city.set_cordoned(name, true)?,
            Fault::Uncordon => city.set_cordoned(name, false)?,
            Fault::RestartVms => vms::restart(city, name)?,
            Fault::Upgrade => release::replace(city, name, Release::Today)?,
            Fault::Downgrade => release::replace(city, name, Release::Released)?,
            Fault::Corrupt
            | Fault::Clock
            | Fault::Renumber
            | Fault::LoseForGood
            | Fault::Reinstall
            | Fault::DamageReplica => {
                unreachable!("it was carried out above")
            }
        }
    }
    Ok(step.process.clone())
}

fn signal(city: &Testbed, name: &str, part: Part, signal: Signal) -> Result<()> {
    match city.server(name)?.signal(part, signal)? {
        0 => bail!("no such process runs on {name}"),
        _ => Ok(()),
    }
}

/// Reverts the fault on the servers. Returns a note for the report, if any.
pub fn take_back(city: &mut Testbed, step: &Step, targets: &[String]) -> Result<Option<String>> {
    let tell = |name: &String| match step.fault {
        Fault::FillDisk => Some(takes_changes(city, name)),
        Fault::Downgrade => Some(release::describe_downgrade(city, name)),
        _ => None,
    };
    let notes: Vec<_> = targets.iter().filter_map(tell).collect();

    for name in targets {
        match step.fault {
            Fault::Kill | Fault::Terminate => city.wait_for_end(name)?,
            Fault::Pause => city.signal(name, Signal::CONT)?,
            Fault::SlowDisk => disk::speed_up(&group(city, name))?,
            Fault::Freeze => city.server(name)?.set_frozen(false)?,
            Fault::Unplug => city.server(name)?.set_cable(true)?,
            Fault::Cut | Fault::Lose => {
                nft(city, name, &format!("delete table inet {}", table(step.fault)))?;
            }
            Fault::Delay => city.delays.remove(name).map_or(Ok(()), |delay| delay.end(city.server(name)?))?,
            Fault::FillDisk => {
                fs::remove_file(filler(city, name)?).context("the filler cannot be removed")?;
                city.resize_disk(name, u64::MAX)?;
            }
            // The stopped processes may have been killed meanwhile.
            Fault::Hang => drop(city.server(name)?.signal(step.part()?, Signal::CONT)?),
            Fault::Drain => city.set_cordoned(name, false)?,
            Fault::FillDatabase => databases::empty_all(city, name)?,
            Fault::Corrupt => replace(city, name)?,
            Fault::PutBack => match two_others(city, name).filter(|_| step.without_others) {
                Some((behind, complete)) => copies::put_back_without(city, name, &behind, &complete)?,
                None => copies::put_back(city, name)?,
            },
            Fault::Clone => copies::end_clone(city, name)?,
            Fault::Downgrade => release::replace(city, name, Release::Today)?,
            Fault::PowerCut
            | Fault::Clock
            | Fault::Join
            | Fault::Leave
            | Fault::Cordon
            | Fault::Uncordon
            | Fault::RestartVms
            | Fault::Upgrade
            | Fault::Renumber
            | Fault::LoseForGood
            | Fault::Crash
            | Fault::DamageReplica
            | Fault::Reinstall => {}
        }
    }

    if let (Fault::PowerCut, Some(seconds)) = (step.fault, step.shift_s) {
        city.shift_clocks(targets, seconds)?;
    }
    start_again(city, step, targets)?;
    Ok((!notes.is_empty()).then(|| notes.join("; ")))
}

/// Restarts the target servers. All are started before any is awaited, because they may need each other for a quorum.
fn start_again(city: &mut Testbed, step: &Step, targets: &[String]) -> Result<()> {
    for name in targets {
        match step.fault {
            Fault::Kill | Fault::Terminate => city.spawn_scpd(name)?,
            Fault::PowerCut => city.switch_on(name)?,
            Fault::Pause
            | Fault::Unplug
            | Fault::Cut
            | Fault::Lose
            | Fault::Delay
            | Fault::FillDisk
            | Fault::Corrupt
            | Fault::SlowDisk
            | Fault::Freeze
            | Fault::Clock
            | Fault::PutBack
            | Fault::Clone
            | Fault::Join
            | Fault::Leave
            | Fault::Cordon
            | Fault::Uncordon
            | Fault::RestartVms
            | Fault::Upgrade
            | Fault::Downgrade
            | Fault::Renumber
            | Fault::LoseForGood
            | Fault::Crash
            | Fault::DamageReplica
            | Fault::Hang
            | Fault::Drain
            | Fault::Reinstall
            | Fault::FillDatabase => {}
        }
    }
    Ok(())
}

/// Returns the two members other than `name` in a city of three, always in the same order.
fn two_others(city: &Testbed, name: &str) -> Option<(String, String)> {
    let mut others = city.members.keys().filter(|other| *other != name).cloned();
    others.next().zip(others.next())
}

/// The name of the cgroup that limits a server's disk.
fn group(city: &Testbed, name: &str) -> String {
    format!("scp-{}-{name}", city.servers.run.id)
}

fn table(fault: Fault) -> String {
    format!("chaos_{}", fault.word())
}

fn nft(city: &Testbed, name: &str, commands: &str) -> Result<()> {
    scp_servers::run(city.server(name)?.command("nft")?.arg(commands))
}

/// One server's nftables rules for packets from and to these addresses.
fn rules(step: &Step, addresses: &[&str]) -> String {
    let table = table(step.fault);
    let chance = match step.percent {
        Some(percent) => format!("numgen random mod 100 < {percent} "),
        None => String::new(),
    };

    let mut commands = format!("add table inet {table}; delete table inet {table}; add table inet {table}");
    let addresses = addresses.join(", ");
    let ways = [(Way::Out, "input", "saddr"), (Way::In, "output", "daddr")];

    // Drop packets on input and on output, unless the step names only the opposite direction.
    for (_, hook, field) in ways.into_iter().filter(|(other, _, _)| *other != step.way) {
        commands.push_str(&format!(
            "; add chain inet {table} {hook} {{ type filter hook {hook} priority 0; }}\
             ; add rule inet {table} {hook} ip {field} {{ {addresses} }} {chance}drop"
        ));
    }

    commands
}

fn filter(city: &Testbed, step: &Step, name: &str, peers: &[String]) -> Result<()> {
    nft(city, name, &rules(step, &others(city, name, peers)?))
}

fn hold(city: &mut Testbed, step: &Step, name: &str, peers: &[String]) -> Result<()> {
    let millis = step.delay_ms.context("a scenario that was checked says how late")?;
    let late = Late { by: Duration::from_millis(millis), jitter: Duration::from_millis(step.jitter_ms) };
    let delay = Delay::begin(city.server(name)?, late, step.way, &others(city, name, peers)?)?;
    city.delays.insert(name.into(), delay);
    Ok(())
}

/// The addresses of the server's `peers`.
fn others<'a>(city: &'a Testbed, name: &str, peers: &[String]) -> Result<Vec<&'a str>> {
    if peers == [CLIENTS] {
        return Ok(vec![CLIENTS_ADDRESS]);
    }

    let servers = peers.iter().filter(|peer| *peer != name).map(|peer| city.server(peer));
    let addresses: Vec<_> =
        servers.map(|server| server.map(|server| server.address.as_str())).collect::<Result<_>>()?;
    if addresses.is_empty() {
        bail!("there is no link from {name} to {peers:?}");
    }
    Ok(addresses)
}

fn filler(city: &Testbed, name: &str) -> Result<PathBuf> {
    city.server(name)?.path(&format!("{DATA_DIR}/chaos-filler"))
}

/// Sends a no-op change to a node, and describes whether the node accepts changes.
fn takes_changes(city: &Testbed, name: &str) -> String {
    let answer = city.ask(name, |client| async move {
        client.with_deadline(Duration::from_millis(500)).set_quota("default", &QuotaSet::default()).await
    });
    match answer {
        Ok(_) => format!("{name} takes changes with a full disk: its log has room of its own"),
        Err(error) => format!("with a full disk, {error:#}"),
    }
}

/// Fills the server's data directory. It is a tmpfs, so a large one is shrunk first to save memory.
fn fill_disk(city: &Testbed, name: &str) -> Result<()> {
    let disk = rustix::fs::statvfs(city.server(name)?.path(DATA_DIR)?)?;
    let used_mib = ((disk.f_blocks - disk.f_bfree) * disk.f_frsize) >> 20;
    city.resize_disk(name, used_mib + 128)?;
    fill(&filler(city, name)?)
}

/// Writes to a file until its file system is completely full.
fn fill(path: &Path) -> Result<()> {
    let mut file = fs::File::create(path).context("the filler cannot be made")?;
    let mut length = 1 << 20;
    while length > 0 {
        match file.write_all(&vec![0; length]) {
            Ok(()) => {}
            Err(error) if error.kind() == std::io::ErrorKind::StorageFull => length /= 2,
            Err(error) => return Err(error).context("the filler cannot be written"),
        }
    }

    Ok(())
}

/// How long to wait for a node with corrupted data to exit. If it still runs after this time, it counts as started.
const REFUSES_WITHIN: Duration = Duration::from_secs(20);

/// Stops `scpd`, flips a byte in the middle of the file's data, restarts `scpd`, and describes the outcome.
fn corrupt(city: &mut Testbed, name: &str, file: &str) -> Result<String> {
    city.signal(name, Signal::KILL)?;
    city.wait_for_end(name)?;

    let dir = city.server(name)?.path(DATA_DIR)?;
    let path = first_file(&dir, file)?;
    let place = flip(&path)?;
    city.spawn_scpd(name)?;

    let ended = wait_until(REFUSES_WITHIN, || (!city.is_alive(name)).then_some(()));
    let shown = path.strip_prefix(&dir).unwrap_or(&path).display().to_string();
    Ok(match ended {
        Some(()) => {
            let why = city.last_error(name).unwrap_or_else(|| "no reason is told".into());
            format!("byte {place} of {shown} flipped; {name} refuses to start: {why}")
        }
        None => format!("byte {place} of {shown} flipped; {name} starts all the same"),
    })
}

/// The first regular file, by name, whose path below `dir` starts with `beginning`.
fn first_file(dir: &Path, beginning: &str) -> Result<PathBuf> {
    let (folder, prefix) = beginning.rsplit_once('/').unwrap_or(("", beginning));
    let folder = dir.join(folder);
    let entries = fs::read_dir(&folder).with_context(|| format!("{} cannot be listed", folder.display()))?;
    let named = |entry: &fs::DirEntry| entry.file_name().to_string_lossy().starts_with(prefix);
    let mut found: Vec<_> =
        entries.flatten().filter(named).map(|entry| entry.path()).filter(|path| path.is_file()).collect();
    found.sort();
    found.into_iter().next().with_context(|| format!("there is no file {beginning}… in {}", dir.display()))
}

/// Inverts the middle byte of a file, not counting trailing zeros. Returns its offset.
fn flip(path: &Path) -> Result<u64> {
    let bytes = fs::read(path).with_context(|| format!("{} cannot be read", path.display()))?;
    let used = bytes.iter().rposition(|byte| *byte != 0).context("there is nothing in it to be damaged")?;
    let place = used / 2;
    let file = fs::File::options().write(true).open(path).context("it cannot be opened")?;
    file.write_all_at(&[!bytes[place]], place as u64).context("it cannot be written")?;
    file.sync_all().context("it cannot be synced")?;
    Ok(place as u64)
}

/// Replaces a node that refuses its damaged data, as an operator would: removes it from the city, empties the
/// data directory, and joins it as a new node. A running node is left alone.
fn replace(city: &mut Testbed, name: &str) -> Result<()> {
    if city.is_alive(name) {
        return Ok(());
    }

    let id = city.members.remove(name).with_context(|| format!("{name} is not in the city"))?;
    let other = city.members.keys().next().context("there is no other node")?.clone();
    city.remove_lost(&other, &id).context("it cannot be removed")?;
    operator::empty(&city.server(name)?.path(DATA_DIR)?)?;
    city.spawn_scpd(name)?;
    city.wait_for_scpd(name)?;
    city.join(name)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::scenario::Scenario;

    fn step(text: &str) -> Step {
        let text = format!("name='x'\nabout='y'\n[[step]]\ntarget='n1'\n{text}");
        Scenario::parse(&text).expect("it is right").steps.remove(0)
    }

    #[test]
    fn each_way_is_dropped_at_its_own_hook() {
        let both = rules(&step("fault='cut'"), &["10.0.0.2", "10.0.0.3"]);
        assert!(both.contains("input ip saddr { 10.0.0.2, 10.0.0.3 } drop"), "{both}");
        assert!(both.contains("output ip daddr { 10.0.0.2, 10.0.0.3 } drop"), "{both}");

        let deaf = rules(&step("fault='cut'\nway='in'"), &["10.0.0.2"]);
        assert!(deaf.contains("hook input") && !deaf.contains("hook output"), "{deaf}");

        let mute = rules(&step("fault='cut'\nway='out'"), &["10.0.0.2"]);
        assert!(!mute.contains("hook input") && mute.contains("hook output"), "{mute}");

        let lossy = rules(&step("fault='lose'\npercent=7"), &["10.0.0.2"]);
        assert!(lossy.contains("numgen random mod 100 < 7 drop"), "{lossy}");
    }

    #[test]
    fn one_byte_of_the_first_file_is_changed() {
        let dir = std::env::temp_dir().join(format!("scp-chaos-flip-{}", std::process::id()));
        fs::create_dir_all(dir.join("raft")).expect("writable");
        fs::write(dir.join("raft/segment-2"), [1]).expect("writable");
        fs::write(dir.join("raft/segment-1"), [1, 2, 3, 4, 5, 0, 0, 0]).expect("writable");

        let path = first_file(&dir, "raft/segment-").expect("it is there");
        assert_eq!(flip(&path).expect("writable"), 2);
        assert_eq!(fs::read(&path).expect("readable"), [1, 2, !3, 4, 5, 0, 0, 0]);
        assert!(first_file(&dir, "raft/snapshot-").is_err());
        fs::remove_dir_all(&dir).expect("it is ours");
    }
}
