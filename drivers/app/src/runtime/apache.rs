//! Apache for PHP and for static files, with one generated configuration file.

use std::{collections::BTreeMap, io};

use rustix::{mount::mount_bind_recursive, process::Signal};
use scp_host::context::Context;
use scp_model::{
    app::{CODE_DIR, PORT, Program, Runtime},
    site::routing::{PROXY_HEADERS, USER_HEADERS},
};

use super::{
    HEADER_BYTES_MAX, HEADERS_MAX, Launch, ServedDir, Site, WebServer, php, private, shell, url_path,
};
use crate::{
    filesystem::{Filesystem, PLATFORM_DIR},
    tree::through,
};

/// The modules that `.htaccess` files commonly use.
const MODULES: &str = "authz_core authz_host authz_user authz_groupfile authn_core authn_file auth_basic access_compat \
    alias dir env mime rewrite setenvif headers expires filter deflate autoindex negotiation remoteip reqtimeout";
/// The response header with the path of a file that Apache sends as it is, after all rewriting. The front server removes
/// the header, and checks that file.
pub(crate) const FILE_HEADER: &str = "x-scp-file";
/// Memory that a PHP process typically needs beyond shared memory.
const WORKER_MIB: u64 = 20;

pub(super) fn prepare(site: &Site, launch: &mut Launch) -> io::Result<()> {
    let order = &site.spec.order;
    let files = site.files;
    let documents = format!("{CODE_DIR}{}", url_path(&order.program.document_root)?);
    if files.root.dir(&documents).is_err() {
        let name = &order.program.document_root;
        return Err(io::Error::other(format!("the package has no directory {name} to be its document root")));
    }

    let mut text = format!("Define PORT {PORT}\n");
    text.extend(MODULES.split(' ').map(load));
    text += &workers(site)?;

    let host = order.hosts.iter().find(|host| !host.contains('*')).map_or("localhost", String::as_str);
    // Include the scheme, so that Apache's own redirects keep it.
    text += &format!("ServerName {}\n", quoted(&format!("https://{host}:443")));
    text += include_str!("apache.conf");
    text += &format!(
        "LimitRequestLine {HEADER_BYTES_MAX}\nLimitRequestFieldSize {HEADER_BYTES_MAX}\nLimitRequestFields {HEADERS_MAX}\n"
    );

    if let Some(file) = order.program.serving.as_ref().and_then(|serving| serving.login_file.as_ref()) {
        // This login is required in addition to any access rules of individual directories.
        text += &format!(
            "<Location />\n  AuthType Basic\n  AuthName Restricted\n  AuthUserFile {}\n  AuthMerging And\n  Satisfy All\n  \
             Require valid-user\n</Location>\n",
            quoted(&format!("{CODE_DIR}{}", url_path(file)?))
        );
    }

    for name in PROXY_HEADERS.iter().chain(&USER_HEADERS) {
        text += &format!("RequestHeader unset {name} env=SCP_DIRECT\n");
    }

    let (sections, served) = directories(site, &documents)?;
    text += &sections;
    text += &format!(
        "Header set {FILE_HEADER} \"expr=%{{escape:%{{REQUEST_FILENAME}}}}\" \"expr=-z reqenv('SCP_DIRECT'){}\"\n",
        unless_run(site)
    );
    launch.server = WebServer::Apache(served);

    if order.program.runtime == Runtime::Static && order.persistence.is_some() {
        // An earlier PHP release may have left files with passwords, such as `wp-config.php`.
        text += "<LocationMatch \"(?i)\\.(php|phtml)(/|$)\">\n  Require all denied\n</LocationMatch>\n";
    }

    if let Some(identity) = site.tls {
        let path = format!("{PLATFORM_DIR}/tls.pem");
        files.own.write(&path, &identity.pem, 0o400)?;
        text += &format!("{}SSLEngine on\nSSLCertificateFile {path}\n", load("ssl"));
    }

    files.platform.write("apache.conf", text, 0o644)?;

    // Remove Apache's pid file first, because a crash leaves a stale one.
    let command =
        format!("rm -f /run/apache2.pid; exec /usr/sbin/apache2 -f {PLATFORM_DIR}/apache.conf -DFOREGROUND");
    launch.process.arguments = shell(&command);
    launch.graceful_signal = Some(Signal::WINCH);
    Ok(())
}

/// The further condition that a file is sent, and not run by one of PHP's handlers.
fn unless_run(site: &Site) -> String {
    if site.spec.order.program.runtime != Runtime::Php {
        return String::new();
    }

    let is_php7 = php::version(&site.files.programs).is_some_and(|version| version.starts_with("7."));
    let alias = if is_php7 { "php7-script" } else { "php-script" };
    format!(" && %{{HANDLER}} != 'application/x-httpd-php' && %{{HANDLER}} != '{alias}'")
}

fn load(module: &str) -> String {
    format!("LoadModule {module}_module {}/mod_{module}.so\n", php::MODULES)
}

fn quoted(text: &str) -> String {
    format!("\"{}\"", text.replace(['\n', '\r'], "").replace('\\', "\\\\").replace('"', "\\\""))
}

fn workers(site: &Site) -> io::Result<String> {
    if site.spec.order.program.runtime == Runtime::Static {
        let limits =
            "StartServers 1\nServerLimit 4\nThreadsPerChild 32\nMaxRequestWorkers 128\nMinSpareThreads 4\n";
        return Ok(format!("{}{limits}DirectoryIndex index.html index.htm\n", load("mpm_event")));
    }

    let version =
        php::version(&site.files.programs).ok_or_else(|| io::Error::other("its root has no PHP"))?;
    let module = if version.starts_with("7.") { "php7_module" } else { "php_module" };
    let workers = (site.spec.order.memory_mib / WORKER_MIB).clamp(4, 256);

    // Keep-alive is off, because an idle connection would tie up a worker process.
    Ok(format!(
        "{}LoadModule {module} {}/libphp{version}.so\n\
         StartServers 2\nMinSpareServers 2\nMaxSpareServers 6\nMaxRequestWorkers {workers}\n\
         MaxConnectionsPerChild 2000\nKeepAlive Off\nDirectoryIndex index.php index.html index.htm\n\
         <FilesMatch \"\\.(php|phtml)$\">\n  SetHandler application/x-httpd-php\n</FilesMatch>\n",
        load("mpm_prefork"),
        php::MODULES,
    ))
}

/// Whether the package is mounted at its URL prefix instead of linked there. PHP resolves symlinks, and code
/// derives its URL from the part of `__DIR__` below `DOCUMENT_ROOT`, so the prefix must be a real directory.
/// A document root inside the package stays a symlink unless it has the prefix's name, because its code needs
/// `../vendor`.
fn is_mounted_below_prefix(program: &Program) -> bool {
    let is_empty = |path: &str| url_path(path).is_ok_and(|path| path.is_empty());
    let has_apache = program.runtime == Runtime::Php && program.command.is_none();
    has_apache && program.serving.is_some() && !is_empty(&program.prefix) && is_empty(&program.document_root)
}

/// Mounts the package, including nested mounts, at its URL prefix. Tasks get this mount too, because they
/// read paths that web requests have cached.
pub(crate) fn mount_below_prefix(program: &Program, files: &Filesystem) -> io::Result<()> {
    if !is_mounted_below_prefix(program) {
        return Ok(());
    }
    let target = files.platform.make_dirs(format!("www{}", url_path(&program.prefix)?))?;
    mount_bind_recursive(through(&files.root.dir(CODE_DIR)?), through(&target))
        .context("cannot mount the package below its prefix")
}

/// Returns the configuration of the served directories, and their list.
fn directories(site: &Site, documents: &str) -> io::Result<(String, Vec<ServedDir>)> {
    let prefix = &site.prefix;
    let program = &site.spec.order.program;

    // Use no `Alias`, so that DOCUMENT_ROOT followed by a URL's path is the file's path.
    let is_in_place = prefix.is_empty() || program.serving.is_some() && program.runtime == Runtime::Php;
    let parent = documents.strip_suffix(prefix.as_str()).filter(|rest| is_in_place && !rest.is_empty());
    let top = parent.map_or_else(|| format!("{PLATFORM_DIR}/www"), str::to_owned);
    let served = format!("{top}{prefix}");

    let mut text = format!("DocumentRoot {}\n", quoted(&top));
    if !prefix.is_empty() {
        text += &format!("RedirectMatch ^/$ {}\n", quoted(&format!("{prefix}/")));
    }
    if parent.is_none() {
        if !is_mounted_below_prefix(program) {
            site.files.platform.link(format!("www{prefix}"), documents)?;
        }
        text += &format!("<Directory {}>\n  Require all granted\n</Directory>\n", quoted(&top));
    }

    text += &format!(
        "<Directory {}>\n  AllowOverride All\n  CGIPassAuth On\n  Require all granted\n",
        quoted(&served)
    );
    if program.runtime == Runtime::Php && has_front_controller(&site.files.root.list(documents)) {
        text += &format!("  FallbackResource {}\n", quoted(&format!("{prefix}/index.php")));
    }
    if let Some(page) = program.serving.as_ref().and_then(|serving| serving.fallback_page.as_ref()) {
        text += &format!("  FallbackResource {}\n", quoted(&format!("{prefix}{}", url_path(page)?)));
    }
    text += "</Directory>\n";

    for static_dir in &site.static_dirs {
        let url = quoted(&format!("{}/", static_dir.url));
        let dir = quoted(&format!("{}/", static_dir.dir));
        text += &format!(
            "Alias {url} {dir}\n<Directory {dir}>\n  Require all granted\n  FallbackResource disabled\n  \
             <FilesMatch \"\\.(php|phtml)$\">\n    Require all denied\n  </FilesMatch>\n</Directory>\n"
        );
    }

    let serving = program.serving.clone().unwrap_or_default();
    if program.runtime == Runtime::Php {
        for (directory, settings) in &serving.php_directories {
            text += &php_section(&format!("{served}/{directory}"), settings);
        }
    }

    let mut all = vec![ServedDir { served, dir: documents.to_owned() }];
    all.extend(
        site.static_dirs.iter().map(|dir| ServedDir { served: dir.dir.clone(), dir: dir.dir.clone() }),
    );
    text.extend(all.iter().map(|dir| private::apache(&serving, &dir.served, &dir.dir)));
    Ok((text, all))
}

/// Applies the settings of a `.user.ini`, which Apache's PHP does not read, to a directory and all below it.
fn php_section(directory: &str, settings: &BTreeMap<String, String>) -> String {
    // Apache treats these characters as wildcards.
    let literal =
        |letter: char| if "*?[".contains(letter) { format!("[{letter}]") } else { letter.to_string() };
    let mut text = format!("<Directory {}>\n", quoted(&directory.chars().map(literal).collect::<String>()));

    for (name, value) in settings {
        text += &format!("  php_value {} {}\n", quoted(name), quoted(&php::directive_value(value)));
    }
    text + "</Directory>\n"
}

/// Whether `index.php` should handle URLs that match no file. That applies if it is the only script and there
/// is no `.htaccess`; other sites expect a 404. It also applies to WordPress, which writes its `.htaccess` on
/// one instance only.
fn has_front_controller(names: &[String]) -> bool {
    let has = |name: &str| names.iter().any(|other| other == name);
    let is_alone = names.iter().filter(|name| name.ends_with(".php")).count() == 1;
    has("index.php") && (is_alone && !has(".htaccess") || has("wp-blog-header.php"))
}
