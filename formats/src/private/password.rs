//! Finds passwords in settings, code and commands. Labels of forms, placeholders and computed values are not passwords.

use std::sync::LazyLock;

use regex::{Captures, Regex};
use scp_client::input::text::decode_lossy;

use super::is_listed;
use crate::{detect::index::pattern, path};

/// The name of a setting that holds a password.
const KEY: &str = r"(?P<key>[\w.-]*(?i:pass(?:word|wd|phrase)?|pwd?|senha|contrasena|secret(?:_?key)?))";
const QUOTED_VALUE: &str = r#"(?:'(?P<single>[^'\n]*)'|"(?P<double>[^"\n]*)")(?P<joined>\s*[.+])?"#;
/// Formats that hold settings, whatever the file is called.
const SETTINGS_FORMATS: &str = "json xml yml yaml toml properties config plist neon";
/// Parts of the names of settings files in other formats.
const SETTINGS_NAMES: [&str; 8] =
    ["conf", "setting", "secret", "credential", "passw", "database", "conn", "env"];
/// Formats in which a value needs no quotation marks.
const PLAIN_FORMATS: &str =
    "yml yaml properties neon ini cnf conf cfg env sh bash txt dist example sample local";
const TRANSLATIONS: &str = "locale locales lang langs language languages i18n l10n translations messages";
/// First words of keys that name a page, a field or a message, as in `forgotPassword`.
const NOT_SETTINGS: [&str; 14] = [
    "forgot", "reset", "change", "show", "hide", "confirm", "enter", "invalid", "wrong", "label", "error",
    "bypass", "compass", "lost",
];
/// Types, switches, and the word itself as a label.
const NOT_PASSWORDS: &str = "string text hidden null none nil true false yes no on off required optional pass password \
    currentpassword newpassword passwort senha palavrapasse contrasena clave";

static QUOTED: LazyLock<Regex> =
    LazyLock::new(|| pattern(&format!(r#"{KEY}['"]?\]?\s*(?:=>|[!=]?==?|:|\svalue=)\s*{QUOTED_VALUE}"#)));
/// A constant's definition, or the default of a variable.
static DEFINED: LazyLock<Regex> = LazyLock::new(|| {
    pattern(&format!(
        r#"(?:define|env|get|Property|put)\s*\(\s*['"]{KEY}['"]\s*(?:,|\)\s*\?[:?])\s*{QUOTED_VALUE}"#
    ))
});
static CALL: LazyLock<Regex> = LazyLock::new(|| {
    let functions = "mysqli?_p?connect|mysqli|PDO|getConnection|DBI->connect";
    pattern(&format!(r"(?:{functions})\s*\([^,()]+,[^,()]+,\s*{QUOTED_VALUE}"))
});
static ELEMENT: LazyLock<Regex> =
    LazyLock::new(|| pattern(&format!(r"<{KEY}>(?:<!\[CDATA\[)?(?P<bare>[^<\]\n]*)(?:\]\]>)?</")));
static URL: LazyLock<Regex> = LazyLock::new(|| pattern(r#"://[^\s/:@'"]*:(?P<bare>[^\s/@'"]+)@"#));
/// A connection string or an option. Unlike a keyword argument, it is inside a quoted text or follows a separator.
static KEYWORD: LazyLock<Regex> =
    LazyLock::new(|| pattern(r#"(?:[;&?]|--|(?:dbname|user)=\w+ )(?i:password|pwd)=(?P<bare>[^\s;&'"<]+)"#));
static CLIENT: LazyLock<Regex> = LazyLock::new(|| {
    pattern(
        r#"(?:\b(?:mysql|mariadb)[a-z-]*(?: [^\n|;]*?)? -p|\b(?:PGPASSWORD|MYSQL_PWD)=)['"]?(?P<bare>[^\s'"]+)"#,
    )
});
static PLAIN: LazyLock<Regex> = LazyLock::new(|| {
    pattern(&format!(r#"(?m)^[ \t-]*(?:export )?{KEY}[ \t]*[=:][ \t]*(?P<bare>[^\s'"]+)[ \t\r]*(?:$|[#;])"#))
});
static PLACEHOLDER: LazyLock<Regex> = LazyLock::new(|| {
    pattern(
        r"(?i)^(\$\w+([\[-].*)?|%.*%|%\(?\w*\)?s|<.*>|\{.*\}?|[/~|>].*|https?:.*|your.*|.*_here|x+|\W+)$|\$[{(]|\{\{",
    )
});

/// Whether a file is a settings file with a password.
pub(super) fn is_in_settings(name: &str, head: &[u8]) -> bool {
    let own = path::file_name(name).to_ascii_lowercase();
    let is_settings = is_listed(SETTINGS_FORMATS, &path::extension(name))
        || SETTINGS_NAMES.iter().any(|part| own.contains(part));
    is_settings && is_in_file(name, head)
}

/// Whether a file of any text format has a password.
pub(super) fn is_in_file(name: &str, content: &[u8]) -> bool {
    let text = decode_lossy(content);
    if text.contains('\0') || is_translation(name) {
        return false;
    }

    let extension = path::extension(name);
    let is_plain = extension.is_empty() || is_listed(PLAIN_FORMATS, &extension);
    let has_key = text.contains("PRIVATE KEY-----\\nMI");
    has_key || has_password(&text) || is_plain && PLAIN.captures_iter(&text).any(|found| is_password(&found))
}

/// Whether code or a command has a password.
pub fn has_password(text: &str) -> bool {
    let forms = [&QUOTED, &DEFINED, &CALL, &ELEMENT, &URL, &KEYWORD, &CLIENT];
    forms.iter().any(|form| form.captures_iter(text).any(|found| is_password(&found)))
}

fn is_translation(name: &str) -> bool {
    let name = name.to_ascii_lowercase();
    let language = path::file_name(&name).split(['.', '-', '_']).next().unwrap_or_default();
    let is_named_by_language =
        language.len() == 2 && name.ends_with(".json") && !["db", "bd"].contains(&language);
    is_named_by_language || name.split(['/', '_', '.']).any(|part| is_listed(TRANSLATIONS, part))
}

fn letters(text: &str) -> String {
    text.chars().filter(|letter| letter.is_alphanumeric()).collect::<String>().to_lowercase()
}

fn is_password(found: &Captures<'_>) -> bool {
    let group = |name| found.name(name).map(|group| group.as_str());
    let value = group("single").or(group("double")).or(group("bare")).unwrap_or_default().trim();
    let key = letters(group("key").unwrap_or_default());
    if value.is_empty() || group("joined").is_some() || NOT_SETTINGS.iter().any(|word| key.starts_with(word))
    {
        return false;
    }

    let has_digit = value.contains(|letter: char| letter.is_ascii_digit());
    let is_prose = !has_digit && !value.is_ascii() || value.contains(' ') && !key.starts_with("db");
    let is_label = is_listed(NOT_PASSWORDS, &letters(value)) || letters(value) == key;
    !(is_prose || is_label || PLACEHOLDER.is_match(value))
}
