//! Checks single values and returns their normal form. Errors quote no value that may be a secret.

use std::collections::BTreeMap;

use scp_client::input::quantity::{self, SizeError};
use scp_model::{
    Name,
    app::{
        CODE_DIR, HealthKind,
        cron::{in_zone, split_zone},
    },
};

use super::{CronJob, Instances, Settings, SharedDirectory};
use crate::path;

pub(super) type Checked<T> = Result<T, String>;

const SCHEDULE_WORDS: [&str; 7] =
    ["@hourly", "@daily", "@midnight", "@weekly", "@monthly", "@yearly", "@annually"];

pub(super) fn name(text: &str) -> Checked<Name> {
    Name::new(text.trim()).map_err(|error| format!("{text:?} is not a valid name: {error}"))
}

pub(super) fn size_mib(text: &str) -> Checked<u64> {
    match quantity::size_mib(text) {
        Ok(mib @ 1..) => Ok(mib),
        Err(error @ SizeError::Ambiguous { .. }) => Err(error.to_string()),
        Ok(0) | Err(SizeError::Invalid(_)) => Err(format!(
            "{text:?} is not a size of at least 1 MiB: write for example \"512MiB\" or \"1.5GiB\""
        )),
    }
}

pub(super) fn count(text: &str) -> Checked<u32> {
    text.trim().parse().map_err(|_| format!("{text:?} is not a whole number: write for example 2"))
}

pub(super) fn positive(text: &str) -> Checked<u32> {
    match count(text)? {
        0 => Err("it must be at least 1".to_owned()),
        number => Ok(number),
    }
}

pub(super) fn seconds(text: &str) -> Checked<u32> {
    let seconds = quantity::seconds(text).and_then(|seconds| u32::try_from(seconds).ok());
    seconds.ok_or_else(|| format!("{text:?} is not a duration: write for example 90, \"90s\" or \"3m\""))
}

pub(super) fn boolean(text: &str) -> Checked<bool> {
    match &*text.trim().to_lowercase() {
        "true" | "yes" | "on" => Ok(true),
        "false" | "no" | "off" => Ok(false),
        _ => Err(format!("{text:?} is neither true nor false")),
    }
}

pub(super) fn instances(instances: Instances) -> Checked<Instances> {
    let Instances { min, max } = instances;
    if min <= max { Ok(instances) } else { Err(format!("the minimum {min} is above the maximum {max}")) }
}

/// Rejects unprintable text, because paths and PHP settings are written into the web server's configuration.
fn printable(text: &str) -> Checked<&str> {
    if text.contains(|c: char| c.is_control() || c == '"') {
        return Err(format!("{text:?} contains a quotation mark or a control character"));
    }
    Ok(text.trim())
}

/// Validates a path in the package; the result is empty for its root.
pub(super) fn relative(text: &str) -> Checked<String> {
    path::normalise(printable(text)?)
        .map_err(|fault| format!("{text:?} {fault}. Write a path relative to the package's root"))
}

pub(super) fn entry_path(text: &str) -> Checked<String> {
    let path = relative(text)?;
    if path.is_empty() {
        return Err(format!("{text:?} is the whole package"));
    }
    Ok(path)
}

/// Validates a directory: relative to the package, or absolute in the sandbox.
pub(crate) fn directory(text: &str) -> Checked<String> {
    let Some(rest) = printable(text)?.strip_prefix('/') else { return entry_path(text) };
    let absolute = format!("/{}", relative(rest)?);
    match absolute.strip_prefix(CODE_DIR) {
        _ if absolute == "/" => Err(format!("{text:?} is the whole file system")),
        Some("") => Err(format!("{text:?} is the whole package")),
        Some(inside) if inside.starts_with('/') => Ok(inside[1..].to_owned()),
        _ => Ok(absolute),
    }
}

/// Validates a static directory. Empty means that the URL path is not served from a directory, whatever was
/// detected.
pub(super) fn static_directory(text: &str) -> Checked<String> {
    if text.is_empty() { Ok(String::new()) } else { directory(text) }
}

/// Validates an entry of `allow_private`: a file, a directory, `.` for the whole package, or `*` followed by
/// a suffix.
pub(super) fn allowed(text: &str) -> Checked<String> {
    let typed = printable(text)?;
    match typed.strip_prefix('*') {
        Some(end) if !end.contains(['*', '/']) => Ok(typed.to_owned()),
        _ if typed.contains('*') => {
            Err(format!("{text:?} is not a path or a pattern: write for example \"downloads\" or \"*.log\""))
        }
        _ if matches!(typed, "." | "./") => Ok(".".to_owned()),
        _ => directory(text),
    }
}

pub(super) fn package(text: &str) -> Checked<String> {
    if !scp_model::unit::root::is_package_name(text) {
        return Err(format!("{text:?} is not the name of a Debian package, such as imagemagick"));
    }
    Ok(text.to_owned())
}

pub(super) fn writable(text: &str) -> Checked<String> {
    let path = directory(text)?;
    if !path.starts_with('/') {
        return Err(format!(
            "{text:?} is in the package, which is always writable. List it under shared to keep its files, or \
             write an absolute path outside {CODE_DIR}"
        ));
    }
    Ok(path)
}

/// Normalises a prefix to have a leading slash and no trailing one; empty for `/`.
pub(crate) fn prefix(text: &str) -> Checked<String> {
    let invalid = || format!("{text:?} is not a URL path: write for example \"/market\"");
    let is_odd = |c: char| c.is_whitespace() || c.is_control() || "\"'?#\\:$<>{}".contains(c);
    let parts: Vec<&str> = text.trim().split('/').filter(|part| !part.is_empty()).collect();
    if parts.iter().any(|part| matches!(*part, "." | "..") || part.contains(is_odd)) {
        return Err(invalid());
    }
    Ok(parts.iter().flat_map(|part| ["/", part]).collect())
}

pub(super) fn url_path(text: &str) -> Checked<String> {
    prefix(text).map(|path| if path.is_empty() { "/".to_owned() } else { path })
}

pub(super) fn route(text: &str) -> Checked<String> {
    let typed = text.trim();
    let bare = typed.strip_prefix("https://").or(typed.strip_prefix("http://")).unwrap_or(typed);
    let (host, path) = bare.split_once('/').unwrap_or((bare, ""));
    let host = host.trim_end_matches('.').to_ascii_lowercase();

    let is_label = |label: &str| {
        (1..=63).contains(&label.len())
            && label.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'-')
    };
    if !host.strip_prefix("*.").unwrap_or(&host).split('.').all(is_label) {
        return Err(format!(
            "{text:?} is not a route: write a host name in ASCII without a port, such as \"market.example.org\""
        ));
    }

    Ok(host + &prefix(path)?)
}

/// Parses a health check: `automatic`, `port`, `process`, or a URL path.
pub fn parse_health(text: &str) -> Result<HealthKind, String> {
    match &*text.trim().to_lowercase() {
        "automatic" | "auto" => Ok(HealthKind::Automatic),
        "port" => Ok(HealthKind::Port),
        "process" | "none" => Ok(HealthKind::Process),
        path if path.starts_with('/') && path.bytes().all(|byte| byte.is_ascii_graphic()) => {
            Ok(HealthKind::Http { path: text.trim().to_owned() })
        }
        _ => Err(format!(
            "{text:?} is not a health check: write a URL path such as \"/health\", or port, process or automatic"
        )),
    }
}

pub(super) fn env_name(text: &str) -> Checked<String> {
    let is_name = !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_graphic() && byte != b'=');
    if !is_name {
        // What follows an equals sign may be a secret.
        let without_value = text.split_inclusive('=').next().unwrap_or_default();
        return Err(format!("{without_value:?} is not a variable's name: use letters, digits and '_'"));
    }
    Ok(text.to_owned())
}

/// Validates a command, or a variable's value.
pub(super) fn free_text(text: &str) -> Checked<String> {
    if text.contains('\0') {
        Err("the value contains a NUL character".to_owned())
    } else {
        Ok(text.to_owned())
    }
}

pub(super) fn php_name(text: &str) -> Checked<String> {
    let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"._-".contains(&byte);
    if text.is_empty() || !text.bytes().all(is_allowed) {
        return Err(format!("{text:?} is not a setting of php.ini"));
    }
    Ok(text.to_owned())
}

pub(super) fn php_value(text: &str) -> Checked<String> {
    if text.contains(char::is_control) {
        Err("a PHP setting must be one line".to_owned())
    } else {
        Ok(text.to_owned())
    }
}

pub(super) fn scheme(text: &str) -> Checked<String> {
    let scheme = text.trim().trim_end_matches("://");
    let is_allowed = |c: char| c.is_ascii_alphanumeric() || "+-._:".contains(c);
    let is_scheme = scheme.starts_with(|c: char| c.is_ascii_alphabetic()) && scheme.chars().all(is_allowed);
    if !is_scheme {
        return Err("it is not a URL scheme: write for example \"postgres\" or \"mysql+pymysql\"".to_owned());
    }
    Ok(scheme.to_owned())
}

pub(super) fn time_zone(text: &str) -> Checked<String> {
    Ok(crate::time_zone::checked(text)?)
}

pub(super) fn schedule(text: &str) -> Checked<String> {
    let (zone, text) = split_zone(text);
    let zone = zone.map(time_zone).transpose()?;
    let fields: Vec<&str> = text.split_whitespace().collect();
    let is_field = |field: &&str| field.chars().all(|c| c.is_ascii_alphanumeric() || "*/,-".contains(c));
    let has_five_fields = fields.len() == 5 && fields.iter().all(is_field);
    if !has_five_fields && !SCHEDULE_WORDS.contains(&text.trim()) {
        return Err(format!(
            "{text:?} is not a schedule: write minute, hour, day, month and weekday, such as \"30 2 * * *\", or \
             \"@daily\""
        ));
    }
    Ok(in_zone(&fields.join(" "), zone.as_deref()))
}

pub(super) fn shared(directories: Vec<SharedDirectory>) -> Checked<Vec<SharedDirectory>> {
    let mut checked: Vec<SharedDirectory> = Vec::new();
    for SharedDirectory { path, share } in directories {
        let new = SharedDirectory { path: directory(&path)?, share };
        let overlaps = |old: &&SharedDirectory| {
            path::is_within(&old.path, &new.path) || path::is_within(&new.path, &old.path)
        };
        match checked.iter().find(overlaps) {
            Some(old) if *old == new => {}
            Some(old) => {
                return Err(format!("{:?} and {:?} overlap. Remove one of the two", old.path, new.path));
            }
            None => checked.push(new),
        }
    }
    Ok(checked)
}

pub(super) fn cron(mut jobs: Vec<CronJob>) -> Checked<Vec<CronJob>> {
    let mut names = std::collections::BTreeSet::new();
    for job in &mut jobs {
        job.schedule = schedule(&job.schedule)?;
        if free_text(&job.command)?.trim().is_empty() {
            return Err(format!("the job {} has no command", job.name));
        }
        if !names.insert(job.name.clone()) {
            return Err(format!("two jobs are named {}", job.name));
        }
    }

    Ok(jobs)
}

pub(super) fn validate(mut settings: Settings) -> Checked<Settings> {
    type Check = fn(&str) -> Checked<String>;

    fn each<'a>(key: &str, texts: impl IntoIterator<Item = &'a mut String>, check: Check) -> Checked<()> {
        for text in texts {
            *text = check(text).map_err(named(key))?;
        }
        Ok(())
    }

    fn keys<V>(key: &str, map: &mut BTreeMap<String, V>, check: Check) -> Checked<()> {
        let checked = std::mem::take(map).into_iter().map(|(name, value)| Ok((check(&name)?, value)));
        *map = checked.collect::<Checked<BTreeMap<String, V>>>().map_err(named(key))?;
        Ok(())
    }

    fn named(key: &str) -> impl Fn(String) -> String {
        move |fault| format!("{key}: {fault}")
    }

    each(
        "command",
        [&mut settings.command, &mut settings.build, &mut settings.release].into_iter().flatten(),
        free_text,
    )?;

    each("document root", &mut settings.document_root, relative)?;
    each("prefix", &mut settings.prefix, prefix)?;
    each("package", settings.packages.iter_mut().flatten(), package)?;
    each("writable", settings.writable.iter_mut().flatten(), writable)?;
    each("allow-private", settings.allow_private.iter_mut().flatten(), allowed)?;
    each("route", settings.routes.iter_mut().flatten(), route)?;
    each(
        "scheme",
        settings.databases.iter_mut().flatten().flat_map(|database| &mut database.scheme),
        scheme,
    )?;

    keys("env", &mut settings.env, env_name)?;
    each("env", settings.env.values_mut(), free_text)?;
    keys("php", &mut settings.php, php_name)?;
    each("php", settings.php.values_mut(), php_value)?;
    keys("static", &mut settings.static_dirs, url_path)?;
    each("static", settings.static_dirs.values_mut(), static_directory)?;
    keys("overlay", &mut settings.overlays, entry_path)?;

    if let Some(HealthKind::Http { path }) = &settings.health {
        settings.health = Some(parse_health(path)?);
    }
    settings.instances = settings.instances.map(instances).transpose().map_err(named("instances"))?;
    settings.shared = settings.shared.map(shared).transpose().map_err(named("shared"))?;
    settings.cron = settings.cron.map(cron).transpose().map_err(named("cron"))?;
    Ok(settings)
}
