//! The configuration files of Cloud Foundry's and Heroku's buildpacks. Each is obeyed, or named in a warning.

use scp_client::shell::quoted;
use scp_model::{Text, app::Runtime};
use serde_json::Value;

use super::{
    Detection, Topic, has_command,
    index::Index,
    php::extensions::{Availability, availability},
};
use crate::{Error, Result, Settings, path, texts};

const STATICFILE: &str = "Staticfile";
const LOGIN_FILE: &str = "Staticfile.auth";
const PHP_OPTIONS: &str = ".bp-config/options.json";
/// Scripts that PHP's buildpack runs without a web server, in order of preference.
const PHP_WORKERS: [&str; 4] = ["app.php", "main.php", "run.php", "start.php"];
/// The configuration of other web servers, from which only [restrictions](crate::restrictions) are taken.
const SERVER_FILES: [&str; 6] =
    ["nginx.conf", "nginx/conf", "httpd.conf", "static.json", ".bp-config/httpd", ".bp-config/nginx"];

type Remedy = fn() -> Text;

/// Buildpack files and directories in the package's root that are ignored here, each with its replacement.
const IGNORED: [(&str, Remedy); 16] = [
    ("mime.types", texts::use_addtype_in_htaccess),
    (".extensions", texts::set_build_in_scp_toml),
    ("bin/pre_compile", texts::set_build_in_scp_toml),
    ("bin/post_compile", texts::set_build_in_scp_toml),
    (".profile", texts::run_in_command_or_set),
    (".profile.d", texts::run_in_command_or_set),
    ("Aptfile", texts::list_debian_packages_needs_under),
    ("apt.yml", texts::list_debian_packages_needs_under),
    ("environment.yml", texts::list_python_dependencies_in_requirements),
    // These three are for an application that has got the excluded files since its first push.
    (".slugignore", texts::unpack_archive_push_directory),
    (".cfignore", texts::unpack_archive_push_directory),
    (".scpignore", texts::unpack_archive_push_directory),
    ("buildpack.yml", texts::put_what_application_needs_into),
    (".buildpacks", texts::put_what_application_needs_into),
    ("project.toml", texts::put_what_application_needs_into),
    ("heroku.yml", texts::put_what_application_needs_into),
];

pub(super) fn inspect(
    index: &Index<'_>,
    runtime: Runtime,
    stated: &Settings,
    detection: &mut Detection,
) -> Result<()> {
    if runtime == Runtime::Php && index.has(PHP_OPTIONS) {
        read_php_options(index, stated, detection);
    }

    let has_apache =
        matches!(runtime, Runtime::Php | Runtime::Static) && !has_command(&detection.settings_under(stated));
    if index.has(LOGIN_FILE) {
        if !has_apache {
            return Err(Error::detection(texts::asks_for_login_which_only(&LOGIN_FILE)));
        }
        detection.serving.login_file = Some(LOGIN_FILE.to_owned());
        detection.note(Topic::Static, LOGIN_FILE, texts::every_request_needs_one_logins());
    }

    read_staticfile(index, has_apache.then_some(runtime), detection);
    let find = |name| index.first_of(&[name]).or_else(|| index.below(name).next());
    for name in SERVER_FILES {
        if let Some(file) = find(name) {
            let reason =
                texts::read_only_for_restrictions(&name).then(&texts::write_other_rules_into_htaccess());
            detection.note(Topic::Warning, file, reason);
        }
    }

    for (name, remedy) in IGNORED {
        if let Some(file) = find(name) {
            detection.note(Topic::Warning, file, texts::has_no_effect_here(&name).then(&remedy()));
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
fn read_staticfile(index: &Index<'_>, server: Option<Runtime>, detection: &mut Detection) {
    for (line, text) in (1..).zip(index.text(STATICFILE).lines()) {
        // An indented line belongs to the key above it.
        if text.starts_with([' ', '\t', '#']) {
            continue;
        }
        let Some((key, value)) = text.split_once(':') else { continue };

        let value = value.split('#').next().unwrap_or_default().trim().trim_matches(['"', '\'']);
        if matches!(value, "false" | "disabled" | "off") {
            continue;
        }

        let is_root = || path::normalise(value).ok() == detection.settings.document_root;
        let remedy = match key.trim() {
            // These need no setting: the router already redirects to HTTPS, and speaks HTTP/2.
            "force_https" | "enable_http2" => continue,
            "root" if is_root() => continue,
            "root" => texts::set_document_root_in_scp(),
            "pushstate" if server == Some(Runtime::Static) => {
                detection.serving.fallback_page = Some("index.html".to_owned());
                detection.note_at(Topic::Static, STATICFILE, line, texts::pushstate_index_html_answers_for());
                continue;
            }
            "host_dot_files" => texts::name_files_with_allow_private(),
            "directory" => texts::write_options_indexes_into_htaccess(),
            _ => texts::write_rules_above_all_those(),
        };
        detection.note_at(Topic::Warning, STATICFILE, line, texts::key_ignored(&key).then(&remedy));
    }
}

fn read_php_options(index: &Index<'_>, stated: &Settings, detection: &mut Detection) {
    let Ok(Value::Object(options)) = serde_json::from_str(&index.text(PHP_OPTIONS)) else {
        return detection.note(Topic::Warning, PHP_OPTIONS, texts::not_json_object_ignored_correct());
    };

    for (key, value) in &options {
        let warning = match (key.as_str(), value.as_str()) {
            ("WEB_SERVER", Some("none")) => {
                let named = options.get("APP_START_CMD").and_then(Value::as_str);
                match named.or_else(|| index.first_of(&PHP_WORKERS)) {
                    Some(script) => {
                        let command = format!("php {}", quoted(script));
                        let reason = texts::web_server_none_so_command(&command);
                        detection.note(Topic::Command, PHP_OPTIONS, reason);
                        detection.settings.command = Some(command);
                        continue;
                    }
                    None if has_command(stated) => continue,
                    None => texts::web_server_none_but_there(),
                }
            }
            ("WEB_SERVER", Some("httpd")) | ("APP_START_CMD", _) => continue,
            ("WEBDIR", _) if php_document_root(index).is_some() => continue,
            ("PHP_EXTENSIONS" | "ZEND_EXTENSIONS", _) => {
                let names = value.as_array().into_iter().flatten().filter_map(Value::as_str);
                let missing: Vec<&str> =
                    names.filter(|name| availability(name) != Availability::Included).collect();
                if missing.is_empty() {
                    continue;
                }

                texts::lists_which_runtime_lacks_if(&key, &missing.join(", "))
            }
            _ => texts::key_ignored(&key).then(&texts::put_what_application_needs_into()),
        };
        detection.note(Topic::Warning, PHP_OPTIONS, warning);
    }
}
