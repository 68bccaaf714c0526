//! Detects the code's assumptions about its server: mail, cron, writable directories, Windows and its own TLS.

use std::sync::LazyLock;

use regex::Regex;
use scp_client::shell::quoted;
use scp_model::{Name, Text};

use super::{
    Scope,
    report::{Findings, Observation, SourceLine, Subject},
};
use crate::{
    CronJob, Settings,
    detect::{
        index::{depth, pattern},
        source::{Source, Syntax, before},
    },
    path, texts,
};

static PHP_MAIL: LazyLock<Regex> =
    LazyLock::new(|| pattern(r"\b(?:mail|mb_send_mail)\s*\(|new\s+[\w\\]*PHPMailer\b"));
static OTHER_MAIL: LazyLock<Regex> = LazyLock::new(|| {
    pattern(r"\b(?:smtplib|django\.core\.mail|flask_mail|nodemailer|(?:javax|jakarta)[./]mail)\b")
});
static SCHEDULER: LazyLock<Regex> = LazyLock::new(|| {
    pattern(r"\b(?:node-cron|node-schedule|apscheduler|annotation[./]Scheduled|org[./]quartz)\b")
});
static ABSOLUTE_WRITE: LazyLock<Regex> = LazyLock::new(|| {
    pattern(
        r#"(?:\b(?:move_uploaded_file\s*\([^;\n]*,|(?:file_put_contents|mkdir|makedirs|writeFile|appendFile|createWriteStream|FileOutputStream|FileWriter)(?:Sync)?\s*\()|(?i-u:(?:uploads?|cache|lock|logs?|storage)_?(?:dir|directory|path|folder))['"\]\s]*[=,:])\s*['"](/(?:var|srv|home|opt|mnt|data)/[\w./-]*)"#,
    )
});
static DRIVE: LazyLock<Regex> = LazyLock::new(|| pattern(r"^[A-Za-z]:(?:\\\\?|/)\w\w"));
static INCLUDE: LazyLock<Regex> = LazyLock::new(|| {
    pattern(r#"\b(?:include|require)(?:_once)?[\s(]*(?:__DIR__\s*\.\s*)?['"]([\w./\\-]+)['"]"#)
});
static UPLOAD: LazyLock<Regex> =
    LazyLock::new(|| pattern(r"\b(?:move_uploaded_file\s*\(|multer\.diskStorage|secure_filename\s*\()"));
static OWN_TLS_TEST: LazyLock<Regex> =
    LazyLock::new(|| pattern(r"\breq(?:uest)?\.(?:secure|protocol)\b[^;]{0,200}redirect\("));
static PROXY_AWARE: LazyLock<Regex> =
    LazyLock::new(|| pattern(r"(?i)trust proxy|trustProxy|x-forwarded-proto"));
static BASE_PATH: LazyLock<Regex> = LazyLock::new(|| {
    pattern(
        r#"\b(?:FORCE_SCRIPT_NAME|APPLICATION_ROOT|BASE_URL|base_url|context-path)['"\]\s]*[=,:]\s*['"]?(?:https?://[\w.:-]+)?(/[\w-]+(?:/[\w-]+)*)"#,
    )
});
static CRON_LINE: LazyLock<Regex> = LazyLock::new(|| {
    pattern(
        r"^\s*((?:[0-9*][0-9*/,-]*\s+){3}[\w*/,-]+\s+[\w*/,-]+|@(?:hourly|daily|weekly|monthly|yearly))\s+([A-Za-z/].*)",
    )
});
static SCRIPT: LazyLock<Regex> = LazyLock::new(|| {
    pattern(
        r"(?:^|[\s/])(php|python|node)[0-9.]*\s+(?:-[fq]\s+)?([\w./-]+)((?: +[A-Za-z_-][\w:=-]*)*)\s*(?:$|[0-9]?>)",
    )
});

pub(super) fn visit(scope: &Scope<'_>, source: &Source<'_>, findings: &mut Findings) {
    let mut add = |offset: usize, observation: Observation| {
        findings.add(observation.at(SourceLine::of(source, offset)))
    };

    let mail = match source.syntax {
        Syntax::Php => PHP_MAIL.find_iter(&source.code).find(|call| source.is_global_call(call.start())),
        Syntax::Plain | Syntax::Xml => None,
        _ => OTHER_MAIL.find(&source.text),
    };

    if let Some(mail) = mail {
        let advice = texts::on_paas_goes_to_city();
        let note = Observation::note(Subject::Mail, texts::application_sends_mail());
        add(mail.start(), Observation { advice, ..note });
    }

    if scope.is_optional(source.file) {
        return;
    }

    if let Some(scheduler) = SCHEDULER.find(&source.text) {
        let message = texts::application_schedules_jobs_itself_so();
        add(scheduler.start(), Observation::warning(Subject::Cron, message, texts::make_them_cron_jobs_or()));
    }

    for write in ABSOLUTE_WRITE.captures_iter(&source.text) {
        if write[1].starts_with("/var/tmp") {
            continue;
        }
        let message = texts::code_writes_to_outside_package(&&write[1]);
        let advice = texts::list_directory_under_writable_in();
        add(write.get_match().start(), Observation::warning(Subject::Files, message, advice));
    }

    if source.syntax == Syntax::JavaScript
        && let Some(test) = OWN_TLS_TEST.find(&source.code)
        && !PROXY_AWARE.is_match(&source.text)
    {
        let message = texts::redirect_tests_connection_itself_so();
        add(test.start(), Observation::warning(Subject::Https, message, texts::set_trust_proxy_or_remove()));
    }

    let is_settings = ["conf", "sett", "application."].iter().any(|part| source.file.contains(part));
    if is_settings && let Some(base) = BASE_PATH.captures(&source.text) {
        let offset = base.get_match().start();
        if !before(&source.text, offset, 1).ends_with('_') {
            add(offset, Observation::note(Subject::Prefix, texts::setting_expects_url_path(&&base[1])));
        }
    }
}

/// Reports paths that work only on Windows. A large application is skipped, because it has such paths to
/// support installation there.
pub(super) fn windows(scope: &Scope<'_>, source: &Source<'_>, findings: &mut Findings) {
    if scope.is_product {
        return;
    }

    let mut warn = |offset: usize, message: Text, advice: Text| {
        findings
            .add(Observation::warning(Subject::Settings, message, advice).at(SourceLine::of(source, offset)));
    };

    for (offset, _) in source.strings_from(0).filter(|(_, string)| DRIVE.is_match(string)) {
        warn(offset, texts::path_on_drive_windows(), texts::replace_with_path_in_package());
    }

    if source.syntax == Syntax::Php {
        for include in INCLUDE.captures_iter(&source.text) {
            if let Some(file) = found_only_on_windows(scope, source, &include[1]) {
                let message = texts::only_windows_finds_under_name(&file);
                warn(include.get_match().start(), message, texts::use_forward_slashes_capitals_file());
            }
        }
    }
}

/// The file that an `include` of PHP finds only on Windows, which accepts backslashes and ignores case.
fn found_only_on_windows<'a>(scope: &'a Scope<'_>, source: &Source<'_>, included: &str) -> Option<&'a str> {
    let with_slashes = included.replace('\\', "/");
    let bases = [path::parent(source.file), ""];
    let candidates: Vec<String> =
        bases.iter().filter_map(|base| path::normalise(&format!("./{base}/{with_slashes}")).ok()).collect();

    let works_on_linux = with_slashes == included && candidates.iter().any(|file| scope.index.has(file));
    if works_on_linux {
        return None;
    }

    let mut files = scope.index.files.iter();
    let file = files.find(|file| candidates.iter().any(|candidate| candidate.eq_ignore_ascii_case(file)))?;
    Some(file)
}

pub(super) fn uploads(source: &Source<'_>, settings: &Settings, findings: &mut Findings) {
    if let Some(upload) = UPLOAD.find(&source.code)
        && settings.shared.as_ref().is_none_or(Vec::is_empty)
    {
        let message = texts::code_stores_uploads_but_their();
        let warning = Observation::warning(Subject::Files, message, texts::list_directory_under_shared_in());
        findings.unless_persistent.push(warning.at(SourceLine::of(source, upload.start())));
    }
}

/// Turns crontab lines that run a script of the package into cron jobs. Such lines in a manual are only
/// reported.
pub(super) fn scheduled_jobs(scope: &Scope<'_>, settings: &mut Settings, findings: &mut Findings) {
    let mut jobs: Vec<CronJob> = Vec::new();
    for file in scope.index.own(|file| is_crontab(file) || is_manual(file)) {
        for (line, text) in (1..).zip(scope.index.text(file).lines()) {
            let Some(entry) = CRON_LINE.captures(text) else { continue };
            if !entry[1].contains(['*', '@']) {
                continue;
            }

            let schedule = entry[1].split_whitespace().collect::<Vec<_>>().join(" ");
            let job = if is_crontab(file) { job(scope, &schedule, &entry[2], jobs.len()) } else { None };
            let observation = match (&job, &settings.cron) {
                (Some(job), _) => Observation {
                    advice: texts::schedules_in_application_time_zone(),
                    ..Observation::note(Subject::Cron, texts::cron_job_runs_at(&job.name, &schedule))
                },
                (None, Some(_)) => continue,
                (None, None) => Observation::warning(
                    Subject::Cron,
                    texts::cron_job_runs_at_schedule(&schedule),
                    texts::add_yourself_under_cron_in(),
                ),
            };

            findings.add(observation.at(SourceLine { file: file.to_owned(), line: Some(line) }));
            jobs.extend(job);
        }
    }

    let is_script =
        |file: &str| ["cron.php", "cron.py", "cron.js", "wp-cron.php"].contains(&path::file_name(file));
    if let Some(file) = scope.index.own(|file| is_script(file) && depth(file) <= 1).first()
        && !findings.has(Subject::Cron)
    {
        let advice = texts::check_present_server_crontab();
        let note = Observation::note(Subject::Cron, texts::name_suggests_cron_runs_script()).suspected();
        findings.add(Observation { advice, ..note.at(SourceLine::file(file)) });
    }

    if !jobs.is_empty() {
        settings.cron.get_or_insert(jobs);
    }
}

fn is_crontab(file: &str) -> bool {
    file.to_lowercase().contains("cron")
        && ["", "txt", "cron", "crontab", "tab"].contains(&&*path::extension(file))
}

fn is_manual(file: &str) -> bool {
    depth(file) == 0 && ["readme", "install"].iter().any(|prefix| file.to_lowercase().starts_with(prefix))
}

fn job(scope: &Scope<'_>, schedule: &str, command: &str, position: usize) -> Option<CronJob> {
    let script = SCRIPT.captures(command)?;
    // Find the longest suffix of the script's path on the old server that exists in the package.
    let mut suffixes = std::iter::successors(Some(&script[2]), |path| Some(path.split_once('/')?.1));
    let file = suffixes.find(|suffix| scope.index.has(suffix))?;
    let stem = path::file_name(file).split('.').next()?.to_lowercase().replace('_', "-");

    Some(CronJob {
        name: Name::new(format!("{stem}-{}", position + 1)).ok()?,
        schedule: schedule.to_owned(),
        command: format!("{} {}{}", &script[1], quoted(file), &script[3]),
    })
}
