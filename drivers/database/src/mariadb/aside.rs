//! Diverged transactions of a MariaDB member: those with a former primary's server id that the current primary never had.

use std::{fs, io};

use scp_model::database::Activity;

use super::{DATA, MariaDb, client::column, identity::Identity};
use crate::engine::{LeftOver, Log, moment};

/// Script that prints how many transactions `me` wrote after number `fork`, the time of the first of them,
/// and the last transaction before them. The platform's own writes do not count.
const COUNT: &str = r#"
    function add() { if (is_beyond && is_data && !count++) first = begun }
    /^#[0-9].*\tGTID / {
        add()
        split(substr($0, index($0, "\tGTID ") + 6), id, /[- ]/)
        is_beyond = id[2] == me && id[3] + 0 > fork + 0
        is_data = / ddl/
        begun = "20" substr($0, 2, 15)
        if (!is_beyond && !count) last = id[2] "_" id[3]
    }
    /^#[0-9].*\tTable_map: / && !/`mysql`\.`scp_/ { is_data = 1 }
    END { add(); print count + 0; print last; print first }
"#;

impl MariaDb {
    pub(super) async fn beyond_primary(&self) -> io::Result<Option<LeftOver>> {
        let kept = fs::read_to_string(self.site.data.join("conf/identity")).ok();
        let is_replica = self.site.is_running();
        let signer = match is_replica {
            true => Some(self.applied().await?.0),
            false => kept.and_then(|text| text.parse().ok()).map(Identity),
        };
        let Some(me) = signer else { return Ok(None) };

        let known = self.primary.one("SELECT @@gtid_binlog_state AS state").await?;
        let own = format!("0-{}-", me.0);
        let fork: Option<u64> =
            column(&known, "state").split(',').find_map(|one| one.trim().strip_prefix(&own)?.parse().ok());
        if is_replica && fork.is_none() {
            // The primary does not know the server id of this replica's last transaction. The replica may still just be
            // far behind, because a primary that was cloned does not know the ids from before that.
            return Ok(None);
        }

        let fork = fork.unwrap_or_default();
        let files = self.binlogs.list().await?;
        let ends = files.iter().skip(1).map(|file| file.before).chain([u64::MAX]);
        let files = files.iter().zip(ends).filter(|(_, end)| *end > fork);
        let files: Vec<(String, (u64, u64))> =
            files.map(|(file, end)| (file.name(), (file.before, end))).collect();
        let paths: Vec<String> = files.iter().map(|(name, _)| format!("{DATA}/{name}")).collect();

        // The binlog's end may be torn, which is no reason to discard the rest.
        let count = format!(
            "TZ=UTC mariadb-binlog --no-defaults --base64-output=decode-rows {} 2> /dev/null | awk -v me={} -v fork={fork} '{COUNT}'",
            paths.join(" "),
            me.0
        );

        let output = self.site.sandboxes.run(&self.site.name, &["sh", "-c", &count], &[]).await?;
        let lines: Vec<&str> = output.lines().collect();
        let [count, last, first] = lines[..] else {
            return Err(io::Error::other("its log is not understood"));
        };
        if count == "0" {
            return Ok(None);
        }

        let last = if last.is_empty() { format!("{}_{fork}", me.0) } else { last.to_owned() };
        let log = |(file, (from, to)): (String, (u64, u64))| Log {
            name: format!("{from:020}_{to:020}_{last}"),
            from,
            to,
            path: self.data().join(file),
        };

        let transactions = count.parse().map_err(io::Error::other)?;
        Ok(Some(LeftOver { at: moment(first)?, transactions, logs: files.into_iter().map(log).collect() }))
    }

    pub(super) async fn busy_with(&self) -> io::Result<Activity> {
        const ACTIVITY: &str = "SELECT @@max_connections AS most; SHOW PROCESSLIST; SHOW SLAVE STATUS";

        let mut rows = self.here.ask(&[ACTIVITY.into()]).await?;
        let is_tenant = |user: &str| {
            !["", "scp", "system user", "event_scheduler"].contains(&user) && !user.starts_with("scp_")
        };
        let connections = rows.iter().filter(|row| is_tenant(column(row, "User"))).count() as u64;
        let connections_max =
            rows.first().and_then(|row| column(row, "most").parse().ok()).unwrap_or_default();

        let replica = rows.pop().filter(|row| row.contains_key("Master_User")).map(super::Replica::from);
        let behind_ms = replica.and_then(|replica| replica.behind_ms.max(self.applier().stuck_ms()));
        Ok(Activity { connections, connections_max, behind_ms, ..Activity::default() })
    }
}

#[cfg(test)]
mod tests {
    use std::process::Command;

    use super::*;

    fn counted(log: &str, me: u32, fork: u64) -> String {
        let file = tempfile::NamedTempFile::new().unwrap();
        fs::write(file.path(), log).unwrap();
        let mut awk = Command::new("awk");
        awk.args(["-v", &format!("me={me}"), "-v", &format!("fork={fork}"), COUNT]).arg(file.path());
        String::from_utf8(awk.output().unwrap().stdout).unwrap()
    }

    #[test]
    fn what_only_the_former_primary_signed_is_counted() {
        let event = |time: &str, what: &str| {
            format!("#261220 {time} server id 7  end_log_pos 9 CRC32 0x1 \t{what}\n")
        };
        let row = |time: &str, id: &str, table: &str| {
            event(time, &format!("GTID {id} trans"))
                + &event(time, &format!("Table_map: {table} mapped to number 20"))
        };

        let log = [
            row("10:00:00", "0-7-41", "`shop`.`orders`"),
            row("10:00:01", "0-7-42", "`mysql`.`scp_pulse`"),
            row("10:00:02", "0-7-43", "`shop`.`orders`"),
            event("10:00:03", "GTID 0-7-44 ddl"),
        ];

        assert_eq!(counted(&log.concat(), 7, 41), "2\n7_41\n20261220 10:00:02\n");
        assert_eq!(counted(&log.concat(), 7, 44), "0\n7_44\n\n");
        assert_eq!(counted(&log.concat(), 8, 0), "0\n7_44\n\n");
    }
}
