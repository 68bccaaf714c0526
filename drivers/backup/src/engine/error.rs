//! The errors of a target, and how they are recognized in the messages of restic and ssh.

use std::io;

use crate::{texts, vault::VaultError};

const DETAIL_CHARS_MAX: usize = 400;
const LOCK_RETRIES: usize = 2;

pub type Result<T> = std::result::Result<T, Error>;

/// An error of the backup engine. The messages do not name the target or the server; the caller adds both.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Error {
    #[error("{}", texts::not_installed_on_server_install(.0).colon(&format!("apt-get install {}", .0)))]
    NotInstalled(&'static str),
    #[error("{}", texts::target_does_not_answer_check(.0))]
    Unreachable(String),
    #[error("{}", texts::target_refused_login_check_account(.0))]
    LoginRefused(String),
    #[error("{}", texts::target_ssh_host_key_not(&"ssh-keygen -l -f /etc/ssh/ssh_host_ed25519_key.pub"))]
    HostKeyChanged,
    #[error("{}", texts::target_tls_certificate_not_trusted(.0))]
    Untrusted(String),
    #[error("{}", texts::target_denied_access_check_account(.0))]
    Denied(String),
    #[error("{}", texts::target_full_add_space_or(.0))]
    Full(String),
    #[error("{}", texts::target_refuses_writes_restores_work(.0))]
    ReadOnly(String),
    #[error("{}", texts::listed_in_etc_fstab_but(.0))]
    NotMounted(String),
    #[error("{}", texts::backups_not_at_target_location())]
    Missing,
    #[error("{}", texts::location_holds_other_backups_than())]
    Replaced,
    #[error("{}", texts::repository_was_deleted_in_bucket().colon(&"scpctl backup target run NAME --undelete"))]
    Hidden,
    #[error("{}", texts::location_holds_backups_another_city())]
    OtherCity,
    #[error("{}", texts::password_does_not_open_repository())]
    WrongPassword,
    #[error("{}", texts::repository_in_use_try_again(.0))]
    Busy(String),
    #[error("{}", texts::repository_damaged_check_target_disks(.0))]
    Damaged(String),
    #[error("{}", texts::download_from_target_failed(.0))]
    DownloadFailed(String),
    #[error("{}", texts::cannot_be_read_from_backup(path, why).colon(&"scpctl backup list"))]
    Unreadable {
        path: String,
        why: String,
        /// Whether the file's data on the target is damaged or lost.
        is_data_lost: bool,
    },
    /// Reading the data to be backed up failed. The backup target is not at fault.
    #[error("no backup was saved, because {path} cannot be read: {why}")]
    Source { path: String, why: String },
    #[error("{0}")]
    Invalid(String),
    #[error("{0}")]
    Failed(String),
}

impl From<io::Error> for Error {
    fn from(error: io::Error) -> Self {
        Self::Failed(format!("the server cannot run its backup tools: {error}"))
    }
}

impl From<VaultError> for Error {
    fn from(error: VaultError) -> Self {
        match error {
            VaultError::Unreachable(why) => Self::Unreachable(why),
            VaultError::Failed(why) => Self::Failed(why),
        }
    }
}

/// Phrases in lower case, and the error for a line that contains any of them.
type Cause = (&'static [&'static str], fn(String) -> Error);

/// Known causes. A cause is listed before its consequences: for example, a refused login also ends the SFTP
/// session.
const CAUSES: &[Cause] = &[
    (&["failed to execute restic"], |_| Error::NotInstalled("restic")),
    (&["failed to execute ssh"], |_| Error::NotInstalled("openssh-client")),
    (&["exec: \"fusermount"], |_| Error::NotInstalled("fuse3")),
    (&["host key verification failed"], |_| Error::HostKeyChanged),
    (&["wrong password"], |_| Error::WrongPassword),
    (&["is already locked"], Error::Busy),
    (&["restic-temp-pack"], |line| {
        Error::Failed(format!("the server cannot write a temporary file ({line}). Check its disk: df -h"))
    }),
    (&["no space left", "quota exceeded", "insufficient storage", "minimum free drive"], Error::Full),
    (
        &[
            "load key \"",
            "permission denied (",
            "subsystem request failed",
            "access key id",
            "signature we calculated",
            "401 unauthorized",
        ],
        Error::LoginRefused,
    ),
    (&["x509:"], Error::Untrusted),
    (&["permission denied", "access denied", "read-only file system", "403 forbidden"], Error::Denied),
    (
        &[
            "ssh: ",
            "dial tcp",
            "timed out",
            "not responding",
            "unable to negotiate",
            "connection closed",
            "connection reset",
        ],
        Error::Unreachable,
    ),
    (
        &[
            "sftp session",
            "ssh command exited",
            "connection lost",
            "host is down",
            "file handle",
            "bad gateway",
            "service unavailable",
        ],
        Error::Unreachable,
    ),
    (&["ssh_fx_failure"], |line| {
        Error::Failed(format!(
            "the SFTP server failed ({line}). Check its free space and the account's quota"
        ))
    }),
    (
        &[
            "repository contains errors",
            "index is not complete",
            "packs from index missing",
            "loadindex returned",
            "invalid data returned",
            "verification failed",
        ],
        Error::Damaged,
    ),
];

/// Phrases with which restic reports that a request to the target failed, for whatever cause.
const FAILED_REQUESTS: [&str; 5] =
    ["Load(<", "List(", "download error", "failed to download", "circuit breaker open"];
/// Phrases with which restic reports data that it has received, and that is wrong.
const WRONG_DATA: [&str; 6] = [
    "invalid data returned",
    "ciphertext verification failed",
    "Pack ID does not match",
    "unexpected pack id",
    "unexpected file size",
    "too short",
];

impl Error {
    /// Describes the damage, if the target responded and its data is at fault.
    pub fn damage(&self) -> Option<String> {
        match self {
            Self::Damaged(why) => Some(why.clone()),
            Self::Unreadable { why, is_data_lost: true, .. } => {
                Some(format!("a backup cannot be read: {why}"))
            }
            _ => None,
        }
    }

    /// The error of a failed program, from its standard error.
    pub(super) fn from_messages(messages: &str) -> Self {
        Self::recognize(messages).unwrap_or_else(|| {
            // Search for the `Fatal:` line, because restic prints advice or a stack trace after its error.
            let fatal = messages.lines().rfind(|line| line.contains("Fatal: "));
            let line = fatal.or_else(|| messages.lines().find(|line| !line.trim().is_empty()));
            Self::Failed(detail(line.unwrap_or(
                "the program ended without a message. Check whether the server ran out of memory: dmesg",
            )))
        })
    }

    pub(super) fn recognize(messages: &str) -> Option<Self> {
        let find = |phrases: &[&str]| {
            let line = messages.lines().find(|line| {
                let line = line.to_lowercase();
                phrases.iter().any(|phrase| line.contains(phrase))
            });
            line.map(detail)
        };

        if messages.lines().any(|line| line.contains("unable to open config file") && is_absent(line)) {
            return Some(Self::Missing);
        }

        // restic also concludes that a repository "contains errors" when it could not download a file.
        match CAUSES.iter().find_map(|&(phrases, error)| find(phrases).map(error))? {
            damaged @ Self::Damaged(_) => Some(failed_download(messages).unwrap_or(damaged)),
            error => Some(error),
        }
    }

    /// The error for a failure to run a tool of this Debian package.
    pub(super) fn of_tool(package: &'static str, error: io::Error) -> Self {
        match error.kind() {
            io::ErrorKind::NotFound => Self::NotInstalled(package),
            io::ErrorKind::TimedOut => Self::Unreachable(error.to_string()),
            _ => error.into(),
        }
    }
}

fn is_absent(line: &str) -> bool {
    line.contains("does not exist") || line.contains("no such file")
}

/// The error for a download that failed, unless some message proves that data is wrong or absent.
pub(super) fn failed_download(messages: &str) -> Option<Error> {
    let proves_damage = |line: &str| is_absent(line) || WRONG_DATA.iter().any(|phrase| line.contains(phrase));
    if messages.lines().any(proves_damage) {
        return None;
    }

    let line = messages.lines().find(|line| FAILED_REQUESTS.iter().any(|phrase| line.contains(phrase)))?;
    Some(Error::DownloadFailed(detail(line)))
}

/// Describes the first pack that restic tried to load and did not find.
pub(super) fn lost_pack(messages: &str) -> Option<String> {
    messages.lines().filter(|line| is_absent(line)).find_map(|line| {
        let (_, rest) = line.split_once("Load(<data/")?;
        let (pack, _) = rest.split_once('>')?;
        Some(format!("pack {pack} does not exist"))
    })
}

/// The last of several failures to write a lock file. restic would retry for a minute or more.
pub(super) fn refused_lock(messages: &str) -> Option<String> {
    let mut failures = messages.lines().filter(|line| line.starts_with("Save(<lock/"));
    failures.nth(LOCK_RETRIES).map(str::to_owned)
}

/// The first line of a program's message, fit for a terminal. With `--json`, restic 0.18 prints its errors as JSON too.
pub(super) fn detail(message: &str) -> String {
    let json: serde_json::Value = serde_json::from_str(message).unwrap_or_default();
    let line = json["message"].as_str().unwrap_or(message).trim().lines().next().unwrap_or_default();
    line.trim_start_matches("Fatal: ").chars().filter(|c| !c.is_control()).take(DETAIL_CHARS_MAX).collect()
}
