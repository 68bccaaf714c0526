//! Runs system tools and turns their failures into error messages.

use std::{
    fs::File,
    path::Path,
    process::{Child, Command, Stdio},
};

use anyhow::{Context, Result, bail};

fn show(command: &Command) -> String {
    let words = std::iter::once(command.get_program()).chain(command.get_args());
    words.map(|word| word.to_string_lossy()).collect::<Vec<_>>().join(" ")
}

/// Runs a command to completion. A nonzero exit status is an error that includes the command's output.
pub fn run(command: &mut Command) -> Result<()> {
    output(command).map(drop)
}

/// Runs a command to completion, and returns its stdout.
pub fn output(command: &mut Command) -> Result<String> {
    output_of(&format!("`{}`", show(command)), command)
}

/// Like [`output`], but an error names the command as `shown`.
pub fn output_of(shown: &str, command: &mut Command) -> Result<String> {
    let done = command
        .stdin(Stdio::null())
        .output()
        .with_context(|| format!("{shown} could not be started; is the program installed?"))?;
    if !done.status.success() {
        bail!("{shown} failed ({}): {}", done.status, String::from_utf8_lossy(&done.stderr).trim());
    }

    Ok(String::from_utf8_lossy(&done.stdout).into_owned())
}

/// Starts a daemon, which appends its output to `log`.
pub(crate) fn spawn_logged(command: &mut Command, log: &Path) -> Result<Child> {
    let file = File::options().create(true).append(true).open(log);
    let file = file.with_context(|| format!("{} cannot be written", log.display()))?;
    let child = command.stdin(Stdio::null()).stdout(file.try_clone()?).stderr(file).spawn();
    child.with_context(|| format!("{} cannot be started", command.get_program().display()))
}
