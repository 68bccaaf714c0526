//! The last result of each nightly step, in a file that is committed with the code.
//!
//! # Guarantees
//! - A result names the commit that was tested. With uncommitted changes there is no such commit.
//! - A failure replaces an earlier pass.
//! - Concurrent runs keep each other's results.

use std::{
    collections::BTreeMap,
    fs::{self, File},
    path::PathBuf,
    process::Command,
    time::Duration,
};

use anyhow::{Context, Result, bail, ensure};
use rustix::fs::{FlockOperation, flock};
use scp_acceptance::cargo;
use scp_servers::output;

const FILE: &str = "tools/nightly-results.txt";
const HEADER: &str = "# The last result of each step, written by `cargo xtask nightly`.\n";

#[derive(Debug)]
struct Row {
    has_passed: bool,
    commit: String,
    minutes: u64,
}

/// The results in one checkout.
pub struct Results {
    root: PathBuf,
}

impl Results {
    pub fn of_workspace() -> Self {
        Self { root: cargo::root().to_owned() }
    }

    /// The checked-out commit, if nothing but the results differs from it.
    pub fn clean_commit(&self) -> Result<String> {
        let changes = self.git(&["status", "--porcelain", "--", ".", &format!(":!{FILE}")])?;
        ensure!(changes.is_empty(), "the checkout has uncommitted changes");
        self.git(&["rev-parse", "--short=8", "HEAD"])
    }

    pub fn record(&self, step: &str, commit: &str, took: Duration, outcome: &Result<()>) -> Result<()> {
        let lock = File::open(&self.root).context("the checkout cannot be opened")?;
        flock(&lock, FlockOperation::LockExclusive).context("the checkout cannot be locked")?;

        let mut rows = self.read()?;
        let minutes = took.as_secs().div_ceil(60);
        rows.insert(step.to_owned(), Row { has_passed: outcome.is_ok(), commit: commit.to_owned(), minutes });

        let lines: String = rows.iter().map(|(step, row)| line(step, row)).collect();
        fs::write(self.root.join(FILE), format!("{HEADER}{lines}"))
            .with_context(|| format!("{FILE} cannot be written"))
    }

    /// The steps that last passed on `since`, or on a commit between it and the checked-out one.
    pub fn passed_since(&self, since: &str) -> Result<Vec<String>> {
        self.git(&["rev-parse", "--verify", "--end-of-options", &format!("{since}^{{commit}}")])
            .with_context(|| format!("{since} is no commit of this repository. See: git log --oneline"))?;
        let precedes = |old: &str, new: &str| self.git(&["merge-base", "--is-ancestor", old, new]).is_ok();
        let mut rows = self.read()?;
        rows.retain(|_, row| row.has_passed && precedes(since, &row.commit) && precedes(&row.commit, "HEAD"));
        Ok(rows.into_keys().collect())
    }

    /// One line for each of the steps, including those without a result.
    pub fn table(&self, steps: &[String]) -> Result<String> {
        let rows = self.read()?;
        let line_of = |step: &String| match rows.get(step) {
            Some(row) => line(step, row),
            None => format!("{step:<22}no result\n"),
        };
        Ok(steps.iter().map(line_of).collect())
    }

    fn read(&self) -> Result<BTreeMap<String, Row>> {
        let text =
            fs::read_to_string(self.root.join(FILE)).with_context(|| format!("{FILE} cannot be read"))?;
        let lines = text.lines().filter(|line| !line.trim().is_empty() && !line.starts_with('#'));
        lines.map(|line| parse(line).with_context(|| format!("{FILE} has an invalid line: {line}"))).collect()
    }

    fn git(&self, arguments: &[&str]) -> Result<String> {
        Ok(output(Command::new("git").current_dir(&self.root).args(arguments))?.trim().to_owned())
    }
}

fn line(step: &str, row: &Row) -> String {
    let result = if row.has_passed { "passed" } else { "failed" };
    format!("{step:<21} {result} {} {:>4} min\n", row.commit, row.minutes)
}

fn parse(line: &str) -> Result<(String, Row)> {
    let fields: Vec<_> = line.split_whitespace().collect();
    let [step, result @ ("passed" | "failed"), commit, minutes, "min"] = fields[..] else {
        bail!("expected a step, `passed` or `failed`, a commit and the minutes");
    };
    let row = Row { has_passed: result == "passed", commit: commit.to_owned(), minutes: minutes.parse()? };
    Ok((step.to_owned(), row))
}

#[cfg(test)]
mod tests {
    use anyhow::anyhow;

    use super::*;

    fn checkout() -> (tempfile::TempDir, Results) {
        let dir = tempfile::tempdir().unwrap();
        let results = Results { root: dir.path().to_owned() };
        fs::create_dir_all(dir.path().join("tools")).unwrap();
        fs::write(dir.path().join(FILE), HEADER).unwrap();
        results.git(&["init"]).unwrap();
        (dir, results)
    }

    fn commit(results: &Results) -> String {
        results.git(&["add", "--all"]).unwrap();
        let author =
            ["-c", "user.name=test", "-c", "user.email=test@localhost", "-c", "commit.gpgsign=false"];
        results.git(&[&author[..], &["commit", "--allow-empty", "--message=step"]].concat()).unwrap();
        results.clean_commit().unwrap()
    }

    #[test]
    fn a_step_is_skipped_only_if_its_last_run_passed_on_a_later_commit_of_this_history() {
        let (_dir, results) = checkout();
        let [old, feature, fix, abandoned] = [(); 4].map(|()| commit(&results));
        results.git(&["reset", "--hard", &fix]).unwrap();
        let took = Duration::from_secs(61);
        let passes =
            [("old", &old), ("same", &feature), ("later", &fix), ("flaky", &fix), ("other", &abandoned)];
        for (step, commit) in passes {
            results.record(step, commit, took, &Ok(())).unwrap();
        }
        results.record("flaky", &fix, took, &Err(anyhow!("it failed"))).unwrap();

        assert_eq!(results.passed_since(&feature).unwrap(), ["later", "same"]);
        assert!(results.passed_since("misspelt").unwrap_err().to_string().contains("is no commit"));
        let table = results.table(&["flaky".to_owned(), "new".to_owned()]).unwrap();
        let words: Vec<_> = table.split_whitespace().collect();
        assert_eq!(words, ["flaky", "failed", &fix, "2", "min", "new", "no", "result"]);
    }

    #[test]
    fn uncommitted_changes_other_than_results_belong_to_no_commit() {
        let (dir, results) = checkout();
        let head = commit(&results);
        results.record("step", &head, Duration::ZERO, &Ok(())).unwrap();
        assert_eq!(results.clean_commit().unwrap(), head);
        fs::write(dir.path().join("new.rs"), "").unwrap();
        assert!(results.clean_commit().is_err());
    }
}
