//! The sections of an Apache configuration that restrict access. Apache itself obeys `.htaccess`, but not these files.

use regex::escape;
use scp_model::app::serving::ClosedPath;

use super::{Admits, Scope, from_pcre, matching};
use crate::path;

const DEPTH_MAX: usize = 16;

/// The requests to which a section applies.
enum Section {
    All,
    Paths(String, ClosedPath),
    /// A directory outside the document root or around it, which the root's own section overrides; or some methods.
    NoVisitors,
}

pub(super) fn read(text: &str) -> Vec<(Option<usize>, Scope)> {
    let lines = || (1..).zip(text.lines().map(str::trim));
    let stated_root = lines().filter_map(|(_, line)| line.strip_prefix("DocumentRoot")).last();
    let root = stated_root.map(|root| root.trim().trim_matches('"').trim_end_matches('/'));

    let mut restrictions = Vec::new();
    let mut open = Vec::new();
    for (number, line) in lines() {
        if line.starts_with("</") {
            open.pop();
        } else if let Some(tag) = line.strip_prefix('<') {
            open.push(parse_section(tag.trim_end_matches('>'), root));
        } else if restricts(line)
            && let Some(scope) = scope_of(&open)
        {
            restrictions.push((Some(number), scope));
        }

        if open.len() > DEPTH_MAX {
            return vec![(Some(number), Scope::Unknown)];
        }
    }
    restrictions.dedup_by(|(_, later), (_, earlier)| later == earlier);
    restrictions
}

fn restricts(line: &str) -> bool {
    let line = line.to_ascii_lowercase();
    match line.split_whitespace().collect::<Vec<_>>()[..] {
        ["require", "all", "granted"] | ["require", "not" | "method", ..] => false,
        ["require", ..] | ["deny", "from", "all"] => true,
        _ => false,
    }
}

fn parse_section(tag: &str, root: Option<&str>) -> Section {
    let (name, argument) = tag.split_once(char::is_whitespace).unwrap_or((tag, ""));
    let name = name.to_ascii_lowercase();
    let is_regex = name.ends_with("match") || argument.trim().starts_with('~');
    let argument = argument.trim().trim_start_matches('~').trim().trim_matches('"');
    let glob = |text: &str| escape(text.trim_end_matches('/')).replace(r"\*", "[^/]*").replace(r"\?", "[^/]");

    let paths = match (name.trim_end_matches("match"), root) {
        ("location", _) if is_regex => from_pcre(argument),
        ("location", _) => matching(format!("^{}(?:/|$)", glob(argument))),
        ("files", _) if is_regex => {
            // A file's name starts after a slash of the path. NUL protects the `^` of a negated class meanwhile.
            from_pcre(&argument.replace("[^", "\0").replace('^', "/").replace('\0', "[^"))
        }
        ("files", _) => matching(format!("/{}$", glob(argument))),
        ("directory", _) if is_regex => from_pcre(&argument.replacen(root.unwrap_or_default(), "", 1)),
        ("directory", Some(root)) if path::is_within(argument, root) => {
            matching(format!("^{}(?:/|$)", glob(&argument[root.len()..])))
        }
        ("directory", None) if !argument.trim_matches('/').is_empty() => {
            matching(format!("/{}(?:/|$)", glob(path::file_name(argument.trim_end_matches('/')))))
        }
        ("directory" | "limit" | "limitexcept", _) => return Section::NoVisitors,
        _ => return Section::All,
    };
    Section::Paths(argument.to_owned(), paths)
}

fn scope_of(open: &[Section]) -> Option<Scope> {
    let mut shown = "/";
    let mut closed = ClosedPath::default();
    for section in open {
        match section {
            Section::All => {}
            Section::NoVisitors => return None,
            Section::Paths(argument, paths) => {
                shown = argument;
                closed.patterns.extend(paths.patterns.iter().cloned());
                closed.except.clone_from(&paths.except);
            }
        }
    }

    // A later section may admit some clients again.
    Some(Scope::of(shown, closed, Admits::Some))
}
