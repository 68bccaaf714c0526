//! The wildcards of `COPY` and `.dockerignore`. Unlike those of `.gitignore`, they always start at the context's root.

use regex::Regex;

use crate::path;

const SPECIAL: [char; 4] = ['*', '?', '[', '\\'];
/// Each rule is tried on each file.
const RULES_MAX: usize = 1000;

/// A pattern of Go's `filepath.Match`, in which `**` also stands for any number of directories.
#[derive(Debug, Clone)]
pub struct Wildcard(Regex);

impl Wildcard {
    pub fn is_in(text: &str) -> bool {
        text.contains(SPECIAL)
    }

    /// Returns `None` if the pattern is not valid.
    pub fn new(pattern: &str) -> Option<Self> {
        let literal = |c: char| regex::escape(c.encode_utf8(&mut [0; 4]));
        let mut expression = String::new();
        let mut is_in_class = false;
        let mut rest = pattern.chars().peekable();
        while let Some(c) = rest.next() {
            match c {
                '\\' => expression += &literal(rest.next()?),
                '[' if !is_in_class => {
                    is_in_class = true;
                    expression.push(c);
                }
                ']' | '^' | '-' if is_in_class => {
                    is_in_class = c != ']';
                    expression.push(c);
                }
                _ if is_in_class => expression += &literal(c),
                '*' if rest.next_if_eq(&'*').is_some() => {
                    expression += if rest.next_if_eq(&'/').is_some() { "(?:.*/)?" } else { ".*" };
                }
                '*' => expression += "[^/]*",
                '?' => expression += "[^/]",
                _ => expression += &literal(c),
            }
        }
        Regex::new(&format!("(?s)^{expression}$")).ok().map(Self)
    }

    pub fn matches(&self, path: &str) -> bool {
        self.0.is_match(path)
    }
}

/// Removes `.` and empty components, and the leading `/`. As in a root directory, `..` does not lead further up.
pub(super) fn clean(path: &str) -> String {
    let mut parts = Vec::new();
    for part in path.split('/') {
        match part {
            "" | "." => {}
            ".." => _ = parts.pop(),
            _ => parts.push(part),
        }
    }
    parts.join("/")
}

/// The components of a clean pattern before the first with a wildcard.
pub(super) fn fixed_part(pattern: &str) -> String {
    pattern.split('/').take_while(|part| !Wildcard::is_in(part)).collect::<Vec<_>>().join("/")
}

/// The rules of a `.dockerignore`. The last one that matches a path or one of its directories decides.
#[derive(Debug, Clone, Default)]
pub(crate) struct Ignored(Vec<Rule>);

#[derive(Debug, Clone)]
struct Rule {
    wildcard: Wildcard,
    fixed_part: String,
    has_wildcard: bool,
    is_exception: bool,
}

impl Ignored {
    /// Fails with the number of an invalid line.
    pub fn parse(text: &str) -> Result<Self, usize> {
        let mut rules = Vec::new();
        for (number, line) in (1..).zip(text.lines()) {
            let exception = line.trim().strip_prefix('!');
            let pattern = clean(exception.unwrap_or(line).trim());
            if line.starts_with('#') || pattern.is_empty() {
                continue;
            }
            if rules.len() == RULES_MAX {
                return Err(number);
            }

            rules.push(Rule {
                wildcard: Wildcard::new(&pattern).ok_or(number)?,
                fixed_part: fixed_part(&pattern),
                has_wildcard: Wildcard::is_in(&pattern),
                is_exception: exception.is_some(),
            });
        }
        Ok(Self(rules))
    }

    pub fn excludes(&self, name: &str) -> bool {
        let directories = || name.match_indices('/').map(|(end, _)| &name[..end]);
        let applies = |rule: &&Rule| directories().chain([name]).any(|path| rule.wildcard.matches(path));
        self.0.iter().rfind(applies).is_some_and(|rule| !rule.is_exception)
    }

    /// Whether an exception may bring back something in an excluded directory.
    pub fn has_exception_in(&self, directory: &str) -> bool {
        self.0.iter().filter(|rule| rule.is_exception).any(|rule| {
            path::is_within(&rule.fixed_part, directory)
                || (rule.has_wildcard && path::is_within(directory, &rule.fixed_part))
        })
    }
}
