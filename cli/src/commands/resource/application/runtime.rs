//! `scpctl app runtime`: the versions of languages and database engines that the city offers.

use std::{
    io::Read,
    path::{Path, PathBuf},
    process::{Child, Command, ExitStatus},
};

use scp_client::v1::{self, AppRuntime, AppRuntimeAdd, AppSettingsChange, SettingsChange};
use scp_host::{
    outbound::{Url, url_with_login},
    program::{Limit, blocking},
};
use scp_model::{
    Name,
    settings::outbound::OutboundProxy,
    unit::root::{RECIPES, Recipe, is_package_name},
};

use super::{push, settings::changed};
use crate::{
    app::App,
    error::{CliError, Result},
    output::table,
    wait,
};

/// Time limit of an update. Builds take minutes each, and applications restart one at a time.
const UPDATE_S: u64 = 2 * 3600;

#[derive(Debug, clap::Subcommand)]
pub enum RuntimeCommand {
    /// The runtimes and database engines, where each comes from, and until when it gets security updates
    #[command(visible_alias = "ls")]
    List,
    /// Build all runtimes in use with Debian's latest updates, restart what is outdated, and wait for that
    ///
    /// Afterwards no service depends on a server's own packages, so the servers can be upgraded to another Debian.
    Update,
    /// Add a runtime from an image or a file, or replace it; without either it is built here with mmdebstrap
    Add {
        /// Its name: a language and a version, for example node24
        name: Name,
        /// Its root file system as a tar.zst, or an OCI image archive
        #[arg(long, value_name = "FILE")]
        file: Option<PathBuf>,
        /// An OCI image that skopeo pulls on this machine, as REGISTRY/NAME:TAG
        #[arg(long, value_name = "IMAGE", conflicts_with_all = ["file", "mirror", "package"])]
        image: Option<String>,
        #[command(flatten)]
        build: BuildOptions,
        /// It gets no security updates, which the city then warns of [default: for php7.4]
        #[arg(long)]
        end_of_life: bool,
    },
    /// Build a runtime's root file system on this machine, for a city whose servers reach no mirror
    Build {
        /// Its name, for example php8.4
        name: Name,
        /// The file to write, for `app runtime add --file`
        #[arg(value_name = "TAR.ZST")]
        file: PathBuf,
        #[command(flatten)]
        build: BuildOptions,
    },
    /// Remove a runtime that was added
    #[command(visible_aliases = ["delete", "rm"])]
    Remove {
        /// Its name
        name: String,
    },
}

#[derive(Debug, Clone, clap::Args)]
pub struct BuildOptions {
    /// The Debian mirror to build it from
    #[arg(long, value_name = "URL")]
    mirror: Option<String>,
    /// A further Debian package, such as an extension of PostgreSQL
    #[arg(long, value_name = "NAME", value_parser = package)]
    package: Vec<String>,
}

pub fn package(text: &str) -> std::result::Result<String, &'static str> {
    if !is_package_name(text) {
        return Err("write the name of a Debian package, such as imagemagick");
    }
    Ok(text.to_owned())
}

pub async fn run(command: &RuntimeCommand, app: &App) -> Result<()> {
    let mut change = AppSettingsChange::default();
    match command {
        RuntimeCommand::List => {}
        RuntimeCommand::Update => update(app).await?,
        RuntimeCommand::Add { name, file, image, build, end_of_life } => {
            // Check that the city responds before starting minutes of work.
            app.client().await?.app_settings().await?;

            let temporary = push::temporary_file()?;
            let archive = match (file, image) {
                (Some(_), _) if build.mirror.is_some() || !build.package.is_empty() => {
                    return Err(CliError::usage("--mirror and --package cannot be used with --file"));
                }
                (Some(file), _) if is_compressed(file)? => file,
                (Some(file), _) => {
                    pack_image(file, temporary.path())?;
                    temporary.path()
                }
                (None, Some(image)) => {
                    pull_image(image, temporary.path(), app).await?;
                    temporary.path()
                }
                (None, None) => {
                    build_root(name, build, temporary.path(), app).await?;
                    temporary.path()
                }
            };
            check_engine(name, archive)?;

            let about = v1::PackageUpload { name: name.to_string(), project: app.project(), runtime: true };
            let package = push::upload(archive, &about, app).await?.id;
            let is_old = Recipe::named(name.as_str())
                .is_some_and(|recipe| recipe.is_end_of_life(scp_model::Timestamp(crate::app::now_ms())));
            let runtime = AppRuntimeAdd { package, end_of_life: *end_of_life || is_old };
            change.runtimes.insert(name.to_string(), runtime);
        }
        RuntimeCommand::Build { name, file, build } => {
            build_archive(name, build, file, app).await?;
            app.out.talk(format!(
                "Add it to a city with: scpctl app runtime add {name} --file {}",
                file.display()
            ));
            return Ok(());
        }
        RuntimeCommand::Remove { name } => change.remove_runtimes.push(name.clone()),
    }

    app.out.data(&changed(&change, app).await?.runtimes, |all| show(all))
}

fn show(all: &[AppRuntime]) -> String {
    // Hide a runtime that is listed without a version if that language's default version is listed too,
    // because the rows would be duplicates.
    let has_versions =
        |runtime: &AppRuntime| all.iter().any(|other| other.default && other.name.starts_with(&runtime.name));
    let shown = all
        .iter()
        .filter(|runtime| runtime.added || runtime.supported_until.is_some() || !has_versions(runtime));
    table(["NAME", "VERSION", "SOURCE", "NODES", "UPDATES UNTIL", "WARNING"], shown.map(row))
}

fn row(runtime: &AppRuntime) -> [String; 6] {
    let source = match (runtime.added, runtime.built_at) {
        (true, _) => "added".into(),
        (false, Some(at)) => format!("built {at}"),
        (false, None) if runtime.building => "being built".into(),
        (false, None) if runtime.nodes.is_empty() && runtime.supported_until.is_some() => {
            "built at first use".into()
        }
        (false, None) => "the servers' packages".into(),
    };

    let mut nodes = runtime.nodes.clone();
    nodes.sort();

    let warning = match (&runtime.failure, runtime.outdated) {
        _ if runtime.end_of_life => "end of life: no security updates".into(),
        (Some(why), _) => format!("its last build failed: {why}"),
        (None, 1..) => format!("services that run an earlier revision: {}", runtime.outdated),
        (None, 0) => String::new(),
    };

    let until = runtime.supported_until.map(|at| at.to_string().chars().take("YYYY-MM-DD".len()).collect());
    let version =
        runtime.version.clone().unwrap_or_default() + if runtime.default { " (default)" } else { "" };
    [runtime.name.clone(), version, source, nodes.join(", "), until.unwrap_or_default(), warning]
}

/// The names of the runtimes that meet a condition, separated by commas. Returns `None` if no runtime does.
fn names_where(all: &[AppRuntime], condition: fn(&AppRuntime) -> bool) -> Option<String> {
    let names: Vec<&str> =
        all.iter().filter(|runtime| condition(runtime)).map(|runtime| runtime.name.as_str()).collect();
    if names.is_empty() { None } else { Some(names.join(", ")) }
}

async fn update(app: &App) -> Result<()> {
    let client = app.client().await?.clone().with_consistency(v1::Consistency::Linearizable);
    client.change_settings(&SettingsChange { updates_now: true, ..SettingsChange::default() }).await?;
    app.extend_wait(UPDATE_S);

    let failure = wait::until(app, "the update", "scpctl app runtime list; scpctl status", async || {
        let all = client.app_settings().await?.runtimes;
        let building = names_where(&all, |runtime| runtime.building).map(|names| format!("building {names}"));
        let restarting = names_where(&all, |runtime| runtime.outdated > runtime.failed_updates)
            .map(|names| format!("restarting services on {names}"));

        let failure = all.iter().find_map(|runtime| match (&runtime.failure, runtime.failed_updates) {
            (Some(why), _) => Some(format!("{} was not built: {why}", runtime.name)),
            (None, 1..) => Some(format!("not all services run with the new {}", runtime.name)),
            (None, 0) => None,
        });

        match building.or(restarting) {
            Some(activity) => Ok(Err(activity)),
            None => Ok(Ok(failure)),
        }
    });

    match failure.await? {
        Some(why) => Err(CliError::failed(why).remedy("see the remedy: scpctl status")),
        None => Ok(()),
    }
}

fn check_engine(name: &Name, archive: &Path) -> Result<()> {
    let Some(recipe) = Recipe::of_engine(name.as_str()) else { return Ok(()) };
    let file = std::fs::File::open(archive).map_err(|error| CliError::file(archive, &error))?;
    scp_formats::check_root(recipe, file).map_err(|error| {
        let remedy = if recipe.is_buildable() {
            format!("build one: scpctl app runtime build {name} root.tar.zst")
        } else {
            format!("add its stock image: scpctl app runtime add {name} --image IMAGE")
        };
        CliError::usage(format!("the archive is not a root file system of {name}: {error}")).remedy(remedy)
    })
}

fn is_compressed(file: &Path) -> Result<bool> {
    let mut start = [0; 4];
    let read = std::fs::File::open(file).and_then(|mut file| file.read_exact(&mut start));
    read.map_err(|error| CliError::file(file, &error))?;
    Ok(u32::from_le_bytes(start) == zstd::zstd_safe::MAGICNUMBER)
}

fn pack_image(image: &Path, output: &Path) -> Result<()> {
    let package =
        scp_formats::Package::open(image).ok().filter(|package| package.kind() == scp_formats::Kind::Oci);
    let package = package.ok_or_else(|| {
        CliError::usage(format!("{} is not compressed with zstd, and is no image archive", image.display()))
            .remedy("pack the root file system: tar --zstd -cf root.tar.zst -C DIRECTORY .")
    })?;

    let file = std::fs::File::create(output).map_err(|error| CliError::file(output, &error))?;
    Ok(package.write(&[], file)?)
}

fn wait_while_working(child: Child) -> std::io::Result<ExitStatus> {
    blocking::wait(child, Limit::PROGRESS).map(|output| output.status)
}

/// Returns the city's outbound proxy, if it applies to the URL's host. Only the root user on a server can read this setting.
async fn city_proxy(url: &str, app: &App) -> Option<OutboundProxy> {
    let url = Url::parse(url).ok()?;
    let proxy = app.local().ok()?.outbound_proxy().await?;
    proxy.serves(url.host_str()?).then_some(proxy)
}

/// Returns the proxy environment variables in both lower and upper case, because apt reads the former and
/// skopeo prefers the latter.
fn proxy_variables(proxy: &OutboundProxy) -> Vec<(&'static str, String)> {
    let used =
        ["http_proxy", "https_proxy", "HTTP_PROXY", "HTTPS_PROXY"].map(|name| (name, url_with_login(proxy)));
    used.into_iter().chain(["no_proxy", "NO_PROXY"].map(|name| (name, "localhost".to_owned()))).collect()
}

async fn pull_image(image: &str, output: &Path, app: &App) -> Result<()> {
    let archive = push::temporary_file()?;
    let trusted = push::temporary_file()?;
    let mut skopeo = Command::new("skopeo");
    let registry = image.split(['/', ':']).next().unwrap_or_default();
    if let Some(proxy) = city_proxy(&format!("https://{registry}"), app).await {
        skopeo.envs(proxy_variables(&proxy));
        if let Some(authority) = proxy.authority {
            std::fs::write(&trusted, authority).map_err(|error| CliError::file(trusted.path(), &error))?;
            // Trust the proxy's CA. The system's CAs stay trusted, because skopeo also reads their directory.
            skopeo.env("SSL_CERT_FILE", trusted.path());
        }
    }

    skopeo.args(["--insecure-policy", "--override-arch=amd64", "--override-os=linux", "copy"]);
    skopeo.arg(format!("docker://{image}")).arg(format!("oci-archive:{}", archive.path().display()));

    match skopeo.stdout(std::io::stderr()).spawn().and_then(wait_while_working) {
        Ok(status) if status.success() => pack_image(archive.path(), output),
        Ok(_) => Err(CliError::failed(format!("skopeo could not pull {image}; its messages are above"))),
        Err(error) if error.kind() == std::io::ErrorKind::TimedOut => {
            Err(CliError::failed(error.to_string()).remedy("check that this machine reaches the registry"))
        }
        Err(error) => {
            Err(CliError::failed(format!("cannot run skopeo: {error}")).remedy("as root: apt install skopeo"))
        }
    }
}

/// Builds into `file`. An existing archive is replaced only if the build succeeds.
async fn build_archive(name: &Name, options: &BuildOptions, file: &Path, app: &App) -> Result<()> {
    if !file.symlink_metadata().is_ok_and(|metadata| metadata.is_file()) {
        return build_root(name, options, file, app).await;
    }
    let part = file.with_extension("part");
    build_root(name, options, &part, app).await?;
    let synced = std::fs::File::open(&part).and_then(|file| file.sync_all());
    synced.and_then(|()| std::fs::rename(&part, file)).map_err(|error| CliError::file(file, &error))
}

async fn build_root(name: &Name, options: &BuildOptions, file: &Path, app: &App) -> Result<()> {
    let Some(recipe) = Recipe::named(name.as_str()) else {
        let names: Vec<String> = RECIPES.iter().map(|recipe| recipe.name().to_string()).collect();
        return Err(CliError::usage(format!("{name} cannot be built; only {} can", names.join(", ")))
            .remedy(format!(
                "give its image or its root file system: scpctl app runtime add {name} --file root.tar.zst"
            )));
    };

    app.out.talk(format!("Building {name}, which takes some minutes."));
    let file = file.to_owned();

    let BuildOptions { mirror, package } = options.clone();
    let proxy = city_proxy(mirror.as_deref().unwrap_or("http://debian.org"), app).await;
    let environment = proxy.as_ref().map(proxy_variables).unwrap_or_default();
    let build = move || {
        scp_formats::build_root(
            recipe,
            &package.into_iter().collect(),
            mirror.as_deref(),
            &environment,
            &file,
            wait_while_working,
        )
    };

    let built = tokio::task::spawn_blocking(build).await.expect("building does not panic");
    built.map_err(|error| CliError::failed(error.to_string()))
}
