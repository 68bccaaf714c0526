//! Reads the state of software RAID arrays, network bonds and SMART.

use std::{fs, process::Command, time::Duration};

use scp_backend::server_health::ServerProblem;
use scp_host::program::{Limit, blocking};
use serde_json::Value;

pub(super) fn degraded() -> Vec<ServerProblem> {
    let mut problems = degraded_arrays(&fs::read_to_string("/proc/mdstat").unwrap_or_default());
    for bond in fs::read_dir("/proc/net/bonding").into_iter().flatten().flatten() {
        let status = fs::read_to_string(bond.path()).unwrap_or_default();
        problems.extend(members_down(&bond.file_name().to_string_lossy(), &status));
    }
    problems
}

/// Parses `/proc/mdstat`. The line after an array's name has one character for each member, as in `[U_]`.
fn degraded_arrays(mdstat: &str) -> Vec<ServerProblem> {
    let arrays = mdstat.lines().zip(mdstat.lines().skip(1)).filter_map(|(line, next)| {
        let (array, _) = line.split_once(" : ")?;
        let (_, members) = next.trim_end().strip_suffix(']')?.rsplit_once('[')?;
        let lacks_member = members.contains('_');
        lacks_member.then(|| ServerProblem::RaidDegraded { array: array.trim().into() })
    });
    arrays.collect()
}

fn members_down(bond: &str, status: &str) -> Vec<ServerProblem> {
    let down = status.split("Slave Interface: ").skip(1).filter(|member| member.contains("MII Status: down"));
    let names = down.filter_map(|member| member.lines().next());
    names.map(|member| ServerProblem::BondDegraded { bond: bond.into(), member: member.into() }).collect()
}

/// Lists the disks that SMART reports as failing. Finds nothing unless smartmontools is installed.
pub(super) fn failing_disks() -> Vec<ServerProblem> {
    failing(|arguments| {
        // Ignore the exit status, a bit mask that is also nonzero for a failing disk.
        let limit = Limit::Deadline(Duration::from_secs(60));
        let output = blocking::output(Command::new("smartctl").arg("--json").args(arguments), limit);
        output.ok().and_then(|output| serde_json::from_slice(&output.stdout).ok()).unwrap_or_default()
    })
}

fn failing(smartctl: impl Fn(&[&str]) -> Value) -> Vec<ServerProblem> {
    // Use `--scan-open`, because `--scan` would take SATA disks for SCSI disks.
    let scan = smartctl(&["--scan-open"]);
    let failing = scan["devices"].as_array().into_iter().flatten().filter_map(|found| {
        let device = found["name"].as_str()?;
        let device_type = found["type"].as_str()?;
        let health = smartctl(&["--health", "--nocheck=standby", "--device", device_type, device]);
        let is_failing = health["smart_status"]["passed"] == false;
        if !is_failing {
            return None;
        }

        Some(ServerProblem::SmartFailing { device: device.into(), device_type: device_type.into() })
    });
    failing.collect()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn an_array_is_degraded_during_a_rebuild_but_not_during_a_check() {
        let mdstat = "Personalities : [raid0] [raid1]
md0 : active raid1 sdb1[1] sda1[0]
      523264 blocks super 1.2 [2/2] [UU]
      [=>...................]  check =  5.0% (26163/523264) finish=1.0min speed=8000K/sec

md1 : active raid1 sdb2[2] sda2[0]
      523264 blocks super 1.2 [2/1] [U_]
      [=>...................]  recovery =  5.0% (26163/523264) finish=1.0min speed=8000K/sec

md2 : active raid0 sdd[1] sdc[0]
      523264 blocks super 1.2 512k chunks
";
        assert_eq!(degraded_arrays(mdstat), [ServerProblem::RaidDegraded { array: "md1".into() }]);
    }

    #[test]
    fn a_bond_names_its_member_without_a_link() {
        let status = "Currently Active Slave: eno2\nMII Status: up\n\nSlave Interface: eno1\nMII Status: down\n\
                      Speed: Unknown\n\nSlave Interface: eno2\nMII Status: up\n";
        let expected = ServerProblem::BondDegraded { bond: "bond0".into(), member: "eno1".into() };
        assert_eq!(members_down("bond0", status), [expected]);
    }

    #[test]
    fn a_disk_without_a_smart_verdict_is_not_failing() {
        let devices = ["/dev/sda", "/dev/sdb", "/dev/sdc"].map(|name| json!({ "name": name, "type": "sat" }));
        let found = failing(|arguments| match arguments {
            ["--scan-open"] => json!({ "devices": devices }),
            [.., "/dev/sda"] => json!({ "smart_status": { "passed": true } }),
            [.., "/dev/sdb"] => json!({ "smart_status": { "passed": false } }),
            _ => json!({ "smartctl": { "exit_status": 2 } }),
        });

        assert_eq!(
            found,
            [ServerProblem::SmartFailing { device: "/dev/sdb".into(), device_type: "sat".into() }]
        );
    }
}
