//! Splits a Dockerfile into instructions.
//!
//! The parser leaves continuations and comments in a shell's command, and finds a here-document only at the start of one. So both
//! are taken out here, and the parser gets one line at a time.

use std::sync::LazyLock;

use parse_dockerfile::Instruction;
use regex::Regex;
use scp_model::Text;

use super::{Fault, words};
use crate::{detect::index::pattern, texts};

const FILE_BYTES_MAX: usize = 256 << 10;
const INSTRUCTIONS_MAX: usize = 1000;
/// Stands for `<<` in the parser's input, if the line has here-documents. It is a private-use character.
pub(super) const HIDDEN_OPERATOR: &str = "\u{e000}";

/// The start of a here-document. It captures the dash, the quotation mark and the name.
pub(super) static OPENING: LazyLock<Regex> =
    LazyLock::new(|| pattern(r#"^[0-9]*<<(-?) *(["']?)([A-Za-z_][A-Za-z0-9_.-]*)["']?$"#));

/// One instruction, with its continuation lines joined.
#[derive(Debug, Clone)]
pub struct Line {
    pub number: usize,
    pub text: String,
    pub(super) documents: Vec<Document>,
}

#[derive(Debug, Clone)]
pub(super) struct Document {
    pub name: String,
    pub content: String,
    /// Whether variables are replaced in it, which quotation marks around its name prevent.
    pub has_variables: bool,
}

impl Line {
    pub(super) fn is(&self, keyword: &str) -> bool {
        self.text.split_whitespace().next().is_some_and(|first| first.eq_ignore_ascii_case(keyword))
    }

    /// Whether the line is `ENTRYPOINT []`, which Docker accepts and the parser does not.
    pub(super) fn clears_entrypoint(&self) -> bool {
        self.is("ENTRYPOINT") && self.text.split_whitespace().skip(1).collect::<String>() == "[]"
    }

    /// Parses the line, and lends the result to `read`.
    pub(super) fn parsed<T>(
        &self,
        read: impl FnOnce(&Instruction<'_>) -> Result<T, Text>,
    ) -> Result<T, Text> {
        let text = if self.documents.is_empty() {
            self.text.clone()
        } else {
            self.text.replace("<<", HIDDEN_OPERATOR)
        };
        let file = format!("FROM scratch\n{text}");
        let parsed = parse_dockerfile::parse(&file);
        let parsed = parsed.map_err(|error| texts::dockerfile_invalid_instruction(&format!("{error:#}")))?;

        match &parsed.instructions[..] {
            [_, instruction] => read(instruction),
            _ => Err(texts::dockerfile_invalid_instruction(&format!("{:.80}", self.text))),
        }
    }
}

pub(super) fn split(file: &str) -> Result<Vec<Line>, Fault> {
    let mut lines: Vec<Line> = Vec::new();
    let mut rest = (1_usize..).zip(file.lines());
    while let Some((number, first)) = rest.next() {
        if file.len() > FILE_BYTES_MAX || lines.len() == INSTRUCTIONS_MAX {
            return Err(Fault { line: number, message: texts::dockerfile_too_large() });
        }
        if lines.is_empty() && first.replace(' ', "").eq_ignore_ascii_case("#escape=`") {
            return Err(Fault { line: number, message: texts::dockerfile_unsupported(&"# escape") });
        }
        if is_blank(first) {
            continue;
        }

        let mut text = String::new();
        let mut last = first.trim_start();
        while let Some(start) = without_continuation(last) {
            text += start;
            last = rest.find(|(_, next)| !is_blank(next)).map_or("", |(_, next)| next);
        }
        text += last;

        let mut line = Line { number, text: text.trim().to_owned(), documents: Vec::new() };
        if ["RUN", "COPY", "ADD"].iter().any(|keyword| line.is(keyword)) {
            line.documents = take_documents(&line.text, &mut rest);
        }
        lines.push(line);
    }
    Ok(lines)
}

fn is_blank(line: &str) -> bool {
    line.trim_start().chars().next().is_none_or(|first| first == '#')
}

fn without_continuation(line: &str) -> Option<&str> {
    line.trim_end_matches([' ', '\t']).strip_suffix('\\').filter(|start| !start.ends_with('\\'))
}

/// Takes the here-documents that `text` opens from the following lines. One that never ends is a shift, as in `$((a << b))`.
fn take_documents<'a>(
    text: &str,
    rest: &mut (impl Iterator<Item = (usize, &'a str)> + Clone),
) -> Vec<Document> {
    let mut documents = Vec::new();
    let mut words = words::split(text).into_iter();
    while let Some(word) = words.next() {
        let is_operator = word.ends_with("<<") || word.ends_with("<<-");
        let name = if is_operator { words.next().unwrap_or_default() } else { "" };
        let word = format!("{word}{name}");
        let Some(opening) = OPENING.captures(&word) else { continue };

        let name = &opening[3];
        let indentation: &[char] = if opening[1].is_empty() { &[] } else { &['\t'] };
        let Some(length) = rest.clone().position(|(_, line)| line.trim_start_matches(indentation) == name)
        else {
            break;
        };

        let mut content = String::new();
        for (_, line) in rest.by_ref().take(length) {
            content.extend([line.trim_start_matches(indentation), "\n"]);
        }
        rest.next();
        documents.push(Document { name: name.to_owned(), content, has_variables: opening[2].is_empty() });
    }
    documents
}
