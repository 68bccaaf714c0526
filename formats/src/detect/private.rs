//! The private files in the directories that a web server of the platform serves, and the paths that are closed.

use std::{collections::BTreeMap, sync::LazyLock};

use regex::Regex;
use scp_model::{
    Text,
    app::{
        Program, Runtime,
        serving::{Private, Serving},
    },
};

use super::{
    Detection, Finding, Topic,
    index::{Index, pattern},
};
use crate::{
    Error, Result, path,
    private::{self, is_in_library, is_public_format, is_script, is_worth_naming, served_directories},
    restrictions::{self, Restriction, Scope},
    texts,
};

/// The number of file names that a finding lists for each kind of private file.
const NAMES_MAX: usize = 10;
/// Maximum number of denied files. Each becomes a rule of the web server, and is stored with the release.
const DENIED_MAX: usize = 100;
/// A rule of an `.htaccess` that hands files to PHP.
static PHP_HANDLER: LazyLock<Regex> = LazyLock::new(|| {
    pattern(concat!(
        r"(?im)^[ \t]*(?:Add(?:Handler|Type)|<Files.*>[^<#]*(?:SetHandler|ForceType))",
        r#"[ \t]+"?(?:application/x-httpd-php|php7?-script)(?:["\s].*)??$"#,
    ))
});

/// Reports the files that must not be served. Those that are recognisable only by content, not by name, are
/// also added to the deny list.
pub(super) fn inspect(index: &Index<'_>, program: &Program, detection: &mut Detection) -> Result<()> {
    let serving: Serving = program.serving.clone().unwrap_or_default();
    let mut directories = served_directories(program);
    let is_war = program.runtime == Runtime::Java && super::runtime::kind(index).0 == crate::Kind::War;
    if is_war {
        // Tomcat serves the whole package.
        directories.push("");
    }

    let mut by_kind: BTreeMap<Private, Vec<&str>> = BTreeMap::new();
    for file in index.files.iter().filter(|file| !serving.allows(file)) {
        let is_internal = is_war && ["WEB-INF", "META-INF"].iter().any(|dir| path::is_within(file, dir));
        if is_internal {
            continue;
        }

        let enclosing = directories.iter().filter(|directory| path::is_within(file, directory));
        let Some(directory) = enclosing.max_by_key(|directory| directory.len()) else {
            continue;
        };

        let by_name = Private::by_name(file[directory.len()..].trim_start_matches('/'));
        let Some(kind) = by_name.or_else(|| by_content(index, program, file)) else { continue };

        // An `.htaccess` may have a script run, so only the server can decide about that.
        if by_name.is_none() && (kind != Private::Script || is_war) {
            detection.serving.denied.insert(file.clone());
        }
        if is_worth_naming(file) {
            by_kind.entry(kind).or_default().push(file);
        }
    }

    if detection.serving.denied.len() > DENIED_MAX
        && let Some(last) = detection.serving.denied.last()
    {
        return Err(Error::detection(texts::more_than_dumps_databases_or(&DENIED_MAX, &format!("{last:?}"))));
    }

    for (kind, files) in by_kind {
        let reason = not_served(kind, &files[1..]).then(&texts::serve_such_file_push_with());
        detection.note(Topic::Private, files[0], reason);
    }

    Ok(())
}

/// Says why a file is not served, and names the `others` of its kind.
fn not_served(kind: Private, others: &[&str]) -> Text {
    let reason = if kind == Private::Logins {
        scp_model::texts::looks_like_logins_not_served()
    } else if kind == Private::Configuration {
        scp_model::texts::looks_like_configuration_not_served()
    } else {
        scp_model::texts::looks_like_not_served(&kind.description())
    };
    if others.is_empty() {
        return reason;
    }

    let named = if others.len() > NAMES_MAX { NAMES_MAX - 1 } else { others.len() };
    let (shown, more) = others.split_at(named);
    let shown = shown.join(", ");
    let files = match more.len() {
        0 => shown.into(),
        count => scp_model::texts::more(&format!("{shown},"), &count),
    };
    reason.semicolon(&scp_model::texts::nor_files(&files))
}

fn by_content(index: &Index<'_>, program: &Program, file: &str) -> Option<Private> {
    let is_run = match program.runtime {
        Runtime::Php => ["php", "phtml"].contains(&&*path::extension(file)),
        Runtime::Java => ["jsp", "jspx"].contains(&&*path::extension(file)),
        Runtime::Static | Runtime::Python | Runtime::Node | Runtime::Ruby | Runtime::Oci => false,
    };

    if is_run || is_in_library(file) || is_public_format(file) {
        return None;
    }
    if is_script(file) {
        return Some(Private::Script);
    }

    let kind = private::inspect(file, &mut *index.reader(file)?).ok()?;
    kind.filter(|kind| *kind != Private::Password || !runs_page(index, program, file))
}

/// Whether an `.htaccess` has PHP run a page.
fn runs_page(index: &Index<'_>, program: &Program, page: &str) -> bool {
    let is_static = program.static_dirs.values().any(|directory| path::is_within(page, directory));
    let extension = path::extension(page);
    if program.runtime != Runtime::Php || is_static || extension.is_empty() {
        return false;
    }

    index.own_named(".htaccess").into_iter().any(|htaccess| {
        let rules = index.text(htaccess);
        path::is_within(page, path::parent(htaccess))
            && PHP_HANDLER.find_iter(&rules).any(|rule| names_extension(rule.as_str(), &extension))
    })
}

/// Whether a rule has an extension among its words. In a pattern, `html?` stands for both of its forms.
fn names_extension(rule: &str, extension: &str) -> bool {
    let rule = rule.to_ascii_lowercase().replace("html?", "htm html");
    rule.split(|letter: char| !letter.is_ascii_alphanumeric()).any(|word| word == extension)
}

/// Reads and reports the access rules of the package's former web server.
pub(super) fn read_restrictions(index: &Index<'_>, program: &Program, detection: &mut Detection) {
    detection.restrictions.extend(restrictions::find(
        &index.files,
        &|file| index.text(file),
        &program.document_root,
    ));
    detection.restrictions.extend(restrictions::htaccess::find_unread(index, program));
    detection.findings.extend(detection.restrictions.iter().map(Restriction::finding));
}

impl Restriction {
    pub(crate) fn finding(&self) -> Finding {
        let topic = if matches!(self.scope, Scope::Path { .. }) { Topic::Private } else { Topic::Warning };
        let (message, remedy) = self.scope.consequence();
        Finding { line: self.line, ..Finding::new(topic, &self.file, message.then(&remedy)) }
    }
}
