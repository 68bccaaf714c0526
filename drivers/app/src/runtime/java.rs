//! Java: Tomcat for a WAR or its unpacked contents, or `java -jar`.

use std::{io, path::PathBuf};

use scp_host::context::Context;
use scp_model::app::{CODE_DIR, persistence::HOME_DIR};

use super::{
    Launch, Site, WebServer,
    installed::{CATALINA, migration_tool},
    private, shell,
};
use crate::{
    filesystem::PLATFORM_DIR,
    job::{Job, merge::SESSIONS},
    tree::relative,
};

/// Tomcat's configuration and working files.
const BASE: &str = "/var/lib/tomcat";
/// Readiness path. A valve of the application's context serves it, so it responds only if the context has
/// started.
const READY_PATH: &str = "/.scp-ready";
/// Approximate memory that the JVM needs in addition to its heap, in MiB.
const NOT_HEAP_MIB: u64 = 160;

#[derive(PartialEq, Eq)]
pub(super) enum Server {
    Tomcat,
    OwnServer,
}

pub(super) async fn prepare(site: &Site<'_>, launch: &mut Launch) -> io::Result<Server> {
    let memory_mib = site.spec.order.memory_mib;
    let heap_mib = memory_mib.saturating_sub(NOT_HEAP_MIB).clamp(memory_mib / 3, memory_mib * 3 / 4);
    let environment = &mut launch.process.environment;
    let options = environment.entry("JAVA_OPTS".into()).or_default();
    // Put the defaults first, so that the application's options override them: the JVM uses the last value of a repeated option.
    *options = format!("-Xmx{heap_mib}m -XX:+ExitOnOutOfMemoryError -Djava.awt.headless=true {options}");

    let has = |name: &str| site.files.root.has(format!("{CODE_DIR}/{name}"));
    if !has("app.war") && has("app.jar") {
        // Spring Boot reads both variables. Quarkus and Micronaut read `PORT` if they are configured to.
        environment.entry("SERVER_FORWARD_HEADERS_STRATEGY".into()).or_insert("native".into());
        // The peer is the visitor, from whom it would not accept `X-Forwarded-Proto`.
        environment.entry("SERVER_TOMCAT_REMOTEIP_INTERNALPROXIES".into()).or_insert(".*".into());
        launch.process.arguments = shell("SERVER_PORT=$PORT exec java $JAVA_OPTS -jar app.jar");
        return Ok(Server::OwnServer);
    }

    if !has("app.war") && !has("WEB-INF") {
        return Err(io::Error::other(
            "the package has neither a WAR nor a JAR; push one, or give a start command",
        ));
    }

    configure_tomcat(site)?;
    let war = if has("app.war") { "app.war" } else { "." };
    environment.insert("CATALINA_BASE".into(), BASE.into());

    let deploy = match site.spec.order.persistence {
        Some(_) => deploy_persistent(site, war).await?,
        None => deploy(site, war).await?,
    };

    launch.process.arguments =
        shell(&format!("{deploy}CATALINA_OPTS=\"-Dscp.port=$PORT $CATALINA_OPTS\" exec {CATALINA} run"));
    launch.ready_path = Some(READY_PATH);
    launch.server = WebServer::Tomcat(site.prefix.clone());
    Ok(Server::Tomcat)
}

/// The script that expands a WAR, unless the application has commands of its own.
pub(super) async fn build_script(site: &Site<'_>, launch: &mut Launch) -> io::Result<&'static str> {
    let program = &site.spec.order.program;
    let has = |name: &str| site.files.root.has(format!("{CODE_DIR}/{name}"));
    if program.command.is_some() || program.build_command.is_some() {
        return Ok("");
    }
    let war = if has("app.war") {
        "app.war"
    } else if has("WEB-INF") {
        "."
    } else {
        return Ok("");
    };

    if uses_javax(site, war, Vec::new()).await? {
        let tool = migration_tool(&site.files.programs);
        let tool = tool.ok_or_else(|| io::Error::other("the runtime lacks tomcat-jakartaee-migration"))?;
        launch.process.environment.insert("SCP_MIGRATION_TOOL".into(), tool);
    }

    Ok(include_str!("tomcat/build.sh"))
}

fn configure_tomcat(site: &Site) -> io::Result<()> {
    let own = &site.files.own;

    // Make Tomcat save its HTTP sessions in the home directory when it stops, so that the next instance loads them.
    let manager = format!("  <Manager pathname=\"{HOME_DIR}/{SESSIONS}/tomcat.ser\" />\n</Context>");
    let end = if site.spec.order.local_share().is_some() { &manager } else { "</Context>" };
    let context =
        include_str!("tomcat/context.xml").replace("READY_PATH", READY_PATH).replace("</Context>", end);

    for dir in ["conf", "lib", "logs", "temp", "work", "webapps", "webapps-javaee"] {
        own.make_dirs(format!("{BASE}/{dir}"))?;
    }

    let web = include_str!("tomcat/web.xml").replace("</web-app>", &(mime_mappings() + "</web-app>"));
    let serving = site.spec.order.program.serving.clone().unwrap_or_default();
    own.write(format!("{BASE}/conf/Catalina/localhost/rewrite.config"), private::tomcat(&serving), 0o644)?;

    let files = [
        ("server.xml", include_str!("tomcat/server.xml")),
        ("context.xml", &context),
        ("web.xml", &web),
        ("catalina.properties", include_str!("tomcat/catalina.properties")),
        ("logging.properties", include_str!("tomcat/logging.properties")),
    ];

    for (name, text) in files {
        own.write(format!("{BASE}/conf/{name}"), text, 0o644)?;
    }

    if let Some(tool) = migration_tool(&site.files.programs) {
        own.link(format!("{BASE}/lib/migration.jar"), &tool)?;
    }
    Ok(())
}

/// Whether the WAR uses `javax.servlet`. Also extracts the `shared` directories of a packed WAR.
async fn uses_javax(site: &Site<'_>, war: &str, shared: Vec<PathBuf>) -> io::Result<bool> {
    let spec = site.spec;
    let code = site.spec.paths().root().join(relative(CODE_DIR)?);
    let inspect = Job::InspectWar { code, war: war.into(), shared, owner: spec.owner() };
    Ok(inspect.run(&spec.config).await.context("the WAR cannot be read")? == "true")
}

/// The name of the application's directory in Tomcat's `webapps`, which determines its URL path.
fn context_name(site: &Site) -> String {
    site.prefix.strip_prefix('/').map_or("ROOT".into(), |path| path.replace('/', "#"))
}

/// Makes Tomcat serve the package's directory in place, into which the build has expanded the WAR. Returns
/// shell commands, like [`deploy`].
async fn deploy_persistent(site: &Site<'_>, war: &str) -> io::Result<String> {
    let has_own_build = site.spec.order.program.build_command.is_some();
    if war != "." || (has_own_build && uses_javax(site, war, Vec::new()).await?) {
        return Err(io::Error::other(
            "Tomcat would run a copy of this application, whose files are not kept. Push the built WAR without a build \
             command, or push with --instances and --shared",
        ));
    }

    site.files.own.link(format!("{BASE}/webapps/{}", context_name(site)), CODE_DIR)?;

    // Put Tomcat's base and working directory in the persistent home directory. Applications write files
    // there, which must be neither served nor lost.
    let links = ["conf", "lib", "temp", "webapps", "work"].map(|name| format!("{BASE}/{name}")).join(" ");
    Ok(format!(
        "export CATALINA_BASE={HOME_DIR}/tomcat && mkdir -p $CATALINA_BASE/logs && cd $CATALINA_BASE && \
         for it in {links}; do [ -L ${{it##*/}} ] || ln -s $it .; done; "
    ))
}

/// The elements of `web.xml` that give each known extension its media type.
fn mime_mappings() -> String {
    let mut extensions = mime_guess::get_extensions("*", "*").unwrap_or_default().to_vec();
    extensions.sort_unstable();
    extensions.dedup();

    let mapping = |extension: &str| {
        let kind = mime_guess::from_ext(extension).first_or_octet_stream();
        format!(
            "  <mime-mapping><extension>{extension}</extension><mime-type>{kind}</mime-type></mime-mapping>\n"
        )
    };
    extensions.into_iter().map(mapping).collect()
}

/// Puts the application where Tomcat finds it. Returns shell commands that have to run before Tomcat.
async fn deploy(site: &Site<'_>, war: &str) -> io::Result<String> {
    let spec = site.spec;
    let own = &site.files.own;
    let in_package = spec.order.mounts.iter().filter(|mount| !mount.path.starts_with('/'));
    let mut shared = in_package.map(|mount| relative(&mount.path)).collect::<io::Result<Vec<_>>>()?;
    shared.sort();
    shared.dedup_by(|inner, outer| inner.starts_with(outer));

    let uses_javax = uses_javax(site, war, shared.clone()).await?;
    let context = context_name(site);
    if !shared.is_empty() && (uses_javax || war != ".") {
        site.files.platform.write("expand-war", include_str!("tomcat/expand-war.sh"), 0o755)?;
        let mut arguments = vec![war.to_owned(), context, uses_javax.to_string()];
        arguments.extend(shared.iter().map(|dir| dir.display().to_string()));
        let arguments = shlex::try_join(arguments.iter().map(String::as_str)).map_err(io::Error::other)?;
        return Ok(format!("{PLATFORM_DIR}/expand-war {arguments} && "));
    }

    // Tomcat converts what is in this directory from `javax` to `jakarta` when it starts.
    let dir = if uses_javax { "webapps-javaee" } else { "webapps" };
    match war {
        "." => own.link(format!("{BASE}/{dir}/{context}"), CODE_DIR)?,
        _ => own.link(format!("{BASE}/{dir}/{context}.war"), &format!("{CODE_DIR}/{war}"))?,
    }

    Ok(String::new())
}
