//! What each runtime needs to run: a command, variables and configuration files.

mod apache;
pub(crate) mod build;
pub(crate) mod installed;
mod java;
mod php;
pub(crate) mod private;

use std::{collections::BTreeMap, io};

use rustix::process::Signal;
use scp_model::app::{
    PORT, Program, Runtime,
    dockerfile::PORT_OF_IMAGE_VARIABLE,
    order::{EnsureInstance, Work},
    persistence::FRONT_PORT,
    pull,
    service::{Service, variables},
};
use scp_sandbox::Process;

pub(crate) use self::apache::{FILE_HEADER, mount_below_prefix};
use crate::{
    filesystem::{Filesystem, PLATFORM_DIR},
    job::image::ImageConfig,
    layout::Spec,
    neighbours::{OTHER_SERVICES, serves_http},
    supervisor::{city::trust_variables, tls::Identity},
    tree::relative,
};

/// The port on which the process listens when the supervisor's front server occupies [`PORT`].
const INNER_PORT: u16 = PORT + 1;
/// The port on which the front server listens when it leaves [`PORT`] to an image.
pub(crate) const SPARE_PORT: u16 = FRONT_PORT - 1;
/// The header size that every server accepts: the router's 64 KiB, plus the headers that the router adds.
pub(crate) const HEADER_BYTES_MAX: usize = 72 << 10;
pub(crate) const HEADERS_MAX: usize = 1000;
const PATH: &str = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin";
/// Path of the virtual environment. It holds absolute paths, so it is built where it will run.
const VENV: &str = "/app/.scp/venv";
/// Python's servers that do not read `SCRIPT_NAME`.
const ASGI_SERVERS: [&str; 5] = ["uvicorn", "daphne", "hypercorn", "granian", "fastapi"];

/// How an instance's process is run.
pub(crate) struct Launch {
    pub(crate) process: Process,
    /// The port on which the process listens.
    pub(crate) port: u16,
    /// The port of health checks, on which the process or the front server listens.
    pub(crate) entry_port: u16,
    /// The other ports that an image exposes, and that may serve HTTP.
    pub(crate) side_ports: Vec<u16>,
    pub(crate) front: Option<Front>,
    /// The signal that makes the main process finish the requests in progress.
    pub(crate) graceful_signal: Option<Signal>,
    /// A path below the application's URL prefix that returns status 200 only once the server has loaded the application.
    pub(crate) ready_path: Option<&'static str>,
    pub(crate) server: WebServer,
}

/// The server that gets the requests. Apache and Tomcat take the visitor's address from `X-Forwarded-For`.
#[derive(Debug, Clone)]
pub(crate) enum WebServer {
    /// With the directories that it serves.
    Apache(Vec<ServedDir>),
    /// With the URL path of the application.
    Tomcat(String),
    Own,
}

#[derive(Debug, Clone)]
pub(crate) struct ServedDir {
    /// The path through which Apache reaches the directory.
    pub(crate) served: String,
    /// The directory's real path in the sandbox.
    pub(crate) dir: String,
}

/// Features that the supervisor provides in front of a process that lacks them.
#[derive(Debug, Clone, Default)]
pub(crate) struct Front {
    pub(crate) prefix: String,
    /// Whether to strip the application's URL prefix from request paths, because the process does not expect it.
    pub(crate) strips_prefix: bool,
    pub(crate) static_dirs: Vec<StaticDir>,
}

#[derive(Debug, Clone)]
pub(crate) struct StaticDir {
    /// URL path, including the prefix and without a trailing `/`.
    pub(crate) url: String,
    /// The directory's path in the sandbox.
    pub(crate) dir: String,
}

/// The inputs from which a runtime derives its configuration.
struct Site<'a> {
    spec: &'a Spec,
    files: &'a Filesystem,
    tls: Option<&'a Identity>,
    prefix: String,
    static_dirs: Vec<StaticDir>,
}

/// Normalises a URL path: empty, or with a leading and no trailing `/`.
pub(crate) fn url_path(path: &str) -> io::Result<String> {
    Ok(relative(path)?.iter().map(|name| format!("/{}", name.display())).collect())
}

fn shell(command: &str) -> Vec<String> {
    vec!["/bin/sh".into(), "-c".into(), command.into()]
}

fn names_asgi_server(command: &str) -> bool {
    ASGI_SERVERS.iter().any(|server| command.contains(server))
}

/// Writes the runtime's configuration to the instance's files.
pub(crate) async fn prepare(spec: &Spec, files: &Filesystem, tls: Option<&Identity>) -> io::Result<Launch> {
    let program = &spec.order.program;
    let prefix = url_path(&program.prefix)?;
    let site =
        Site { spec, files, tls, static_dirs: static_dirs(program, &prefix, &files.code_dir)?, prefix };

    let process = Process {
        arguments: Vec::new(),
        environment: environment(&site)?,
        directory: files.code_dir.clone(),
        user: files.user(),
    };

    let mut launch = Launch {
        process,
        port: PORT,
        entry_port: PORT,
        side_ports: Vec::new(),
        front: None,
        graceful_signal: None,
        ready_path: None,
        server: WebServer::Own,
    };

    if program.runtime == Runtime::Php {
        php::configure(&site, &mut launch)?;
    }

    match &spec.order.work {
        Work::Web => match spec.order.own_service() {
            Some(own) => prepare_service(&site, own, &mut launch)?,
            None => prepare_web(&site, &mut launch).await?,
        },
        Work::Build(registries) => build::prepare(&site, registries, &mut launch).await?,
        Work::Task { command } | Work::Terminal { command } => launch.process.arguments = shell(command),
        Work::Stage => {}
    }

    if !matches!(spec.order.work, Work::Build(_)) || !program.is_pulled() {
        launch.process.environment.retain(|name, _| !pull::VARIABLES.contains(&name.as_str()));
    }
    if !program.is_composed() {
        launch.process.environment.insert("PORT".into(), launch.port.to_string());
    }

    Ok(launch)
}

/// The static directories, longest URL first.
fn static_dirs(program: &Program, prefix: &str, code_dir: &str) -> io::Result<Vec<StaticDir>> {
    let mut dirs = Vec::new();
    for (url, dir) in &program.static_dirs {
        let url = url_path(url)?;
        let has_prefix = url.strip_prefix(prefix).is_some_and(|rest| rest.starts_with('/'));
        let dir = format!("/{}", relative(std::path::Path::new(code_dir).join(dir))?.display());
        dirs.push(StaticDir { url: if has_prefix { url } else { format!("{prefix}{url}") }, dir });
    }

    dirs.sort_by_key(|dir| std::cmp::Reverse(dir.url.len()));
    Ok(dirs)
}

/// Builds the environment. The application's variables override an image's, which override the runtime's.
fn environment(site: &Site) -> io::Result<BTreeMap<String, String>> {
    let order = &site.spec.order;
    let mut defaults = vec![("PATH", PATH)];
    // As under Docker, set no locale for a service, because its image may lack that locale.
    if order.program.is_composed() {
        defaults.push(("HOSTNAME", site.spec.hostname()));
    } else {
        defaults.push(("LANG", "C.UTF-8"));
    }
    defaults.extend(site.files.root_env.iter().filter_map(|pair| pair.split_once('=')));
    if let Some(zone) = order.env.get(scp_model::settings::region::TIME_ZONE_VARIABLE) {
        defaults.push(("TZ", zone.as_str()));
    }
    defaults.extend([("HOME", site.spec.home()), ("USER", "user")]);

    defaults.extend(trust_variables(order));

    if matches!(order.work, Work::Terminal { .. }) {
        defaults.push(("TERM", "xterm"));
    }

    match order.program.runtime {
        Runtime::Python => {
            // One worker of an ASGI server serves requests concurrently, and two would both migrate at their start.
            let is_asgi = order.program.command.as_deref().is_some_and(names_asgi_server);
            let workers = if order.memory_mib >= 256 && !is_asgi { "2" } else { "1" };
            defaults.extend([("PYTHONUNBUFFERED", "1"), ("VIRTUAL_ENV", VENV), ("WEB_CONCURRENCY", workers)]);
            defaults.push(("UVICORN_HOST", "0.0.0.0"));
            if !site.prefix.is_empty() {
                defaults.extend([("SCRIPT_NAME", &*site.prefix), ("UVICORN_ROOT_PATH", &site.prefix)]);
            }
        }
        Runtime::Node => {
            defaults.extend([("NODE_ENV", "production"), ("npm_config_update_notifier", "false")])
        }
        Runtime::Ruby => {
            defaults.extend(["RACK_ENV", "RAILS_ENV", "APP_ENV"].map(|name| (name, "production")));
            defaults.extend(["RAILS_LOG_TO_STDOUT", "RAILS_SERVE_STATIC_FILES"].map(|name| (name, "1")));
        }
        Runtime::Static | Runtime::Php | Runtime::Java | Runtime::Oci => {}
    }

    let of_account = site.files.account.iter().flat_map(|account| &account.variables);
    defaults.extend(of_account.map(|(name, value)| (*name, value.as_str())));

    let of_image = site.files.image.iter().flat_map(|image| image.env.iter().flatten());
    defaults.extend(of_image.filter_map(|pair| pair.split_once('=')));

    let mut environment: BTreeMap<_, _> =
        defaults.into_iter().map(|(name, value)| (name.into(), value.into())).collect();
    environment.extend(variables(&order.env, order.service.as_ref()));
    raise_header_limits(order.program.runtime, &mut environment);

    let path_prefix = match order.program.runtime {
        Runtime::Python => {
            // A package without dependencies has no virtual environment, so link the system's Python.
            site.files.platform.link("bin/python", "/usr/bin/python3")?;
            format!("{VENV}/bin:")
        }
        Runtime::Node => format!("{}/node_modules/.bin:", site.files.code_dir),
        Runtime::Static | Runtime::Php | Runtime::Java | Runtime::Oci | Runtime::Ruby => String::new(),
    };

    let path: &mut String = environment.entry("PATH".into()).or_default();
    *path = format!("{path_prefix}{path}:{PLATFORM_DIR}/bin");
    Ok(environment)
}

/// Adds options that raise the runtime's header size limit. The application's own options come last, and so
/// take precedence.
fn raise_header_limits(runtime: Runtime, environment: &mut BTreeMap<String, String>) {
    let (name, options) = match runtime {
        Runtime::Node => ("NODE_OPTIONS", format!("--max-http-header-size={HEADER_BYTES_MAX}")),
        Runtime::Python => {
            environment
                .entry("UVICORN_H11_MAX_INCOMPLETE_EVENT_SIZE".into())
                .or_insert(HEADER_BYTES_MAX.to_string());
            let sizes = format!("--limit-request-line 0 --limit-request-field_size {HEADER_BYTES_MAX}");
            ("GUNICORN_CMD_ARGS", format!("{sizes} --limit-request-fields {HEADERS_MAX}"))
        }
        Runtime::Static | Runtime::Php | Runtime::Java | Runtime::Oci | Runtime::Ruby => return,
    };

    let own = environment.remove(name).map(|own| format!(" {own}")).unwrap_or_default();
    environment.insert(name.into(), options + &own);
}

async fn prepare_web(site: &Site<'_>, launch: &mut Launch) -> io::Result<()> {
    let program = &site.spec.order.program;
    let command = program.command.as_deref();
    let mut strips_prefix = true;
    launch.process.arguments = match (program.runtime, command) {
        (Runtime::Static | Runtime::Php, None) => return apache::prepare(site, launch),
        _ if program.serving.as_ref().is_some_and(|serving| serving.login_file.is_some()) => {
            return Err(io::Error::other(
                "only Apache can require the logins of a file; push it without a command",
            ));
        }
        (Runtime::Java, None) => {
            let server = java::prepare(site, launch).await?;
            strips_prefix = server == java::Server::OwnServer;
            std::mem::take(&mut launch.process.arguments)
        }
        (Runtime::Oci, None) => entry_point(site.files.image.as_ref())?,
        (Runtime::Node, None) => shell("exec npm start"),
        (Runtime::Python | Runtime::Ruby, None) => {
            return Err(io::Error::other(
                "it has no start command; add a Procfile with a line `web: COMMAND`",
            ));
        }
        (runtime, Some(command)) => {
            strips_prefix = runtime != Runtime::Python || names_asgi_server(command);
            shell(command)
        }
    };

    let exposed =
        site.files.image.as_ref().and_then(|image| exposed_port(image, program)).filter(|port| *port != PORT);
    let has_prefix = !site.prefix.is_empty();
    let handles_prefix = has_prefix && (strips_prefix || program.runtime == Runtime::Python);
    let needs_front =
        site.tls.is_some() || !site.static_dirs.is_empty() || handles_prefix || exposed.is_some();
    if needs_front {
        launch.port = exposed.unwrap_or(INNER_PORT);
        launch.front =
            Some(Front { prefix: site.prefix.clone(), strips_prefix, static_dirs: site.static_dirs.clone() });
    }

    if exposed.is_some_and(|port| can_leave_port_to_image(&site.spec.order, port)) {
        launch.entry_port = SPARE_PORT;
    }

    let may_be_http = |port: &u16| ![PORT, launch.port].contains(port) && !OTHER_SERVICES.contains(port);
    let side_ports =
        site.files.image.iter().flat_map(|image| image.tcp_ports()).filter(may_be_http).collect();
    launch.side_ports = side_ports;

    if matches!(program.runtime, Runtime::Python | Runtime::Oci) && serves_http(program, launch.port) {
        // The peer is the visitor, from whom gunicorn and uvicorn would not accept `X-Forwarded-Proto`.
        launch.process.environment.entry("FORWARDED_ALLOW_IPS".into()).or_insert("*".into());
    }

    if program.runtime == Runtime::Python {
        let environment = &mut launch.process.environment;
        environment.entry("UVICORN_PORT".into()).or_insert(launch.port.to_string());
        if strips_prefix && !site.spec.order.env.contains_key("SCRIPT_NAME") {
            environment.remove("SCRIPT_NAME");
        }

        site.files.platform.write("python/sitecustomize.py", include_str!("sitecustomize.py"), 0o644)?;
        let own = environment.remove("PYTHONPATH").map(|own| format!(":{own}")).unwrap_or_default();
        environment.insert("PYTHONPATH".into(), format!("{PLATFORM_DIR}/python{own}"));
    }

    Ok(())
}

/// Whether an image that serves at the port `exposed` can have [`PORT`] for a server of its own, as all-in-one images do.
///
/// Nobody may reach that server in place of the front server. The router connects at [`FRONT_PORT`] to every persistent
/// instance, but at `PORT` to others that were placed below format level 5. Neighbours are
/// [diverted](crate::neighbours) if the image serves HTTP, and workers are not.
fn can_leave_port_to_image(order: &EnsureInstance, exposed: u16) -> bool {
    let program = &order.program;
    order.persistence.is_some() && program.services.is_empty() && serves_http(program, exposed)
}

fn prepare_service(site: &Site, service: &Service, launch: &mut Launch) -> io::Result<()> {
    if service.has_init {
        launch.process.arguments = vec![format!("{PLATFORM_DIR}/init"), "--".into()];
    }
    launch.process.arguments.extend(match &site.files.image {
        Some(image) => entry_point(Some(image))?,
        None => service.command.clone().unwrap_or_default(),
    });

    if let Some(port) = service.http_port {
        let port = port_of_image(site, &mut launch.process.environment, port);
        let prefix = site.prefix.clone();
        let static_dirs = site.static_dirs.clone();
        launch.port = port;
        launch.front = Some(Front { prefix, strips_prefix: true, static_dirs });
    }

    Ok(())
}

/// The port of a service whose Dockerfile exposes none: that of `PORT` or of its base image, or else `stated`.
fn port_of_image(site: &Site, environment: &mut BTreeMap<String, String>, stated: u16) -> u16 {
    if !environment.contains_key(PORT_OF_IMAGE_VARIABLE) {
        return stated;
    }

    let exposed = || exposed_port(site.files.image.as_ref()?, &site.spec.order.program);
    let port = environment.get("PORT").and_then(|port| port.parse().ok()).or_else(exposed).unwrap_or(stated);
    environment.insert("PORT".into(), port.to_string());
    port
}

fn entry_point(image: Option<&ImageConfig>) -> io::Result<Vec<String>> {
    let parts = image.into_iter().flat_map(|image| [&image.entrypoint, &image.cmd]).flatten().flatten();
    let arguments: Vec<String> = parts.cloned().collect();
    if arguments.is_empty() {
        return Err(io::Error::other(
            "the image has neither an Entrypoint nor a Cmd; push it with a command",
        ));
    }
    Ok(arguments)
}

/// Returns an image's only TCP port, or its HTTP port. `PORT` is set to the same value, so it does not matter
/// whether the image reads that variable.
fn exposed_port(image: &ImageConfig, program: &Program) -> Option<u16> {
    let may_be_http = |port: &u16| program.honours_image && !OTHER_SERVICES.contains(port);
    match &image.tcp_ports()[..] {
        [port] => Some(*port),
        ports => {
            let usual = [PORT, 80].into_iter().find(|port| ports.contains(port));
            let lowest = ports.iter().copied().filter(may_be_http).min();
            usual.or(lowest)
        }
    }
}
