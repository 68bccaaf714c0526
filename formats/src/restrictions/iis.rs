//! The paths that a `web.config` of IIS hides or restricts. IIS ignores case.

use std::sync::LazyLock;

use regex::{Regex, escape};

use super::{Admits, Scope, from_pcre, matching, with_exceptions};
use crate::{detect::index::pattern, ovf::xml::Element, path};

static RESTRICTS: LazyLock<Regex> = LazyLock::new(|| {
    pattern(r"(?i)authorization|authentication|ipSecurity|requestFiltering|CustomResponse|AbortRequest")
});
static HTACCESS_RESTRICTS: LazyLock<Regex> = LazyLock::new(|| {
    pattern(r"(?im)^\s*(deny from all|require (all denied|valid-user|user|group|ip|local))")
});
/// The inputs of a rewrite rule's conditions that turn away robots and missing files, and keep nothing private.
const FILTERS: [&str; 6] = ["USER_AGENT", "REFERER", "QUERY_STRING", "REQUEST_METHOD", "HTTP_HOST", "HTTPS"];

pub(super) fn read(
    file: &str,
    read: &dyn Fn(&str) -> String,
    document_root: &str,
) -> Vec<(Option<usize>, Scope)> {
    let directory = path::parent(file);
    let url = if path::is_within(document_root, directory) {
        ""
    } else if path::is_within(directory, document_root) {
        // Products guard a directory with a file for each server, and Apache obeys its own.
        if HTACCESS_RESTRICTS.is_match(&read(&path::join(directory, ".htaccess"))) {
            return Vec::new();
        }
        directory[document_root.len()..].trim_start_matches('/')
    } else {
        return Vec::new();
    };

    let text = read(file);
    if !RESTRICTS.is_match(&text) {
        return Vec::new();
    }
    let Ok(root) = Element::parse(&text) else { return vec![(None, Scope::Unknown)] };

    let mut scopes = section(&root, url);
    for location in root.all("location") {
        let relative_path = location.attribute("path").unwrap_or_default().trim_start_matches(['~', '/']);
        match path::normalise(relative_path) {
            Ok(inner) => scopes.extend(section(location, &path::join(url, &inner))),
            Err(_) => scopes.push(Scope::Unknown),
        }
    }
    scopes.into_iter().map(|scope| (None, scope)).collect()
}

/// The elements of this name at any depth, except those of a `location` inside.
fn descendants<'a>(element: &'a Element, name: &str) -> Vec<&'a Element> {
    let children = element.children.iter().filter(|child| child.name != "location");
    children
        .flat_map(|child| if child.name == name { vec![child] } else { descendants(child, name) })
        .collect()
}

fn has(element: &Element, attribute: &str, value: &str) -> bool {
    element.attribute(attribute).is_some_and(|found| found.eq_ignore_ascii_case(value))
}

/// The restrictions of the settings for one directory. `url` is its path, without slashes around it.
fn section(settings: &Element, url: &str) -> Vec<Scope> {
    let base = if url.is_empty() { "(?i)^".to_owned() } else { format!("(?i)^/{}", escape(url)) };
    let whole = || matching(format!("{base}(?:/|$)"));
    let below = |pattern: String| {
        let mut paths = whole();
        paths.patterns.push(format!("(?i){pattern}"));
        paths
    };
    let entries = |list: &str| descendants(settings, list).into_iter().flat_map(|list| list.all("add"));

    let mut scopes = Vec::new();
    if let Some(admits) = audience(settings) {
        scopes.push(Scope::of(&format!("/{url}"), whole(), admits));
    }

    for segment in entries("hiddenSegments").filter_map(|entry| entry.attribute("segment")) {
        scopes.push(Scope::of(segment, below(format!("/{}(?:/|$)", escape(segment))), Admits::Nobody));
    }
    for sequence in entries("denyUrlSequences").filter_map(|entry| entry.attribute("sequence")) {
        scopes.push(Scope::of(sequence, below(escape(sequence)), Admits::Nobody));
    }

    let extensions = |allowed: &'static str| {
        let listed = entries("fileExtensions").filter(move |entry| has(entry, "allowed", allowed));
        listed.filter_map(|entry| entry.attribute("fileExtension"))
    };
    let ending = |extension: &str| format!("(?i){}$", escape(extension));
    for extension in extensions("false") {
        scopes.push(Scope::of(&format!("*{extension}"), below(ending(extension)), Admits::Nobody));
    }
    if descendants(settings, "fileExtensions").iter().any(|list| has(list, "allowUnlisted", "false")) {
        let others = with_exceptions(below(r"\.[^/]*$".to_owned()), extensions("true").map(ending));
        scopes.push(Scope::of(&format!("/{url}"), others, Admits::Some));
    }

    scopes.extend(descendants(settings, "rule").into_iter().filter_map(|rule| rewrite_rule(rule, &base)));
    scopes
}

/// Whom the settings admit to their directory; `None` if everybody.
fn audience(settings: &Element) -> Option<Admits> {
    let any = |name, test: &dyn Fn(&Element) -> bool| descendants(settings, name).into_iter().any(test);
    let needs_login = any("anonymousAuthentication", &|element| has(element, "enabled", "false"));
    let needs_address = any("ipSecurity", &|element| has(element, "allowUnlisted", "false"));
    let is_unreadable = any("handlers", &|element| has(element, "accessPolicy", "None"));

    let authorized = descendants(settings, "authorization").into_iter().filter_map(authorization).min();
    match authorized {
        _ if needs_login || needs_address => Some(Admits::Some),
        None if is_unreadable => Some(Admits::Nobody),
        authorized => authorized,
    }
}

/// Reads the rules of ASP.NET (`allow`, `deny`) and those of IIS (`add`, `remove`, `clear`).
fn authorization(list: &Element) -> Option<Admits> {
    let rules = &list.children;
    // The first rule that matches decides, so a denial after an `allow` for all visitors has no effect.
    let denial = rules
        .iter()
        .take_while(|rule| rule.name != "allow" || !admits_visitors(rule))
        .find(|rule| denies_visitors(rule));
    let drops_default =
        rules.iter().any(|rule| rule.name == "clear" || (rule.name == "remove" && is_for_visitors(rule)));

    let has_guests = rules.iter().any(is_grant) || denial.is_some_and(|rule| has(rule, "users", "?"));
    let admits = if has_guests { Admits::Some } else { Admits::Nobody };
    let is_restricted = denial.is_some() || (drops_default && !rules.iter().any(admits_visitors));
    is_restricted.then_some(admits)
}

fn is_grant(rule: &Element) -> bool {
    rule.name == "allow" || (rule.name == "add" && has(rule, "accessType", "Allow"))
}

/// Whether a rule applies to all users (`*`) or to anonymous ones (`?`).
fn is_for_visitors(rule: &Element) -> bool {
    has(rule, "users", "*") || has(rule, "users", "?")
}

fn admits_visitors(rule: &Element) -> bool {
    is_grant(rule) && is_for_visitors(rule)
}

fn denies_visitors(rule: &Element) -> bool {
    !is_grant(rule) && ["deny", "add"].contains(&&*rule.name) && is_for_visitors(rule)
}

fn rewrite_rule(rule: &Element, base: &str) -> Option<Scope> {
    let action = rule.child("action")?;
    let is_denial = action.attribute("statusCode").is_some_and(|status| status.starts_with('4'))
        || has(action, "type", "AbortRequest");
    let inputs: Vec<&str> =
        rule.within("conditions", "add").filter_map(|test| test.attribute("input")).collect();
    let is_filter =
        !inputs.is_empty() && inputs.iter().all(|input| FILTERS.iter().any(|name| input.contains(name)));
    if !is_denial || is_filter || has(rule, "enabled", "false") {
        return None;
    }

    let test = rule.child("match")?;
    let url = test.attribute("url")?;
    if has(test, "negate", "true") {
        return Some(Scope::Unknown);
    }

    let is_glob = has(rule, "patternSyntax", "Wildcard") || has(rule, "patternSyntax", "ExactMatch");
    let pattern = if is_glob { format!("^{}$", escape(url).replace(r"\*", ".*")) } else { url.to_owned() };

    // The rule sees the path below its directory, without a leading slash, so its `^` stands for that directory.
    // A NUL hides the `^` of each negated class from the replacement.
    let anchored = pattern.replace("[^", "\0").replace('^', &format!("{base}/")).replace('\0', "[^");
    let mut paths = from_pcre(&format!("(?i){anchored}"));
    paths.patterns.push(format!("{base}/"));
    // An earlier rule or a condition may let requests pass.
    Some(Scope::of(url, paths, Admits::Some))
}
