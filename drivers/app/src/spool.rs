//! The files of a node's mail queue. Supervisors add mail, also while `scpd` is down; `scpd` delivers and removes it.
//!
//! ```text
//!  DATA/mail/APP/MICROSECONDS-EPOCH         encrypted: the recipients as a line of JSON, then the message
//!  DATA/mail/APP/MICROSECONDS-EPOCH@NODE    a replica of another node's mail
//!  RUN/mail-keys/APP                        the key, which `scpd` derives from the project's
//!  RUN/mail-keys/sync                       a socket; `scpd` closes a connection after it has replicated the new mail
//! ```
//! All methods block.

use std::{
    fs,
    io::{self, Seek, SeekFrom, Write},
    os::unix::fs::OpenOptionsExt,
    path::PathBuf,
    sync::atomic::{AtomicU64, Ordering},
};

use scp_host::{
    file::{ignore_missing, make_dir, make_private_dir, names, parsed_names, replace, sync_dir},
    keys::{Keyring, ProjectKeyBytes},
    space::Room,
};
use scp_model::{
    Digest, NodeId, ResourceId,
    app::InstanceKey,
    encryption::{
        keys::{KeyName, Wrapped},
        secret::CITY_KEY,
    },
};
use serde::{Deserialize, Serialize};
use tokio::net::UnixListener;

use crate::{
    layout::{Config, read_json},
    logs::now_us,
};

/// Maximum number of queued mails per application, so that one application cannot crowd out the others.
const MAILS_MAX: usize = 5000;
const BYTES_MAX: u64 = 256 << 20;
/// A temporary file of this age was left by a crash.
const ABANDONED_AFTER_S: u64 = 3600;

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct MailId {
    pub queued_at_us: u64,
    pub app: ResourceId,
    /// The epoch of the instance that has queued the mail.
    pub epoch: u64,
}

impl MailId {
    fn parse(app: ResourceId, name: &str) -> Option<Self> {
        let (time, epoch) = name.split_once('-')?;
        Some(Self { queued_at_us: time.parse().ok()?, app, epoch: epoch.parse().ok()? })
    }
}

/// A replica of a queued mail. The node `origin` has the original, and is responsible for its delivery.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct MailReplica {
    pub id: MailId,
    pub origin: NodeId,
}

impl MailReplica {
    fn parse(app: ResourceId, name: &str) -> Option<Self> {
        let (id, origin) = name.split_once('@')?;
        Some(Self { id: MailId::parse(app, id)?, origin: origin.parse().ok()? })
    }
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

    fn create(&self, app: ResourceId) -> io::Result<()> {
        make_dir(&self.data)?;
        for dir in [self.data.join("mail"), self.dir(app)] {
            make_private_dir(&dir)?;
            sync_dir(dir.parent().unwrap_or(&dir))?;
        }
        Ok(())
    }

    fn create_run_dir(&self) -> io::Result<()> {
        make_dir(&self.run)?;
        make_private_dir(&self.run.join("mail-keys"))
    }

    /// Checks the room for an application's new mail, or with `None` for the replica of a mail that is accepted already.
    fn check_free_space(&self, app: Option<ResourceId>) -> io::Result<()> {
        let room = Room::of(&self.data, self.data.parent().unwrap_or(&self.data), app)?;
        if room.spare_bytes() > 0 {
            return Ok(());
        }
        if room.is_share_used_up() {
            return Err(io::Error::other(
                "the project has used up its share of this server's system disk. See its waiting mail: scpctl mail queue",
            ));
        }
        Err(io::Error::other("the server's disk is almost full"))
    }

    /// Creates an application's mail queue if it is missing, and installs the queue's encryption key.
    pub fn open(&self, app: ResourceId, key: Digest) -> io::Result<()> {
        self.create(app)?;
        self.create_run_dir()?;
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
        let mut ids = Vec::new();
        for name in names(&self.dir(app))? {
            if let Some(id) = MailId::parse(app, &name) {
                ids.push(id);
                continue;
            }
            if MailReplica::parse(app, &name).is_some() {
                continue;
            }

            let file = self.dir(app).join(name);
            let written = fs::metadata(&file).and_then(|metadata| metadata.modified());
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

        self.check_free_space(Some(instance.app))?;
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
        let stored = Wrapped(self.read_encrypted(id)?);
        let damaged = || io::Error::new(io::ErrorKind::InvalidData, "the mail's file is damaged");

        // Also try the fixed key for unencrypted cities, because the city may have enabled encryption after the mail was queued.
        let ciphers = [self.key(id.app)?, Self::PUBLIC_KEY].map(|key| cipher(id.app, key));
        let plain = ciphers.iter().find_map(|(keyring, name)| keyring.open(*name, &stored).ok().flatten());
        let mut plain = plain.ok_or_else(damaged)?;
        let end = plain.iter().position(|byte| *byte == b'\n').ok_or_else(damaged)?;
        let message = plain.split_off(end + 1);
        Ok(Mail { recipients: serde_json::from_slice(&plain)?, message })
    }
}

/// Replication of the mail queue. Files are copied encrypted, so a node can hold replicas even while its
/// encryption keys are locked.
impl Spool {
    pub(crate) fn socket(&self) -> PathBuf {
        self.run.join("mail-keys/sync")
    }

    pub fn listen(&self) -> io::Result<UnixListener> {
        self.create_run_dir()?;
        ignore_missing(fs::remove_file(self.socket()))?;
        UnixListener::bind(self.socket())
    }

    pub fn read_encrypted(&self, id: MailId) -> io::Result<Vec<u8>> {
        fs::read(self.file(id))
    }

    fn replica_file(&self, replica: MailReplica) -> PathBuf {
        let MailReplica { id, origin } = replica;
        self.dir(id.app).join(format!("{}-{}@{origin}", id.queued_at_us, id.epoch))
    }

    pub fn replicas(&self) -> io::Result<Vec<MailReplica>> {
        let mut replicas = Vec::new();
        for app in self.apps()? {
            replicas.extend(names(&self.dir(app))?.iter().filter_map(|name| MailReplica::parse(app, name)));
        }
        Ok(replicas)
    }

    /// Stores the next part of a file of `total` bytes. The last part replaces the replica durably.
    pub fn store_replica(
        &self,
        replica: MailReplica,
        offset: u64,
        total: u64,
        part: &[u8],
    ) -> io::Result<()> {
        let dir = self.dir(replica.id.app);
        let path = self.replica_file(replica);

        if !dir.exists() {
            self.create(replica.id.app)?;
        }
        self.check_free_space(None)?;

        let temporary = path.with_extension(total.to_string());
        let mut file =
            fs::File::options().write(true).create(true).truncate(false).mode(0o600).open(&temporary)?;
        if file.metadata()?.len() < offset {
            return Err(io::Error::other("an earlier part of the mail is missing"));
        }

        file.seek(SeekFrom::Start(offset))?;
        file.write_all(part)?;
        file.sync_all()?;
        if offset + (part.len() as u64) < total {
            return Ok(());
        }

        fs::rename(temporary, path)?;
        sync_dir(&dir)
    }

    pub fn remove_replica(&self, replica: MailReplica) -> io::Result<()> {
        ignore_missing(fs::remove_file(self.replica_file(replica)))
    }

    /// Moves a replica into this node's own queue. If a crash undoes that, it is a replica again.
    pub fn adopt(&self, replica: MailReplica) -> io::Result<()> {
        ignore_missing(fs::rename(self.replica_file(replica), self.file(replica.id)))
    }
}

/// A keyring that has only the queue's key.
fn cipher(app: ResourceId, key: Digest) -> (Keyring, KeyName) {
    let keyring = Keyring::default();
    keyring.replace([(CITY_KEY, ProjectKeyBytes::new(key.0))].into());
    (keyring, KeyName { project: CITY_KEY, resource: app })
}

#[cfg(test)]
mod tests {
    use scp_host::space::Reserves;
    use scp_model::Epoch;

    use super::*;

    #[test]
    fn a_project_without_a_share_left_does_not_stop_the_mail_of_another() {
        let data = tempfile::tempdir().unwrap();
        let spool = Spool { data: data.path().join("apps"), run: data.path().join("run") };
        let [greedy, other] = [1, 2].map(ResourceId::from_u128);
        Reserves { raised: [(greedy, u64::MAX)].into(), ..Reserves::default() }.publish(data.path()).unwrap();
        let send = |app| {
            spool.open(app, Spool::PUBLIC_KEY).unwrap();
            let mail = Mail { recipients: vec!["ana@example.org".into()], message: b"hello".to_vec() };
            spool.add(InstanceKey { app, epoch: Epoch(1) }, &mail)
        };

        assert!(send(greedy).unwrap_err().to_string().contains("has used up its share"));
        send(other).unwrap();
        assert_eq!([greedy, other].map(|app| spool.list(app).unwrap().len()), [0, 1]);
    }
}
