//! The files of a node's mail queue. Supervisors add mail, also while `scpd` is down; `scpd` delivers and removes it.
//!
//! ```text
//!  DATA/mail/APP/MICROSECONDS-EPOCH    encrypted: the recipients as a line of JSON, then the message
//!  RUN/mail-keys/APP                   the key, which `scpd` derives from the project's
//! ```
//! All methods block.

use std::{
    fs, io,
    path::PathBuf,
    sync::atomic::{AtomicU64, Ordering},
};

use scp_host::{
    file::{ignore_missing, make_dir, make_private_dir, names, parsed_names, replace, sync_dir},
    keys::{Keyring, ProjectKeyBytes},
};
use scp_model::{
    Digest, ResourceId,
    app::InstanceKey,
    keys::{KeyName, Wrapped},
    secret::CITY_KEY,
};

use crate::{
    layout::{Config, read_json},
    logs::now_us,
};

/// Maximum number of queued mails per application, so that one application cannot crowd out the others.
const MAILS_MAX: usize = 5000;
const BYTES_MAX: u64 = 256 << 20;
/// Free space that queued mail must leave on the disk for the Raft log.
const FREE_BYTES_MIN: u64 = 512 << 20;
/// A temporary file of this age was left by a crash.
const ABANDONED_AFTER_S: u64 = 3600;

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct MailId {
    pub queued_at_us: u64,
    pub app: ResourceId,
    epoch: u64,
}

pub struct Mail {
    pub recipients: Vec<String>,
    /// The message, with CRLF line endings.
    pub message: Vec<u8>,
}

#[derive(Clone)]
pub struct Spool {
    data: PathBuf,
    run: PathBuf,
}

impl Spool {
    /// The fixed key used in a city without encryption. It protects nothing.
    pub const PUBLIC_KEY: Digest = Digest([0; 32]);

    pub(crate) fn new(config: &Config) -> Self {
        Self { data: config.data.clone(), run: config.run.clone() }
    }

    fn dir(&self, app: ResourceId) -> PathBuf {
        self.data.join(format!("mail/{app}"))
    }

    fn file(&self, id: MailId) -> PathBuf {
        self.dir(id.app).join(format!("{}-{}", id.queued_at_us, id.epoch))
    }

    pub(crate) fn key_file(&self, app: ResourceId) -> PathBuf {
        self.run.join(format!("mail-keys/{app}"))
    }

    fn key(&self, app: ResourceId) -> io::Result<Digest> {
        let missing =
            || io::Error::other("this server lacks the queue's key. See why: scpctl encryption show");
        read_json(&self.key_file(app))?.ok_or_else(missing)
    }

    /// Creates an application's queue, or gives it its key again.
    pub fn open(&self, app: ResourceId, key: Digest) -> io::Result<()> {
        make_dir(&self.data)?;
        make_dir(&self.run)?;
        for dir in [self.data.join("mail"), self.dir(app), self.run.join("mail-keys")] {
            make_private_dir(&dir)?;
            sync_dir(dir.parent().unwrap_or(&dir))?;
        }
        replace(&self.key_file(app), &serde_json::to_vec(&key)?)
    }

    /// Deletes an application's queue with its mail.
    pub fn erase(&self, app: ResourceId) -> io::Result<()> {
        ignore_missing(fs::remove_file(self.key_file(app)))?;
        ignore_missing(fs::remove_dir_all(self.dir(app)))
    }

    /// The applications that have a queue.
    pub fn apps(&self) -> io::Result<Vec<ResourceId>> {
        parsed_names(&self.data.join("mail"))
    }

    /// An application's mail, oldest first. Also deletes abandoned temporary files.
    pub fn list(&self, app: ResourceId) -> io::Result<Vec<MailId>> {
        let parse = |name: &str| {
            let (time, epoch) = name.split_once('-')?;
            Some(MailId { queued_at_us: time.parse().ok()?, app, epoch: epoch.parse().ok()? })
        };
        let mut ids = Vec::new();
        for name in names(&self.dir(app))? {
            if let Some(id) = parse(&name) {
                ids.push(id);
                continue;
            }
            let file = self.dir(app).join(name);
            let written = fs::metadata(&file).and_then(|it| it.modified());
            if written.is_ok_and(|at| at.elapsed().unwrap_or_default().as_secs() > ABANDONED_AFTER_S) {
                ignore_missing(fs::remove_file(file))?;
            }
        }
        ids.sort();
        Ok(ids)
    }

    /// Returns the size of a mail, or 0 if it has left the queue.
    pub fn bytes(&self, id: MailId) -> u64 {
        fs::metadata(self.file(id)).map_or(0, |file| file.len())
    }

    /// Queues a mail. It is durable when this returns.
    pub(crate) fn add(&self, instance: InstanceKey, mail: &Mail) -> io::Result<()> {
        /// Gives the mails of one supervisor distinct names.
        static LAST_US: AtomicU64 = AtomicU64::new(0);
        let queued = self.list(instance.app)?;
        let bytes = queued.iter().map(|id| self.bytes(*id)).sum::<u64>() + mail.message.len() as u64;
        if queued.len() >= MAILS_MAX || bytes > BYTES_MAX {
            return Err(io::Error::other("the application's mail queue is full. See why: scpctl mail queue"));
        }
        let disk = rustix::fs::statvfs(&self.data)?;
        if disk.f_bavail * disk.f_frsize < FREE_BYTES_MIN {
            return Err(io::Error::other("the server's disk is almost full"));
        }
        LAST_US.fetch_max(now_us(), Ordering::Relaxed);
        let queued_at_us = LAST_US.fetch_add(1, Ordering::Relaxed);
        self.write(MailId { queued_at_us, app: instance.app, epoch: instance.epoch.0 }, mail)
    }

    /// Replaces a mail atomically. One without recipients is removed.
    pub fn write(&self, id: MailId, mail: &Mail) -> io::Result<()> {
        if mail.recipients.is_empty() {
            ignore_missing(fs::remove_file(self.file(id)))?;
            return sync_dir(&self.dir(id.app));
        }
        let mut plain = serde_json::to_vec(&mail.recipients)?;
        plain.push(b'\n');
        plain.extend_from_slice(&mail.message);
        let (keyring, name) = cipher(id.app, self.key(id.app)?);
        replace(&self.file(id), &keyring.wrap(name, &plain).map_err(io::Error::other)?.0)
    }

    /// Reads a mail. The error is `InvalidData` if the file is damaged.
    pub fn read(&self, id: MailId) -> io::Result<Mail> {
        let stored = Wrapped(fs::read(self.file(id))?);
        let damaged = || io::Error::new(io::ErrorKind::InvalidData, "the mail's file is damaged");
        // The city may have enabled encryption after the mail was queued.
        let ciphers = [self.key(id.app)?, Self::PUBLIC_KEY].map(|key| cipher(id.app, key));
        let plain = ciphers.iter().find_map(|(keyring, name)| keyring.open(*name, &stored).ok().flatten());
        let mut plain = plain.ok_or_else(damaged)?;
        let end = plain.iter().position(|byte| *byte == b'\n').ok_or_else(damaged)?;
        let message = plain.split_off(end + 1);
        Ok(Mail { recipients: serde_json::from_slice(&plain)?, message })
    }
}

/// A keyring that has only the queue's key.
fn cipher(app: ResourceId, key: Digest) -> (Keyring, KeyName) {
    let keyring = Keyring::default();
    keyring.replace([(CITY_KEY, ProjectKeyBytes::new(key.0))].into());
    (keyring, KeyName { project: CITY_KEY, resource: app })
}
