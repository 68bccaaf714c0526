//! Detection: one pure function from a package's files to settings, with the evidence for each.

mod buildpack;
pub(crate) mod constraint;
mod fallback;
mod htaccess;
mod image;
pub(crate) mod index;
pub(crate) mod needs;
mod node;
pub(crate) mod php;
mod php_ini;
mod private;
pub(crate) mod python;
pub(crate) mod requirement;
mod ruby;
mod runtime;
pub(crate) mod shared;
mod site;
pub(crate) mod source;

use std::{fmt, io::Cursor};

use scp_model::{
    Text,
    app::{Program, Runtime, serving::Serving},
};

use self::index::Index;
use crate::{
    Error, Kind, Result, Settings,
    private::ReadSeek,
    restrictions::{Restriction, Scope},
    texts,
};

/// The files of a package.
pub trait Files {
    /// Normalised paths. Those of directories end with `/`, and are needed only for empty ones.
    fn list(&self) -> Vec<String>;
    /// The file's content, or at least its first MiB. `None` if it cannot be read.
    fn read(&self, path: &str) -> Option<Vec<u8>>;
    /// Like `read`, when only the first bytes of the file are needed.
    fn head(&self, path: &str, _bytes: u64) -> Option<Vec<u8>> {
        self.read(path)
    }
    /// Opens a file, to read all of it.
    fn reader(&self, path: &str) -> Option<Box<dyn ReadSeek>> {
        Some(Box::new(Cursor::new(self.read(path)?)))
    }
}

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Detection {
    /// The detected settings. The runtime is always set.
    pub settings: Settings,
    /// Dependencies have to be installed.
    pub needs_build: bool,
    pub findings: Vec<Finding>,
    /// The detected rules for serving files. They exclude the user's exceptions (`allow_private`), which are
    /// part of the settings.
    pub serving: Serving,
    pub(crate) needs: needs::Needs,
    pub(crate) restrictions: Vec<Restriction>,
    pub(crate) php: php::version::Versions,
    pub(crate) requirement: Option<requirement::Requirement>,
}

#[derive(Debug, Clone, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub struct Finding {
    pub topic: Topic,
    /// The file that is the evidence for the finding. A directory ends with `/`.
    pub file: String,
    /// Line number, starting at 1.
    pub line: Option<usize>,
    /// The consequence of the finding.
    pub reason: String,
    /// Only the advisor reads this, in the process that detects.
    #[serde(skip)]
    pub(crate) cause: Option<Cause>,
}

/// The causes that the advisor treats differently from the other findings of their topic.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Cause {
    /// The code needs an old version of PHP.
    OutdatedPhp,
    /// The application keeps its data in SQLite.
    Sqlite,
    /// The only evidence is a directory's name.
    DirectoryName,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub enum Topic {
    Runtime,
    DocumentRoot,
    Command,
    Dependencies,
    Build,
    Release,
    Static,
    Shared,
    InnerTls,
    Prefix,
    /// Files that are not served.
    Private,
    /// A warning, which changes no setting: the user should act.
    Warning,
    /// A warning that applies only to a disposable (not persistent) application.
    DisposableWarning,
}

impl Detection {
    /// Merges the stated and the detected settings. Stated ones take precedence.
    pub fn settings_under(&self, stated: &Settings) -> Settings {
        stated.clone().over(self.settings.clone())
    }

    pub fn program(&self, stated: &Settings) -> Program {
        let serving = Some(self.serving.clone());
        let mut program = Program { needs_build: self.needs_build, serving, ..Program::default() };
        for restriction in &self.restrictions {
            if let Scope::Path { closed, .. } = &restriction.scope
                && !program.closed_paths.contains(closed)
            {
                program.closed_paths.push(closed.clone());
            }
        }

        self.settings_under(stated).apply(&mut program);
        program
    }

    fn note(&mut self, topic: Topic, file: &str, reason: impl Into<String>) {
        self.findings.push(Finding::new(topic, file, reason));
    }

    fn note_at(&mut self, topic: Topic, file: &str, line: usize, reason: impl Into<String>) {
        self.findings.push(Finding { line: Some(line), ..Finding::new(topic, file, reason) });
    }
}

impl Finding {
    pub(crate) fn new(topic: Topic, file: &str, reason: impl Into<String>) -> Self {
        Self { topic, file: file.to_owned(), line: None, reason: reason.into(), cause: None }
    }
}

impl fmt::Display for Finding {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let line = self.line.map(|line| format!(":{line}")).unwrap_or_default();
        // Replace control characters, so that text from a package cannot control the terminal.
        let place = format!("{}{line}", self.file).replace(char::is_control, "?");
        let reason = self.reason.replace(char::is_control, "?");
        write!(f, "{}", scp_model::texts::explanation(&place, &reason))
    }
}

/// Detects how to run a package. Where the files are ambiguous, the user's settings in `stated` decide: the
/// runtime, the commands, the document root and Django's settings module.
pub fn detect(files: &dyn Files, stated: &Settings) -> Result<Detection> {
    let index = Index::new(files);
    let mut detection = Detection::default();
    let runtime = runtime::choose(&index, stated, &mut detection)?;
    detection.settings.runtime = Some(runtime.into());

    match runtime {
        Runtime::Php | Runtime::Static => {
            let detected = runtime::document_root(&index, runtime, &mut detection);
            let root = stated.document_root.clone().unwrap_or(detected);
            if runtime == Runtime::Static && has_command(stated) {
                // The command replaces Apache, so nothing serves the document root.
                detection.findings.retain(|finding| finding.topic != Topic::DocumentRoot);
            }

            htaccess::inspect(&index, &root, &mut detection);
            if runtime == Runtime::Php {
                let written = php::inspect(&index, stated, &root, &mut detection);
                shared::inspect(&index, written, &mut detection);
                php_ini::inspect(&index, &root, &mut detection);
            }
        }
        Runtime::Python => {
            let written = python::inspect(&index, stated, &mut detection)?;
            shared::inspect(&index, written, &mut detection);
        }
        Runtime::Node => {
            let written = node::inspect(&index, stated, &mut detection)?;
            shared::inspect(&index, written, &mut detection);
        }
        Runtime::Ruby => ruby::inspect(&index, stated, &mut detection)?,
        Runtime::Java => check_java(&index, stated)?,
        Runtime::Oci => image::inspect(&index, &mut detection),
    }

    detection.needs.add_database_files(&index);
    detection.requirement = requirement::find(&index, runtime);
    buildpack::inspect(&index, runtime, stated, &mut detection)?;

    let program = detection.program(stated);
    private::inspect(&index, &program, &mut detection)?;
    private::read_restrictions(&index, &program, &mut detection);
    Ok(detection)
}

pub(crate) fn kind(files: &dyn Files) -> Kind {
    runtime::kind(&Index::new(files)).0
}

fn has_command(stated: &Settings) -> bool {
    stated.command.as_ref().is_some_and(|command| !command.trim().is_empty())
}

/// The error for a package that does not show its command. `example` is quoted for a shell.
fn no_command(why: &Text, example: &str) -> Error {
    let remedy = texts::state_for_example_with_command(&example);
    Error::detection(texts::no_command_was_detected().colon(why).then(&remedy))
}

fn check_java(index: &Index<'_>, stated: &Settings) -> Result<()> {
    if has_command(stated) {
        return Ok(());
    }
    match runtime::kind(index).0 {
        Kind::War => Ok(()),
        Kind::Jar if runtime::has_main_class(index) => Ok(()),
        Kind::Jar => Err(Error::detection(texts::jar_cannot_be_started_meta())),
        Kind::Files | Kind::Oci => Err(runtime::java_advice(index)),
    }
}
