//! Django's settings, as far as their text shows them. What is computed or read from the environment stays unknown.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::LazyLock,
};

use regex::Regex;
use scp_client::shell::quoted;

use super::gunicorn;
use crate::{
    Settings,
    config::{self, line_at},
    detect::{
        Cause, Detection, Finding, Topic,
        index::{Index, depth, pattern},
        shared::Written,
        source::{Source, Syntax},
    },
    path, texts,
};

const MODULE_VARIABLE: &str = "DJANGO_SETTINGS_MODULE";
/// Maximum depth of `from .base import *`. The limit also ends cycles.
const IMPORT_DEPTH_MAX: usize = 3;
const IMPORTS_MAX: usize = 4;

static MODULE: LazyLock<Regex> =
    LazyLock::new(|| pattern(r#"DJANGO_SETTINGS_MODULE['"][\s,\]=]*['"]([\w.]+)"#));
static IMPORT: LazyLock<Regex> = LazyLock::new(|| pattern(r"(?m)^from\s+(\.?)([\w.]+)\s+import\s+\*"));
static ASSIGNMENT: LazyLock<Regex> = LazyLock::new(|| pattern(r"(?m)^([A-Z_]+)\s*=\s*([^#\r\n]+)"));
static LITERAL: LazyLock<Regex> = LazyLock::new(|| pattern(r#"['"]([^'"]*)['"]"#));
static ANCHOR: LazyLock<Regex> = LazyLock::new(|| pattern(r"\b(__file__|[A-Z][A-Z_]+)\b"));
/// A URL pattern's path, and the start of its view.
static ROUTE: LazyLock<Regex> = LazyLock::new(|| pattern(r"\b(?:re_path|path|url)\(\s*([^,]+),\s*([^,\s]+)"));
static UP: LazyLock<Regex> = LazyLock::new(|| pattern(r"dirname\(|\.parents\[([0-9])\]|\.parent\b"));

struct Assignment {
    file: String,
    line: usize,
    expression: String,
    /// The expression as a path: in the package, or absolute.
    path: Option<String>,
}

type Assignments = BTreeMap<String, Assignment>;

pub(super) fn manage_py<'a>(index: &'a Index<'_>) -> Option<&'a str> {
    let is_django = |file: &&str| depth(file) <= 1 && index.text(file).to_lowercase().contains("django");
    index.own_named("manage.py").into_iter().find(is_django)
}

pub(super) fn inspect(
    index: &Index<'_>,
    manage: &str,
    stated: &Settings,
    found: &mut Detection,
) -> Option<Written> {
    let base = path::parent(manage);
    let module = stated.env.get(MODULE_VARIABLE).cloned();
    let module = module.or_else(|| Some(MODULE.captures(&index.text(manage))?[1].to_owned()));
    let mut settings = Assignments::new();
    let file = module.and_then(|module| module_file(index, base, &module));
    if let Some(file) = file.or_else(|| Some((*index.own_named("settings.py").first()?).to_owned())) {
        read(index, base, &file, 0, &mut settings);
    }
    command(index, base, &settings, found);

    let manage_command = |task: &str| format!("python {} {task} --noinput", quoted(manage));
    found.settings.release = Some(manage_command("migrate"));
    found.note(Topic::Release, manage, texts::each_release_runs_migrate_first());

    // Run `collectstatic` only if `STATIC_ROOT` is set, because it fails otherwise.
    if let Some(root) = settings.get("STATIC_ROOT") {
        found.settings.build = Some(manage_command("collectstatic"));
        found.note_at(Topic::Build, &root.file, root.line, texts::build_runs_collectstatic());
    }
    serve(&settings, "STATIC", found);

    match media_view(index, &settings) {
        Some(file) => found.note(Topic::Static, file, texts::own_view_answers_for_media()),
        None => serve(&settings, "MEDIA", found),
    }
    warn(index, &settings, found);

    let media = settings.get("MEDIA_ROOT")?;
    let file = media.file.clone();
    let evidence = texts::django_media_root();
    Some(Written {
        directory: media.path.clone()?,
        file,
        line: Some(media.line),
        evidence,
        cause: None,
        is_certain: false,
    })
}

fn module_file(index: &Index<'_>, base: &str, module: &str) -> Option<String> {
    let stem = path::join(base, &module.replace('.', "/"));
    [format!("{stem}.py"), format!("{stem}/__init__.py")].into_iter().find(|file| index.has(file))
}

fn read(index: &Index<'_>, base: &str, file: &str, depth: usize, settings: &mut Assignments) {
    let text = index.text(file);
    if depth < IMPORT_DEPTH_MAX {
        for import in IMPORT.captures_iter(&text).take(IMPORTS_MAX) {
            let from = if import[1].is_empty() { base } else { path::parent(file) };
            if let Some(imported) = module_file(index, from, &import[2]) {
                read(index, base, &imported, depth + 1, settings);
            }
        }
    }

    for (line, code) in (1..).zip(text.lines()) {
        let Some(assignment) = ASSIGNMENT.captures(code) else { continue };
        let expression = assignment[2].trim().to_owned();
        let path = evaluate(&expression, file, settings);
        settings
            .insert(assignment[1].to_owned(), Assignment { file: file.to_owned(), line, expression, path });
    }
}

/// Evaluates a path expression. Understands `__file__` and earlier names, `dirname`, `.parent`, and the
/// strings that are joined to them.
fn evaluate(expression: &str, file: &str, settings: &Assignments) -> Option<String> {
    let is_complete = expression.matches('(').count() == expression.matches(')').count();
    if !is_complete || expression.contains(['{', '%']) {
        return None;
    }

    let code = LITERAL.replace_all(expression, "");
    if ["env", "config(", " if "].iter().any(|word| code.contains(word)) {
        return None;
    }

    let literals: Vec<String> =
        LITERAL.captures_iter(expression).map(|literal| literal[1].to_owned()).collect();
    let mut start = match ANCHOR.find(&code).map(|anchor| anchor.as_str()) {
        Some("__file__") => file.to_owned(),
        Some(name) => settings.get(name)?.path.clone()?,
        None if code.trim().is_empty() && !literals.is_empty() => {
            return config::shared_directory(&literals.concat()).ok();
        }
        None => return None,
    };

    for up in UP.captures_iter(&code) {
        let extra: usize = up.get(1).and_then(|index| index.as_str().parse().ok()).unwrap_or_default();
        start += &"/..".repeat(extra + 1);
    }

    let inside = path::normalise(&format!("./{start}/{}", literals.join("/"))).ok()?;
    Some(if start.starts_with('/') && !start.starts_with("/..") { format!("/{inside}") } else { inside })
}

fn literal(assignment: &Assignment) -> Option<&str> {
    let found = LITERAL.captures(&assignment.expression)?;
    (found[0].len() == assignment.expression.len()).then_some(found.get(1)?.as_str())
}

fn command(index: &Index<'_>, base: &str, settings: &Assignments, found: &mut Detection) {
    let wsgi = wsgi_from_settings(index, base, settings).or_else(|| wsgi_from_file_name(index, base));
    if let Some(Wsgi { file, target }) = wsgi {
        let command = gunicorn(index, base, &target);
        found.note(Topic::Command, &file, texts::command_command(&command));
        found.settings.command = Some(command);
    }
}

/// The project's WSGI application.
struct Wsgi {
    file: String,
    /// The application's name for gunicorn, as `module:object`.
    target: String,
}

fn wsgi_from_settings(index: &Index<'_>, base: &str, settings: &Assignments) -> Option<Wsgi> {
    let (module, object) = literal(settings.get("WSGI_APPLICATION")?)?.rsplit_once('.')?;
    Some(Wsgi { file: module_file(index, base, module)?, target: format!("{module}:{object}") })
}

fn wsgi_from_file_name(index: &Index<'_>, base: &str) -> Option<Wsgi> {
    let file = index.own_named("wsgi.py").into_iter().find(|file| path::is_within(file, base))?;
    let module = file[base.len()..].trim_start_matches('/').trim_end_matches(".py").replace('/', ".");
    Some(Wsgi { file: file.to_owned(), target: format!("{module}:application") })
}

/// The file in which a view of the application answers for the files below `MEDIA_URL`. It may check a login, which serving
/// them would bypass. Django's own `serve` and `static(…)` check none, and only stand in for the web server.
fn media_view<'a>(index: &'a Index<'_>, settings: &Assignments) -> Option<&'a str> {
    let prefix = format!("{}/", literal(settings.get("MEDIA_URL")?)?.trim_matches('/'));
    let is_guard = |path: &str, view: &str| {
        let is_below =
            LITERAL.captures(path).is_some_and(|text| text[1].trim_start_matches('^').starts_with(&prefix));
        let takes_files = path.contains(['<', '(']) || view.starts_with("include(");
        let is_open = view == "serve" || view.trim_matches(['\'', '"']).ends_with("static.serve");
        (is_below || path.contains("MEDIA_URL")) && takes_files && !is_open
    };

    let is_routing = |file: &str| path::extension(file) == "py" && file.contains("urls");
    index.own(is_routing).into_iter().find(|file| {
        let source = Source::read(index, file, Syntax::Python);
        ROUTE.captures_iter(&source.text).any(|route| is_guard(&route[1], &route[2]))
    })
}

/// Serves static files or media from a directory, because Django itself serves neither in production.
fn serve(settings: &Assignments, family: &str, found: &mut Detection) {
    let Some(url) = settings.get(&format!("{family}_URL")) else { return };

    let root = settings.get(&format!("{family}_ROOT")).and_then(|root| root.path.as_deref());
    let directory = root.and_then(|root| config::shared_directory(root).ok());
    match (literal(url).map(config::prefix), directory) {
        (Some(Ok(prefix)), Some(directory)) if !prefix.is_empty() => {
            found.note_at(Topic::Static, &url.file, url.line, texts::served_from(&prefix, &directory));
            found.settings.static_dirs.insert(prefix, directory);
        }
        (Some(Ok(prefix)), None) => {
            let reason = texts::root_not_set_plain_path(&family, &prefix);
            found.note_at(Topic::Warning, &url.file, url.line, reason);
        }
        _ => {}
    }
}

fn warn(index: &Index<'_>, settings: &Assignments, found: &mut Detection) {
    if let Some(hosts) = settings.get("ALLOWED_HOSTS").filter(|hosts| hosts.expression == "[]") {
        let reason = "ALLOWED_HOSTS is empty, so Django answers every request with 400. Add the application's host names";
        found.note_at(Topic::Warning, &hosts.file, hosts.line, reason);
    }

    let Some(databases) = settings.get("DATABASES") else { return };

    let files: BTreeSet<&String> = settings.values().map(|setting| &setting.file).collect();
    let reads_url = files.into_iter().any(|file| index.text(file).to_lowercase().contains("database_url"));
    let text = index.text(&databases.file);
    if let Some(offset) = text.find("backends.sqlite3")
        && !reads_url
        && text.matches("db.backends.").count() == 1
    {
        let reason = "the database is SQLite: each instance has its own file, which is lost with the instance. Read \
                      DATABASE_URL in the settings, and push with --db postgres";
        found.findings.push(Finding {
            line: Some(line_at(&text, offset)),
            cause: Some(Cause::Sqlite),
            ..Finding::new(Topic::DisposableWarning, &databases.file, reason)
        });
    }
}
