//! PHP's settings, for its web server and its command line.

use std::{collections::BTreeMap, io};

use scp_model::{
    app::{WEB_PREPEND, persistence::HOME_DIR},
    database::settings::is_zone_name,
    settings::region::{LOCALE_VARIABLE, TIME_ZONE_VARIABLE},
};

use super::{Launch, Site};
use crate::{filesystem::PLATFORM_DIR, job::merge::SESSIONS, supervisor::city::CA_BUNDLE, tree::Tree};

pub(super) const MODULES: &str = "/usr/lib/apache2/modules";

/// The newest PHP version, such as `8.2`, whose Apache module is installed in this root file system.
pub(super) fn version(programs: &Tree) -> Option<String> {
    let version = |name: &String| Some(name.strip_prefix("libphp")?.strip_suffix(".so")?.to_owned());
    programs.list(MODULES).iter().rev().find_map(version)
}

pub(super) fn configure(site: &Site, launch: &mut Launch) -> io::Result<()> {
    let order = &site.spec.order;
    let memory_limit = format!("{}M", (order.memory_mib / 2).max(128));
    let sessions =
        if order.persistence.is_some() { format!("{HOME_DIR}/{SESSIONS}") } else { "/tmp".to_owned() };
    let defaults = [
        ("memory_limit", &*memory_limit),
        ("upload_max_filesize", "128M"),
        ("post_max_size", "128M"),
        // Include `E` (environment), or PHP leaves `$_ENV` empty.
        ("variables_order", "EGPCS"),
        // Allow short tags, or old pages that start with `<?` would be sent as text.
        ("short_open_tag", "On"),
        ("display_errors", "Off"),
        ("log_errors", "On"),
        ("expose_php", "Off"),
        ("session.save_path", &sessions),
        // Enable PHP's session cleanup, which Debian leaves to a cron job.
        ("session.gc_probability", "1"),
        ("sendmail_path", "/usr/sbin/sendmail -t -i"),
        ("mysqli.default_socket", "/run/mysqld/mysqld.sock"),
        ("pdo_mysql.default_socket", "/run/mysqld/mysqld.sock"),
        ("openssl.cafile", CA_BUNDLE),
        ("curl.cainfo", CA_BUNDLE),
    ];
    let mut settings = BTreeMap::from(defaults);

    // PHP ignores `TZ`. An application without a region keeps UTC, even if it sets that variable.
    let own_zone = order.env.get("TZ").filter(|zone| is_zone_name(zone));
    if let Some(region_zone) = order.env.get(TIME_ZONE_VARIABLE) {
        settings.insert("date.timezone", own_zone.unwrap_or(region_zone).as_str());
    }
    if let Some(locale) = order.env.get(LOCALE_VARIABLE) {
        settings.insert("intl.default_locale", locale.as_str());
    }
    settings.extend(order.program.php_settings.iter().map(|(name, value)| (&**name, &**value)));

    let for_web = format!("{PLATFORM_DIR}/php/web.php");
    if settings.contains_key(WEB_PREPEND) {
        let script = format!("<?php if (PHP_SAPI !== 'cli') require get_cfg_var('{WEB_PREPEND}');");
        site.files.platform.write("php/web.php", script, 0o644)?;
        settings.entry("auto_prepend_file").or_insert(&for_web);
    }

    let prepended = format!("{PLATFORM_DIR}/php/compatibility.php");
    if version(&site.files.programs).is_some_and(|version| version.starts_with("7.")) {
        site.files.platform.write("php/compatibility.php", include_str!("compatibility.php"), 0o644)?;
        if let Some(own) = settings.insert("auto_prepend_file", &prepended) {
            settings.insert("scp.auto_prepend_file", own);
        }
    }

    let mut text = String::new();
    for (name, value) in settings {
        text += &format!("{name} = {}\n", ini_value(value));
    }
    site.files.platform.write("php/scp.ini", text, 0o644)?;

    // Append the platform's directory to PHP's ini search path. An empty first entry stands for Debian's
    // default directory, whose files load the extensions.
    let directories = launch.process.environment.entry("PHP_INI_SCAN_DIR".into()).or_default();
    *directories += &format!(":{PLATFORM_DIR}/php");
    Ok(())
}

/// Formats a value for `php.ini`. Keywords and expressions such as `Off` and `E_ALL & ~E_NOTICE` must not be
/// quoted, and everything else must be.
fn ini_value(value: &str) -> String {
    let is_word = value.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"_-.".contains(&byte));
    let is_expression = value.contains("E_")
        && value.bytes().all(|byte| byte.is_ascii_uppercase() || b"_ &|~^()".contains(&byte));
    let is_quoted = value.len() > 1 && value.starts_with('"') && value.ends_with('"');
    if is_word || is_expression || is_quoted {
        return value.to_owned();
    }
    format!("\"{}\"", value.replace('\\', "\\\\").replace('"', "\\\""))
}

/// The error levels, in the order of their bits.
const ERROR_LEVELS: &str = "ERROR WARNING PARSE NOTICE CORE_ERROR CORE_WARNING COMPILE_ERROR COMPILE_WARNING \
    USER_ERROR USER_WARNING USER_NOTICE STRICT RECOVERABLE_ERROR DEPRECATED USER_DEPRECATED";
/// Limits the recursion of [`error_mask`].
const EXPRESSION_BYTES_MAX: usize = 256;

/// Converts a value of an ini file for Apache's `php_value`, which knows neither keywords nor constants.
pub(super) fn directive_value(value: &str) -> String {
    match value.to_ascii_lowercase().as_str() {
        "on" | "yes" | "true" => "1".to_owned(),
        "off" | "no" | "false" => "0".to_owned(),
        _ => evaluate_error_levels(value).unwrap_or_else(|| value.to_owned()),
    }
}

fn evaluate_error_levels(value: &str) -> Option<String> {
    if value.len() > EXPRESSION_BYTES_MAX {
        return None;
    }
    Some(error_mask(value)?.to_string())
}

/// Evaluates an expression such as `E_ALL & ~(E_NOTICE | E_STRICT)`. In an ini file, all binary operators have the
/// same precedence.
fn error_mask(expression: &str) -> Option<i32> {
    let expression = expression.trim();

    // Split at the last operator outside parentheses, because operators associate to the left.
    let mut depth = 0;
    for (at, letter) in expression.char_indices().rev() {
        depth += i32::from(letter == ')') - i32::from(letter == '(');
        if depth == 0 && "&|^".contains(letter) {
            let left = error_mask(&expression[..at])?;
            let right = error_mask(&expression[at + 1..])?;
            return Some(match letter {
                '&' => left & right,
                '|' => left | right,
                _ => left ^ right,
            });
        }
    }

    if let Some(operand) = expression.strip_prefix('~') {
        return Some(!error_mask(operand)?);
    }
    if let Some(inner) = expression.strip_prefix('(') {
        return error_mask(inner.strip_suffix(')')?);
    }
    match expression.strip_prefix("E_")? {
        "ALL" => Some(0x7fff),
        name => ERROR_LEVELS.split_whitespace().position(|level| level == name).map(|bit| 1 << bit),
    }
}

#[cfg(test)]
mod tests {
    use super::directive_value;

    #[test]
    fn keywords_and_error_levels_become_numbers_for_apache() {
        let values = ["Off", "yes", "2M", "E_ALL & ~E_NOTICE", "E_ALL & ~(E_NOTICE | E_STRICT)", "a|b", "E_"];
        assert_eq!(values.map(directive_value), ["0", "1", "2M", "32759", "30711", "a|b", "E_"]);
    }
}
