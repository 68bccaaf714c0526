//! PHP: Composer, code that PHP 8 no longer runs, and the directories that the code writes to.

use std::{collections::BTreeSet, sync::LazyLock};

use regex::Regex;
use serde_json::Value;

use super::{
    Detection, Topic,
    index::{Index, pattern},
    shared::Written,
};
use crate::{Settings, config::line_at, path};

/// More examples do not change the advice.
const LEGACY_FINDINGS_MAX: usize = 3;
/// A file in the document root that shows a product, and where that product stores uploads.
const PRODUCTS: [(&str, &str, &str); 3] = [
    ("wp-settings.php", "WordPress", "wp-content/uploads"),
    ("core/lib/Drupal.php", "Drupal", "sites/default/files"),
    ("includes/bootstrap.inc", "Drupal", "sites/default/files"),
];

static CLASS: LazyLock<Regex> = LazyLock::new(|| pattern(r"(?i)\bclass\s+(\w+)[^{;()]*\{"));
static METHOD: LazyLock<Regex> =
    LazyLock::new(|| pattern(r"(?i)\b(static\s+(?:public\s+)?)?function\s+&?(\w+)\s*\("));
static NAMESPACE: LazyLock<Regex> = LazyLock::new(|| pattern(r"(?i)\bnamespace\s+[\w\\]+\s*[;{]"));
static REMOVED: LazyLock<Regex> = LazyLock::new(|| {
    pattern(r"\b(each|create_function|get_magic_quotes_gpc|get_magic_quotes_runtime|money_format)\s*\(")
});
static WRITE_CALL: LazyLock<Regex> = LazyLock::new(|| {
    pattern(
        r#"\b(move_uploaded_file|file_put_contents|mkdir|imagejpeg|imagepng)\s*\(|\bfopen\s*\(.*,\s*['"][wax]"#,
    )
});
/// A string that starts with a directory, and what precedes it.
static DIRECTORY: LazyLock<Regex> = LazyLock::new(|| {
    pattern(
        r#"(__DIR__\s*\.\s*|__FILE__\s*\)\s*\.\s*|[\w\])]\s*\.\s*)?['"]((?:\.{0,2}/)*[A-Za-z_][\w-]*(?:/[\w-]+)*)(/|['"])"#,
    )
});
static USUAL_DIRECTORY: LazyLock<Regex> =
    LazyLock::new(|| pattern(r#"['"/](uploads?|cache|thumbs|thumbnails|attachments)/"#));

pub(super) fn inspect(
    index: &Index<'_>,
    stated: &Settings,
    root: &str,
    found: &mut Detection,
) -> Vec<Written> {
    composer(index, found);
    let mut written = product_directories(index, root);
    let is_known_product = !written.is_empty();
    let is_default_php = stated.runtime.as_ref().is_none_or(|choice| choice.root.is_none());
    let mut legacy_findings = 0;
    let mut mentioned = Vec::new();
    let mut has_write_call = false;
    for file in index.own_with_extension(&["php", "inc", "phtml"]) {
        let text = index.text(file);
        if is_default_php
            && legacy_findings < LEGACY_FINDINGS_MAX
            && let Some((offset, construct)) = legacy_construct(&text)
        {
            legacy_findings += 1;
            let reason = format!("{construct}. If the application fails, push it with --runtime php7.4");
            found.note_at(Topic::Warning, file, line_at(&text, offset), reason);
        }
        if !is_known_product {
            has_write_call |= WRITE_CALL.is_match(&text);
            mentioned.extend(directories_in(index, root, file, &text));
        }
    }
    written.extend(mentioned.into_iter().filter(|_| has_write_call));
    written
}

fn composer(index: &Index<'_>, found: &mut Detection) {
    let manifest: Value = serde_json::from_str(&index.text("composer.json")).unwrap_or_default();
    // Without a slash it is PHP itself or an extension.
    let has_requirements =
        manifest["require"].as_object().is_some_and(|list| list.keys().any(|name| name.contains('/')));
    let vendor = manifest["config"]["vendor-dir"].as_str().and_then(|vendor| path::normalise(vendor).ok());
    let vendor = vendor.unwrap_or_else(|| "vendor".to_owned());
    if has_requirements && !index.below(&vendor).any(|file| file.ends_with(".php")) {
        found.needs_build = true;
        let reason = format!("the package has no {vendor}/, so Composer installs its dependencies");
        found.note(Topic::Dependencies, "composer.json", reason);
    }
}

fn product_directories(index: &Index<'_>, root: &str) -> Vec<Written> {
    let in_root =
        PRODUCTS.map(|(file, product, uploads)| (path::join(root, file), product, path::join(root, uploads)));
    let products = in_root.into_iter().chain([("artisan".to_owned(), "Laravel", "storage/app".to_owned())]);
    let written = |(file, product, directory): (String, &str, String)| {
        let evidence = format!("{product} stores uploads there");
        index.has(&file).then_some(Written { directory, file, line: None, evidence, is_certain: true })
    };
    products.filter_map(written).collect()
}

/// Directories that a line writes to, and those with a usual name that a line mentions.
fn directories_in(index: &Index<'_>, root: &str, file: &str, text: &str) -> Vec<Written> {
    let mut written = Vec::new();
    if !WRITE_CALL.is_match(text) && !USUAL_DIRECTORY.is_match(text) {
        return written;
    }
    for (number, line) in (1..).zip(text.lines()) {
        let call = WRITE_CALL.find(line);
        let is_comment = line.trim_start().starts_with(['*', '#', '/']);
        if is_comment || (call.is_none() && !USUAL_DIRECTORY.is_match(line)) {
            continue;
        }
        let arguments = &line[call.map_or(0, |call| call.start())..];
        let is_directory = |literal: &regex::Captures<'_>| match call {
            Some(call) => {
                &literal[3] == "/" || (call.as_str().starts_with("mkdir") && !arguments.contains('['))
            }
            None => {
                &literal[3] == "/" && USUAL_DIRECTORY.is_match(&format!("/{}/", path::file_name(&literal[2])))
            }
        };
        let Some(literal) = DIRECTORY.captures_iter(arguments).find(is_directory) else { continue };
        let before = literal.get(1).map_or("", |before| before.as_str());
        let is_absolute = before.is_empty() && literal[2].starts_with('/');
        let bases = if before.starts_with("__") {
            vec![path::parent(file)]
        } else {
            vec![root, path::parent(file), ""]
        };
        let places =
            bases.into_iter().filter_map(|base| path::normalise(&format!("./{base}/{}", &literal[2])).ok());
        let places: Vec<String> = places.collect();
        let existing = places.iter().find(|place| index.directories.contains(*place));
        // A directory that the package lacks is only believed where its parent exists.
        let has_parent =
            |place: &&String| !place.contains('/') || index.directories.contains(path::parent(place));
        if let Some(directory) = existing.or(places.first().filter(has_parent)).filter(|_| !is_absolute) {
            let evidence = if call.is_some() {
                "this line writes to it"
            } else {
                "the code writes files, and this line names it"
            };
            let (directory, file, evidence) = (directory.clone(), file.to_owned(), evidence.to_owned());
            written.push(Written { directory, file, line: Some(number), evidence, is_certain: false });
        }
    }
    written
}

/// The first construct that works in PHP 7.4 but not in PHP 8, and its offset.
fn legacy_construct(text: &str) -> Option<(usize, String)> {
    // Separating code from comments costs more than looking for a suspect first.
    let repeats_name = || {
        let classes: BTreeSet<String> =
            CLASS.captures_iter(text).map(|class| class[1].to_lowercase()).collect();
        !classes.is_empty()
            && METHOD.captures_iter(text).any(|method| classes.contains(&method[2].to_lowercase()))
    };
    if !REMOVED.is_match(text) && (NAMESPACE.is_match(text) || !repeats_name()) {
        return None;
    }
    let code = code_only(text);
    old_constructor(&code).or_else(|| removed_call(text, &code))
}

fn old_constructor(code: &str) -> Option<(usize, String)> {
    if NAMESPACE.is_match(code) {
        return None;
    }
    let classes: Vec<_> =
        CLASS.captures_iter(code).filter_map(|class| Some((class.get(0)?, class.get(1)?))).collect();
    classes.iter().enumerate().find_map(|(position, (head, name))| {
        let end = classes.get(position + 1).map_or(code.len(), |(next, _)| next.start());
        let body = &code[head.end()..end];
        let mut depth = 1;
        let close = body.bytes().position(|byte| {
            depth += i32::from(byte == b'{') - i32::from(byte == b'}');
            depth == 0
        });
        let methods: Vec<_> = METHOD.captures_iter(&body[..close.unwrap_or(body.len())]).collect();
        let named = |wanted: &str| methods.iter().find(|method| method[2].eq_ignore_ascii_case(wanted));
        let old =
            named(name.as_str()).filter(|old| old.get(1).is_none() && named("__construct").is_none())?;
        let construct = format!(
            "PHP 8 does not call the constructor of {}, which is named like its class",
            name.as_str()
        );
        Some((head.end() + old.get(0)?.start(), construct))
    })
}

fn removed_call(text: &str, code: &str) -> Option<(usize, String)> {
    REMOVED.captures_iter(code).find_map(|call| {
        let name = call.get(1)?;
        let before = code[..name.start()].trim_end();
        let is_other =
            ["->", "::", "$", "function", "function &", "new"].iter().any(|end| before.ends_with(end));
        let is_guarded =
            ["'", "\""].iter().any(|quote| text.contains(&format!("{quote}{}{quote}", name.as_str())))
                || code.contains("PHP_VERSION")
                || code.contains(&format!("function {}(", name.as_str()));
        (!is_other && !is_guarded)
            .then(|| (name.start(), format!("{}() does not exist in PHP 8", name.as_str())))
    })
}

/// The text with HTML, comments and strings replaced by spaces, so that offsets stay the same.
fn code_only(text: &str) -> String {
    let after = |rest: &str, end: &str| rest.find(end).map_or(rest.len(), |at| at + end.len());
    let mut code = " ".repeat(after(text, "<?"));
    while code.len() < text.len() {
        let rest = &text[code.len()..];
        let plain = rest.bytes().position(|byte| b"?/#'\"<".contains(&byte)).unwrap_or(rest.len());
        code.push_str(&rest[..plain]);
        let rest = &rest[plain..];
        let skipped = match rest.as_bytes() {
            [] => 0,
            [b'?', b'>', ..] => after(rest, "<?"),
            [b'/', b'*', ..] => after(rest, "*/"),
            [b'/', b'/', ..] | [b'#', ..] => {
                let line = &rest[..after(rest, "\n")];
                line.find("?>").unwrap_or(line.len())
            }
            [b'<', b'<', b'<', ..] => {
                let head = after(rest, "\n");
                head + after(&rest[head..], rest[3..head].trim().trim_matches(['\'', '"']))
            }
            [quote @ (b'\'' | b'"'), string @ ..] => {
                let mut is_escaped = false;
                let end = string.iter().position(|byte| {
                    let is_end = byte == quote && !is_escaped;
                    is_escaped = *byte == b'\\' && !is_escaped;
                    is_end
                });
                end.map_or(rest.len(), |end| end + 2)
            }
            _ => 1,
        };
        code.push_str(&" ".repeat(skipped));
    }
    code
}
