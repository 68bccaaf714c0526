//! Finds conditional code: the branches of a test for a server feature or a version.

use std::{ops::Range, sync::LazyLock};

use regex::Regex;

use super::{
    index::pattern,
    source::{Source, Syntax, before},
};

/// Maximum feature tests examined in one file. Each costs a pass over the rest of the file.
const TESTS_MAX: usize = 200;
const FUNCTIONS_MAX: usize = 500;
/// Prefixes of the PHP built-in functions and classes for which applications ship their own fallbacks.
const BUILT_IN: &str = "array_ ctype_ curl_ file_ finfo gz hash http_build iconv image json_ mb_ mime_ mysql password_ \
    random_ str sys_ utf8_";

static PHP_TEST: LazyLock<Regex> = LazyLock::new(|| {
    pattern(
        r#"\b(?:function_exists|extension_loaded|class_exists)\s*\(\s*['"]\\*(\w*)|\bPHP_(?:MAJOR_)?VERSION|\bphpversion\s*\("#,
    )
});
static IF: LazyLock<Regex> = LazyLock::new(|| pattern(r"^\s*(?:php\s+)?(?:else\s*)?if\s*\("));
static ELSE: LazyLock<Regex> = LazyLock::new(|| pattern(r"^\s*else\b"));
static FUNCTION: LazyLock<Regex> = LazyLock::new(|| pattern(r"\bfunction\s+&?(\w+)\s*\([^{;]*\{"));
static PYTHON_HANDLER: LazyLock<Regex> = LazyLock::new(|| {
    pattern(r"(?m)^([ \t]*)except\b[^\n]*\b(?:ImportError|ModuleNotFoundError|AttributeError)\b")
});

pub(super) fn ranges(source: &Source<'_>) -> Vec<Range<usize>> {
    match source.syntax {
        Syntax::Php => php(source),
        Syntax::Python => python(source),
        Syntax::JavaScript | Syntax::Java | Syntax::Xml | Syntax::Plain | Syntax::Class => Vec::new(),
    }
}

fn php(source: &Source<'_>) -> Vec<Range<usize>> {
    let tests = PHP_TEST
        .captures_iter(&source.text)
        .filter(|captures| !source.is_in_string(captures.get_match().start()));

    let mut ranges: Vec<Range<usize>> = Vec::new();
    for test in tests.take(TESTS_MAX) {
        let Some(range) = guarded_by(source, test.get_match().start()) else { continue };
        let tested_name = test.get(1).map_or("", |name| name.as_str());
        if !is_own_definition(&source.code, &range, tested_name) {
            ranges.push(range);
        }
    }
    if ranges.is_empty() {
        return ranges;
    }

    // Also treat a function as fallback code if only fallback code refers to it.
    for function in FUNCTION.captures_iter(&source.code).take(FUNCTIONS_MAX) {
        let head = function.get_match();
        let name = &function[1];
        let mentions = source.text.match_indices(name).map(|(at, _)| at);
        let mut uses = mentions.filter(|at| !head.range().contains(at)).peekable();
        if uses.peek().is_some() && uses.all(|at| ranges.iter().any(|range| range.contains(&at))) {
            ranges.push(source.rest_of_block(head.end()));
        }
    }
    ranges
}

/// Whether a range of `code` defines `name`, a function or class of the application itself. Then
/// `if (!function_exists('own')) { function own() … }` is not fallback code: it only prevents a second definition.
fn is_own_definition(code: &str, range: &Range<usize>, name: &str) -> bool {
    if name.is_empty() || BUILT_IN.split_whitespace().any(|prefix| name.starts_with(prefix)) {
        return false;
    }
    ["function", "class"].iter().any(|keyword| code[range.clone()].contains(&format!("{keyword} {name}")))
}

/// Returns the code that depends on the feature test at offset `test`: all branches of its `if`, or of its
/// `?:`.
fn guarded_by(source: &Source<'_>, test: usize) -> Option<Range<usize>> {
    let code = &source.code;
    let start = code[..test].rfind([';', '{', '}']).map_or(0, |at| at + 1);
    let Some(head) = IF.find(&code[start..]) else {
        let end = end_of_statement(source, test);
        let is_conditional = ["?", "&&", "||"].iter().any(|operator| code[test..end].contains(operator));
        return is_conditional.then_some(test..end);
    };

    let after_condition = |opened: usize| (source.rest_of_block(opened).end + 1).min(code.len());
    let mut end = end_of_statement(source, after_condition(start + head.end()));

    // If the branch that uses the feature returns, the rest of the function is its fallback.
    let is_positive = !before(code, test, 4).contains('!');
    let returns = is_positive && code.get(test..end)?.contains("return");

    loop {
        end = match (IF.find(&code[end..]), ELSE.find(&code[end..])) {
            (Some(next), _) if next.as_str().contains("else") => {
                end_of_statement(source, after_condition(end + next.end()))
            }
            (_, Some(last)) => end_of_statement(source, end + last.end()),
            _ => break,
        };
    }

    let enclosing = source.rest_of_block(end).end;
    if returns && enclosing < code.len() { Some(test..enclosing) } else { Some(test..end) }
}

/// The offset after the block or the statement that starts at an offset.
fn end_of_statement(source: &Source<'_>, start: usize) -> usize {
    let code = &source.code;
    let rest = code[start..].trim_start();
    let rest_start = code.len() - rest.len();
    let end = if rest.starts_with('{') {
        source.rest_of_block(rest_start + 1).end
    } else {
        rest.find(';').map_or(code.len(), |at| rest_start + at)
    };
    (end + 1).min(code.len())
}

/// Finds the `except` blocks that handle a failed import.
fn python(source: &Source<'_>) -> Vec<Range<usize>> {
    let block = |handler: regex::Captures<'_>| {
        let start = handler.get_match().start();
        let indent = handler[1].len();
        let is_inside = |line: &str| line.trim().is_empty() || line.len() - line.trim_start().len() > indent;
        let lines = source.code[start..].split_inclusive('\n').enumerate();
        let handler_lines = lines.take_while(|(number, line)| *number == 0 || is_inside(line));
        let length: usize = handler_lines.map(|(_, line)| line.len()).sum();
        start..start + length
    };
    PYTHON_HANDLER.captures_iter(&source.code).take(TESTS_MAX).map(block).collect()
}
