//! The locations of an nginx configuration that deny requests, or admit only some.

use std::{collections::BTreeSet, sync::LazyLock};

use regex::{Regex, escape};
use scp_model::app::serving::ClosedPath;

use super::{Admits, CLOSED_PATHS_MAX, Restriction, Scope, from_pcre, includes, matching, with_exceptions};
use crate::detect::index::pattern;

/// Maximum depth of blocks and of included files.
const DEPTH_MAX: usize = 16;
/// Maximum number of `include` directives and included files in one configuration, and the total size of those files.
const INCLUDES_MAX: usize = 1000;
const INCLUDED_BYTES_MAX: usize = 4 << 20;
/// Maximum number of locations. Each is compared with all others.
const LOCATIONS_MAX: usize = 3 * CLOSED_PATHS_MAX;
const LOGINS: &str = "auth_basic auth_request auth_ldap auth_pam auth_jwt auth_gss auth_digest secure_link \
    ssl_verify_client access_by_lua access_by_lua_block access_by_lua_file";
const DENIALS: [&str; 5] = ["401", "403", "404", "410", "444"];

/// A comment, a quoted text, a delimiter, or a word with the placeholders of templates.
static TOKEN: LazyLock<Regex> = LazyLock::new(|| {
    pattern(r#"#.*|"(?:\\.|[^"\\])*"|'(?:\\.|[^'\\])*'|(?:\{\{.*?\}\}|\$\{\w+\}|\\.|[^\s{};])+|[{};]"#)
});
static ERB_CODE: LazyLock<Regex> = LazyLock::new(|| pattern(r"<%[^=].*?%>"));
/// Conditions that turn away missing files and unwanted robots, and keep nothing private.
static FILTER: LazyLock<Regex> = LazyLock::new(|| {
    pattern(
        r"^!?-[fde] |^\$(request_method|http_user_agent|\w*referer|\w*host|query_string|args|scheme|\w*(bad|bot|block)\w*)\b",
    )
});

/// Where a directive stands.
#[derive(Clone, Copy)]
struct Place {
    /// An index into [`Configuration::sources`].
    source: usize,
    line: usize,
}

struct Directive {
    name: String,
    arguments: Vec<String>,
    place: Place,
    block: Vec<Directive>,
}

/// Returns `None` if the blocks are nested too deeply.
fn parse(text: &str, source: usize) -> Option<Vec<Directive>> {
    let text = ERB_CODE.replace_all(text, "");
    let breaks: Vec<usize> = text.match_indices('\n').map(|(offset, _)| offset).collect();

    let new = |name: &str, line| Directive {
        name: name.to_owned(),
        arguments: Vec::new(),
        place: Place { source, line },
        block: Vec::new(),
    };

    let mut open = vec![new("", 0)];
    let mut current: Option<Directive> = None;
    for token in TOKEN.find_iter(&text).filter(|token| !token.as_str().starts_with('#')) {
        match (token.as_str(), &mut current) {
            ("{", _) if open.len() == DEPTH_MAX => return None,
            ("{", _) => open.push(current.take().unwrap_or_else(|| new("", 0))),
            (";", _) => open.last_mut()?.block.extend(current.take()),
            ("}", _) if open.len() > 1 => {
                let mut closed = open.pop()?;
                closed.block.extend(current.take());
                open.last_mut()?.block.push(closed);
            }
            (word, Some(directive)) => {
                directive.arguments.push(word.trim_matches(['"', '\'']).replace(r"\\", r"\"))
            }
            (word, None) => current = Some(new(word, breaks.partition_point(|at| *at < token.start()) + 1)),
        }
    }

    let top = open.pop()?;
    if open.is_empty() { Some(top.block) } else { None }
}

impl Directive {
    fn first(&self) -> &str {
        self.arguments.first().map_or("", String::as_str)
    }

    fn is(&self, name: &str, first: &str) -> bool {
        self.name == name && self.first() == first
    }

    fn is_denial(&self) -> bool {
        self.name == "return" && DENIALS.contains(&self.first())
    }

    /// The condition of an `if` that denies requests.
    fn denying_condition(&self) -> Option<String> {
        let joined = self.arguments.join(" ");
        let condition = joined.strip_prefix('(')?.strip_suffix(')')?.trim();
        let denies = self.name == "if" && self.block.iter().any(Self::is_denial);
        (denies && !FILTER.is_match(condition)).then(|| condition.to_owned())
    }

    /// The paths that an `if` on the URL denies.
    fn denied_urls(&self) -> Option<ClosedPath> {
        let condition = self.denying_condition()?;
        let test = condition.strip_prefix("$uri ").or(condition.strip_prefix("$request_uri "))?;
        let (operator, operand) = test.split_once(' ')?;
        if !["=", "~", "~*"].contains(&operator) {
            return None;
        }
        Some(Location::new(operator, operand)?.paths())
    }
}

/// The first directive of a block that restricts all of the block's requests.
fn restriction(block: &[Directive]) -> Option<(Place, Admits)> {
    let is_open = |directive: &&Directive| !directive.is("allow", "all");
    let denies_all = block.iter().take_while(is_open).find(|directive| directive.is("deny", "all"));
    // An `include` that remains names a missing file, which may admit somebody.
    let has_guests = |directive: &Directive| {
        ["allow", "include"].contains(&&*directive.name) || directive.is("satisfy", "any")
    };
    let admits = if block.iter().any(has_guests) { Admits::Some } else { Admits::Nobody };

    let login = block.iter().find(|directive| admits_only_some(directive));
    match (denies_all, login) {
        (Some(denial), _) => Some((denial.place, admits)),
        (None, Some(login)) => Some((login.place, Admits::Some)),
        (None, None) => None,
    }
}

/// Whether a directive makes a block's requests depend on a login or a condition.
fn admits_only_some(directive: &Directive) -> bool {
    let is_login = LOGINS.split_whitespace().any(|login| login == directive.name);
    let limits_methods = directive.name == "limit_except"
        && restriction(&directive.block).is_some_and(|(_, admits)| admits == Admits::Some);
    let has_condition = directive.denying_condition().is_some() && directive.denied_urls().is_none();
    (is_login && !["off", "optional"].contains(&directive.first())) || limits_methods || has_condition
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Kind {
    Exact,
    /// A prefix that takes precedence over regular expressions.
    FinalPrefix,
    Prefix,
    Regex,
}

struct Location {
    kind: Kind,
    path: String,
}

impl Location {
    fn new(modifier: &str, path: &str) -> Option<Self> {
        let (kind, flags) = match modifier {
            "=" => (Kind::Exact, ""),
            "^~" => (Kind::FinalPrefix, ""),
            "" => (Kind::Prefix, ""),
            "~" => (Kind::Regex, ""),
            "~*" => (Kind::Regex, "(?i)"),
            _ => return None,
        };
        Some(Self { kind, path: format!("{flags}{path}") })
    }

    /// Returns `None` for other directives, and for a named location, which no URL selects.
    fn of(directive: &Directive) -> Option<Self> {
        let joined = directive.arguments.concat();
        let modifier =
            ["=", "^~", "~*", "~", ""].into_iter().find(|modifier| joined.starts_with(modifier))?;
        if directive.name == "location" && !joined.starts_with('@') {
            Self::new(modifier, &joined[modifier.len()..])
        } else {
            None
        }
    }

    fn paths(&self) -> ClosedPath {
        match self.kind {
            Kind::Exact => matching(format!("^{}$", escape(&self.path))),
            Kind::FinalPrefix | Kind::Prefix => matching(format!("^{}", escape(&self.path))),
            Kind::Regex => from_pcre(&self.path),
        }
    }

    /// The pattern with which this location is an exception to another.
    fn exception(&self) -> Option<String> {
        let mut paths = self.paths();
        if paths.except.is_some() { None } else { paths.patterns.pop() }
    }

    /// Whether nginx prefers this location to a sibling, leaving aside the order of regular expressions.
    fn overrides(&self, other: &Self) -> bool {
        match (self.kind, other.kind) {
            (_, Kind::Exact) | (Kind::Regex, _) | (Kind::Prefix, Kind::Regex) => false,
            (Kind::Exact | Kind::FinalPrefix, Kind::Regex) => true,
            (Kind::Exact, _) => self.path.starts_with(&other.path),
            (Kind::Prefix | Kind::FinalPrefix, _) => {
                self.path.starts_with(&other.path) && self.path != other.path
            }
        }
    }
}

fn location_restriction(block: &[Directive]) -> Option<(Place, Admits)> {
    match block.iter().find(|directive| directive.is_denial() || directive.name == "internal") {
        Some(denial) => Some((denial.place, Admits::Nobody)),
        None => restriction(block),
    }
}

fn opens(block: &[Directive]) -> bool {
    block.iter().any(|directive| directive.is("allow", "all") || directive.is("auth_basic", "off"))
}

/// Reads the configurations `mains`, with the files that they include. A file that another includes has no meaning alone.
pub(super) fn read(
    mains: &[&str],
    files: &BTreeSet<String>,
    read: &dyn Fn(&str) -> String,
) -> Vec<Restriction> {
    let load = |main: &&str| {
        let mut configuration =
            Configuration { files, read, sources: Vec::new(), missing: Vec::new(), includes: 0, bytes: 0 };
        let restrictions = configuration.restrictions(main);
        (configuration.sources, restrictions)
    };
    let loaded: Vec<(Vec<String>, Vec<Restriction>)> = mains.iter().map(load).collect();

    let mut found = Vec::new();
    for (sources, restrictions) in &loaded {
        let is_part =
            loaded.iter().any(|(other, _)| other.contains(&sources[0]) && !sources.contains(&other[0]));
        for restriction in restrictions {
            if !is_part && !found.contains(restriction) {
                found.push(restriction.clone());
            }
        }
    }
    found
}

/// One configuration while its files are read.
struct Configuration<'a> {
    files: &'a BTreeSet<String>,
    read: &'a dyn Fn(&str) -> String,
    /// The files that were read, beginning with the main one.
    sources: Vec<String>,
    /// The `include` directives whose files the package lacks.
    missing: Vec<(Place, Scope)>,
    includes: usize,
    bytes: usize,
}

impl Configuration<'_> {
    fn restrictions(&mut self, main: &str) -> Vec<Restriction> {
        let Some(top) = self.load(main, &[], 0).filter(|top| count(top, "location") <= LOCATIONS_MAX) else {
            return vec![Restriction { file: main.to_owned(), line: None, scope: Scope::Unknown }];
        };
        let mut reader = Reader {
            found: std::mem::take(&mut self.missing),
            has_several_servers: count(&top, "server") > 1,
        };
        reader.server(&top);

        let located = |(place, scope): (Place, Scope)| Restriction {
            file: self.sources[place.source].clone(),
            line: Some(place.line),
            scope,
        };
        reader.found.into_iter().map(located).collect()
    }

    /// Parses a file with all that it includes. `outer` has the files that include it. Returns `None` beyond a limit.
    fn load(&mut self, file: &str, outer: &[&str], depth: usize) -> Option<Vec<Directive>> {
        let text = (self.read)(file);
        self.sources.push(file.to_owned());
        self.includes += 1;
        self.bytes += text.len();
        if self.bytes > INCLUDED_BYTES_MAX {
            return None;
        }

        let block = parse(&text, self.sources.len() - 1)?;
        self.expand(block, &[outer, &[file]].concat(), depth)
    }

    /// Replaces each `include` with the directives of its files. One whose file is missing remains.
    fn expand(&mut self, block: Vec<Directive>, open_files: &[&str], depth: usize) -> Option<Vec<Directive>> {
        let mut expanded = Vec::new();
        for directive in block {
            if depth > DEPTH_MAX || self.includes > INCLUDES_MAX {
                return None;
            }
            if directive.name != "include" {
                let block = self.expand(directive.block, open_files, depth + 1)?;
                expanded.push(Directive { block, ..directive });
                continue;
            }

            self.includes += 1;
            let mut found = includes::resolve(self.files, open_files[0], directive.first());
            found.retain(|file| !open_files.contains(file));
            if found.is_empty() && !includes::is_stock(directive.first()) {
                self.missing.push((directive.place, Scope::Missing(directive.first().to_owned())));
                expanded.push(directive);
            }
            for file in found {
                expanded.extend(self.load(file, open_files, depth + 1)?);
            }
        }
        Some(expanded)
    }
}

/// The number of blocks with this name.
fn count(block: &[Directive], name: &str) -> usize {
    let own = |directive: &Directive| usize::from(directive.name == name && !directive.block.is_empty());
    block.iter().map(|directive| own(directive) + count(&directive.block, name)).sum()
}

struct Reader {
    found: Vec<(Place, Scope)>,
    has_several_servers: bool,
}

impl Reader {
    /// Reads a block outside all locations.
    fn server(&mut self, block: &[Directive]) {
        if let Some((place, _)) = restriction(block) {
            self.found.push((place, Scope::Site));
        }
        self.locations(block, &[]);
        for inner in block.iter().filter(|directive| ["http", "server"].contains(&&*directive.name)) {
            self.server(&inner.block);
        }
    }

    /// Reads the locations in a block. `outer` has the patterns of the locations around it.
    fn locations(&mut self, block: &[Directive], outer: &[String]) {
        let within = |paths: ClosedPath| ClosedPath { patterns: [outer, &paths.patterns].concat(), ..paths };
        for directive in block {
            let shown = directive.arguments.join(" ");
            if let Some(paths) = directive.denied_urls() {
                self.found.push((directive.place, Scope::of(&shown, within(paths), Admits::Some)));
            }
        }

        let siblings: Vec<(Location, &Directive)> =
            block.iter().filter_map(|directive| Some((Location::of(directive)?, directive))).collect();
        for (position, (location, directive)) in siblings.iter().enumerate() {
            let paths = within(location.paths());
            self.locations(&directive.block, &paths.patterns);

            // Beside the application's server, another often answers only for certificates, and 404 otherwise.
            let is_spare = self.has_several_servers
                && location.path == "/"
                && directive.block.iter().any(Directive::is_denial);
            if !is_spare && let Some((rule, admits)) = location_restriction(&directive.block) {
                self.found.push((rule, scope(&siblings, position, paths, admits)));
            }
        }
    }
}

/// The scope of the restricted location at `position`, without the paths for which nginx selects another location.
fn scope(siblings: &[(Location, &Directive)], position: usize, paths: ClosedPath, admits: Admits) -> Scope {
    let (location, directive) = &siblings[position];
    if location.kind != Kind::Regex && (!location.path.starts_with('/') || location.path.contains(['$', '{']))
    {
        return Scope::Unknown;
    }

    let open_children = directive.block.iter().filter(|child| opens(&child.block));
    let mut exceptions: Vec<String> =
        open_children.filter_map(|child| Location::of(child)?.exception()).collect();
    // nginx prefers a regular expression to a plain prefix, so `~ \.php$` bypasses a restricted directory. That is
    // rarely meant, and is not repeated here. But clients of a running application may rely on it.
    let mut bypasses = Vec::new();
    for (other_position, (other, Directive { block, .. })) in siblings.iter().enumerate() {
        if location_restriction(block).is_some_and(|(_, admits)| admits == Admits::Nobody) {
            continue;
        }

        let is_regex = other.kind == Kind::Regex;
        let is_earlier_regex = is_regex && location.kind == Kind::Regex && other_position < position;
        let is_bypass = is_regex && location.kind == Kind::Prefix;
        if other.overrides(location) || is_earlier_regex || (is_bypass && opens(block)) {
            exceptions.extend(other.exception());
        } else if is_bypass {
            bypasses.extend(other.exception());
        }
    }

    let mut scope = Scope::of(&directive.arguments.join(" "), with_exceptions(paths, exceptions), admits);
    if let Scope::Path { unused, .. } = &mut scope {
        *unused = unused.take().map(|unused| with_exceptions(unused, bypasses));
    }
    scope
}
