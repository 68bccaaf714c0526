//! The configuration files of Cloud Foundry's and Heroku's buildpacks. Each is obeyed, or named in a warning.

use scp_client::shell::quoted;
use scp_model::app::Runtime;
use serde_json::Value;

use super::{Detection, Topic, has_command, index::Index};
use crate::{Error, Result, Settings, advisor::PHP_EXTENSIONS, path};

const STATICFILE: &str = "Staticfile";
const LOGIN_FILE: &str = "Staticfile.auth";
const PHP_OPTIONS: &str = ".bp-config/options.json";
/// Scripts that PHP's buildpack runs without a web server, in order of preference.
const PHP_WORKERS: [&str; 4] = ["app.php", "main.php", "run.php", "start.php"];
const RULES: &str = "Write its rules, above all those that restrict access, into .htaccess";
const AT_START: &str = "Run it in --command, or set its variables with --env";
const IN_BUILD: &str = "Set build in scp.toml to run it";
const PACKAGES: &str = "List the Debian packages that it needs under packages in scp.toml";
/// For an application that has got the excluded files since its first push.
const AS_DIRECTORY: &str = "Unpack the archive, and push its directory";
const OTHER: &str = "Put what the application needs of it into scp.toml";
/// The configuration of other web servers, from which only [restrictions](crate::restrictions) are taken.
const SERVER_FILES: [&str; 6] =
    ["nginx.conf", "nginx/conf", "httpd.conf", "static.json", ".bp-config/httpd", ".bp-config/nginx"];
/// Buildpack files and directories in the package's root that are ignored here, each with its replacement.
const IGNORED: [(&str, &str); 16] = [
    ("mime.types", "Use AddType in .htaccess"),
    (".extensions", IN_BUILD),
    ("bin/pre_compile", IN_BUILD),
    ("bin/post_compile", IN_BUILD),
    (".profile", AT_START),
    (".profile.d", AT_START),
    ("Aptfile", PACKAGES),
    ("apt.yml", PACKAGES),
    ("environment.yml", "List Python's dependencies in requirements.txt"),
    (".slugignore", AS_DIRECTORY),
    (".cfignore", AS_DIRECTORY),
    (".scpignore", AS_DIRECTORY),
    ("buildpack.yml", OTHER),
    (".buildpacks", OTHER),
    ("project.toml", OTHER),
    ("heroku.yml", OTHER),
];

pub(super) fn inspect(
    index: &Index<'_>,
    runtime: Runtime,
    stated: &Settings,
    found: &mut Detection,
) -> Result<()> {
    if runtime == Runtime::Php && index.has(PHP_OPTIONS) {
        php_options(index, stated, found);
    }

    let has_apache =
        matches!(runtime, Runtime::Php | Runtime::Static) && !has_command(&found.settings_under(stated));
    if index.has(LOGIN_FILE) {
        if !has_apache {
            return Err(Error::detection(format!(
                "{LOGIN_FILE} asks for a login, which only the web server of the runtimes static and php can require. Push \
                 with --runtime static and no command, or remove the file if the application checks logins itself"
            )));
        }
        found.serving.login_file = Some(LOGIN_FILE.to_owned());
        found.note(Topic::Static, LOGIN_FILE, "every request needs one of its logins");
    }

    staticfile(index, has_apache.then_some(runtime), found);
    let find = |name| index.first_of(&[name]).or_else(|| index.below(name).next());
    for name in SERVER_FILES {
        if let Some(file) = find(name) {
            let reason =
                format!("{name} is read only for its restrictions. Write its other rules into .htaccess");
            found.note(Topic::Warning, file, reason);
        }
    }

    for (name, remedy) in IGNORED {
        if let Some(file) = find(name) {
            found.note(Topic::Warning, file, format!("{name} has no effect here. {remedy}"));
        }
    }

    Ok(())
}

/// The document root that PHP's buildpack would serve, if the package states it.
pub(super) fn php_document_root(index: &Index<'_>) -> Option<String> {
    let options: Value = serde_json::from_str(&index.text(PHP_OPTIONS)).ok()?;
    path::normalise(options["WEBDIR"].as_str()?).ok().filter(|root| index.directories.contains(root))
}

/// Reads Cloud Foundry's `Staticfile`. `server` is the application's runtime, if that is one that Apache serves.
fn staticfile(index: &Index<'_>, server: Option<Runtime>, found: &mut Detection) {
    for (line, text) in (1..).zip(index.text(STATICFILE).lines()) {
        // An indented line belongs to the key above it.
        if text.starts_with([' ', '\t', '#']) {
            continue;
        }
        let Some((key, value)) = text.split_once(':') else { continue };

        let value = value.split('#').next().unwrap_or_default().trim().trim_matches(['"', '\'']);
        let is_root = || path::normalise(value).ok() == found.settings.document_root;
        let remedy = match key.trim() {
            _ if matches!(value, "false" | "disabled" | "off") => continue,
            // These need no setting: the router already redirects to HTTPS, and speaks HTTP/2.
            "force_https" | "enable_http2" => continue,
            "root" if is_root() => continue,
            "root" => "Set document_root in scp.toml",
            "pushstate" if server == Some(Runtime::Static) => {
                found.serving.fallback_page = Some("index.html".to_owned());
                found.note_at(
                    Topic::Static,
                    STATICFILE,
                    line,
                    "pushstate: index.html answers for paths that are no files",
                );
                continue;
            }
            "host_dot_files" => "Name the files with --allow-private",
            "directory" => "Write Options +Indexes into .htaccess",
            _ => RULES,
        };
        found.note_at(Topic::Warning, STATICFILE, line, format!("the key {key} is ignored. {remedy}"));
    }
}

fn php_options(index: &Index<'_>, stated: &Settings, found: &mut Detection) {
    let Ok(Value::Object(options)) = serde_json::from_str(&index.text(PHP_OPTIONS)) else {
        return found.note(
            Topic::Warning,
            PHP_OPTIONS,
            "it is not a JSON object, and is ignored. Correct it",
        );
    };

    for (key, value) in &options {
        let warning = match (key.as_str(), value.as_str()) {
            ("WEB_SERVER", Some("none")) => {
                let named = options.get("APP_START_CMD").and_then(Value::as_str);
                match named.or_else(|| index.first_of(&PHP_WORKERS)) {
                    Some(script) => {
                        let command = format!("php {}", quoted(script));
                        let reason = format!(
                            "WEB_SERVER is none, so the command is `{command}`. If it serves nothing, it needs --health-check process"
                        );
                        found.note(Topic::Command, PHP_OPTIONS, reason);
                        found.settings.command = Some(command);
                        continue;
                    }
                    None if has_command(stated) => continue,
                    None => {
                        "WEB_SERVER is none, but there is no app.php to run. State the script with --command"
                            .to_owned()
                    }
                }
            }
            ("WEB_SERVER", Some("httpd")) | ("APP_START_CMD", _) => continue,
            ("WEBDIR", _) if php_document_root(index).is_some() => continue,
            ("PHP_EXTENSIONS" | "ZEND_EXTENSIONS", _) => {
                let names = value.as_array().into_iter().flatten().filter_map(Value::as_str);
                let is_provided = |name: &str| {
                    name == "opcache" || PHP_EXTENSIONS.split_whitespace().any(|word| word == name)
                };
                let missing: Vec<&str> = names.filter(|name| !is_provided(name)).collect();
                if missing.is_empty() {
                    continue;
                }

                format!(
                    "{key} lists {}, which the runtime lacks. If the code needs that, name its Debian package with --package",
                    missing.join(", ")
                )
            }
            _ => format!("the key {key} is ignored. {OTHER}"),
        };
        found.note(Topic::Warning, PHP_OPTIONS, warning);
    }
}
