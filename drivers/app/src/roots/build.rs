//! Builds a root from Debian's packages with `mmdebstrap`.
//!
//! Tenants choose further packages, whose installation scripts expect to be root. So the build runs in a user namespace with ids
//! that own nothing on the node, and in its own mount and PID namespaces. apt verifies Debian's signatures, whatever the mirror.

use std::{
    collections::BTreeSet,
    fs::{self, File},
    io::{self, Seek},
    os::unix::fs::chown,
    path::{Path, PathBuf},
    process::Stdio,
    time::Duration,
};

use scp_host::{
    context::Context,
    file::replace_public,
    outbound::{self, Loopback, Url},
    priority, program,
};
use scp_model::{Digest, unit::root::RootSpec};
use scp_sandbox::IDS;
use sha2::{Digest as _, Sha256};
use tokio::{
    io::{AsyncBufReadExt, AsyncWriteExt, BufReader},
    process::{Child, Command},
    task::spawn_blocking,
    time::{sleep, timeout},
};

use crate::{Instances, filesystem::OWNER_OF_ROOTS, tree::remove_any};

const FIRST_ID: u32 = OWNER_OF_ROOTS - IDS;
/// Maximum time without output. apt prints a line for each download, and gives up on a silent mirror much
/// sooner.
const SILENT_MAX: Duration = Duration::from_secs(20 * 60);
/// Free space that a build must leave for the node's log and databases.
const FREE_BYTES_MIN: u64 = 2 << 30;
const CA_FILE: &str = "trusted.pem";
const SPACE_POLL: Duration = Duration::from_secs(1);
/// Script that enters the build environment. It mounts `$1` at `/tmp`, because the build's user ids cannot
/// traverse the node's data directory. The inner shell waits for its id mapping.
const ENTER: &str = r#"umask 022 && mount --bind "$1" /tmp && cd /tmp && shift &&
    exec unshare --user --keep-caps sh -c 'echo >&2 && read -r _ && exec "$@"' sh \
        setpriv --reuid=0 --regid=0 --clear-groups unshare --mount --pid --fork --kill-child --mount-proc \
        mmdebstrap --mode=unshare --verbose "$@""#;

pub fn can_build_roots() -> bool {
    ["/usr/bin/mmdebstrap", "/usr/share/keyrings/debian-archive-keyring.gpg"]
        .iter()
        .all(|path| Path::new(path).exists())
}

/// One build of a root file system. A node runs one build at a time.
pub struct RootBuild {
    dir: PathBuf,
    arguments: Vec<String>,
    fallback: Option<&'static str>,
    /// A loopback port that forwards to the outbound proxy. apt uses it so that its settings, which package
    /// scripts can read, need not contain the proxy's password.
    _forwarder: Option<Loopback>,
    /// The CA certificates for apt, if they include more than the system's.
    trusted: Option<String>,
}

impl Instances {
    /// Prepares a build. It uses the city's outbound proxy, or else the node's apt proxy.
    pub async fn root_build(&self, root: &RootSpec, mirror: Option<&str>) -> io::Result<RootBuild> {
        let recipe = root.recipe().ok_or_else(|| io::Error::other(format!("{root} has no recipe")))?;
        let (mut options, forwarder) = proxy_options(mirror).await?;
        let trusted = outbound::trusted_bundle(None);
        if trusted.is_some() {
            options.push(format!("Acquire::https::CaInfo \"/tmp/{CA_FILE}\";"));
        }
        self.make_dirs()?;

        let options = options.iter().map(|line| format!("--aptopt={line}"));
        let arguments = options.chain(recipe.mmdebstrap_arguments(&root.packages, mirror)).collect();
        let dir = self.config.data.join("build");
        let fallback = recipe.fallback_argument();
        Ok(RootBuild { dir, arguments, fallback, _forwarder: forwarder, trusted })
    }
}

/// Returns apt's proxy options, and the loopback port that they refer to.
async fn proxy_options(mirror: Option<&str>) -> io::Result<(Vec<String>, Option<Loopback>)> {
    const NAMES: [&str; 2] = ["Acquire::http::Proxy", "Acquire::https::Proxy"];

    let Some(proxy) = outbound::setting() else {
        let own = program::run(Command::new("apt-config").args(["dump", "--no-empty"]).args(NAMES)).await?;
        return Ok((own.lines().map(str::to_owned).collect(), None));
    };

    let mirror = mirror.and_then(|url| Url::parse(url).ok());
    let domain = mirror.as_ref().and_then(Url::host_str).unwrap_or("debian.org");
    let forwarder = if proxy.serves(domain) { Some(Loopback::for_domain(proxy, domain)?) } else { None };
    let url = match &forwarder {
        Some(forwarder) => format!("http://127.0.0.1:{}", forwarder.port),
        None => "DIRECT".to_owned(),
    };

    let mut options = NAMES.map(|name| format!("{name} \"{url}\";")).to_vec();
    options.push("Acquire::http::Pipeline-Depth \"0\";".to_owned());
    Ok((options, forwarder))
}

impl RootBuild {
    /// The digest of the names and versions of the packages that a build would install now.
    pub async fn versions(&self) -> io::Result<Digest> {
        let packages = self.run(&["--simulate"], Stdio::null()).await?;
        if packages.is_empty() {
            return Err(io::Error::other("mmdebstrap lists no packages"));
        }
        Ok(Digest(Sha256::digest(Vec::from_iter(packages).join("\n")).into()))
    }

    /// Builds the root file system, and returns it as a zstd-compressed tar archive in an unnamed temporary file.
    pub async fn build(&self) -> io::Result<File> {
        match (self.build_with(&[]).await, self.fallback) {
            (Err(error), Some(fallback)) if error.to_string().contains(" 404 ") => {
                tracing::warn!(%error, "the mirror lacks an update, so the runtime is built from the last point release");
                self.build_with(&[fallback]).await
            }
            (built, _) => built,
        }
    }

    async fn build_with(&self, options: &[&str]) -> io::Result<File> {
        let (tar, input) = io::pipe()?;
        let path = self.dir.with_extension("tar.zst");
        let mut file = File::options().read(true).write(true).create(true).truncate(true).open(&path)?;
        fs::remove_file(path)?;

        let compressed = spawn_blocking(move || {
            zstd::stream::copy_encode(tar, &mut file, zstd::DEFAULT_COMPRESSION_LEVEL)?;
            file.rewind().map(|()| file)
        });

        let built = self.run(options, input.into()).await;
        let file = compressed.await?.context("cannot write the archive")?;
        built.map(|_| file)
    }

    /// Runs `mmdebstrap`. For a simulated run, returns the packages that it lists.
    async fn run(&self, options: &[&str], output: Stdio) -> io::Result<BTreeSet<String>> {
        self.clean().await?;
        fs::create_dir(&self.dir)?;

        if let Some(bundle) = &self.trusted {
            replace_public(&self.dir.join(CA_FILE), bundle.as_bytes())?;
        }
        chown(&self.dir, Some(FIRST_ID), Some(FIRST_ID))?;

        let mut command = Command::from(priority::background("unshare"));
        command.args(["--mount", "sh", "-c", ENTER, "sh"]).arg(&self.dir).args(options).args(&self.arguments);

        let is_proxy = |name: &std::ffi::OsStr| name.to_string_lossy().to_lowercase().ends_with("_proxy");
        command.env_clear().env("PATH", "/usr/sbin:/usr/bin");
        if outbound::setting().is_none() {
            command.envs(std::env::vars_os().filter(|(name, _)| is_proxy(name)));
        }

        let child =
            command.stdin(Stdio::piped()).stdout(output).stderr(Stdio::piped()).kill_on_drop(true).spawn();

        // Drop `command`, which holds the output pipe open, so that the reader can see the end of the output.
        drop(command);
        let outcome = tokio::select! {
            outcome = follow(child?) => outcome,
            error = self.until_disk_is_low() => Err(error),
        };

        let cleaned = self.clean().await;
        let packages = outcome?;
        cleaned?;
        Ok(packages)
    }

    async fn clean(&self) -> io::Result<()> {
        let dir = self.dir.clone();
        spawn_blocking(move || remove_any(&dir)).await?
    }

    async fn until_disk_is_low(&self) -> io::Error {
        while rustix::fs::statvfs(&self.dir).is_ok_and(|disk| disk.f_bavail * disk.f_frsize >= FREE_BYTES_MIN)
        {
            sleep(SPACE_POLL).await;
        }
        io::Error::other(format!("the server has less than {} GiB of disk free", FREE_BYTES_MIN >> 30))
    }
}

/// Writes the child's id mapping, and reads its messages until it exits.
async fn follow(mut child: Child) -> io::Result<BTreeSet<String>> {
    let mut lines = BufReader::new(child.stderr.take().expect("its messages are piped")).split(b'\n');
    let mut packages = BTreeSet::new();
    let mut errors = Vec::new();
    let silent = |_| io::Error::other("mmdebstrap has stopped making progress");
    while let Some(line) = timeout(SILENT_MAX, lines.next_segment()).await.map_err(silent)?? {
        let line = String::from_utf8_lossy(&line);
        if line.is_empty()
            && let Some(mut start) = child.stdin.take()
            && let Some(pid) = child.id()
        {
            // The first empty line comes from `ENTER`, which now waits in its new user namespace.
            for map in ["uid_map", "gid_map"] {
                fs::write(format!("/proc/{pid}/{map}"), format!("0 {FIRST_ID} {IDS}\n"))?;
            }
            start.write_all(b"\n").await?;
        } else if let Some(package) = line.strip_prefix("Inst ") {
            // A simulated installation prints `Inst NAME (VERSION ...`.
            packages.insert(package.split(' ').take(2).collect::<Vec<_>>().join(" "));
        } else if errors.len() < 2 && (child.stdin.is_some() || is_cause(&line)) {
            errors.push(line.trim_start_matches("E: ").to_owned());
        }
    }

    let status = program::wait(child, program::Limit::PROGRESS).await?.status;
    if status.success() {
        return Ok(packages);
    }

    let why = if errors.is_empty() { format!("mmdebstrap ended with {status}") } else { errors.join("; ") };
    Err(io::Error::other(why))
}

/// Whether a line is an error of apt or dpkg. mmdebstrap's own errors are left out, because they only repeat
/// the command.
fn is_cause(line: &str) -> bool {
    (line.starts_with("E: ") || line.starts_with("dpkg: error"))
        && !["failed: ", "Some index files", "mmdebstrap failed"].iter().any(|phrase| line.contains(phrase))
}
