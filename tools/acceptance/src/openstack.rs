//! Tests the OpenStack API with OpenStack's own tools, unmodified, against real cities.
//!
//! ```text
//! tools/acceptance/openstack/*.py ─ openstack, tempest, OpenTofu, Ansible ─▶ the API of n1
//!   on a client machine      └ ssh, psql ─▶ floating IPs
//! ```
//! This module builds the city, the guest and the tools; the scripts contain the checks. The client machine has no route beyond
//! the servers' network, and none of this machine's environment, so no other cloud's credentials are used.

use std::{
    fs,
    hash::{DefaultHasher, Hash, Hasher},
    path::{Path, PathBuf},
    process::{Command, Stdio},
};

use anyhow::{Context, Result, ensure};
use scp_servers::{City, Options, Outsider, run};

use crate::{
    cargo, demo, guest,
    packages::{self, Step},
    progress, python,
};

const SCRIPTS: &str = "tools/acceptance/openstack";
/// Address of the client machine. It must equal `CLIENT` in `cloud.py`.
const CLIENT: &str = "10.77.0.129";
const CLIENTS: &str = "\
python-openstackclient==10.5.0
python-troveclient==8.11.0
openstacksdk==4.27.0
osc-lib==4.7.1
keystoneauth1==5.20.0
";
const TEMPEST: &str = "tempest==47.0.0\n";
/// Requirements for Ansible. The SDK is pinned, because Ansible's `openstack.cloud` uses `openstack.version`
/// without importing it, which fails with the newest SDK.
const ANSIBLE: &str = "ansible==12.3.0\nopenstacksdk==4.8.0\n";
const HORIZON: &str = "\
horizon==27.0.0
Django==5.2.20
openstacksdk==4.27.0
python-novaclient==18.13.1
python-cinderclient==9.10.0
python-glanceclient==4.14.0
setuptools<81
";
const TOFU: [&str; 2] = ["opentofu=1.11.5", "terraform-provider-openstack=1.31.0"];

/// The test step `openstack`: tests OpenStack's command-line client. The city has one server, so that it
/// cannot lose its quorum on a busy machine.
pub fn client() -> Result<()> {
    with_city(1, "openstack-clients", CLIENTS, |bench| bench.run("client.py", &[]))
}

/// The step `tempest`, on a city of one server. Its log and results are copied to the target directory.
pub fn tempest() -> Result<()> {
    with_city(1, "openstack-tempest", TEMPEST, |bench| {
        let checked = bench.run("run_tempest.py", &[]);
        let saved = cargo::target_dir()?.join("tempest");
        fs::create_dir_all(&saved)?;
        for name in ["tempest.log", "results.jsonl"].into_iter().filter(|name| bench.dir.join(name).exists())
        {
            fs::copy(bench.dir.join(name), saved.join(name))?;
        }
        progress!("tempest's log and results are in {}", saved.display());
        checked
    })
}

/// The step `openstack-tools`: OpenTofu with a failover, and then Ansible.
pub fn tools() -> Result<()> {
    let prefix = install_tofu()?;
    with_city(3, "openstack-ansible", ANSIBLE, |bench| {
        bench.variables.push(("TOFU_PREFIX", prefix));
        bench.run("provision.py", &["apply"])?;
        let lost = fs::read_to_string(bench.dir.join("lost")).context("no server was chosen to fail")?;
        progress!("cutting the power of {lost}");
        bench.city.power_off(&lost)?;
        bench.run("provision.py", &["recover"])?;
        bench.city.power_on(&lost)?;
        bench.run("provision.py", &["destroy"])?;
        bench.run("provision.py", &["ansible"])
    })
}

/// The step `horizon`: the pages and forms that a project's member uses.
pub fn horizon() -> Result<()> {
    with_city(1, "openstack-horizon", HORIZON, |bench| bench.run("dashboard.py", &[]))
}

/// The test step `openstack-list`: measures how long listing 1,000 OpenStack servers (VMs) takes.
pub fn list() -> Result<()> {
    with_city(1, "openstack-clients", CLIENTS, |bench| bench.run("listing.py", &[]))
}

/// The test step `openstack-cloud-init`: tests the setup that OpenStack delegates to cloud-init, in a real Debian guest.
pub fn cloud_init() -> Result<()> {
    packages::install(&[Step::Debian, Step::Pilots])?;
    let image = demo::pilots::image::debian()?;
    with_city(1, "openstack-clients", CLIENTS, |bench| {
        bench.run("cloud_init.py", &[&image.to_string_lossy()])
    })
}

/// A city, and a machine from which scripts use it.
struct Bench<'a> {
    city: &'a mut City,
    client: Outsider,
    python: PathBuf,
    /// The scripts' working directory and home.
    dir: PathBuf,
    variables: Vec<(&'static str, PathBuf)>,
}

fn with_city(
    servers: usize,
    environment: &str,
    requirements: &str,
    check: impl FnOnce(&mut Bench) -> Result<()>,
) -> Result<()> {
    packages::install(&[Step::OpenStack])?;
    let (python, image) = (python::environment(environment, requirements)?, cloud_image()?);
    let options = Options { count: servers, ..Options::default() };
    let mut city = guest::city(&cargo::build_binaries()?, &options)?;
    demo::found_quietly(&mut city)?;

    // Shorten the timeout, because some tests stop VMs whose disks are not bootable, and which therefore
    // ignore the shutdown request.
    city.scpctl("n1", &["settings", "set", "--shutdown-timeout", "30s"])?;

    let dir = city.share().join("openstack");
    fs::create_dir(&dir)?;
    fs::copy(image, dir.join("cloud.qcow2")).context("the guest image cannot be copied")?;

    let variables = vec![
        ("HOME", dir.clone()),
        ("SCP_CONFIG", dir.join("scpctl.toml")),
        ("CITY_SOCKET", city.servers.get("n1")?.path("/run/scp/scpd.sock")?),
        ("PYTHONPYCACHEPREFIX", guest::cache_dir()?.join("python-bytecode")),
    ];

    let client = city.servers.outsider("openstack", CLIENT)?;
    city.run(|city| check(&mut Bench { city, client, python, dir, variables }))
}

impl Bench<'_> {
    fn run(&self, script: &str, arguments: &[&str]) -> Result<()> {
        let tools = self.python.parent().expect("the interpreter is in a directory");
        let path = format!("{}:{}:/usr/sbin:/usr/bin:/sbin:/bin", self.city.bin().display(), tools.display());
        let selection = std::env::vars().filter(|(name, _)| name.starts_with("SCP_TEMPEST"));
        let mut command = self.client.command("python");
        command.arg(cargo::root().join(SCRIPTS).join(script)).args(arguments).current_dir(&self.dir);
        command.env_clear().env("PATH", path).env("LANG", "C.UTF-8");
        command.envs(selection).envs(self.variables.clone());

        let status = command.stdin(Stdio::null()).stdout(std::io::stderr()).status()?;
        ensure!(status.success(), "{script} failed ({status}); its messages are above");

        Ok(())
    }
}

/// Returns a cache directory keyed by the hash of `recipe`, the build's inputs. `build` fills it unless an
/// earlier build has completed.
fn cached(name: &str, recipe: impl Hash, build: impl FnOnce(&Path) -> Result<()>) -> Result<PathBuf> {
    let mut hasher = DefaultHasher::new();
    recipe.hash(&mut hasher);

    let dir = guest::cache_dir()?.join(format!("{name}-{:016x}", hasher.finish()));
    if !dir.join("finished").exists() {
        progress!("preparing {name} (once), in {}", dir.display());
        run(Command::new("rm").args(["-rf", "--one-file-system"]).arg(&dir))?;
        fs::create_dir_all(&dir)?;
        build(&dir)?;
        fs::write(dir.join("finished"), "")?;
    }
    Ok(dir)
}

/// The guest of these tests: it has a writable root disk, and takes its key from the metadata service.
fn cloud_image() -> Result<PathBuf> {
    let base = guest::image()?;
    let sources = ["build.sh", "early.sh", "lease.sh", "start.sh"].into_iter();
    let sources = sources.map(|name| cargo::read(&format!("{SCRIPTS}/guest/{name}")));
    let dir = cached("openstack-guest", (&base, sources.collect::<Result<String>>()?), |dir| {
        let script = cargo::root().join(SCRIPTS).join("guest/build.sh");
        run(Command::new("bash").arg(script).arg(&base).current_dir(dir))
    })?;
    Ok(dir.join("cloud.qcow2"))
}

pub fn install_tofu() -> Result<PathBuf> {
    install_from_conda("opentofu", &TOFU)
}

pub fn install_docker_compose() -> Result<PathBuf> {
    Ok(install_from_conda("docker-compose", &["docker-compose=5.5.1"])?.join("bin/docker-compose"))
}

/// Returns the prefix of MongoDB's server and its tools.
pub fn install_mongodb() -> Result<PathBuf> {
    install_from_conda("mongodb", &["mongodb=8", "mongo-tools=100"])
}

/// An image archive with conda-forge's PostgreSQL 18.
pub fn postgres18_image() -> Result<PathBuf> {
    const SCRIPT: &str = include_str!("postgres18.sh");
    let dir =
        cached("postgres18", SCRIPT, |dir| run(Command::new("bash").args(["-c", SCRIPT]).current_dir(dir)))?;
    Ok(dir.join("image.tar"))
}

/// Installs packages of conda-forge once, and returns their prefix.
fn install_from_conda(name: &str, packages: &[&str]) -> Result<PathBuf> {
    let dir = cached(name, packages, |dir| {
        let mut create = Command::new("micromamba");
        create.args(["create", "--yes", "--quiet", "--channel", "conda-forge", "--prefix"]);
        run(create.arg(dir.join("prefix")).args(packages))
    })?;
    Ok(dir.join("prefix"))
}

/// The path of MinIO's server: `SCP_MINIO`, or that of conda-forge.
pub fn install_minio() -> Result<PathBuf> {
    match std::env::var_os("SCP_MINIO") {
        Some(path) => Ok(path.into()),
        None => Ok(install_from_conda("minio", &["minio-server=2025.01.20.14.49.07"])?.join("bin/minio")),
    }
}
