//! Tests reading files from backups with real file systems and tools, without restic and the sandbox. Needs root.

use std::{
    fs,
    os::unix::fs::MetadataExt,
    path::{Path, PathBuf},
    process::Command,
    sync::atomic::{AtomicU64, Ordering},
};

use scp_model::{
    ImageId,
    app::{
        Mount, Template,
        persistence::{Conflicts, FileAccess, Persistence},
    },
};
use scp_workflow::{
    Error, Exit,
    backup_files::{job, receive::Receiver},
};
use tempfile::TempDir;

use super::*;

const SHARE: ResourceId = ResourceId::from_u128(1);
const PLAN: &str = "José's \"plan\" 1.pdf";

struct Images {
    disks: Vec<Bytes>,
    /// Reads fail after this many bytes.
    budget: AtomicU64,
}

#[async_trait]
impl DiskSource for Images {
    async fn read(&self, disk: usize, offset: u64, length: u64) -> io::Result<Bytes> {
        if self.budget.fetch_sub(length, Ordering::Relaxed) < length {
            return Err(io::Error::other("the target is gone"));
        }
        Ok(self.disks[disk].slice(offset as usize..(offset + length) as usize))
    }
}

struct Fixture {
    directory: TempDir,
    disks: &'static [&'static str],
    shares: Option<Shares>,
    partition: Option<u32>,
    budget: u64,
}

impl Fixture {
    fn new(disks: &'static [&'static str], shares: Option<Shares>) -> Self {
        let directory = tempfile::tempdir().unwrap();
        let made = Command::new("sh")
            .args(["-ec", include_str!("images.sh")])
            .current_dir(&directory)
            .output()
            .unwrap();
        assert!(made.status.success(), "{made:?}");
        Self { directory, disks, shares, partition: None, budget: 12 << 20 }
    }

    async fn stream(&self, path: &str) -> Result<Vec<u8>> {
        let (mut images, mut disks) = (Images { disks: Vec::new(), budget: self.budget.into() }, Vec::new());
        for &name in self.disks {
            let image = fs::read(self.directory.path().join(name))?;
            disks.push(Disk { volume: SHARE, name: name.into(), size_bytes: image.len() as u64 });
            images.disks.push(image.into());
        }

        let (shares, partition) = (self.shares.clone(), self.partition);
        let order = FileSearch {
            kind: "vm".into(),
            name: "web".into(),
            disks,
            shares,
            partition,
            path: path.into(),
            is_listing: false,
        };

        let (ours, theirs) = std::os::unix::net::UnixStream::pair()?;
        ours.set_nonblocking(true)?;

        let served = tokio::task::spawn_blocking(move || job::serve(&theirs));
        let (frames, mut queued) = mpsc::channel(1000);
        let last = run_job(UnixStream::from_std(ours)?, &order, &images, &Notify::new(), &frames).await;
        let _ = served.await?;
        let all = std::iter::from_fn(|| queued.try_recv().ok()).chain([Frame::from(last?)]);
        Ok(all.flat_map(|it| it.encode()).collect())
    }

    async fn restore(&self, path: &str) -> Result<PathBuf, Error> {
        let (stream, name) = (self.stream(path).await.unwrap(), uuid::Uuid::new_v4().to_string());
        let mut receiver = Receiver { input: stream.as_slice(), note: &|_| {}, progress: &|_| {} };
        receiver.save(self.directory.path(), Path::new(&name)).await?;
        Ok(self.directory.path().join(name))
    }

    fn assert_equal(&self, restored: &Path, upload: &str) {
        let original = self.directory.path().join("tree/files/uploads").join(upload);
        let diff = Command::new("diff")
            .args(["-rq", "--no-dereference"])
            .arg(&original)
            .arg(restored)
            .output()
            .unwrap();
        assert!(diff.status.success(), "{diff:?}");
        assert_eq!(restored.metadata().unwrap().mtime(), original.metadata().unwrap().mtime());
    }
}

#[tokio::test]
async fn files_of_an_application_return_as_it_saw_them_or_not_at_all() {
    let mut template = Template::new(ImageId::from_u128(2), 64);
    let (access, conflicts) = (FileAccess::Local, Conflicts::Refuse);
    template.persistence = Some(Persistence {
        share: SHARE,
        access,
        conflicts,
        inherited: ["absent".to_owned()].into(),
        choices: Default::default(),
    });
    template.mounts.push(Mount { path: "uploads".into(), share: SHARE, directory: "uploads".into() });
    let mut fixture = Fixture::new(&["share"], Some(Shares::of_app(&template)));
    let all = fixture.restore(".").await.unwrap();
    fixture.assert_equal(&all.join("uploads"), "");
    assert_eq!(fs::read_to_string(all.join("journaled")).unwrap(), "new\n");
    fixture.assert_equal(&fixture.restore(&format!("storage/{PLAN}")).await.unwrap(), PLAN);
    assert_eq!(fixture.restore("../../../lost+found").await.unwrap_err().exit, Exit::NotFound);

    (fixture.disks, fixture.shares) = (["damaged"].as_slice(), Some(Shares::of_share(SHARE)));
    let damaged = fixture.restore("uploads").await.unwrap_err().render();
    assert!(damaged.contains("/uploads/empty") && damaged.contains("checksum"), "{damaged}");
    fixture.budget = 500_000;
    assert_eq!(
        fixture.stream(&format!("uploads/{PLAN}")).await.unwrap_err().to_string(),
        "the target is gone"
    );
}

#[tokio::test]
async fn a_path_is_found_on_exactly_one_partition_of_a_vm() {
    let mut fixture = Fixture::new(&["mbr", "gpt"], None);
    fixture.assert_equal(&fixture.restore(r"c:\users\ANA MARÍA").await.unwrap().join(PLAN), PLAN);
    let journaled = fixture.restore("/files/persistent/app/journaled").await.unwrap();
    assert_eq!(fs::read_to_string(journaled).unwrap(), "new\n");
    let both = fixture.restore("/files").await.unwrap_err().render();
    assert!(both.contains("--disk mbr --partition 1") && both.contains("--disk gpt --partition 2"), "{both}");
    let unread = fixture.restore("/etc").await.unwrap_err().render();
    assert!(unread.contains("crypto_LUKS") && unread.contains("restore vm web --as"), "{unread}");

    fixture.partition = Some(2);
    assert_eq!(fs::read_dir(fixture.restore("/files").await.unwrap()).unwrap().count(), 0);
    (fixture.disks, fixture.partition) = (["ntfs"].as_slice(), None);
    assert_eq!(fs::read_dir(fixture.restore("C:").await.unwrap()).unwrap().count(), 2);
}
