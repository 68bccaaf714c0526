//! Which runtime a package needs, and what a web server serves of it.

use scp_client::shell::quoted;
use scp_model::{Text, app::Runtime};

use super::{
    Detection, Topic, buildpack, has_command,
    index::{Index, depth},
    no_command, node, python, ruby,
};
use crate::{Error, Kind, Result, Settings, path, texts};

/// Candidate document roots, in order of preference.
const PHP_ROOTS: [&str; 9] =
    ["public", "web", "webroot", "public_html", "htdocs", "httpdocs", "docroot", "www", "html"];
const STATIC_ROOTS: [&str; 11] =
    ["dist", "build", "_site", "out", "public", "public_html", "htdocs", "httpdocs", "www", "html", "site"];
const INDEX_PAGES: [&str; 2] = ["index.html", "index.htm"];
const JAVA_BUILD_FILES: [&str; 4] = ["pom.xml", "build.gradle", "build.gradle.kts", "build.xml"];
const OTHER_LANGUAGES: [(&str, Language); 3] =
    [("go.mod", || "Go".into()), ("Cargo.toml", || "Rust".into()), ("Dockerfile", texts::container_image)];

type Language = fn() -> Text;

/// How strongly a file indicates the runtime.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Strength {
    /// A list of dependencies, which may be only for development tools.
    Hint,
    /// An HTML page, which any runtime may serve.
    Page,
    /// Code that may be the application.
    Code,
    /// The entry point of a web application.
    EntryPoint,
}

pub(super) struct Candidate {
    pub runtime: Runtime,
    pub strength: Strength,
    pub file: String,
}

/// The package's kind, and the file that reveals it.
pub(super) fn kind(index: &Index<'_>) -> (Kind, &'static str) {
    let has_layers = || index.text("manifest.json").contains("\"Layers\"");
    let has_classes = || index.files.iter().any(|file| file.ends_with(".class"));
    if index.has("oci-layout") && index.has("index.json") {
        (Kind::Oci, "oci-layout")
    } else if index.has("manifest.json") && has_layers() {
        (Kind::Oci, "manifest.json")
    } else if super::image::is_reference(index) {
        (Kind::Oci, scp_model::app::pull::REFERENCE_FILE)
    } else if index.directories.contains("WEB-INF") {
        (Kind::War, "WEB-INF/")
    } else if index.has("index.jsp") && !index.has("index.php") {
        (Kind::War, "index.jsp")
    } else if index.has("META-INF/MANIFEST.MF") && (has_main_class(index) || has_classes()) {
        (Kind::Jar, "META-INF/MANIFEST.MF")
    } else {
        (Kind::Files, "")
    }
}

pub(super) fn has_main_class(index: &Index<'_>) -> bool {
    index.text("META-INF/MANIFEST.MF").lines().any(|line| line.to_lowercase().starts_with("main-class:"))
}

pub(super) fn choose(index: &Index<'_>, stated: &Settings, found: &mut Detection) -> Result<Runtime> {
    let wanted = stated.runtime.as_ref().map(|choice| choice.runtime);
    let (runtime, nature, file) = match kind(index) {
        (Kind::Files, _) if wanted == Some(Runtime::Oci) => {
            return Err(Error::detection(texts::package_not_image_archive_has()));
        }
        (Kind::Files, _) => {
            return match wanted {
                Some(runtime) => Ok(runtime),
                None => from_files(index, stated, found),
            };
        }
        (Kind::War, file) => (Runtime::Java, texts::java_web_application_war(), file),
        (Kind::Jar, file) => (Runtime::Java, texts::java_archive_jar(), file),
        (Kind::Oci, file) => (Runtime::Oci, texts::oci_image(), file),
    };

    if let Some(wanted) = wanted.filter(|wanted| *wanted != runtime) {
        return Err(Error::detection(texts::package_as_shows_cannot_run(&nature, &file, &wanted, &runtime)));
    }

    found.note(Topic::Runtime, file, texts::package_what(&nature));
    Ok(runtime)
}

fn from_files(index: &Index<'_>, stated: &Settings, found: &mut Detection) -> Result<Runtime> {
    let mut candidates: Vec<Candidate> =
        [php_candidate(index), python::candidate(index), node::candidate(index), ruby::candidate(index)]
            .into_iter()
            .flatten()
            .collect();

    let by_command = stated.command.as_deref().and_then(runtime_of_command);
    if candidates.iter().any(|candidate| Some(candidate.runtime) == by_command) {
        candidates.retain(|candidate| Some(candidate.runtime) == by_command);
    } else if let Some(runtime) = by_command {
        return Ok(runtime);
    } else if !has_command(stated) {
        if candidates.iter().all(|candidate| candidate.strength < Strength::EntryPoint) {
            if index.first_of(&JAVA_BUILD_FILES[..3]).is_some() {
                return Err(java_advice(index));
            }
            if node::is_unbuilt_site(index, stated)? {
                found.note(Topic::Runtime, "package.json", texts::runtime_runtime(&Runtime::Node));
                return Ok(Runtime::Node);
            }
        }
        candidates.extend(static_candidate(index));
    }

    let strongest = candidates.iter().map(|candidate| candidate.strength).max();
    candidates.retain(|candidate| Some(candidate.strength) == strongest);

    match &candidates[..] {
        [] => for_program(index, stated, found),
        [Candidate { runtime, file, .. }] => {
            found.note(Topic::Runtime, file, texts::runtime_runtime(&runtime));
            Ok(*runtime)
        }
        [others @ .., last] => Err(ambiguous(others, last)),
    }
}

/// A package that brings its own program needs no language. It gets the smallest runtime, whose web server a command replaces.
fn for_program(index: &Index<'_>, stated: &Settings, found: &mut Detection) -> Result<Runtime> {
    let first_word = stated.command.as_deref().and_then(|command| command.split_whitespace().next());
    let started = first_word.map(|word| word.trim_start_matches("./")).filter(|file| index.has(file));
    let compiled = || {
        index
            .own(|file| depth(file) <= 1 && !file.contains(".so"))
            .into_iter()
            .find(|file| index.is_elf(file))
    };
    let Some(program) = started.or_else(compiled) else { return Err(unrecognised(index)) };

    if !has_command(stated) {
        let why = texts::is_program_must_listen_at_port(&program.escape_debug());
        return Err(no_command(&why, &quoted(&format!("./{program}"))));
    }

    found.note(Topic::Runtime, program, texts::program_needs_no_language());
    Ok(Runtime::Static)
}

/// The error for several candidates of the same strength.
fn ambiguous(others: &[Candidate], last: &Candidate) -> Error {
    let mut evidence = scp_model::texts::remark(&last.runtime, &last.file.escape_debug());
    for other in others.iter().rev() {
        evidence =
            scp_model::texts::or_runtime_file_rest(&other.runtime, &other.file.escape_debug(), &evidence);
    }

    let runtimes: Vec<String> = others.iter().map(|other| other.runtime.to_string()).collect();
    let options = scp_model::texts::runtime_or_runtime(&runtimes.join(" or --runtime "), &last.runtime);
    Error::detection(texts::runtime_ambiguous_could_be_choose(&evidence, &options))
}

fn runtime_of_command(command: &str) -> Option<Runtime> {
    command.split_whitespace().rev().find_map(|word| match path::file_name(word) {
        "python" | "python3" | "gunicorn" | "uvicorn" | "daphne" | "hypercorn" | "waitress-serve" => {
            Some(Runtime::Python)
        }
        "node" | "npm" | "npx" | "yarn" => Some(Runtime::Node),
        "ruby" | "bundle" | "puma" | "rackup" | "rails" => Some(Runtime::Ruby),
        "java" => Some(Runtime::Java),
        "php" => Some(Runtime::Php),
        _ => None,
    })
}

fn php_candidate(index: &Index<'_>) -> Option<Candidate> {
    let entry = php_root(index).map(|root| path::join(&root, "index.php")).filter(|file| index.has(file));
    let is_usual = |file: &str| depth(file) == 0 || PHP_ROOTS.contains(&path::parent(file));
    let (strength, file) = match entry {
        Some(file) if is_usual(&file) => (Strength::EntryPoint, file),
        // Any PHP file counts, because serving it as a static file would publish its source and passwords.
        _ => (Strength::Code, (*index.own_with_extension(&["php"]).first()?).to_owned()),
    };
    Some(Candidate { runtime: Runtime::Php, strength, file })
}

fn static_candidate(index: &Index<'_>) -> Option<Candidate> {
    let page = match static_root(index) {
        Some((_, page)) => page,
        None => {
            let pages = index.own_with_extension(&["html", "htm"]);
            let page = pages.first().copied().filter(|page| depth(page) == 0);
            page.or(index.first_of(&["Staticfile"]))?.to_owned()
        }
    };

    let is_other_code = index.first_of(&OTHER_LANGUAGES.map(|(file, _)| file)[..2]).is_some();
    (!is_other_code).then_some(Candidate { runtime: Runtime::Static, strength: Strength::Page, file: page })
}

fn php_root(index: &Index<'_>) -> Option<String> {
    let usual = PHP_ROOTS.into_iter().find(|root| index.has(&format!("{root}/index.php")));
    // In a framework, the root's `index.php` is only a stub for hosts that cannot change the document root.
    // In other applications it is the entry point, and `public/` is an ordinary folder.
    let is_framework = index.first_of(&["artisan", "spark", "bin/cake", "bin/console"]).is_some();

    // Recognise an `index.php` that only tells the administrator to change the document root.
    let page = index.text("index.php").to_lowercase().replace(' ', "");
    let is_notice = |root: &str| page.contains("documentroot") && page.contains(root) && !page.contains('$');
    match usual {
        Some(root) if is_framework || is_notice(root) || !index.has("index.php") && !has_root_page(index) => {
            Some(root.to_owned())
        }
        _ if index.has("index.php") || has_root_page(index) => Some(String::new()),
        _ => {
            let has_root_code = index.files.iter().any(|file| depth(file) == 0 && file.ends_with(".php"));
            let root =
                only_shallowest(index, "index.php").or_else(|| static_root(index).map(|(root, _)| root))?;
            (!has_root_code || PHP_ROOTS.contains(&root.as_str())).then_some(root)
        }
    }
}

fn has_root_page(index: &Index<'_>) -> bool {
    index.first_of(&INDEX_PAGES).is_some()
}

/// Finds the document root of a static site, and its index page.
fn static_root(index: &Index<'_>) -> Option<(String, String)> {
    let with_page = |root: &str| {
        let page = INDEX_PAGES.into_iter().map(|page| path::join(root, page)).find(|page| index.has(page))?;
        Some((root.to_owned(), page))
    };

    // Next to a `package.json`, the root's `index.html` is a bundler's input, so prefer the built output.
    let mut preferred = staticfile_root(index);
    if preferred.is_none() && index.has("package.json") {
        preferred = built_root(index);
    }
    if let Some(found) = preferred.and_then(|root| with_page(&root)) {
        return Some(found);
    }

    if let Some(found) = [""].into_iter().chain(STATIC_ROOTS).find_map(with_page) {
        return Some(found);
    }

    let root = only_shallowest(index, "index.html")?;
    if root.contains("templates") { None } else { with_page(&root) }
}

/// The directory that the `root:` line of a `Staticfile` names.
fn staticfile_root(index: &Index<'_>) -> Option<String> {
    let staticfile = index.text("Staticfile");
    staticfile.lines().find_map(|line| {
        let root = line.strip_prefix("root:")?.trim().trim_matches(['"', '\'']);
        path::normalise(root).ok()
    })
}

/// Where a bundler has put its result. Angular's is in `dist/NAME/browser`.
pub(super) fn built_root(index: &Index<'_>) -> Option<String> {
    STATIC_ROOTS[..4].iter().find_map(|root| {
        let pages = index.below(root).filter(|file| path::file_name(file) == "index.html");
        pages.min_by_key(|page| depth(page)).map(|page| path::parent(page).to_owned())
    })
}

/// The directory of the one file of this name that is nearest to the root.
fn only_shallowest(index: &Index<'_>, name: &str) -> Option<String> {
    match index.own_named(name)[..] {
        [first, second, ..] if depth(first) == depth(second) => None,
        [first, ..] => Some(path::parent(first).to_owned()),
        [] => None,
    }
}

pub(super) fn document_root(index: &Index<'_>, runtime: Runtime, found: &mut Detection) -> String {
    let root = if runtime == Runtime::Php {
        buildpack::php_document_root(index).or_else(|| php_root(index))
    } else {
        static_root(index).map(|(root, _)| root)
    };

    match &root {
        Some(root) if root.is_empty() => {}
        Some(root) => {
            found.note(Topic::DocumentRoot, &format!("{root}/"), texts::has_index_page_document_root())
        }
        None => found.note(Topic::DocumentRoot, "./", texts::no_index_page_was_found()),
    }

    let root = root.unwrap_or_default();
    found.settings.document_root = Some(root.clone());
    root
}

pub(super) fn java_advice(index: &Index<'_>) -> Error {
    let archives = index.own_with_extension(&["war", "jar"]);
    let mut archives: Vec<_> = archives.into_iter().filter(|file| !file.contains("wrapper")).collect();
    archives.sort_by_key(|file| !file.ends_with(".war"));
    archives.truncate(5);

    Error::detection(match archives[..] {
        [] => texts::package_has_no_war_or(),
        _ => texts::package_not_war_or_jar(&format!("{archives:?}")),
    })
}

fn unrecognised(index: &Index<'_>) -> Error {
    if !index.own_with_extension(&["war", "jar", "java"]).is_empty() {
        return java_advice(index);
    }

    if let Some((file, language)) = OTHER_LANGUAGES.into_iter().find(|(file, _)| index.has(file)) {
        return Error::detection(texts::no_runtime_fits_package_shows(&file, &language()));
    }

    let markers = ["package.json", "requirements.txt", "web.xml", "oci-layout"];
    let nested = index.own(|file| markers.contains(&path::file_name(file)));
    let mut sentences = vec![texts::no_runtime_was_detected_package()];
    if let Some(file) = nested.first() {
        sentences.push(texts::there_push_application_own_directory(&format!("{file:?}")));
    }
    sentences.push(texts::choose_one_use_runtime_with());
    Error::detection(Text::sentences(&sentences))
}
