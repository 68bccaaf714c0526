//! The words of an instruction: quotation marks, backslashes and variables.

use std::{collections::BTreeMap, iter::Peekable, str::Chars};

use scp_model::Text;

use crate::texts;

/// Maximum text that variables insert into a stage and its parents. Each `ENV A=$A$A` doubles a value.
const INSERTED_BYTES_MAX: usize = 512 << 10;
/// Maximum nesting of `${A:-${B}}`, which is read by recursion.
const DEPTH_MAX: usize = 16;

pub(super) type Values = BTreeMap<String, String>;

#[derive(Debug, Clone, Default)]
pub(super) struct Variables {
    pub values: Values,
    inserted_bytes: usize,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Syntax {
    Word,
    /// A here-document, in which quotation marks mean nothing.
    Document,
}

/// Splits at the blanks outside quotation marks. The words keep their marks and backslashes.
pub(super) fn split(text: &str) -> Vec<&str> {
    let mut quote = None;
    let mut is_escaped = false;
    let is_separator = |c: char| {
        match (c, quote) {
            _ if is_escaped => is_escaped = false,
            ('\\', None | Some('"')) => is_escaped = true,
            ('"' | '\'', None) => quote = Some(c),
            (_, Some(open)) if c == open => quote = None,
            (' ' | '\t', None) => return true,
            _ => {}
        }
        false
    };
    text.split(is_separator).filter(|word| !word.is_empty()).collect()
}

impl Variables {
    pub fn expand(&mut self, word: &str) -> Result<String, Text> {
        self.read(&mut word.chars().peekable(), Syntax::Word, 0)
    }

    pub fn expand_document(&mut self, text: &str) -> Result<String, Text> {
        self.read(&mut text.chars().peekable(), Syntax::Document, 0)
    }

    /// Reads the `NAME=VALUE…` or `NAME VALUE` of `ENV` and `LABEL`. No value sees another of the same line.
    pub fn pairs(&mut self, text: &str) -> Result<Vec<(String, String)>, Text> {
        let words = split(text);
        let raw: Option<Vec<(&str, &str)>> = match words[..] {
            [first, _, ..] if !first.contains('=') => {
                text.trim().strip_prefix(first).map(|value| vec![(first, value.trim_start())])
            }
            _ => words.iter().map(|word| word.split_once('=')).collect(),
        };

        let mut pairs = Vec::new();
        for (name, value) in raw.ok_or_else(texts::dockerfile_needs_name_and_value)? {
            pairs.push((self.expand(name)?, self.expand(value)?));
        }
        Ok(pairs)
    }

    /// Declares the arguments of an `ARG`. A `stated` value wins over the line's own, which wins over a global one.
    pub fn declare(&mut self, text: &str, stated: &Values, globals: &Values) -> Result<(), Text> {
        for word in split(text) {
            let (name, default) = match word.split_once('=') {
                Some((name, default)) => (name, Some(self.expand(default)?)),
                None => (word, globals.get(word).cloned()),
            };
            if let Some(value) = stated.get(name).cloned().or(default) {
                self.values.insert(name.to_owned(), value);
            }
        }
        Ok(())
    }

    /// Reads to the end, or inside braces to the closing one.
    fn read(&mut self, text: &mut Peekable<Chars<'_>>, syntax: Syntax, depth: usize) -> Result<String, Text> {
        let mut result = String::new();
        let mut quote = None;
        while let Some(c) = text.next() {
            match (c, quote) {
                (_, Some(open)) if c == open => quote = None,
                (_, Some('\'')) => result.push(c),
                ('}', None) if depth > 0 => return Ok(result),
                ('"' | '\'', None) if syntax == Syntax::Word => quote = Some(c),
                ('\\', None) if syntax == Syntax::Word => result.extend(text.next()),
                ('\\', _) => {
                    let escaped = text.next_if(|next| matches!(*next, '$' | '\\') || Some(*next) == quote);
                    result.push(escaped.unwrap_or(c));
                }
                ('$', _) => result += &self.substitute(text, syntax, depth)?,
                _ => result.push(c),
            }
        }

        if quote.is_none() && depth == 0 { Ok(result) } else { Err(texts::dockerfile_word_not_closed()) }
    }

    /// Reads what follows a `$`, and returns its value.
    fn substitute(
        &mut self,
        text: &mut Peekable<Chars<'_>>,
        syntax: Syntax,
        depth: usize,
    ) -> Result<String, Text> {
        let has_braces = text.next_if_eq(&'{').is_some();
        let name: String =
            std::iter::from_fn(|| text.next_if(|c| c.is_alphanumeric() || *c == '_')).collect();
        if name.is_empty() && !has_braces {
            return Ok("$".to_owned());
        }

        let mut value = self.values.get(&name).cloned();
        self.inserted_bytes += value.as_ref().map_or(0, String::len);
        if self.inserted_bytes > INSERTED_BYTES_MAX || depth == DEPTH_MAX {
            return Err(texts::dockerfile_too_large());
        }
        if !has_braces || text.next_if_eq(&'}').is_some() {
            return Ok(value.unwrap_or_default());
        }

        // After a colon, an empty variable counts as unset.
        if text.next_if_eq(&':').is_some() {
            value.take_if(|value| value.is_empty());
        }
        let operator = text.next().ok_or_else(texts::dockerfile_word_not_closed)?;
        let word = self.read(text, syntax, depth + 1)?;
        match (operator, value) {
            ('-' | '?', Some(value)) => Ok(value),
            ('-', None) | ('+', Some(_)) => Ok(word),
            ('+', None) => Ok(String::new()),
            ('?', None) => Err(texts::dockerfile_needs_argument(&name)),
            _ => Err(texts::dockerfile_unsupported(&format!("${{{name}{operator}…}}"))),
        }
    }
}
