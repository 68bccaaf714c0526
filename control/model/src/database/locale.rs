//! The locales by which a database sorts text. PostgreSQL uses ICU's rules, and MariaDB the collation that is closest to them.

use crate::{Text, texts};

/// PostgreSQL's name for the order of code points.
pub const CODE_POINTS: &str = "C";

/// Maps the language part of a MariaDB collation name to the languages that use it. `unicode_520` sorts by
/// Unicode's default rules. All except `croatian` also exist in MySQL, so that MySQL can import the dumps.
const LANGUAGES: &[(&str, &[&str])] = &[
    ("unicode_520", &["bg", "ca", "de", "el", "en", "fr", "ga", "it", "lb", "nl", "pt"]),
    ("croatian", &["hr"]),
    ("czech", &["cs"]),
    ("danish", &["da", "nb", "nn"]),
    ("estonian", &["et"]),
    ("hungarian", &["hu"]),
    ("icelandic", &["is"]),
    ("latvian", &["lv"]),
    ("lithuanian", &["lt"]),
    ("polish", &["pl"]),
    ("romanian", &["ro"]),
    ("slovak", &["sk"]),
    ("slovenian", &["sl"]),
    ("spanish", &["es", "gl"]),
    ("swedish", &["fi", "sv"]),
    ("turkish", &["tr"]),
];

/// Normalises a locale such as `pt_PT.UTF-8` to the stored spelling, `pt-PT`; `None` for an unknown language.
pub fn parse(text: &str) -> Option<String> {
    let text = text.to_ascii_lowercase();
    let text = text.strip_suffix(".utf-8").or_else(|| text.strip_suffix(".utf8")).unwrap_or(&text);
    let locale = match text.split_once(['-', '_']) {
        None => text.to_owned(),
        Some((language, country)) => {
            let is_country = country.len() == 2 && country.bytes().all(|byte| byte.is_ascii_lowercase());
            if !is_country {
                return None;
            }
            format!("{language}-{}", country.to_ascii_uppercase())
        }
    };
    mariadb_collation(&locale).map(|_| locale)
}

pub fn mariadb_collation(locale: &str) -> Option<String> {
    let language = locale.split('-').next()?;
    let (name, _) = LANGUAGES.iter().find(|(_, languages)| languages.contains(&language))?;
    Some(format!("utf8mb4_{name}_ci"))
}

/// Whether a language sorts by Unicode's default rules.
pub fn has_default_order(locale: &str) -> bool {
    let (first_language, _) = LANGUAGES[0];
    mariadb_collation(locale).is_some_and(|name| name.contains(first_language))
}

/// Like [`parse`], with a message for users.
pub fn checked(text: &str) -> Result<String, Text> {
    parse(text).ok_or_else(|| texts::unknown_write_pt_pt_or(&languages().join(", ")))
}

fn languages() -> Vec<&'static str> {
    let mut all: Vec<&str> = LANGUAGES.iter().flat_map(|(_, languages)| languages.iter().copied()).collect();
    all.sort_unstable();
    all
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn locales_are_read_as_people_write_them() {
        for text in ["pt-PT", "pt_PT", "PT-pt", "pt_PT.UTF-8"] {
            assert_eq!(parse(text).as_deref(), Some("pt-PT"));
        }
        assert_eq!(parse("es").as_deref(), Some("es"));
        for text in ["", "xx-PT", "pt-", "pt-PT-u-ks-level1", "pt-'';"] {
            assert_eq!(parse(text), None, "{text}");
        }
    }
}
