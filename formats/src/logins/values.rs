//! Evaluates the constant expressions of a source file: strings, variables, constants and environment variables.

use std::{collections::BTreeMap, ops::Range, sync::LazyLock};

use regex::{Captures, Regex};

use crate::detect::{
    index::{depth, pattern},
    source::{Source, Syntax, before},
};

/// Stand for the parts of a value that are not constant, so that the rest of a connection string still counts.
const UNKNOWN: &str = "\u{0}";
const COMPUTED: &str = "\u{1}";
/// Maximum number of variables and operators that one value passes through.
const STEPS_MAX: usize = 64;
const EXPRESSION_BYTES_MAX: usize = 1024;

static ASSIGNMENT: LazyLock<Regex> =
    LazyLock::new(|| pattern(r#"([A-Za-z_]\w*(?:['"]?\]?\[['"]\w+)*)['"]?\]?\s*(=>|==?|::?|,)"#));
static PLAIN_SETTING: LazyLock<Regex> = LazyLock::new(|| {
    pattern(concat!(
        r#"(?m)(?:^|[{,])[ \t]*(?:export |- )?"?([A-Za-z_][\w.-]*)"?[ \t]*[=:][ \t]*"#,
        r#"(?:'([^\n]*)'|"([^"\n]*)"|([^\s'"{\[]\S*|[ \t\r]*$))"#
    ))
});
static XML_SETTING: LazyLock<Regex> = LazyLock::new(|| {
    pattern(
        r#"name="([\w.-]+)"(?:\s+value="([^"]*)"|>([^<]*)</)|([\w.-]+)="([^"]*)"|<([\w.-]+)>(?:<!\[CDATA\[(.*?)\]\]>|([^<]*))</"#,
    )
});
static ENVIRONMENT: LazyLock<Regex> = LazyLock::new(|| {
    pattern(r#"^[\w$.\\]*(?:env|ENV|_SERVER)\w*(?:\.get|\.fetch)?\s*(?:[(\[]\s*['"]|\.)(\w+)"#)
});
static REFERENCE: LazyLock<Regex> = LazyLock::new(|| pattern(r#"^[$\w](?:[$\w.\[\]'"]|->|::)*$"#));
static VISITOR_INPUT: LazyLock<Regex> =
    LazyLock::new(|| pattern(r"\$_(?:GET|POST|REQUEST|COOKIE|SESSION)|PHP_AUTH|\breq(?:uest)?\b"));
static INTERPOLATION: LazyLock<Regex> = LazyLock::new(|| {
    pattern(r"\\(.)|\{(\$[^}]+)\}|\$\{(\w+)(?::-?([^}]*))?\}|\$([A-Za-z_]\w*(?:->\w+|\[\w+\])?)")
});

/// A text, in which some parts may be unknown.
#[derive(Debug, Clone, Default)]
pub(super) struct Value(pub String);

impl Value {
    pub fn unknown() -> Self {
        Self(UNKNOWN.into())
    }

    pub fn is_computed(&self) -> bool {
        self.0.contains(COMPUTED)
    }

    /// Returns `None` also for the placeholder of a template.
    pub fn known(&self) -> Option<&str> {
        let is_placeholder = [("{{", "}}"), ("<", ">"), ("%", "%")]
            .iter()
            .any(|(start, end)| self.0.starts_with(start) && self.0.ends_with(end));
        (!self.0.contains(UNKNOWN) && !self.is_computed() && !is_placeholder).then_some(self.0.as_str())
    }

    /// The value, if it can be the name of a user or a database.
    pub fn word(&self) -> Option<&str> {
        let is_word = |text: &&str| text.chars().all(|c| c.is_alphanumeric() || "._-@".contains(c));
        self.known().filter(|text| !text.is_empty()).filter(is_word)
    }
}

pub(super) enum Expression {
    Literal(String),
    /// A text with variables in it.
    Template(String),
    /// A range of the source.
    Code(Range<usize>),
}

/// An assignment, a constant's definition, or an entry of a settings file.
pub(super) struct Setting {
    pub offset: usize,
    pub key: String,
    pub expression: Expression,
}

pub(super) struct Document<'a> {
    pub source: Source<'a>,
    pub settings: Vec<Setting>,
}

impl<'a> Document<'a> {
    pub fn new(source: Source<'a>) -> Self {
        let settings = match source.syntax {
            Syntax::Plain => PLAIN_SETTING
                .captures_iter(&source.text)
                .map(|captures| plain_setting(&source, &captures))
                .collect(),
            Syntax::Xml => XML_SETTING
                .captures_iter(&source.text)
                .filter_map(|captures| xml_setting(&captures))
                .collect(),
            Syntax::Php | Syntax::Python | Syntax::JavaScript | Syntax::Java | Syntax::Class => ASSIGNMENT
                .captures_iter(&source.text)
                .filter_map(|captures| assignment(&source, &captures))
                .collect(),
        };
        Self { source, settings }
    }

    /// The arguments of the call whose opening parenthesis ends at `start`.
    pub fn arguments(&self, mut start: usize) -> Vec<Range<usize>> {
        let mut arguments = Vec::new();
        loop {
            let end = expression_end(&self.source, start, b",");
            arguments.push(start..end);
            if self.source.code.as_bytes().get(end) != Some(&b',') {
                return arguments;
            }
            start = end + 1;
        }
    }

    /// Splits an expression at each operator that is outside strings and brackets.
    fn split(&self, range: &Range<usize>, operators: &[&str]) -> Vec<Range<usize>> {
        let code = &self.source.code.as_bytes()[..range.end];
        let mut parts = Vec::new();
        let mut start = range.start;
        let mut nesting = 0_i32;
        for at in range.clone() {
            match code[at] {
                b'(' | b'[' | b'{' => nesting += 1,
                b')' | b']' | b'}' => nesting -= 1,
                _ => {}
            }

            let operator = operators.iter().find(|operator| code[at..].starts_with(operator.as_bytes()));
            if nesting == 0
                && at >= start
                && let Some(operator) = operator
            {
                parts.push(start..at);
                start = at + operator.len();
            }
        }

        parts.push(start..range.end);
        parts
    }
}

fn plain_setting(source: &Source<'_>, found: &Captures<'_>) -> Setting {
    let text = found.get(3).or(found.get(4)).map_or("", |text| text.as_str().trim_end());
    let expression = match found.get(2) {
        Some(quoted) => Expression::Literal(quoted.as_str().into()),
        None if source.file.ends_with(".sh") || text.contains("${") => Expression::Template(text.into()),
        None => Expression::Literal(text.into()),
    };
    Setting { offset: found.get_match().start(), key: found[1].into(), expression }
}

fn xml_setting(found: &Captures<'_>) -> Option<Setting> {
    let mut groups = found.iter().skip(1).flatten().map(|group| group.as_str());
    let key = groups.next()?.to_owned();
    let text = groups.next()?.replace("&amp;", "&");
    let expression = if text.contains("${") { Expression::Template(text) } else { Expression::Literal(text) };
    Some(Setting { offset: found.get_match().start(), key, expression })
}

fn assignment(source: &Source<'_>, found: &Captures<'_>) -> Option<Setting> {
    let offset = found.get_match().start();
    let start = found.get_match().end();
    let is_assignment = match &found[2] {
        "==" | "::" => false,
        ":" => source.syntax != Syntax::Php,
        "," => {
            let call = before(&source.text, offset, 16).trim_end_matches(['\'', '"', ' ', '(']);
            ["define", "setProperty", "put"].iter().any(|name| call.ends_with(name))
        }
        _ => true,
    };

    if !is_assignment || source.is_in_string(start - 1) {
        return None;
    }

    let terminators: &[u8] = if source.syntax == Syntax::Php { b",;" } else { b",;\n" };
    let end = expression_end(source, start, terminators);
    Some(Setting { offset, key: found[1].into(), expression: Expression::Code(start..end) })
}

/// The offset of the first of `ends` outside brackets, or of the bracket that closes around `start`.
fn expression_end(source: &Source<'_>, start: usize, ends: &[u8]) -> usize {
    let mut nesting = 0;
    for (at, byte) in source.code.bytes().enumerate().skip(start).take(EXPRESSION_BYTES_MAX) {
        match byte {
            b'(' | b'[' | b'{' => nesting += 1,
            b')' | b']' | b'}' if nesting > 0 => nesting -= 1,
            b')' | b']' | b'}' => return at,
            _ if nesting == 0 && ends.contains(&byte) => return at,
            _ => {}
        }
    }

    // The last statement of a file needs no end. A longer expression is no login.
    if source.code.len() <= start + EXPRESSION_BYTES_MAX { source.code.len() } else { start }
}

/// The last identifier of `$config['db']['user']` or `self::USER`.
pub(super) fn last_word(text: &str) -> &str {
    let is_separator = |c: char| !c.is_alphanumeric() && c != '_';
    text.rsplit(is_separator).find(|word| !word.is_empty()).unwrap_or_default()
}

/// All that an expression can refer to.
pub(super) struct Scope<'a> {
    pub env: &'a BTreeMap<String, String>,
    /// Settings files come first.
    pub documents: &'a [Document<'a>],
}

impl Scope<'_> {
    pub fn evaluate(&self, document: &Document<'_>, expression: &Expression) -> Value {
        Evaluation { scope: self, steps: 0 }.expression(document, expression)
    }
}

struct Evaluation<'a> {
    scope: &'a Scope<'a>,
    steps: usize,
}

impl Evaluation<'_> {
    fn expression(&mut self, document: &Document<'_>, expression: &Expression) -> Value {
        match expression {
            Expression::Literal(text) => Value(text.clone()),
            Expression::Template(text) => self.template(document, text, usize::MAX),
            Expression::Code(range) => self.code(document, range),
        }
    }

    fn code(&mut self, document: &Document<'_>, range: &Range<usize>) -> Value {
        self.steps += 1;
        if self.steps > STEPS_MAX {
            return Value::unknown();
        }

        let text = document.source.text.get(range.clone()).unwrap_or_default().trim();
        let alternatives = document.split(range, &["?:", "??", "||", " or "]);
        if alternatives.len() > 1 {
            let values: Vec<Value> = alternatives.iter().map(|part| self.code(document, part)).collect();
            let chosen = values.iter().find(|value| value.known().is_some_and(|text| !text.is_empty()));
            // The empty default of a form's field states no password.
            let last = if VISITOR_INPUT.is_match(text) { None } else { values.last() };
            return chosen.or(last).cloned().unwrap_or_else(Value::unknown);
        }

        let is_php = document.source.syntax == Syntax::Php;
        let concatenation = if is_php { "." } else { "+" };
        let parts = document.split(range, &[concatenation]);
        if parts.len() > 1 {
            return Value(parts.iter().map(|part| self.code(document, part).0).collect());
        }

        let quoted = |quote: char| text.strip_prefix(quote)?.strip_suffix(quote);
        let php_template = if is_php { quoted('"') } else { None };
        if let Some(content) = php_template.or_else(|| quoted('`')) {
            self.template(document, content, range.start)
        } else if let Some(content) = quoted('\'').or_else(|| quoted('"')) {
            Value(content.replace("\\'", "'").replace("\\\"", "\"").replace("\\\\", "\\"))
        } else if let Some(variable) = ENVIRONMENT.captures(text) {
            self.variable_or_default(document, range, &variable[1])
        } else if text.eq_ignore_ascii_case("null") {
            Value::default()
        } else if REFERENCE.is_match(text) {
            self.reference(document, text, range.start)
        } else if text.contains('(') && !VISITOR_INPUT.is_match(text) {
            Value(COMPUTED.into())
        } else {
            Value::unknown()
        }
    }

    fn template(&mut self, document: &Document<'_>, text: &str, offset: usize) -> Value {
        let replaced = INTERPOLATION.replace_all(text, |found: &Captures<'_>| {
            if let Some(escaped) = found.get(1) {
                let is_escape = ["$", "\"", "\\"].contains(&escaped.as_str());
                let text = if is_escape { escaped.as_str() } else { &found[0] };
                return text.to_owned();
            }

            let name = found.get(2).or(found.get(3)).or(found.get(5)).map_or("", |name| name.as_str());
            let is_settings = matches!(document.source.syntax, Syntax::Plain | Syntax::Xml);
            let from_env = if is_settings { self.scope.env.get(name).cloned() } else { None };
            let default = found.get(4).map(|default| default.as_str().to_owned());
            from_env.or(default).unwrap_or_else(|| self.reference(document, name, offset).0)
        });
        Value(replaced.into_owned())
    }

    /// Evaluates code such as `env('DB_USER', 'anna')`, whose second argument is the variable's default.
    fn variable_or_default(&mut self, document: &Document<'_>, range: &Range<usize>, name: &str) -> Value {
        let parenthesis = document.source.code.get(range.clone()).and_then(|code| code.find('('));
        let default = parenthesis.and_then(|at| document.arguments(range.start + at + 1).get(1).cloned());

        match (self.variable(name), default) {
            (Some(value), _) => value,
            (None, Some(default)) => self.code(document, &default),
            (None, None) => Value::unknown(),
        }
    }

    /// An environment variable, which frameworks also take from `.env` files.
    fn variable(&mut self, name: &str) -> Option<Value> {
        let scope = self.scope;
        if let Some(value) = scope.env.get(name) {
            return Some(Value(value.clone()));
        }

        scope.documents.iter().filter(|document| document.source.file.contains(".env")).find_map(|document| {
            let setting = document.settings.iter().find(|setting| setting.key == name)?;
            Some(self.expression(document, &setting.expression))
        })
    }

    /// The value that a variable got last before `offset`, or else gets in a file that this one may include.
    fn reference(&mut self, document: &Document<'_>, text: &str, offset: usize) -> Value {
        self.steps += 1;
        if self.steps > STEPS_MAX || text.starts_with("$_") {
            return Value::unknown();
        }
        let name = last_word(text);
        let is_definition = |setting: &&Setting| last_word(&setting.key) == name;
        // Skip the setting that is being evaluated, as in `'user' => $user`.
        let is_earlier = |setting: &&Setting| match &setting.expression {
            Expression::Code(range) => range.end <= offset,
            Expression::Literal(_) | Expression::Template(_) => true,
        };
        if let Some(setting) = document.settings.iter().filter(is_definition).rfind(is_earlier) {
            return self.expression(document, &setting.expression);
        }

        let scope = self.scope;
        let may_be_included =
            |other: &&Document<'_>| super::is_settings(other.source.file) || depth(other.source.file) <= 1;
        for other in scope.documents.iter().filter(may_be_included) {
            let Some(setting) = other.settings.iter().rfind(is_definition) else { continue };
            let value = self.expression(other, &setting.expression);
            let is_stated = match super::is_settings(other.source.file) {
                true => value.known().is_some() || value.is_computed(),
                false => value.known().is_some() && !VISITOR_INPUT.is_match(&other.source.code),
            };
            if is_stated {
                return value;
            }
        }
        Value::unknown()
    }
}
