//! Checks an image with `qemu-img`, in a child process with resource limits.
//!
//! Our own parser reads the header only; `qemu-img check` walks every table, as QEMU will. The child
//! gets a limited address space and processor time, no environment and nothing to write to.

use std::{path::Path, process::Stdio, time::Duration};

use scp_host::program::{self, Limit};
use tokio::process::Command;

use super::{boot::BEGINNING_BYTES, refusal::Refusal};
use crate::DriverError;

/// Address space limit of `qemu-img check`, which holds two bytes per cluster and its tables. A 16 TiB image
/// with 64 KiB clusters needs half of it.
const ADDRESS_SPACE_BYTES_MAX: u64 = 2 << 30;
/// CPU time limit. Walking the tables takes minutes for the largest image, and less than a second for an
/// ordinary one.
const CPU_SECONDS_MAX: u64 = 300;
/// Wall-clock limit for the same work on a busy disk.
const WALL_CLOCK_MAX: Duration = Duration::from_secs(900);

/// What `qemu-img` read out of the file.
#[derive(Debug, serde::Deserialize)]
#[serde(rename_all = "kebab-case")]
struct Info {
    virtual_size: u64,
    format: String,
    backing_filename: Option<String>,
    full_backing_filename: Option<String>,
}

/// Validates a qcow2 file with `qemu-img`. `virtual_bytes` is the size that our own parser found. A server
/// without `qemu-img` skips this, and runs no VMs either.
pub async fn second_opinion(path: &Path, virtual_bytes: u64) -> Result<Result<(), Refusal>, DriverError> {
    let Some(info) = qemu_img(&["info", "--output=json", "-f", "qcow2"], path).await? else {
        tracing::warn!("qemu-img is not installed: the image was checked by its header only");
        return Ok(Ok(()));
    };
    if let Err(refusal) = check_info(&info, virtual_bytes) {
        return Ok(Err(refusal));
    }
    let Some(check) = qemu_img(&["check", "-f", "qcow2"], path).await? else { return Ok(Ok(())) };

    // Exit code 0 means intact, and 3 means leaked clusters, which only waste space.
    if matches!(check.status.code(), Some(0 | 3)) {
        return Ok(Ok(()));
    }
    Ok(Err(describe_damage(&check)))
}

fn describe_damage(check: &std::process::Output) -> Refusal {
    if is_cut_short(check) {
        return Refusal::new(
            "image_corrupt",
            "the image is cut short: its tables speak of data behind its end. Download it again, whole: `qemu-img check -r \
             all` does not bring back what is missing",
        );
    }

    Refusal::new(
        "image_corrupt",
        format!("qemu-img finds the image damaged: {}; fix it: `qemu-img check -r all FILE`", tail(check)),
    )
}

/// Whether `qemu-img` reported missing clusters.
fn is_cut_short(output: &std::process::Output) -> bool {
    String::from_utf8_lossy(&output.stderr).contains("exceeding the end of the file")
}

fn check_info(output: &std::process::Output, virtual_bytes: u64) -> Result<(), Refusal> {
    if !output.status.success() {
        return Err(Refusal::header(format!("qemu-img cannot open it: {}", tail(output))));
    }

    let info: Info = serde_json::from_slice(&output.stdout).map_err(|error| {
        Refusal::header(format!("qemu-img describes it in a way not understood: {error}"))
    })?;
    if info.backing_filename.is_some() || info.full_backing_filename.is_some() {
        return Err(Refusal::new("image_backing_file", "qemu-img finds a backing file in the image"));
    }

    if info.format != "qcow2" || info.virtual_size != virtual_bytes {
        return Err(Refusal::header(format!(
            "qemu-img reads a {} disk of {} bytes where the header says {virtual_bytes}",
            info.format, info.virtual_size
        )));
    }

    Ok(())
}

/// The end of the child's output, as one line.
fn tail(output: &std::process::Output) -> String {
    let printed =
        String::from_utf8_lossy(if output.stderr.is_empty() { &output.stdout } else { &output.stderr });
    let line = printed
        .lines()
        .rev()
        .find(|line| !line.trim().is_empty())
        .unwrap_or("it was ended for taking too long");
    line.chars().filter(|c| !c.is_control()).take(200).collect()
}

/// Runs `qemu-img`. Returns `None` if it is not installed.
async fn qemu_img(arguments: &[&str], path: &Path) -> Result<Option<std::process::Output>, DriverError> {
    let doing = "checking an image with qemu-img";
    if !installed("qemu-img") {
        return Ok(None);
    }

    let mut command = limited_command(0);
    command.args(arguments).arg(path);
    match program::output(&mut command, Limit::Deadline(WALL_CLOCK_MAX)).await {
        Ok(output) => Ok(Some(output)),
        Err(error) if error.kind() == std::io::ErrorKind::TimedOut => {
            Err(DriverError::retryable(doing, "no answer in 15 minutes; is the disk overloaded?"))
        }
        Err(error) => Err(DriverError::retryable(doing, format!("prlimit cannot be run: {error}"))),
    }
}

/// Builds a `qemu-img` command with resource limits, which can write files of at most `file_bytes_max` bytes.
fn limited_command(file_bytes_max: usize) -> Command {
    let mut command = Command::from(scp_host::priority::background("prlimit"));
    command
        .arg(format!("--as={ADDRESS_SPACE_BYTES_MAX}"))
        .arg(format!("--cpu={CPU_SECONDS_MAX}"))
        .arg(format!("--fsize={file_bytes_max}"))
        .args(["--core=0", "--nofile=64", "--", "qemu-img"])
        .env_clear()
        .env("PATH", SEARCH_PATH)
        .stdin(Stdio::null())
        .kill_on_drop(true);
    command
}

/// Copies the first bytes of the disk in a qcow2 file, as a guest sees them. Returns `None` on failure.
pub async fn copy_beginning(from: &Path, to: &Path) -> Option<()> {
    let mut command = limited_command(BEGINNING_BYTES);
    command
        .args(["dd", "-f", "qcow2", "-O", "raw", "bs=64k"])
        .arg(format!("count={}", BEGINNING_BYTES >> 16));
    command.arg(format!("if={}", from.display())).arg(format!("of={}", to.display()));
    let output = program::output(&mut command, Limit::Deadline(WALL_CLOCK_MAX)).await.ok()?;
    output.status.success().then_some(())
}

/// Where Debian keeps its programs.
pub const SEARCH_PATH: &str = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin";

/// Whether a program is on the search path.
pub fn installed(program: &str) -> bool {
    SEARCH_PATH.split(':').any(|dir| Path::new(dir).join(program).exists())
}
