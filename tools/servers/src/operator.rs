//! Founds and joins cities with `scpctl`, however a server was started and is reached.

use anyhow::{Context, Result};

/// Runs `scpctl` as the root user on one server.
pub trait Operator {
    /// Runs `scpctl`, checks that it succeeds, and returns its output.
    fn scpctl(&mut self, words: &[&str]) -> Result<String>;

    /// Founds a city of one node, and returns the output of `scpctl init`.
    fn init(&mut self, city: &str, country: &str, flags: &[&str]) -> Result<String> {
        self.scpctl(&[["init", "--city", city, "--country", country].as_slice(), flags].concat())
    }

    /// Joins the city of `member`, with the command that `scpctl token create` prints there.
    fn join(&mut self, member: &mut Self, flags: &[&str]) -> Result<()> {
        let output = member.scpctl(&["token", "create"])?;
        let command = output.lines().find_map(|line| line.get(line.find("scpctl join ")?..));
        let command = command.with_context(|| format!("no command is named: {output}"))?;
        let words: Vec<&str> = command.split_whitespace().skip(1).collect();
        self.scpctl(&[words.as_slice(), flags].concat()).map(drop)
    }
}
