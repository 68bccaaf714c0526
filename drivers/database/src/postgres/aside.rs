//! Diverged transactions of a former PostgreSQL primary: everything after the point where the new timeline started.

use std::{fs, io};

use scp_model::database::Activity;

use super::{Postgres, history::number, unopened::lsn};
use crate::engine::{ADMIN, LeftOver, Log, UPSTREAM_PORT, moment};

const SEGMENT_BITS: u32 = 24;

/// Script that prints the number of diverged transactions, and the time of the first. Probe writes do not
/// count; they go to the database `postgres`, whose OID is 5.
const COUNT: &str = r#"
    { id = $0; sub(/.*, tx: */, "", id); sub(/,.*/, "", id) }
    / rel 1663\/5\// { is_probe[id] = 1 }
    /desc: COMMIT/ && !(id in is_probe) && !count++ { sub(/.*COMMIT /, ""); sub(/ UTC.*/, ""); first = $0 }
    END { print count + 0; print first }
"#;
const PLACE: &str = "s/.*lsn: //; s/,.*//";

/// Returns the WAL file that contains a position such as `0/3000148`.
pub(super) fn file_of(place: &str) -> Option<u64> {
    Some(lsn(place)? >> SEGMENT_BITS)
}

impl Postgres {
    /// Where the current primary diverged from a timeline; `None` if it did not.
    async fn left_at(&self, timeline: u32) -> io::Result<Option<String>> {
        const HISTORY: &str =
            "SELECT pg_read_file(format('pg_wal/%s.history', lpad(upper(to_hex(timeline_id)), 8, '0')),
            0, 1000000, true) FROM pg_control_checkpoint()";

        let psql = self.program("psql");
        let port = UPSTREAM_PORT.to_string();
        let words =
            [&psql, "--host=127.0.0.1", "--port", &port, "--username", ADMIN, "-Atqc", HISTORY, "postgres"];
        let history = self.at_upstream(&words).await?;
        let mut lines = history.lines().map(|line| line.split('\t').collect::<Vec<_>>());
        let left =
            lines.find(|words| words.first().and_then(|word| word.trim().parse().ok()) == Some(timeline));
        Ok(left.and_then(|words| words.get(1).map(|place| (*place).to_owned())))
    }

    pub(super) async fn beyond_primary(&self) -> io::Result<Option<LeftOver>> {
        let dir = self.data().join("pg_wal");
        let names = fs::read_dir(&dir)?.filter_map(|entry| entry.ok()?.file_name().into_string().ok());
        let mut files: Vec<(String, u64)> =
            names.filter_map(|name| Some((name.clone(), number(&name)?))).collect();
        files.sort();

        let timeline = files.last().and_then(|(name, _)| u32::from_str_radix(&name[..8], 16).ok());
        let Some(timeline) = timeline else { return Ok(None) };
        let Some(left_at) = self.left_at(timeline).await? else { return Ok(None) };

        // `pg_waldump` reports reaching the end of the WAL as a failure, so a failure is expected here.
        let dump = format!(
            "{} --path=/data/pg/pg_wal --timeline={timeline} --start={left_at} 2> /dev/null",
            self.program("pg_waldump")
        );

        let count = format!("TZ=UTC {dump} | awk '{COUNT}'; {dump} | tail -n 1 | sed '{PLACE}'");
        let output = self.site.sandboxes.run(&self.site.name, &["sh", "-c", &count], &[]).await?;
        let lines: Vec<&str> = output.lines().collect();
        let [count, begun, last] = lines[..] else { return Ok(None) };
        let (Some(first), Some(last)) = (file_of(&left_at), file_of(last)) else { return Ok(None) };
        if count == "0" {
            return Ok(None);
        }

        let own = format!("{timeline:08X}");
        let is_beyond = |(name, at): &(String, u64)| name.starts_with(&own) && (first..=last).contains(at);
        let log = |(name, at): (String, u64)| Log { path: dir.join(&name), name, from: at, to: at + 1 };
        let logs = files.into_iter().filter(is_beyond).map(log).collect();
        let transactions = count.parse().map_err(io::Error::other)?;
        Ok(Some(LeftOver { at: moment(begun)?, transactions, logs }))
    }

    pub(super) async fn busy_with(&self) -> io::Result<Activity> {
        const ACTIVITY: &str = "
            SELECT (SELECT count(*) FROM pg_stat_activity
                    WHERE backend_type = 'client backend' AND usename <> 'scp'),
                current_setting('max_connections'),
                CASE WHEN NOT pg_is_in_recovery() THEN NULL
                    WHEN pg_last_wal_receive_lsn() = pg_last_wal_replay_lsn() THEN 0
                    ELSE (extract(epoch FROM clock_timestamp() - pg_last_xact_replay_timestamp()) * 1000)::bigint END";

        let rows = self.query(ACTIVITY).await?;
        let mut numbers = rows.iter().flatten().map(|number| number.parse().ok());
        let mut next = || numbers.next().flatten();
        let connections = next().unwrap_or_default();
        let connections_max = next().unwrap_or_default();
        Ok(Activity { connections, connections_max, behind_ms: next(), ..Activity::default() })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_place_in_the_log_is_in_a_file() {
        assert_eq!(file_of("0/3000148"), Some(3));
        assert_eq!(file_of("2/FF000000"), Some(0x2ff));
        assert_eq!(number("0000000100000002000000FF"), Some(0x2ff));
        assert_eq!(file_of("nowhere"), None);
    }
}
