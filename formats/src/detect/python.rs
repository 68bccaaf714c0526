//! Python: the application object of Flask, FastAPI and the like, or a Django project.

mod django;

use std::sync::LazyLock;

use regex::Regex;
use scp_client::shell::quoted;
use scp_model::app::Runtime;

use super::{
    Detection, Topic, has_command,
    index::{Index, depth, pattern},
    no_command,
    runtime::{Candidate, Strength},
    shared::{self, Written},
};
use crate::{Result, Settings, config::line_at, path, texts};

const DEPENDENCY_FILES: [&str; 4] = ["requirements.txt", "pyproject.toml", "setup.py", "Pipfile"];
/// Module names, in order of preference.
const USUAL_MODULES: [&str; 7] =
    ["wsgi.py", "asgi.py", "app.py", "main.py", "application.py", "server.py", "run.py"];
/// Options for gunicorn. Without threads, a slow client occupies a worker, which is killed after 30 s.
/// Keep-alive is off, because with threads gunicorn would keep connections open for 2 s, and could close one
/// just as the router sends a request.
pub(crate) const GUNICORN_THREADS: &str = " --threads 16 --keep-alive 0";
const ASGI_FRAMEWORKS: [&str; 4] = ["FastAPI", "Starlette", "Quart", "Litestar"];

static OBJECT: LazyLock<Regex> = LazyLock::new(|| {
    pattern(
        r"(?m)^(\w+)\s*(?::[^=\n]+)?=\s*(?:\w+\.)?(Flask|Bottle|FastAPI|Starlette|Quart|Litestar|create_app|get_wsgi_application)\(",
    )
});
static FUNCTION: LazyLock<Regex> = LazyLock::new(|| {
    pattern(
        r"(?m)^def (?:(create_app|make_app)\((?:\s*\w+[^=,()]*=[^,()]*,?)*\s*\)|(app|application)\(\s*env\w*\s*,)",
    )
});

/// The Python application object that the web server imports.
struct Application {
    file: String,
    line: usize,
    object: String,
    is_factory: bool,
    is_asgi: bool,
}

fn application(index: &Index<'_>) -> Option<Application> {
    let mut files = index.own(|file| file.ends_with(".py") && depth(file) <= 2);
    let rank = |file: &str| {
        USUAL_MODULES.iter().position(|name| *name == path::file_name(file)).unwrap_or(usize::MAX)
    };
    files.sort_by_key(|file| (depth(file), rank(file)));

    files.into_iter().find_map(|file| application_in(index, file))
}

fn application_in(index: &Index<'_>, file: &str) -> Option<Application> {
    let text = index.text(file);
    let found = OBJECT.captures(&text).or_else(|| FUNCTION.captures(&text))?;
    let is_function = found[0].starts_with("def ");
    let is_factory = is_function && found.get(1).is_some();

    let is_asgi = match found.get(2).map_or("create_app", |callee| callee.as_str()) {
        "create_app" => {
            let evidence = text.to_lowercase() + &dependencies(index);
            !evidence.contains("flask")
                && ASGI_FRAMEWORKS.iter().any(|name| evidence.contains(&name.to_lowercase()))
        }
        callee => ASGI_FRAMEWORKS.contains(&callee),
    };

    let object = found.get(1).or(found.get(2))?;
    let line = line_at(&text, object.start());
    Some(Application { file: file.to_owned(), line, object: object.as_str().to_owned(), is_factory, is_asgi })
}

/// The text of all lists of dependencies, in lower case.
fn dependencies(index: &Index<'_>) -> String {
    let lists = DEPENDENCY_FILES.into_iter().chain(index.below("requirements"));
    lists.map(|file| index.text(file).to_lowercase() + "\n").collect()
}

pub(super) fn candidate(index: &Index<'_>) -> Option<Candidate> {
    let dependency_file = index.first_of(&DEPENDENCY_FILES);
    let entry_file = match django::manage_py(index) {
        Some(manage) => Some(manage.to_owned()),
        None => application(index).map(|application| application.file),
    };

    let (strength, file) = match entry_file {
        Some(file) if dependency_file.is_some() || depth(&file) == 0 => (Strength::EntryPoint, file),
        Some(file) => (Strength::Code, file),
        None => match index.first_of(&USUAL_MODULES) {
            Some(file) => (Strength::Code, file.to_owned()),
            None => (Strength::Hint, dependency_file?.to_owned()),
        },
    };
    Some(Candidate { runtime: Runtime::Python, strength, file })
}

pub(super) fn inspect(index: &Index<'_>, stated: &Settings, found: &mut Detection) -> Result<Vec<Written>> {
    found.needs_build = true;
    match index.first_of(&DEPENDENCY_FILES) {
        Some(file @ "Pipfile") => found.note(Topic::Warning, file, texts::builds_do_not_read_run()),
        Some(file) => found.note(Topic::Dependencies, file, texts::dependencies_installed_with_pip()),
        None => {
            found.note(Topic::Warning, "requirements.txt", texts::missing_so_application_dependencies_not())
        }
    }

    let mut written = shared::upload_settings(index, &["py"]);
    if let Some(manage) = django::manage_py(index) {
        written.extend(django::inspect(index, manage, stated, found));
    } else if let Some(application) = application(index) {
        let command = server_command(index, &application);
        found.note_at(Topic::Command, &application.file, application.line, texts::command_command(&command));
        found.settings.command = Some(command);
    } else if let Some(file) = index.first_of(&USUAL_MODULES[2..]) {
        found.note(Topic::Command, file, texts::command_python_which_must_listen(&file));
        found.settings.command = Some(format!("python {file}"));
    }

    if found.settings.command.is_none() && !has_command(stated) {
        let example = "'gunicorn --bind 0.0.0.0:$PORT module:app'";
        return Err(no_command(&texts::no_django_flask_or_fastapi(), example));
    }
    Ok(written)
}

fn server_command(index: &Index<'_>, application: &Application) -> String {
    // A `src` directory that is not a Python package is the root for imports.
    let top = application.file.split_once('/').map_or("", |(top, _)| top);
    let base = if top == "src" && !index.has("src/__init__.py") { top } else { "" };
    let module = application.file[base.len()..].trim_start_matches('/').trim_end_matches(".py");
    let target = format!("{}:{}", module.trim_end_matches("/__init__").replace('/', "."), application.object);
    match (application.is_asgi, application.is_factory) {
        (false, false) => gunicorn(index, base, &target),
        (false, true) => gunicorn(index, base, &format!("{target}()")),
        (true, is_factory) => {
            let directory = if base.is_empty() { String::new() } else { format!(" --app-dir {base}") };
            let factory = if is_factory { " --factory" } else { "" };
            format!("uvicorn --host 0.0.0.0 --port $PORT{directory}{factory} {}", quoted(&target))
        }
    }
}

fn gunicorn(index: &Index<'_>, base: &str, target: &str) -> String {
    let directory = if base.is_empty() { String::new() } else { format!(" --chdir {}", quoted(base)) };
    // Add no thread options if `gunicorn.conf.py` sets its own, because the command line would override it.
    let config = index.text("gunicorn.conf.py");
    let sets_threads = config.contains("worker_class") || config.contains("threads");
    let threads = if sets_threads { "" } else { GUNICORN_THREADS };
    format!("gunicorn --bind 0.0.0.0:$PORT{threads}{directory} {}", quoted(target))
}
