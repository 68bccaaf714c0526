//! Settings, and the files that state them.

mod dotenv;
mod manifest;
mod procfile;
mod scp_toml;
mod settings;
mod values;
pub(crate) mod yaml_limits;

use std::{fmt::Display, fs::File, io::Read, path::Path};

pub use dotenv::{parse_dotenv, value_of_file};
pub(crate) use manifest::parse_vars;
pub use manifest::{Manifest, ManifestQuery, parse_manifest};
pub use procfile::parse_procfile;
pub use scp_toml::parse_toml;
pub use settings::{CronJob, Database, Instances, RuntimeChoice, Settings, SharedDirectory};
pub use values::parse_health;
pub(crate) use values::{directory as shared_directory, prefix};

use scp_client::input::text::{self, TextError};
use scp_model::texts;

use crate::{Error, Result};

/// Maximum size of a configuration file.
pub(crate) const FILE_BYTES_MAX: u64 = 1 << 20;

/// The settings that one file states.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Parsed {
    pub settings: Settings,
    pub warnings: Vec<String>,
}

pub(crate) fn read_text(path: &Path) -> Result<String> {
    let mut bytes = Vec::new();
    File::open(path)
        .and_then(|file| file.take(FILE_BYTES_MAX + 1).read_to_end(&mut bytes))
        .map_err(|error| Error::unreadable(path, &error))?;
    decode(&path.display().to_string(), &bytes)
}

/// Decodes a configuration file. Lines end with `\n` in the result.
pub(crate) fn decode(file: &str, bytes: &[u8]) -> Result<String> {
    if bytes.len() as u64 > FILE_BYTES_MAX {
        return Err(Error::settings(format!("{file} exceeds the limit of 1 MiB for a configuration file")));
    }

    text::decode(bytes).map_err(|error| match error {
        TextError::Binary => {
            Error::settings(format!("{file} cannot be read: {error}. Save the file as UTF-8"))
        }
        TextError::OtherEncoding { line, .. } => {
            at_line(file, line, "the text is not UTF-8. Save the file as UTF-8")
        }
    })
}

fn plain_lines(text: &str) -> String {
    text::unix_lines(text.trim_start_matches('\u{feff}'))
}

/// The number of the line that holds a byte, from 1.
pub(crate) fn line_at(text: impl AsRef<[u8]>, offset: usize) -> usize {
    text.as_ref().iter().take(offset).filter(|byte| **byte == b'\n').count() + 1
}

/// Advice for a syntax error in a text that was pasted from a document.
pub(crate) fn paste_hint(text: &str) -> String {
    match text.find(['\u{a0}', '\u{200b}', '“', '”', '‘', '’']) {
        Some(offset) => format!(
            ". Line {} has a non-breaking or invisible space, or a curly quotation mark: type it again",
            line_at(text, offset)
        ),
        None if text.starts_with("```") => ". Remove the lines with ``` around the text".to_owned(),
        None => String::new(),
    }
}

pub(crate) fn at_line(file: &str, line: usize, message: impl Display) -> Error {
    Error::settings(texts::explanation(&format!("{file}, line {line}"), &message))
}

/// Returns the known word that an unknown one is probably a misspelling of.
fn nearest<'a>(word: &str, known: &[&'a str]) -> Option<&'a str> {
    let word = word.to_lowercase();
    let scored = known.iter().map(|candidate| (strsim::jaro_winkler(&word, candidate), *candidate));
    scored
        .filter(|(score, _)| *score > 0.82)
        .max_by(|a, b| a.0.total_cmp(&b.0))
        .map(|(_, candidate)| candidate)
}
