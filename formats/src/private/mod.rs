//! Recognises data, code and secrets, which are neither served nor published.
//!
//! A file is private by [its name](Private::by_name), or by its content. A push reports such files, and an instance's
//! front server checks each file again when it is requested, so files that the application writes later are covered too.

mod archive;
mod password;
mod publish;

use std::{
    io::{self, Read, Seek},
    sync::LazyLock,
};

use regex::Regex;
use scp_client::input::text::decode_lossy;
use scp_model::app::{Program, Runtime, serving::Private};

pub use self::{
    archive::{is_archive, is_private_archive},
    password::has_password,
    publish::{Omitted, Privacy},
};
use crate::{detect::index::pattern, path};

/// How much of a file is searched for a password.
const HEAD_BYTES: u64 = 256 << 10;
/// How much of a page is searched. Its PHP code may follow a long text or embedded images.
const PAGE_HEAD_BYTES: u64 = 8 << 20;
/// How much of a file is searched for the marks of a dump or a key. Documents may quote those further down.
const MARK_CHARACTERS: usize = 2048;
/// Markers that dump programs write in their first lines.
const DUMP_MARKS: [&str; 6] = [
    "-- MySQL dump",
    "-- MariaDB dump",
    "-- phpMyAdmin SQL Dump",
    "-- Adminer ",
    "-- PostgreSQL database dump",
    "-- PostgreSQL database cluster dump",
];
/// Extensions of programs for a server. Sending such a file instead of running it discloses its source.
const SCRIPTS: &str = "php php3 php4 php5 php6 php7 php8 phtml pht phps phar pl pm cgi fcgi py pyc wsgi rb erb sh bash \
    ps1 bat cmd asp aspx ascx ashx asmx asa asax cshtml vbhtml cs vb cfm cfc jsp jspx jspf java";
/// Extensions of pages. A page may quote a key, a dump or settings, so only its own PHP code is searched.
const PAGES: &str = "html htm";
/// Extensions of files whose content is not inspected. Media files are too many to open, and documents and maps only
/// look like archives and databases.
const PUBLIC_EXTENSIONS: &str = "js mjs map css svg png jpg jpeg gif webp avif ico woff woff2 ttf otf mp3 mp4 \
    webm pdf docx xlsx xlsm pptx odt ods odp epub kmz apk gpkg mbtiles";
/// Extensions of texts that may quote code.
const DOCUMENTS: &str = "txt md markdown rst csv json xml rss atom eml";
/// Extensions of open data, translations, templates and source code, in which `password: name` is not a setting.
const OTHER_TEXTS: &str = "tsv geojson topojson jsonl ndjson jsonld kml gpx gml osm rdf ttl xsd xsl xslt wsdl ics vcf \
    srt vtt po pot xlf xliff arb ftl strings resx xhtml shtml adoc tex rtf tpl twig hbs ejs pug cjs jsx ts tsx vue \
    svelte coffee scss sass less c h cpp go rs kt";
/// A line of Apache's `htpasswd` or `htdigest`, or FileZilla's saved sites.
static LOGIN_FILE: LazyLock<Regex> = LazyLock::new(|| {
    pattern(concat!(
        r"(?m)\A[\w.@-]+:(\$apr1\$|\$2[aby]\$|\$[156]\$|\{SHA\}|[^:\n]+:[0-9a-f]{32}\r?$)",
        r"|<FileZilla3",
    ))
});
/// Files of development tools. They are blocked from being served like other private files, but are not reported to the user.
const UNREMARKABLE: &str =
    ".htaccess .gitignore .gitkeep .keep .gitattributes .editorconfig web.config Staticfile Dockerfile";
/// Directories of libraries, whose test keys and data files belong to their code.
const LIBRARIES: [&str; 3] = ["vendor", "node_modules", "site-packages"];

/// An open file.
pub trait ReadSeek: Read + Seek {}

impl<T: Read + Seek> ReadSeek for T {}

fn is_listed(list: &str, word: &str) -> bool {
    list.split_whitespace().any(|listed| listed == word)
}

pub(crate) fn is_in_library(name: &str) -> bool {
    name.split('/').any(|part| LIBRARIES.contains(&part))
}

pub(crate) fn is_worth_naming(file: &str) -> bool {
    !is_in_library(file) && !is_listed(UNREMARKABLE, path::file_name(file))
}

pub fn is_script(name: &str) -> bool {
    is_listed(SCRIPTS, &path::extension(name))
}

/// Whether a name says nothing about what the file holds, so that it may be settings.
fn is_unknown_format(name: &str) -> bool {
    let extension = path::extension(name);
    ![PAGES, PUBLIC_EXTENSIONS, DOCUMENTS, OTHER_TEXTS, SCRIPTS]
        .iter()
        .any(|list| is_listed(list, &extension))
}

/// Whether a file of this name is served without a look at its content.
pub fn is_public_format(name: &str) -> bool {
    is_listed(PUBLIC_EXTENSIONS, &path::extension(name))
}

/// Reads as much of a file as [`by_content`] and [`is_archive`] need.
pub fn read_head(name: &str, file: impl Read) -> io::Result<Vec<u8>> {
    let bytes_max = if is_listed(PAGES, &path::extension(name)) { PAGE_HEAD_BYTES } else { HEAD_BYTES };

    let mut head = Vec::new();
    file.take(bytes_max).read_to_end(&mut head)?;
    Ok(head)
}

/// Classifies a file other than an archive, for a server that would send it as it is.
pub fn by_content(name: &str, head: &[u8]) -> Option<Private> {
    if is_listed(PAGES, &path::extension(name)) {
        return password::has_php_login(head).then_some(Private::Password);
    }

    let start = beginning(head);
    let first_word = start.trim_start();
    let is_text = !start.contains('\0');
    let is_document = is_listed(DOCUMENTS, &path::extension(name));
    let has_php_line = || start.lines().any(|line| line.trim_start().starts_with("<?php"));

    if starts_php(first_word) || start.starts_with("#!/") || !is_document && has_php_line() {
        return Some(Private::Script);
    }
    if is_session(name) || LOGIN_FILE.is_match(&start) {
        return Some(Private::Password);
    }
    if has_rows(&start) {
        return Some(Private::Dump);
    }
    if is_text && (password::is_in_settings(name, head) || !is_document && password::has_php_login(head)) {
        return Some(Private::Password);
    }
    by_marks(&start)
}

/// The text in which marks are searched for.
fn beginning(head: &[u8]) -> String {
    // UTF-16 has two bytes for each character, and a byte order mark.
    let length = head.len().min(2 * MARK_CHARACTERS + 2);
    decode_lossy(&head[..length]).chars().take(MARK_CHARACTERS).collect()
}

/// Whether a name is that of PHP's file for a visitor's session. The name alone lets somebody take the session over.
fn is_session(name: &str) -> bool {
    let id = path::file_name(name).strip_prefix("sess_").unwrap_or_default();
    id.len() >= 22 && !id.contains('.')
}

/// Recognises PHP's opening tags, also the short ones. Those of XML, such as `<?xml`, continue with a name.
fn starts_php(text: &str) -> bool {
    let Some(rest) = text.strip_prefix("<?") else { return false };
    rest.get(..3).is_some_and(|word| word.eq_ignore_ascii_case("php"))
        || !rest.starts_with(char::is_alphabetic)
}

/// Recognises databases, keys, and the output of dump programs.
fn by_marks(head: &str) -> Option<Private> {
    let has_dump_mark = |line: &str| DUMP_MARKS.iter().any(|mark| line.starts_with(mark));
    let begins_key = |line: &str| line.starts_with("-----BEGIN ") && line.contains("PRIVATE KEY");

    if head.starts_with("SQLite format 3\0") {
        Some(Private::Database)
    } else if head.starts_with("PGDMP") || head.lines().any(has_dump_mark) {
        Some(Private::Dump)
    } else if head.lines().any(begins_key) {
        Some(Private::Key)
    } else {
        None
    }
}

/// Whether a text is SQL with rows, although it may lack a dump program's header.
fn has_rows(text: &str) -> bool {
    let text = text.to_ascii_uppercase();
    let begins = |start: &&str| text.lines().any(|line| line.starts_with(start));
    ["CREATE TABLE ", "INSERT INTO "].iter().any(begins) && text.contains("INSERT INTO ")
}

/// Classifies any file by its content.
pub(crate) fn inspect(name: &str, file: &mut dyn ReadSeek) -> io::Result<Option<Private>> {
    let head = read_head(name, &mut *file)?;
    Ok(if is_archive(&head) { archive::inspect(name, file) } else { by_content(name, &head) })
}

/// The directories whose files Apache or an instance's front server serves.
pub fn served_directories(program: &Program) -> Vec<&str> {
    let has_apache = matches!(program.runtime, Runtime::Php | Runtime::Static) && program.command.is_none();
    let root = has_apache.then_some(&program.document_root);
    program.static_dirs.values().chain(root).map(String::as_str).collect()
}
