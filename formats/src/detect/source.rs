//! A source file with its comments and strings told apart from its code.

use std::{cell::OnceCell, ops::Range};

use super::{fallback, index::Index};
use crate::{config::line_at, path};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Syntax {
    Php,
    Python,
    JavaScript,
    Java,
    Xml,
    /// Shell scripts and settings, in which a line that starts with `#` is a comment.
    Plain,
    /// The constants of a compiled Java class, each as a string on a line of its own.
    Class,
}

impl Syntax {
    pub fn of(file: &str) -> Option<Self> {
        let name = path::file_name(file);
        Some(match &*path::extension(file) {
            "php" | "inc" | "phtml" | "php5" | "module" => Self::Php,
            "py" => Self::Python,
            "js" | "mjs" | "cjs" | "ts" => Self::JavaScript,
            "java" | "jsp" => Self::Java,
            "xml" => Self::Xml,
            "class" => Self::Class,
            "sh" | "env" | "ini" | "cnf" | "conf" | "cfg" | "properties" | "yml" | "yaml" | "toml" => {
                Self::Plain
            }
            "json" if name.contains("config") || path::parent(file).ends_with("config") => Self::Plain,
            _ if ["Dockerfile", "Aptfile", "user-data", ".env.production"].contains(&name) => Self::Plain,
            _ => return None,
        })
    }
}

/// A source file in three forms: complete, without comments, and also without strings. Omitted text is
/// replaced by spaces, so offsets are the same in all three.
pub(crate) struct Source<'a> {
    pub file: &'a str,
    pub syntax: Syntax,
    raw: String,
    /// The text without comments, and without the HTML around PHP.
    pub text: String,
    /// The same text, also without the contents of strings.
    pub code: String,
    /// The ranges of the strings' contents.
    pub strings: Vec<Range<usize>>,
    fallbacks: OnceCell<Vec<Range<usize>>>,
}

/// The token that starts at an offset, with lengths in bytes.
enum Token {
    Code(usize),
    Comment(usize),
    Text { opening: usize, content: usize, closing: usize },
}

impl<'a> Source<'a> {
    pub fn read(index: &Index<'_>, file: &'a str, syntax: Syntax) -> Self {
        let raw = match syntax {
            Syntax::Class => constants(&index.bytes(file)),
            _ if file.ends_with(".jsp") => scriptlets(&index.text(file)),
            _ => index.text(file),
        };
        Self::new(file, syntax, raw)
    }

    pub fn new(file: &'a str, syntax: Syntax, raw: String) -> Self {
        let start = if syntax == Syntax::Php { after(&raw, "<?") } else { 0 };
        let mut text = " ".repeat(start);
        let mut code = " ".repeat(start);
        let mut strings = Vec::new();
        while text.len() < raw.len() {
            let offset = text.len();
            let rest = &raw[text.len()..];
            match token(rest, syntax) {
                Token::Code(length) => {
                    text.push_str(&rest[..length]);
                    code.push_str(&rest[..length]);
                }
                Token::Comment(length) => {
                    let spaces = " ".repeat(length);
                    text.push_str(&spaces);
                    code.push_str(&spaces);
                }
                Token::Text { opening, content, closing } => {
                    let end = opening + content;
                    text.push_str(&rest[..end + closing]);
                    code.extend([&rest[..opening], &" ".repeat(content), &rest[end..end + closing]]);
                    strings.push(offset + opening..offset + end);
                }
            }
        }

        Self { file, syntax, raw, text, code, strings, fallbacks: OnceCell::new() }
    }

    /// The line number of an offset; `None` in a compiled class.
    pub fn line(&self, offset: usize) -> Option<usize> {
        (self.syntax != Syntax::Class).then(|| line_at(&self.raw, offset))
    }

    /// The strings that start at or after an offset, with their own offsets.
    pub fn strings_from(&self, offset: usize) -> impl Iterator<Item = (usize, &str)> {
        let first = self.strings.partition_point(|string| string.start < offset);
        self.strings[first..].iter().map(|string| (string.start, &self.text[string.clone()]))
    }

    pub fn is_in_string(&self, offset: usize) -> bool {
        let next = self.strings.partition_point(|string| string.end <= offset);
        self.strings.get(next).is_some_and(|string| string.contains(&offset))
    }

    /// Whether the code at this offset is conditional on a feature or version check.
    pub fn is_fallback(&self, offset: usize) -> bool {
        self.fallbacks.get_or_init(|| fallback::ranges(self)).iter().any(|range| range.contains(&offset))
    }

    /// Whether the name at an offset is that of a global PHP function that is called there.
    pub fn is_global_call(&self, offset: usize) -> bool {
        let before = self.code[..offset].trim_end();
        let word = before.trim_end_matches('&').trim_end().rsplit(|c: char| !c.is_alphanumeric()).next();
        !["->", "::", "$"].iter().any(|end| before.ends_with(end))
            && !word.is_some_and(|word| word.eq_ignore_ascii_case("function") || word == "new")
    }

    /// The range from an offset to the end of its enclosing block or parentheses.
    pub fn rest_of_block(&self, offset: usize) -> Range<usize> {
        let code = self.code.as_bytes();
        let mut end = offset;
        let mut depth = 1;
        while end < code.len() {
            match code[end] {
                b'{' | b'(' => depth += 1,
                b'}' | b')' if depth == 1 => break,
                b'}' | b')' => depth -= 1,
                _ => {}
            }
            end += 1;
        }

        offset..end
    }
}

/// At most `length` bytes that end at an offset.
pub(crate) fn before(text: &str, offset: usize, length: usize) -> &str {
    let start = (offset.saturating_sub(length)..offset).find(|start| text.is_char_boundary(*start));
    &text[start.unwrap_or(offset)..offset]
}

/// The offset after the first `end`, or the text's length if there is none.
fn after(text: &str, end: &str) -> usize {
    text.find(end).map_or(text.len(), |at| at + end.len())
}

fn token(rest: &str, syntax: Syntax) -> Token {
    use Syntax::{Class, Java, JavaScript, Php, Plain, Python, Xml};

    let line = || rest.find('\n').unwrap_or(rest.len());
    match (syntax, rest.as_bytes()) {
        (Plain, _) if rest[..line()].trim_start().starts_with(['#', ';']) => Token::Comment(line()),
        (Plain, _) => Token::Code(after(rest, "\n")),
        (Xml, [b'<', b'!', b'-', b'-', ..]) => Token::Comment(after(rest, "-->")),
        (Xml, _) => Token::Code(rest.find("<!--").unwrap_or(rest.len())),
        (Php, [b'?', b'>', ..]) => Token::Comment(after(rest, "<?")),
        (Php, [b'#', b'[', ..]) => Token::Code(2),
        (Php, [b'/', b'/', ..] | [b'#', ..]) => Token::Comment(rest[..line()].find("?>").unwrap_or(line())),
        (Php, [b'<', b'<', b'<', ..]) => heredoc(rest),
        (Php | Java | JavaScript, [b'/', b'*', ..]) => Token::Comment(2 + after(&rest[2..], "*/")),
        (Java | JavaScript, [b'/', b'/', ..]) | (Python, [b'#', ..]) => Token::Comment(line()),
        (Python | Java, [b'"', b'"', b'"', ..] | [b'\'', b'\'', b'\'', ..]) => string(rest, 3),
        (Php, [b'\'' | b'"' | b'`', ..]) | (JavaScript, [b'`', ..]) => string(rest, 1),
        // End the string at the end of the line, so that a quote in a regular expression does not hide the
        // rest of the file.
        (Python | Java | JavaScript | Class, [b'\'' | b'"', ..]) => string(&rest[..line()], 1),
        (_, bytes) => {
            let mut length = 1;
            while length < bytes.len()
                && !matches!(bytes[length], b'?' | b'/' | b'#' | b'\'' | b'"' | b'`' | b'<')
            {
                length += 1;
            }
            Token::Code(length)
        }
    }
}

fn string(rest: &str, opening: usize) -> Token {
    let bytes = rest.as_bytes();
    let mut end = opening;
    while end < bytes.len() {
        if bytes[end] == bytes[0] && bytes[end..].starts_with(&bytes[..opening]) {
            return Token::Text { opening, content: end - opening, closing: opening };
        }
        end += if bytes[end] == b'\\' { 2 } else { 1 };
    }

    Token::Text { opening, content: bytes.len() - opening, closing: 0 }
}

fn heredoc(rest: &str) -> Token {
    let opening = after(rest, "\n");
    let label = rest[3..opening].trim().trim_matches(['\'', '"']);
    let is_end = |line: &str| {
        let tail = line.trim_start().strip_prefix(label);
        tail.is_some_and(|tail| !tail.starts_with(|c: char| c.is_alphanumeric() || c == '_'))
    };
    let content = rest[opening..].split_inclusive('\n').take_while(|line| !is_end(line)).map(str::len).sum();
    Token::Text { opening, content, closing: 0 }
}

/// Extracts the Java code of a JSP, keeping its line numbers.
fn scriptlets(mut page: &str) -> String {
    let mut java = String::new();
    while !page.is_empty() {
        let (html, rest) = page.split_at(after(page, "<%"));
        let (code, rest) = rest.split_at(after(rest, "%>"));
        java.extend(html.matches('\n'));
        if code.starts_with("--") {
            java.extend(code.matches('\n'))
        } else {
            java.push_str(code)
        }
        page = rest;
    }
    java
}

/// The texts in the constant pool of a class file: its strings, and the names that it refers to.
fn constants(class: &[u8]) -> String {
    let number = |at: usize| Some(usize::from(u16::from_be_bytes([*class.get(at)?, *class.get(at + 1)?])));
    let mut text = String::new();

    // The number of entries is at offset 8, and the entries follow. Each starts with a tag, which determines its length.
    let mut at = 10;
    let mut entry = 1;
    while entry < number(8).unwrap_or_default() {
        let length = match class.get(at) {
            // A text, after two bytes with its length.
            Some(1) => {
                let length = number(at + 1).unwrap_or_default();
                let constant =
                    String::from_utf8_lossy(class.get(at + 3..at + 3 + length).unwrap_or_default());
                text.extend(["\"", &constant.replace(['\n', '"', '\\'], " "), "\"\n"]);
                2 + length
            }
            Some(7 | 8 | 16 | 19 | 20) => 2,
            Some(15) => 3,
            Some(3 | 4 | 9..=12 | 17 | 18) => 4,
            // A `long` or a `double` counts as two entries.
            Some(5 | 6) => {
                entry += 1;
                8
            }
            _ => break,
        };

        at += 1 + length;
        entry += 1;
    }

    text
}
