//! Work on tenants' files. Each job is a process of its own: it can enter a `chroot` and drop privileges, it can block on a
//! share, and its memory is returned when it ends.

mod archive;
pub(crate) mod copy;
pub(crate) mod image;
mod local;
mod logins;
pub(crate) mod merge;
mod share;
mod take_over;
mod war;

use std::{
    fs::File,
    io,
    os::fd::AsFd,
    path::{Path, PathBuf},
};

use rustix::{
    process::{
        Gid, Resource, Rlimit, Signal, Uid, chdir, chroot, getppid, set_parent_process_death_signal,
        setrlimit,
    },
    thread::{
        LinkNameSpaceType, move_into_link_name_space, set_thread_gid, set_thread_groups, set_thread_uid,
    },
};
use scp_formats::{private::is_private_archive, restrictions::unused_paths};
use scp_host::program;
use scp_model::Text;
use serde::{Deserialize, Serialize};
use tokio::process::Command;

pub use self::logins::LoginSearch;
pub(crate) use self::{local::AttachShare, share::MountShare, take_over::TakeOver};
use crate::layout::Config;

pub(crate) const COMMAND: &str = "app-job";
/// Memory limit for the inspection of an archive, which any visitor may have uploaded.
const INSPECTION_BYTES_MAX: u64 = 512 << 20;

#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum Job {
    /// Unpacks a zstd-compressed tar archive into a new directory.
    Unpack(Transfer),
    /// Applies an unpacked image archive to a new directory. Returns the image's configuration.
    ApplyLayers(Transfer),
    /// Applies layers with their owners and modes, as the sandbox's root. `owner` is the first of the
    /// sandbox's IDs.
    ApplyOwnedLayers(Transfer),
    /// Packs a directory into a zstd-compressed tar archive.
    Pack(Transfer),
    Gather(copy::Gather),
    Place(copy::Place),
    MountShare(MountShare),
    /// Fills a share's directory with its initial files, without mounting it. If the path is a regular file,
    /// it is left unchanged.
    SeedShare(MountShare),
    TakeOver(TakeOver),
    AttachShare(AttachShare),
    Merge(merge::MergeJob),
    /// Returns the database logins that a running instance states. The path is that of its spec.
    FindLogins(PathBuf, LoginSearch),
    /// Returns whether a WAR, or a directory with its contents, uses `javax.servlet`. Extracts the `shared` directories of a
    /// WAR beside it, to seed shares from.
    InspectWar {
        code: PathBuf,
        war: String,
        shared: Vec<PathBuf>,
        owner: u32,
    },
    /// Returns whether an archive is private. `name` is its path in the sandbox.
    InspectArchive {
        file: PathBuf,
        name: String,
        owner: u32,
    },
    /// Returns the paths that the package's former web server denied to everybody, as JSON.
    FindUnusedPaths {
        package: PathBuf,
        document_root: String,
        owner: u32,
    },
}

#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Transfer {
    pub(crate) from: PathBuf,
    pub(crate) to: PathBuf,
    /// User ID that does the work and owns the files.
    pub(crate) owner: u32,
    pub(crate) mib_max: u64,
}

impl Job {
    pub(crate) async fn run(&self, config: &Config) -> io::Result<String> {
        // Run the current executable, because the file at the configured path may have been upgraded.
        let mut command = Command::new("/proc/self/exe");
        command.arg0(&config.program).arg(COMMAND).arg(serde_json::to_string(self)?);
        let output = program::run(&mut command).await?;
        let result: Result<String, Text> = serde_json::from_str(&output)?;
        result.map_err(io::Error::other)
    }
}

pub(crate) fn main(job: &str) -> io::Result<()> {
    set_parent_process_death_signal(Some(Signal::KILL))?;
    let result = match serde_json::from_str(job)? {
        Job::Unpack(transfer) => archive::unpack(&transfer).map(|()| String::new()),
        Job::ApplyLayers(transfer) => image::apply_layers(&transfer, archive::Kind::Layer),
        Job::ApplyOwnedLayers(transfer) => image::apply_layers(&transfer, archive::Kind::OwnedLayer),
        Job::Pack(transfer) => archive::pack(&transfer).map(|()| String::new()),
        Job::Gather(gather) => gather.run(),
        Job::Place(place) => place.run().map(|()| String::new()),
        Job::MountShare(mount) => mount.run().map(|()| String::new()),
        Job::SeedShare(mount) => mount.seed_only().map(|()| String::new()),
        Job::TakeOver(files) => files.run().map(|()| String::new()),
        Job::AttachShare(attach) => attach.run().map(|()| String::new()),
        Job::Merge(merge) => merge.run(),
        Job::FindLogins(spec_file, search) => logins::find(&spec_file, search),
        Job::InspectWar { code, war, shared, owner } => inspect_war(&code, &war, &shared, owner),
        Job::InspectArchive { file, name, owner } => inspect_archive(&file, &name, owner),
        Job::FindUnusedPaths { package, document_root, owner } => {
            find_unused_paths(&package, &document_root, owner)
        }
    };

    Ok(serde_json::to_writer(io::stdout(), &result.map_err(|error| Text::of(&error)))?)
}

fn inspect_war(code: &Path, war: &str, shared: &[PathBuf], owner: u32) -> io::Result<String> {
    confine(code, owner)?;
    war::extract(war.as_ref(), shared)?;
    Ok(war::uses_javax(war.as_ref())?.to_string())
}

fn find_unused_paths(package: &Path, document_root: &str, owner: u32) -> io::Result<String> {
    confine(package, owner)?;
    Ok(serde_json::to_string(&unused_paths("/".as_ref(), document_root))?)
}

fn inspect_archive(file: &Path, name: &str, owner: u32) -> io::Result<String> {
    let mut file = io::BufReader::new(File::open(file)?);
    setrlimit(
        Resource::Data,
        Rlimit { current: Some(INSPECTION_BYTES_MAX), maximum: Some(INSPECTION_BYTES_MAX) },
    )?;
    become_user(owner)?;
    Ok(is_private_archive(name, &mut file).to_string())
}

/// Makes `dir` the root directory, and becomes `owner`. The process has one thread.
fn confine(dir: &Path, owner: u32) -> io::Result<()> {
    chroot(dir)?;
    chdir("/")?;
    become_user(owner)
}

/// Makes `dir` the root directory, and becomes root of a user namespace with a sandbox's IDs.
fn confine_as_root(dir: &Path, first_id: u32) -> io::Result<()> {
    let users = local::user_namespace(&format!("0 {first_id} {}", scp_sandbox::IDS))?;
    chroot(dir)?;
    chdir("/")?;
    move_into_link_name_space(users.as_fd(), Some(LinkNameSpaceType::User))?;
    become_user(0)
}

fn become_user(owner: u32) -> io::Result<()> {
    let parent = getppid();
    set_thread_groups(&[])?;
    set_thread_gid(Gid::from_raw(owner))?;
    set_thread_uid(Uid::from_raw(owner))?;
    // Set the signal again, because the change of user cleared it.
    set_parent_process_death_signal(Some(Signal::KILL))?;
    if getppid() == parent { Ok(()) } else { Err(io::Error::other("the supervisor has ended")) }
}
