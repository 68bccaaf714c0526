//! Logs in to the LUNs of a SAN, with open-iscsi and the kernel's initiator.
//!
//! - The CHAP password is written into open-iscsi's node record, which only root reads. `iscsiadm` would take it on its command
//!   line.
//! - A session of ours scans only the LUNs that were added, so the node does not see the LUNs of other servers.
//! - A record or a session that an administrator made is used, and is never removed.

use std::{
    fs, io,
    net::IpAddr,
    os::unix::fs::FileExt,
    path::{Path, PathBuf},
    time::Duration,
};

use scp_host::{context::Context, file::replace};
use scp_model::volume::iscsi::{Chap, Lun};
use serde::{Deserialize, Serialize};

use super::tool::{require, run};

/// The directories in which Debian 12 and later store the node records.
const RECORDS: [&str; 2] = ["/etc/iscsi/nodes", "/var/lib/iscsi/nodes"];
const CLASSES: &str = "/sys/class";
/// Settings of the open-iscsi record. `scpd` logs in itself, and retries a login that fails.
const SETTINGS: [(&str, &str); 4] = [
    ("node.startup", "manual"),
    ("node.session.scan", "manual"),
    ("node.session.initial_login_retry_max", "1"),
    ("node.conn[0].timeo.login_timeout", "8"),
];
/// Maximum number of polls for the device. The kernel attaches a disk's driver only after the scan has
/// returned.
const DEVICE_POLLS_MAX: u32 = 100;
const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// Number of bytes checked at each end of a device, where on-disk formats have their headers.
const EDGE_BYTES: u64 = 1 << 20;

/// How an added disk is connected.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Login {
    pub lun: Lun,
    /// Whether the platform, rather than an administrator, created the open-iscsi node record and the session.
    pub is_own: bool,
}

/// What [`prepare`] has changed.
pub(super) struct Prepared {
    pub is_new: bool,
    /// Whether the kernel already had a device for the LUN.
    was_attached: bool,
    /// Files of the record, with their former contents.
    former: Vec<(PathBuf, String)>,
}

async fn iscsiadm(lun: &Lun, arguments: &[&str]) -> io::Result<String> {
    let portal = lun.portal.to_string();
    let node = ["--mode", "node", "--targetname", &lun.target, "--portal", &portal];
    run("iscsiadm", &[&node, arguments].concat()).await
}

/// Ensures a node record for the LUN's target, with these credentials if there are any.
pub(super) async fn prepare(lun: &Lun, chap: Option<&Chap>) -> io::Result<Prepared> {
    require("iscsiadm", "open-iscsi")?;
    let files = || RECORDS.iter().flat_map(|dir| record_files(Path::new(dir), lun)).collect::<Vec<_>>();
    let lacks_record = files().is_empty();
    let is_new = lacks_record && find_session(Path::new(CLASSES), lun).is_none();
    let mut prepared = Prepared { is_new, was_attached: unit_of(lun).is_some(), former: Vec::new() };

    if lacks_record {
        iscsiadm(lun, &["--op", "new"]).await?;
        let settings = SETTINGS.iter().flat_map(|(name, value)| ["--name", *name, "--value", *value]);
        iscsiadm(lun, &["--op", "update"].into_iter().chain(settings).collect::<Vec<_>>()).await?;
    }

    let Some(chap) = chap else { return Ok(prepared) };
    for file in files() {
        let former = fs::read_to_string(&file).context(file.display())?;
        write_record(&file, &with_chap(&former, chap)).context(file.display())?;
        prepared.former.push((file, former));
    }

    Ok(prepared)
}

impl Prepared {
    /// Reverts the changes when the LUN was not added. A mistyped password must not replace one that other
    /// disks need at the next boot.
    pub(super) async fn undo(self, lun: &Lun) {
        for (file, former) in &self.former {
            if let Err(error) = write_record(file, former) {
                tracing::warn!(%lun, %error, "cannot restore a node record of open-iscsi");
            }
        }

        if !self.was_attached {
            detach(lun).await;
        }
        if self.is_new {
            log_out(lun).await;
        }
    }
}

/// Writes a record atomically. The temporary file is outside the target's directory, where open-iscsi would
/// mistake it for a record.
fn write_record(file: &Path, text: &str) -> io::Result<()> {
    let nodes = file.ancestors().find(|dir| dir.ends_with("nodes")).unwrap_or(file);
    let temporary = nodes.with_file_name("scp-record");
    replace(&temporary, text.as_bytes())?;
    fs::rename(&temporary, file)?;
    file.parent().map_or(Ok(()), scp_host::file::sync_dir)
}

/// Lists a LUN's record files. A record is the file `TARGET/ADDRESS,PORT`, or a file for each interface in
/// `TARGET/ADDRESS,PORT,GROUP/`.
fn record_files(records: &Path, lun: &Lun) -> Vec<PathBuf> {
    let portal = format!("{},{},", lun.portal.ip(), lun.portal.port());
    let is_meant = |path: &PathBuf| format!("{},", name(path)).starts_with(&portal);
    let records = entries(&records.join(&lun.target)).filter(is_meant);
    records.flat_map(|path| if path.is_dir() { entries(&path).collect() } else { vec![path] }).collect()
}

fn with_chap(record: &str, chap: &Chap) -> String {
    let settings = [("authmethod", "CHAP"), ("username", &*chap.user), ("password", &*chap.password)];
    let settings = settings.map(|(key, value)| (format!("node.session.auth.{key}"), value));
    let is_replaced = |line: &str| settings.iter().any(|(key, _)| line.split([' ', '=']).next() == Some(key));
    let kept = record.lines().filter(|line| !is_replaced(line)).map(|line| format!("{line}\n"));
    kept.chain(settings.iter().map(|(key, value)| format!("{key} = {value}\n"))).collect()
}

/// Logs in unless there is a session, and returns the LUN's device, with its present size.
pub(super) async fn connect(lun: Lun) -> io::Result<PathBuf> {
    let classes = Path::new(CLASSES);
    if find_session(classes, &lun).is_none() {
        let login = iscsiadm(&lun, &["--login"]).await;
        login.map_err(|why| {
            io::Error::other(format!(
                "cannot log in to {lun} ({why}). Check the portal, the CHAP credentials, and that the SAN admits the name in \
                 the server's /etc/iscsi/initiatorname.iscsi"
            ))
        })?;
    }

    let session = find_session(classes, &lun)
        .ok_or_else(|| io::Error::other(format!("the kernel has no session with {lun}")))?;
    let host = session.parent().map(name).unwrap_or_default();
    write_attribute(classes.join("scsi_host").join(host).join("scan"), format!("- - {}", lun.number)).await?;

    for _ in 0..DEVICE_POLLS_MAX {
        let unit = unit_of(&lun);
        let device = unit.as_deref().and_then(block_device).filter(|device| device.exists());
        if let Some(unit) = unit
            && let Some(device) = device
        {
            return write_attribute(unit.join("rescan"), "1".into()).await.map(|()| device);
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }

    Err(io::Error::other(format!("the target has no disk at LUN {} for this server: {lun}", lun.number)))
}

/// Removes the LUN's device. Also ends the iSCSI session if the platform created it, it has no other disk,
/// and no login in `others` needs its node record.
pub(super) async fn disconnect(login: &Login, others: &[Login]) {
    let lun = &login.lun;
    if !login.is_own {
        return;
    }

    detach(lun).await;
    let is_other_disk =
        |unit: PathBuf| unit_number(&unit) != Some(lun.number) && block_device(&unit).is_some();
    let has_other_disk =
        find_session(Path::new(CLASSES), lun).is_some_and(|session| units(&session).any(is_other_disk));
    if !has_other_disk && !others.iter().any(|other| other.is_same_session(lun)) {
        log_out(lun).await;
    }
}

/// Removes the LUN's device from the kernel.
async fn detach(lun: &Lun) {
    if let Some(unit) = unit_of(lun)
        && let Err(error) = write_attribute(unit.join("delete"), "1".into()).await
    {
        tracing::warn!(%lun, %error, "cannot remove the device of a LUN that is not used");
    }
}

fn unit_of(lun: &Lun) -> Option<PathBuf> {
    units(&find_session(Path::new(CLASSES), lun)?).find(|unit| unit_number(unit) == Some(lun.number))
}

impl Login {
    pub(super) fn is_same_session(&self, lun: &Lun) -> bool {
        self.lun.portal == lun.portal && self.lun.target == lun.target
    }
}

async fn log_out(lun: &Lun) {
    // There is no session after a login that failed.
    let _ = iscsiadm(lun, &["--logout"]).await;
    if let Err(error) = iscsiadm(lun, &["--op", "delete"]).await {
        tracing::warn!(%lun, %error, "a node record of open-iscsi stays");
    }
}

/// Writes a sysfs attribute. The write returns only when the SAN has responded.
async fn write_attribute(path: PathBuf, value: String) -> io::Result<()> {
    let write = move || fs::write(&path, value).context(path.display());
    tokio::task::spawn_blocking(write).await?
}

/// The directory `hostH/sessionS` of the session with the LUN's target at its portal.
fn find_session(classes: &Path, lun: &Lun) -> Option<PathBuf> {
    let read = |path: PathBuf| Some(fs::read_to_string(path).ok()?.trim().to_owned());
    entries(&classes.join("iscsi_session")).find_map(|session| {
        let number = name(&session).strip_prefix("session")?.to_owned();
        let connection = classes.join("iscsi_connection").join(format!("connection{number}:0"));
        let address: IpAddr = read(connection.join("persistent_address"))?.parse().ok()?;
        let port: u16 = read(connection.join("persistent_port"))?.parse().ok()?;
        let is_meant =
            read(session.join("targetname"))? == lun.target && lun.portal == (address, port).into();
        if is_meant { fs::canonicalize(session.join("device")).ok() } else { None }
    })
}

/// The directories `targetH:C:T/H:C:T:LUN` of a session.
fn units(session: &Path) -> impl Iterator<Item = PathBuf> + use<> {
    let targets = entries(session).filter(|path| name(path).starts_with("target"));
    targets.flat_map(|target| entries(&target)).filter(|unit| unit_number(unit).is_some())
}

fn unit_number(unit: &Path) -> Option<u16> {
    name(unit).split(':').nth(3)?.parse().ok()
}

fn block_device(unit: &Path) -> Option<PathBuf> {
    entries(&unit.join("block")).next().map(|block| Path::new("/dev").join(name(&block)))
}

fn entries(dir: &Path) -> impl Iterator<Item = PathBuf> + use<> {
    fs::read_dir(dir).into_iter().flatten().flatten().map(|entry| entry.path())
}

fn name(path: &Path) -> String {
    path.file_name().unwrap_or_default().to_string_lossy().into_owned()
}

/// Whether both ends of a device are zeros. Another machine may use a LUN in a format that `wipefs` does not know.
pub(super) fn is_blank(device: &Path) -> io::Result<bool> {
    let mut file = fs::File::open(device)?;
    let size = io::Seek::seek(&mut file, io::SeekFrom::End(0))?;
    let mut bytes = vec![0; EDGE_BYTES.min(size) as usize];
    for offset in [0, size.saturating_sub(EDGE_BYTES)] {
        file.read_exact_at(&mut bytes, offset)?;
        if bytes.iter().any(|byte| *byte != 0) {
            return Ok(false);
        }
    }

    Ok(true)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn lun() -> Lun {
        "iscsi://192.0.2.9/iqn.2001-04.org.example:a/2".parse().unwrap()
    }

    #[test]
    fn only_the_records_of_the_portal_get_the_credentials_and_keep_their_other_settings() {
        let dir = tempfile::tempdir().unwrap();
        let (nodes, lun) = (dir.path().join("nodes"), lun());
        let target = nodes.join(&lun.target);
        fs::create_dir_all(target.join("192.0.2.9,3260,1")).unwrap();

        let record = "node.session.auth.authmethod = None\nnode.session.auth.password_in = theirs\n";
        for file in ["192.0.2.9,3260,1/default", "192.0.2.9,32600", "192.0.2.90,3260"] {
            fs::write(target.join(file), record).unwrap();
        }

        let files = record_files(&nodes, &lun);
        assert_eq!(files, [target.join("192.0.2.9,3260,1/default")]);

        let chap = |password: &str| Chap { user: "n1".into(), password: password.into() };
        write_record(&files[0], &with_chap(&with_chap(record, &chap("old")), &chap("a=#b"))).unwrap();
        assert_eq!(
            fs::read_to_string(&files[0]).unwrap(),
            "node.session.auth.password_in = theirs\nnode.session.auth.authmethod = CHAP\n\
             node.session.auth.username = n1\nnode.session.auth.password = a=#b\n"
        );
    }

    #[test]
    fn a_lun_with_data_at_either_end_is_not_blank() {
        for (offset, expected) in [(None, true), (Some(4096), false), (Some((8 << 20) - 1), false)] {
            let file = tempfile::NamedTempFile::new().unwrap();
            file.as_file().set_len(8 << 20).unwrap();
            offset.into_iter().for_each(|offset| file.as_file().write_all_at(b"x", offset).unwrap());
            assert_eq!(is_blank(file.path()).unwrap(), expected, "{offset:?}");
        }
    }
}
