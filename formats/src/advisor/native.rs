//! PHP extensions, programs and libraries that the code needs and the runtimes lack.

mod known;

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::LazyLock,
};

use regex::Regex;
use scp_model::{Text, app::Runtime};

use self::known::{COMPILED_DRIVERS, HARMLESS_PROGRAMS, PHP_USES, PROGRAMS, WRAPPERS};
use super::{
    Scope,
    dependencies::dependencies,
    report::{Findings, MigrationPath, Observation, Severity, SourceLine, Subject},
};
use crate::{
    Settings,
    detect::{
        index::pattern,
        php::extensions::{self, Availability},
        source::{Source, Syntax, before},
    },
    path, texts,
};

/// A feature test within this many bytes before a call is assumed to guard the call.
const GUARD_BYTES: usize = 1500;
/// A feature that is used in this many non-optional files counts as required, even if the code tests for it.
const CENTRAL_FILES_MIN: usize = 4;

static PHP_USE: LazyLock<Regex> = LazyLock::new(|| {
    pattern(&format!(r"\b(?:{})\b", PHP_USES.map(|(_, usage)| format!("({usage})")).join("|")))
});
static PHP_TEST: LazyLock<Regex> = LazyLock::new(|| {
    pattern(r#"(?:function_exists|extension_loaded|class_exists|is_callable)\s*\(\s*['"]?\\*([A-Za-z0-9]+)"#)
});
static PHP_RUN: LazyLock<Regex> =
    LazyLock::new(|| pattern(r"\b(?:exec|shell_exec|system|passthru|popen|proc_open)\s*\(|`"));
static OTHER_RUN: LazyLock<Regex> = LazyLock::new(|| {
    pattern(
        r"\b(?:subprocess\.(?:run|call|check_call|check_output|Popen)|os\.(?:system|popen)|(?:exec|execFile|spawn)(?:Sync)?|ProcessBuilder)\s*\(",
    )
});
static CAN_RUN: LazyLock<Regex> =
    LazyLock::new(|| pattern(r"subprocess|os\.system|os\.popen|child_process|ProcessBuilder|getRuntime"));
static RUN_GUARD: LazyLock<Regex> = LazyLock::new(|| {
    pattern(r"is_executable|\bwhich\s*\(|canExecute|FileNotFoundError|PHP_OS|(?:sys|process)\.platform")
});
static MAPFILE: LazyLock<Regex> = LazyLock::new(|| pattern(r"(?ism)^\s*MAP\s.*^\s*LAYER\s"));

/// Software that the application needs, and that the runtimes lack.
struct Need {
    observation: Observation,
    /// The Debian package that provides the software, or an empty name.
    package: String,
}

#[derive(Default)]
pub(super) struct Native {
    needs: Vec<Need>,
    /// The extensions that `composer.json` requires.
    required_extensions: Vec<(String, SourceLine)>,
    extension_uses: Vec<(&'static str, Observation)>,
    /// Name prefixes of the features whose presence the PHP code tests before it uses them.
    tested: BTreeSet<String>,
    computed_command: Option<SourceLine>,
    /// For each extension or program: its first use in each file that is not optional.
    central_uses: BTreeMap<&'static str, Vec<SourceLine>>,
    /// For each program: the first line that names it and runs a command built at run time.
    commands: BTreeMap<&'static str, SourceLine>,
}

impl Native {
    pub fn new(scope: &Scope<'_>) -> Self {
        let mut native = Self::default();
        for (name, place) in dependencies(scope) {
            native.add_dependency(scope, &name, place);
        }

        for file in scope.index.own_with_extension(&["map"]) {
            if !file.ends_with(".js.map")
                && !file.ends_with(".css.map")
                && MAPFILE.is_match(&scope.index.text(file))
            {
                let message = texts::application_needs_native_map_server();
                native.need(scope, message, "cgi-mapserver", SourceLine::file(file));
            }
        }

        let is_binary =
            |file: &str| ["", "so", "cgi", "fcgi", "exe", "dll"].contains(&&*path::extension(file));
        if scope.runtime != Some(Runtime::Oci) {
            for file in scope.index.own(is_binary) {
                let (message, advice) = match scope.index.bytes(file)[..] {
                    [0x7f, b'E', b'L', b'F', ..] => {
                        (texts::package_has_native_program_or(), texts::runs_only_if_debian_12())
                    }
                    [b'M', b'Z', ..] => {
                        (texts::package_has_program_for_windows(), texts::cannot_run_here_check_whether())
                    }
                    _ => continue,
                };

                let observation =
                    Observation::warning(Subject::Native, message, advice).at(SourceLine::file(file));
                native.needs.push(Need { observation, package: String::new() });
            }
        }

        native
    }

    fn add_dependency(&mut self, scope: &Scope<'_>, name: &str, place: SourceLine) {
        if scope.runtime == Some(Runtime::Php)
            && let Some(extension) = name.strip_prefix("ext-")
        {
            self.required_extensions.push((extension.to_owned(), place));
        } else if let Some((_, package)) = WRAPPERS.iter().find(|(wrapper, _)| *wrapper == name) {
            let message = texts::dependency_needs_native_software_which(&name, &package);
            let observation = lacks_software(message).at(place);
            self.needs.push(Need { observation, package: (*package).into() });
        } else if let Some((_, other)) = COMPILED_DRIVERS.iter().find(|(driver, _)| *driver == name) {
            let message = texts::dependency_compiled_when_installed_builds(&name);
            let advice = texts::use_or_include_wheel_in(&other);
            let observation = Observation::warning(Subject::Native, message, advice).at(place);
            self.needs.push(Need { observation, package: String::new() });
        }
    }

    fn need(&mut self, scope: &Scope<'_>, message: Text, package: &str, place: SourceLine) {
        let is_optional = scope.is_optional(&place.file);
        let blocker = lacks_software(message).at(place);
        let observation = if is_optional { blocker.optional() } else { blocker };
        self.needs.push(Need { observation, package: package.to_owned() });
    }

    pub fn visit(&mut self, scope: &Scope<'_>, source: &Source<'_>) {
        match source.syntax {
            Syntax::Php => {
                self.visit_extensions(scope, source);
                let is_call =
                    |found: &regex::Match<'_>| found.as_str() == "`" || source.is_global_call(found.start());
                self.visit_commands(scope, source, PHP_RUN.find_iter(&source.code).filter(is_call));
            }
            Syntax::Plain | Syntax::Xml if path::file_name(source.file) == "Aptfile" => {
                self.visit_aptfile(scope, source)
            }
            Syntax::Plain | Syntax::Xml => {}
            Syntax::Class if CAN_RUN.is_match(&source.text) => self.visit_names(scope, source),
            _ if CAN_RUN.is_match(&source.text) => {
                // Check the receiver, because `exec` is also a method of regular expressions and databases.
                let is_call = |found: &regex::Match<'_>| {
                    let receiver = before(&source.code, found.start(), 15);
                    !found.as_str().starts_with("exec")
                        || !receiver.ends_with('.')
                        || ["rocess.", "cp.", "Runtime()."].iter().any(|end| receiver.ends_with(end))
                };
                self.visit_commands(scope, source, OTHER_RUN.find_iter(&source.code).filter(is_call));
            }
            _ => {}
        }

        let is_settings = source.syntax == Syntax::Python && source.file.contains("settings");
        if is_settings && let Some(offset) = source.text.find("django.contrib.gis") {
            let message = texts::geodjango_needs_native_libraries_gdal();
            let observation = lacks_software(message).at(SourceLine::of(source, offset));
            self.needs.push(Need { observation, package: "gdal-bin".into() });
        }
    }

    fn visit_aptfile(&mut self, scope: &Scope<'_>, source: &Source<'_>) {
        // Accept only valid Debian package names. apt could take anything else for an option at the
        // VM's first boot.
        let is_package = |name: &&str| {
            name.starts_with(|c: char| c.is_ascii_alphanumeric())
                && name.chars().all(|c| c.is_ascii_alphanumeric() || "+-.".contains(c))
        };

        for line in source.text.lines() {
            let without_comment = line.split('#').next().unwrap_or(line);
            for name in without_comment.split_whitespace().filter(is_package) {
                let message = texts::application_asks_for_system_package(&name);
                self.need(scope, message, name, scope.place_of(source.file, name));
            }
        }
    }

    fn visit_extensions(&mut self, scope: &Scope<'_>, source: &Source<'_>) {
        self.tested.extend(PHP_TEST.captures_iter(&source.text).map(|test| test[1].to_lowercase()));
        for usage in PHP_USE.captures_iter(&source.code) {
            let offset = usage.get_match().start();
            let Some((_, (name, _))) = (1..).zip(PHP_USES).find(|(group, _)| usage.get(*group).is_some())
            else {
                continue;
            };

            if source.is_global_call(offset) {
                let blocker = lacks_extension(name).at(SourceLine::of(source, offset));

                // In a large application, a file named after the extension is probably one of several
                // optional backends, so do not count it as a use.
                let is_backend = scope.is_product && source.file.to_lowercase().contains(stem(name));
                if !is_backend && !scope.is_optional(source.file) && !source.is_fallback(offset) {
                    self.count_use(name, SourceLine::of(source, offset));
                }

                let usage = match (is_backend, scope.is_optional(source.file)) {
                    _ if source.is_fallback(offset) => blocker.fallback(),
                    (true, _) => blocker.unlikely(),
                    (false, true) => blocker.optional(),
                    (false, false) => blocker,
                };
                self.extension_uses.push((name, usage));
            }
        }
    }

    fn visit_commands<'t>(
        &mut self,
        scope: &Scope<'_>,
        source: &Source<'_>,
        calls: impl Iterator<Item = regex::Match<'t>>,
    ) {
        let mut is_computed = false;
        for call in calls {
            // Only brackets and formatting may come between the call and the command.
            let is_direct = |start: &usize| {
                let between =
                    source.code[call.end()..*start].replace("sprintf", "").replace("escapeshellcmd", "");
                between.trim_start_matches(['f', ' ', '\t', '\r', '\n', '(', '[']).len() <= 1
            };

            let command = source.strings_from(call.end()).next().filter(|(start, _)| is_direct(start));
            match command.and_then(|(_, command)| program(command)) {
                Some(name) if HARMLESS_PROGRAMS.split_whitespace().any(|harmless| harmless == name) => {}
                Some(name) => self.add_program(scope, source, call.start(), name),
                None if call.as_str() == "`" => {}
                None if source.is_fallback(call.start()) => {}
                None => {
                    is_computed = true;
                    let line = source.text[call.end()..].split([';', '\n']).next().unwrap_or_default();
                    if let Some((name, _)) = PROGRAMS.iter().find(|(name, _)| line.contains(name)) {
                        self.commands.entry(name).or_insert_with(|| SourceLine::of(source, call.start()));
                    }
                    self.computed_command.get_or_insert_with(|| SourceLine::of(source, call.start()));
                }
            }
        }

        if is_computed {
            self.visit_names(scope, source);
        }

        // If commands are built at run time, count any mention of a known program as a use, because its path
        // often comes from a setting named after it.
        if is_computed && !scope.is_optional(source.file) {
            for (name, _) in PROGRAMS.iter() {
                if let Some(offset) = source.text.find(name) {
                    self.count_use(name, SourceLine::of(source, offset));
                }
            }
        }
    }

    fn count_use(&mut self, name: &'static str, place: SourceLine) {
        let places = self.central_uses.entry(name).or_default();
        if places.last().is_none_or(|last| last.file != place.file) {
            places.push(place);
        }
    }

    /// Finds strings that name a well-known program or its path, in a file that runs commands built at run
    /// time.
    fn visit_names(&mut self, scope: &Scope<'_>, source: &Source<'_>) {
        for (offset, string) in source.strings_from(0) {
            let is_path = ["/usr/bin/", "/usr/local/bin/", "/usr/lib/cgi-bin/"]
                .iter()
                .any(|prefix| string.starts_with(prefix));
            let is_needed = |name: &&str| match is_path {
                true => !HARMLESS_PROGRAMS.split_whitespace().any(|harmless| harmless == *name),
                false => PROGRAMS.iter().any(|(known, _)| known == name) || string.starts_with("convert -"),
            };

            if let Some(name) = program(string).filter(is_needed) {
                self.add_program(scope, source, offset, name);
            }
        }
    }

    fn add_program(&mut self, scope: &Scope<'_>, source: &Source<'_>, offset: usize, name: &str) {
        let package = match name {
            "convert" | "identify" => "imagemagick",
            "gs" => "ghostscript",
            "mysqldump" | "mariadb-dump" | "pg_dump" => {
                let advice = texts::managed_database_has_automatic_backups();
                let warning = Observation { advice, ..lacks_program(name).optional() };
                let observation = warning.at(SourceLine::of(source, offset));
                self.needs.push(Need { observation, package: String::new() });
                return;
            }
            "java" if scope.runtime == Some(Runtime::Java) => return,
            _ => PROGRAMS.iter().find(|(known, _)| *known == name).map_or("", |(_, package)| package),
        };

        let blocker = lacks_program(name).at(SourceLine::of(source, offset));
        let is_optional =
            scope.is_optional(source.file) || RUN_GUARD.is_match(before(&source.code, offset, GUARD_BYTES));

        // Treat these programs as minor in a large application, which runs many small tools only for diagnosis or as a fallback.
        let is_minor = scope.is_product && (package.is_empty() || name == "gs");
        let observation = if source.is_fallback(offset) {
            blocker.fallback()
        } else if is_minor {
            blocker.unlikely()
        } else if is_optional {
            blocker.optional()
        } else {
            blocker
        };
        self.needs.push(Need { observation, package: package.to_owned() });
    }

    /// Adds the packages of needed PHP extensions to the settings.
    pub fn conclude(mut self, settings: &mut Settings, findings: &mut Findings) {
        for (name, place) in self.required_extensions {
            add_extension(&name, lacks_extension(&name).at(place), settings, findings);
        }

        for (name, mut places) in self.central_uses {
            if places.len() < CENTRAL_FILES_MIN {
                continue;
            }

            let place = self.commands.remove(name).unwrap_or_else(|| places.swap_remove(0));
            match PROGRAMS.iter().find(|(known, _)| *known == name) {
                Some((_, package)) => {
                    let observation = lacks_program(name).at(place);
                    self.needs.push(Need { observation, package: (*package).to_owned() });
                }
                None => add_extension(name, lacks_extension(name).at(place), settings, findings),
            }
        }

        for (name, usage) in self.extension_uses {
            let advice = texts::code_tests_for_first_check();
            let is_tested = self.tested.iter().any(|tested| tested.starts_with(stem(name)));
            let observation = if is_tested { Observation { advice, ..usage.unlikely() } } else { usage };
            add_extension(name, observation, settings, findings);
        }

        for Need { mut observation, package } in self.needs {
            if observation.severity == Severity::Blocker && !package.is_empty() {
                observation.advice = observation.advice.then(&texts::to_try_on_paas_push_with(&package));
                findings.packages.insert(package);
            }
            findings.add(observation);
        }

        if let Some(SourceLine { file, line }) = self.computed_command {
            let line = line.map(|line| format!(":{line}")).unwrap_or_default();
            findings.note_unknown(texts::which_programs_run_by_commands(&format!("{file}{line}")).period());
        }
    }
}

fn lacks_software(message: Text) -> Observation {
    Observation::needs_vm(Subject::Native, message, texts::install_in_vm_oci_image())
}

fn lacks_program(name: &str) -> Observation {
    lacks_software(texts::code_runs_program_which_no(&name))
}

/// Reports the use of an extension, as far as the runtimes lack it. `usage` is the finding if no package can add it.
fn add_extension(name: &str, usage: Observation, settings: &mut Settings, findings: &mut Findings) {
    let package = extensions::package(name);
    let is_needed = usage.severity == Severity::Blocker;
    let availability = extensions::availability(name);

    // Another finding may still require a VM, which does not have the runtime's packages.
    if is_needed && !extensions::is_built_in(name) {
        findings.packages.insert(package.clone());
    }

    let advice = texts::to_add_it_push_with(&package);
    match availability {
        Availability::Included => {}
        Availability::Addable if is_needed => {
            let packages = settings.packages.get_or_insert_default();
            if !packages.contains(&package) {
                packages.push(package);
            }
            let requires = MigrationPath::Paas;
            findings.add(Observation { severity: Severity::Warning, requires, advice, ..usage });
        }
        Availability::Addable => {
            let advice = usage.advice.then(&advice);
            findings.add(Observation { advice, ..usage });
        }
        Availability::Missing => findings.add(usage),
    }
}

/// The prefix of the names of an extension's functions and classes.
fn stem(extension: &str) -> &str {
    extension.trim_end_matches(['2', 'd', 'u'])
}

fn lacks_extension(name: &str) -> Observation {
    let message = texts::code_uses_php_extension_which(&name);
    Observation::needs_vm(Subject::Extension, message, texts::install_in_vm_oci_image())
}

/// The program that a command starts with, unless it is a file of the package.
fn program(command: &str) -> Option<&str> {
    let is_wrapper = |word: &&str| {
        ["env", "exec", "nice", "nohup", "sudo", "timeout"].contains(&path::file_name(word))
            || word.parse::<u32>().is_ok()
    };

    let first = command.split_whitespace().find(|word| !is_wrapper(word))?;
    let is_relative_path = !first.starts_with('/') && first.contains('/');
    if is_relative_path {
        return None;
    }

    let name = path::file_name(first);
    let is_name = name.len() > 1
        && name.starts_with(|c: char| c.is_ascii_lowercase())
        && name.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"_-.".contains(&byte));
    (is_name && !name.ends_with(".exe")).then_some(name)
}
