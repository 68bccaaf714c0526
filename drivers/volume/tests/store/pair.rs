//! Two nodes with the real driver, gateways and head, on 127.0.0.1 and 127.0.0.2. The caller acts as the control plane.

use std::{
    error::Error,
    fs,
    net::{IpAddr, TcpListener},
    path::{Path, PathBuf},
    sync::Arc,
    time::UNIX_EPOCH,
};

use scp_host::keys::Keyring;
use scp_mesh::{
    Identity, IdentityDirectory,
    authority::{Authority, Subject},
};
use scp_model::{CityId, Timestamp};
use scp_vm::process;
use scp_volume::{Config, Paths, Volumes};

pub struct Node {
    pub config: Config,
    pub driver: Arc<Volumes>,
}

/// Creates two nodes. `program` is the executable that they start as a head, a gateway or a replica's process.
pub fn nodes(dir: &Path, program: &Path) -> Result<[Node; 2], Box<dyn Error>> {
    let now = Timestamp(UNIX_EPOCH.elapsed()?.as_millis().try_into()?);
    let authority = Authority::create(CityId::from_u128(1), &"pair".parse()?, now)?;
    let port = TcpListener::bind("127.0.0.1:0")?.local_addr()?.port();
    let node = |number: u8| -> Result<Node, Box<dyn Error>> {
        let (name, address) = (format!("n{number}"), IpAddr::from([127, 0, 0, number]));
        let dir = dir.join(&name);
        fs::create_dir(&dir)?;

        let directory = IdentityDirectory::open(dir.join("identity"))?;
        let key = directory.load_or_create_key()?;
        let subject = Subject { public_key: key.public_key(), name: name.parse()?, addresses: vec![address] };
        directory.store(&Identity::new(
            key,
            &authority.issue(&subject, now)?,
            authority.certificate_pem(),
        )?)?;

        let config = Config {
            paths: Paths { data: dir.join("volumes"), run: dir.join("run") },
            bases: dir.join("bases"),
            identity: dir.join("identity"),
            me: subject.node(),
            gate: (address, port).into(),
            program: program.into(),
            keys: Keyring::for_tests(),
        };
        Ok(Node { driver: Volumes::new(config.clone()), config })
    };

    Ok([node(1)?, node(2)?])
}

/// The pid files below a directory.
pub fn pid_files(dir: &Path) -> Vec<PathBuf> {
    let entries = fs::read_dir(dir).into_iter().flatten().flatten().map(|entry| entry.path());
    let below = |path: PathBuf| if path.is_dir() { pid_files(&path) } else { vec![path] };
    entries.flat_map(below).filter(|path| path.extension().is_some_and(|it| it == "pid")).collect()
}

/// A temporary directory whose processes are killed on drop, also after a test failure.
pub struct Home(pub tempfile::TempDir);

impl Drop for Home {
    fn drop(&mut self) {
        pid_files(self.0.path()).iter().for_each(|file| process::signal_kill(file));
    }
}
