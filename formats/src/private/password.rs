//! Finds passwords in settings, code and commands. Labels of forms, placeholders and computed values are not passwords.

use std::sync::LazyLock;

use regex::{Captures, Regex};
use scp_client::input::text::decode_lossy;

use super::{is_listed, is_unknown_format};
use crate::{detect::index::pattern, path};

/// The word for password in further languages of Europe.
const WORDS: &str = "passwort|kennwort|passwuert|wachtwoord|paswoord|mot[_-]?de[_-]?passe|mdp|palavra[_-]?passe|\
    contraseña|contrasenya|contrasinal|pasahitza|passord|l(?:ö|oe?)senord|adgangskode|kodeord|lykilor[ðd]|salasana|\
    parool|slapta[žz]odis|jelsz[óo]|lozinka|zaporka|fjal[ëe]kalimi?|pasfhocal|cyfrinair|пароль|парола|лозинка";
/// Words for password that also mean a word, a dictionary's entry or a code.
const AMBIGUOUS_WORDS: &str = "parol[aăe]|has[łl]o|heslo|geslo|[şs]ifre|κωδικ[όο]ς|kodikos";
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
    currentpassword newpassword senha contrasena clave";

/// The name of a setting that holds a password.
static KEY: LazyLock<String> = LazyLock::new(|| {
    let usual = "pass(?:word|wd|phrase)?|pwd?|senha|contrasena|secret(?:_?key)?";
    format!(r"(?P<key>[\w.-]*(?i:{usual}|{WORDS}|{AMBIGUOUS_WORDS}))")
});
static WORD: LazyLock<Regex> = LazyLock::new(|| pattern(&format!("^(?:{WORDS}|{AMBIGUOUS_WORDS})$")));
/// A key and its value that are a label, as in `kennwort=Zugangscode`, or data, as in `parola=casa`.
static TERM: LazyLock<Regex> = LazyLock::new(|| {
    pattern(&format!(r"(?:(?:{WORDS})=[A-Z][a-z]|(?:{AMBIGUOUS_WORDS})=)[A-Za-z-]+[:*.?]?$"))
});
/// A block of PHP. The last one of a file needs no end.
static PHP_BLOCK: LazyLock<Regex> = LazyLock::new(|| pattern(r"(?s)<\?(?:(?i:php)|=|\s).*?(?:\?>|\z)"));
/// A connection to a database that states its user.
static PHP_LOGIN: LazyLock<Regex> =
    LazyLock::new(|| pattern(r#"(?:mysqli?_p?connect|mysqli|PDO)\s*\([^,()]+,\s*['"]\w"#));
static QUOTED: LazyLock<Regex> =
    LazyLock::new(|| pattern(&format!(r#"{}['"]?\]?\s*(?:=>|[!=]?==?|:|\svalue=)\s*{QUOTED_VALUE}"#, *KEY)));
/// A constant's definition, or the default of a variable.
static DEFINED: LazyLock<Regex> = LazyLock::new(|| {
    pattern(&format!(
        r#"(?:define|env|get|Property|put)\s*\(\s*['"]{}['"]\s*(?:,|\)\s*\?[:?])\s*{QUOTED_VALUE}"#,
        *KEY
    ))
});
static CALL: LazyLock<Regex> = LazyLock::new(|| {
    let functions = "mysqli?_p?connect|mysqli|PDO|getConnection|DBI->connect";
    pattern(&format!(r"(?:{functions})\s*\([^,()]+,[^,()]+,\s*{QUOTED_VALUE}"))
});
static ELEMENT: LazyLock<Regex> =
    LazyLock::new(|| pattern(&format!(r"<{}>(?:<!\[CDATA\[)?(?P<bare>[^<\]\n]*)(?:\]\]>)?</", *KEY)));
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
    pattern(&format!(
        r#"(?m)^[ \t-]*(?:export )?{}[ \t]*[=:][ \t]*(?P<bare>[^\s'"]+)[ \t\r]*(?:$|[#;])"#,
        *KEY
    ))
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
        || is_unknown_format(name)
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
    let is_unknown = is_unknown_format(name) && !is_listed(SETTINGS_FORMATS, &extension);
    let is_plain = is_unknown || is_listed(PLAIN_FORMATS, &extension);
    let has_key = text.contains("PRIVATE KEY-----\\nMI");
    has_key || has_password(&text) || is_plain && PLAIN.captures_iter(&text).any(|found| is_password(&found))
}

/// Whether code or a command has a password.
pub fn has_password(text: &str) -> bool {
    let forms = [&QUOTED, &DEFINED, &CALL, &ELEMENT, &URL, &KEYWORD, &CLIENT];
    forms.iter().any(|form| form.captures_iter(text).any(|found| is_password(&found)))
}

/// Whether a page has a block of PHP with a login or a password.
pub(super) fn has_php_login(page: &[u8]) -> bool {
    let text = decode_lossy(page);
    PHP_BLOCK.find_iter(&text).any(|block| has_password(block.as_str()) || PHP_LOGIN.is_match(block.as_str()))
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
    let word = letters(value);
    let is_label = is_listed(NOT_PASSWORDS, &word) || WORD.is_match(&word) || word == key;
    let is_term = !key.starts_with("db") && TERM.is_match(&format!("{key}={value}"));
    !(is_prose || is_label || is_term || PLACEHOLDER.is_match(value))
}
