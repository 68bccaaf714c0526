//! Which runtime a package needs, and what a web server serves of it.

use scp_model::app::Runtime;

use super::{
    Detection, Topic, buildpack, has_command,
    index::{Index, depth},
    node, python, ruby,
};
use crate::{Error, Kind, Result, Settings, path};

/// Candidate document roots, in order of preference.
const PHP_ROOTS: [&str; 9] =
    ["public", "web", "webroot", "public_html", "htdocs", "httpdocs", "docroot", "www", "html"];
const STATIC_ROOTS: [&str; 11] =
    ["dist", "build", "_site", "out", "public", "public_html", "htdocs", "httpdocs", "www", "html", "site"];
const INDEX_PAGES: [&str; 2] = ["index.html", "index.htm"];
const JAVA_BUILD_FILES: [&str; 4] = ["pom.xml", "build.gradle", "build.gradle.kts", "build.xml"];
const OTHER_LANGUAGES: [(&str, &str); 3] =
    [("go.mod", "Go"), ("Cargo.toml", "Rust"), ("Dockerfile", "a container image")];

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
            return Err(Error::detection(
                "the package is not an image archive: it has neither oci-layout nor the manifest.json of `docker \
                 save`. Save the image with `docker save -o image.tar IMAGE`, and push that file",
            ));
        }
        (Kind::Files, _) => return wanted.map_or_else(|| from_files(index, stated, found), Ok),
        (Kind::War, file) => (Runtime::Java, "a Java web application (WAR)", file),
        (Kind::Jar, file) => (Runtime::Java, "a Java archive (JAR)", file),
        (Kind::Oci, file) => (Runtime::Oci, "an OCI image", file),
    };

    if let Some(wanted) = wanted.filter(|wanted| *wanted != runtime) {
        return Err(Error::detection(format!(
            "the package is {nature}, as {file} shows, and cannot run on the runtime {wanted}. Use --runtime {runtime}"
        )));
    }

    found.note(Topic::Runtime, file, format!("the package is {nature}"));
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
            node::check_front_end(index, stated)?;
        }
        candidates.extend(static_candidate(index));
    }

    let strongest = candidates.iter().map(|candidate| candidate.strength).max();
    candidates.retain(|candidate| Some(candidate.strength) == strongest);

    match &candidates[..] {
        [] => Err(unrecognised(index)),
        [Candidate { runtime, file, .. }] => {
            found.note(Topic::Runtime, file, format!("the runtime is {runtime}"));
            Ok(*runtime)
        }
        several => {
            let list =
                |form: fn(&Candidate) -> String| several.iter().map(form).collect::<Vec<_>>().join(" or ");
            Err(Error::detection(format!(
                "the runtime is ambiguous: it could be {}. Choose with {}",
                list(|candidate| format!("{} ({})", candidate.runtime, candidate.file.escape_debug())),
                list(|candidate| format!("--runtime {}", candidate.runtime))
            )))
        }
    }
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
            let page = || static_root(index).map(|(root, _)| root);
            only_shallowest(index, "index.php")
                .or_else(page)
                .filter(|root| !has_root_code || PHP_ROOTS.contains(&&**root))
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

    let staticfile = index.text("Staticfile");
    let named = staticfile
        .lines()
        .find_map(|line| path::normalise(line.strip_prefix("root:")?.trim().trim_matches(['"', '\''])).ok());

    // Next to a `package.json`, the root's `index.html` is a bundler's input, so prefer the built output.
    let built = || index.has("package.json").then(|| built_root(index)).flatten();
    let named = named.or_else(built).and_then(|root| with_page(&root));
    named.or_else(|| [""].into_iter().chain(STATIC_ROOTS).find_map(with_page)).or_else(|| {
        with_page(&only_shallowest(index, "index.html").filter(|root| !root.contains("templates"))?)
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
        Some(root) => found.note(
            Topic::DocumentRoot,
            &format!("{root}/"),
            "it has the index page, and is the document root",
        ),
        None => {
            found.note(Topic::DocumentRoot, "./", "no index page was found, so the whole package is served")
        }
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
        [] => "the package has no WAR or JAR, and Java sources are not compiled here. Build the project, for example \
               with `mvn package`, and push the WAR or JAR"
            .to_owned(),
        _ => format!("the package is not a WAR or JAR itself. Push the one to run by its own path: {archives:?}"),
    })
}

fn unrecognised(index: &Index<'_>) -> Error {
    if !index.own_with_extension(&["war", "jar", "java"]).is_empty() {
        return java_advice(index);
    }

    if let Some((file, language)) = OTHER_LANGUAGES.into_iter().find(|(file, _)| index.has(file)) {
        return Error::detection(format!(
            "no runtime fits the package: {file} shows that it is the source of {language}. Build an image, save it \
             with `docker save -o image.tar IMAGE`, and push that file"
        ));
    }

    let markers = ["package.json", "requirements.txt", "web.xml", "oci-layout"];
    let nested = index.own(|file| markers.contains(&path::file_name(file)));
    let hint =
        nested.first().map(|file| format!(" There is {file:?}: push the application's own directory."));

    Error::detection(format!(
        "no runtime was detected: the package's root has no index.php, requirements.txt, package.json, WEB-INF or \
         index.html.{} To choose one, use --runtime with php, python, node, java, ruby or static",
        hint.unwrap_or_default()
    ))
}
