//! PHP: Composer, code that PHP 8 no longer runs, and the directories that the code writes to.

pub(crate) mod extensions;
pub(crate) mod version;

use std::sync::LazyLock;

use regex::Regex;
use serde_json::Value;

use self::version::{Evidence, Need};
use super::{
    Cause, Detection, Finding, Topic, constraint,
    index::{Index, pattern},
    shared::Written,
};
use crate::{Settings, path, texts};

/// Maximum number of findings about legacy code. More examples do not change the advice.
const LEGACY_FINDINGS_MAX: usize = 3;
/// Known products, each with a file in the document root that identifies it, and its upload directory.
const PRODUCTS: [(&str, &str, &str); 7] = [
    ("spip.php", "SPIP", "IMG"),
    ("spip.php", "SPIP", "local"),
    ("doku.php", "DokuWiki", "data"),
    ("includes/WebStart.php", "MediaWiki", "images"),
    ("wp-settings.php", "WordPress", "wp-content/uploads"),
    ("core/lib/Drupal.php", "Drupal", "sites/default/files"),
    ("includes/bootstrap.inc", "Drupal", "sites/default/files"),
];

static WRITE_CALL: LazyLock<Regex> = LazyLock::new(|| {
    pattern(
        r#"\b(move_uploaded_file|file_put_contents|mkdir|imagejpeg|imagepng)\s*\(|\bfopen\s*\(.*,\s*['"][wax]"#,
    )
});
/// Matches a PHP string that starts with a directory name, and any expression concatenated before it, such as `__DIR__ .`.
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
    let manifest: Value = serde_json::from_str(&index.text("composer.json")).unwrap_or_default();
    composer(index, &manifest, found);
    found.needs.add_composer_file(&manifest);

    let mut written = product_directories(index, root);
    let is_known_product = !written.is_empty();
    let is_default_php = stated.runtime.as_ref().is_none_or(|choice| choice.root.is_none());
    let mut evidence = Evidence::default();

    let mut mentioned = Vec::new();
    let mut has_write_call = false;
    for file in index.own_with_extension(&["php", "inc", "phtml"]) {
        let text = index.text(file);
        evidence.add(file, &text);
        if !version::is_bundled(index, root, file) {
            found.needs.add_php_file(file, &text);
        }
        if !is_known_product {
            has_write_call |= WRITE_CALL.is_match(&text);
            mentioned.extend(directories_in(index, root, file, &text));
        }
    }

    found.php = evidence.conclude(index, root, manifest["require"]["php"].as_str());
    found.needs.old_php = found.php.proof_of_7.as_ref().map(|construct| {
        let reason = texts::so_runtime_is_php_7_4(&construct.description);
        Finding { line: construct.line, ..Finding::new(Topic::Runtime, &construct.file, reason) }
    });
    if is_default_php {
        warn_of_version(found);
    }
    if has_write_call {
        written.extend(mentioned);
    }
    written
}

/// Warns of outdated PHP constructs. A push drops the warnings if it selects PHP 7.4 because of them.
fn warn_of_version(found: &mut Detection) {
    let (removed_in, advice) = match found.php.need {
        Need::Php74 | Need::Doubtful => (8, texts::if_application_fails_push_with()),
        Need::Older => (7, texts::no_runtime_has_version_php()),
        Need::Current | Need::Later => return,
    };

    if let Some(required) = &found.php.constraint
        && !constraint::admits(required, version::CURRENT)
    {
        return;
    }

    let constructs = found.php.constructs.iter().filter(|construct| construct.removed_in == removed_in);
    for construct in constructs.take(LEGACY_FINDINGS_MAX) {
        let reason = scp_model::texts::sentences(&construct.description, &advice);
        found.findings.push(Finding {
            line: construct.line,
            cause: Some(Cause::OutdatedPhp),
            ..Finding::new(Topic::Warning, &construct.file, reason)
        });
    }
}

fn composer(index: &Index<'_>, manifest: &Value, found: &mut Detection) {
    // A name without a slash is PHP itself or an extension.
    let has_requirements =
        manifest["require"].as_object().is_some_and(|list| list.keys().any(|name| name.contains('/')));
    let vendor = manifest["config"]["vendor-dir"].as_str().and_then(|vendor| path::normalise(vendor).ok());
    let vendor = vendor.unwrap_or_else(|| "vendor".to_owned());
    if has_requirements && !index.below(&vendor).any(|file| file.ends_with(".php")) {
        found.needs_build = true;
        found.needs.runs_composer = true;
        let reason = texts::package_has_no_so_composer(&vendor);
        found.note(Topic::Dependencies, "composer.json", reason);
    }
}

fn product_directories(index: &Index<'_>, root: &str) -> Vec<Written> {
    let in_root =
        PRODUCTS.map(|(file, product, uploads)| (path::join(root, file), product, path::join(root, uploads)));
    let products = in_root.into_iter().chain([("artisan".to_owned(), "Laravel", "storage/app".to_owned())]);

    let written = |(file, product, directory): (String, &str, String)| {
        let evidence = texts::stores_uploads_there(&product);
        index.has(&file).then_some(Written {
            directory,
            file,
            line: None,
            evidence,
            cause: None,
            is_certain: true,
        })
    };
    products.filter_map(written).collect()
}

/// Finds the directories that a PHP file writes to, and those that it merely mentions if their names are
/// typical of writable directories.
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

        // Accept a directory that the package lacks only if its parent exists.
        let has_parent =
            |place: &&String| !place.contains('/') || index.directories.contains(path::parent(place));
        if !is_absolute && let Some(directory) = existing.or(places.first().filter(has_parent)) {
            let evidence =
                if call.is_some() { texts::line_writes() } else { texts::code_writes_files_line_names() };
            written.push(Written {
                directory: directory.clone(),
                file: file.to_owned(),
                line: Some(number),
                evidence,
                cause: None,
                is_certain: false,
            });
        }
    }
    written
}
