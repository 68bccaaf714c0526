//! One statement of a dump: matches keywords and replaces single tokens. All other bytes stay as they are.

use std::{collections::BTreeMap, ops::Range};

use super::{
    Engine,
    lexer::{self, Kind, Syntax, Token},
};

/// Number of tokens of an `INSERT` that are read, which is enough for the table name. Later tokens are row
/// data, which no rewrite rule may touch.
const INSERT_TOKENS_MAX: usize = 6;

pub struct Statement {
    text: Vec<u8>,
    syntax: Syntax,
    tokens: Vec<Token>,
    /// Replacements by token index.
    edits: BTreeMap<usize, String>,
}

impl Statement {
    pub fn new(text: Vec<u8>, syntax: Syntax) -> Self {
        let tokens = lexer::tokens(&text, syntax).take(INSERT_TOKENS_MAX).collect();
        let mut statement = Self { text, syntax, tokens, edits: BTreeMap::new() };
        if !statement.is_insert() {
            statement.tokens = lexer::tokens(&statement.text, syntax).collect();
        }
        statement
    }

    pub fn is_insert(&self) -> bool {
        self.starts("INSERT|REPLACE")
    }

    pub fn token_count(&self) -> usize {
        self.tokens.len()
    }

    /// Returns a token, or an empty slice beyond the last one.
    pub fn token(&self, at: usize) -> &[u8] {
        self.tokens.get(at).map_or(&[], |token| &self.text[token.range.clone()])
    }

    pub fn kind(&self, at: usize) -> Option<Kind> {
        self.tokens.get(at).map(|token| token.kind)
    }

    /// Whether a token directly follows the previous one, with nothing between them.
    pub fn is_adjacent(&self, at: usize) -> bool {
        self.tokens.get(at).is_some_and(|token| self.tokens[at - 1].range.end == token.range.start)
    }

    /// The value of an identifier or a simple string.
    pub fn name(&self, at: usize) -> String {
        let text = String::from_utf8_lossy(self.token(at));
        match text.chars().next() {
            Some(quote @ ('"' | '`' | '\'')) => {
                // The closing quote may be missing, because in PostgreSQL a lone backtick is a complete token.
                let inner = text[1..].strip_suffix(quote).unwrap_or(&text[1..]);
                inner.replace(&format!("{quote}{quote}"), &quote.to_string())
            }
            _ if self.syntax.engine == Engine::Postgres => text.to_ascii_lowercase(),
            _ => text.into_owned(),
        }
    }

    /// Whether the tokens from `at` on match a pattern: keywords in any case, `A|B` for either, `?` for any token.
    pub fn is(&self, at: usize, pattern: &str) -> bool {
        pattern.split(' ').zip(at..).all(|(choices, at)| {
            let token = self.token(at);
            !token.is_empty()
                && choices.split('|').any(|word| word == "?" || token.eq_ignore_ascii_case(word.as_bytes()))
        })
    }

    pub fn starts(&self, pattern: &str) -> bool {
        self.is(0, pattern)
    }

    pub fn starts_any(&self, patterns: &[&str]) -> bool {
        patterns.iter().any(|pattern| self.starts(pattern))
    }

    /// Whether the pattern matches the complete statement.
    pub fn equals(&self, pattern: &str) -> bool {
        self.starts(pattern) && self.tokens.len() == pattern.split(' ').count()
    }

    pub fn find(&self, pattern: &str) -> Option<usize> {
        (0..self.tokens.len()).find(|at| self.is(*at, pattern))
    }

    pub fn find_all(&self, pattern: &str) -> Vec<usize> {
        (0..self.tokens.len()).filter(|at| self.is(*at, pattern)).collect()
    }

    /// The index of the parenthesis that closes the one at `open`.
    pub fn closing(&self, open: usize) -> Option<usize> {
        let mut depth = 0;
        for at in open..self.tokens.len() {
            depth += i32::from(self.token(at) == b"(") - i32::from(self.token(at) == b")");
            if depth == 0 {
                return Some(at);
            }
        }
        None
    }

    pub fn replace(&mut self, at: usize, text: impl Into<String>) {
        self.edits.insert(at, text.into());
    }

    /// Adds text after a keyword or symbol.
    pub fn append(&mut self, at: usize, text: &str) {
        self.replace(at, format!("{} {text}", String::from_utf8_lossy(self.token(at))));
    }

    pub fn remove(&mut self, tokens: Range<usize>) {
        self.edits.extend(tokens.map(|at| (at, String::new())));
    }

    /// The statement with its replacements.
    pub fn into_text(self) -> Vec<u8> {
        if self.edits.is_empty() {
            return self.text;
        }

        let mut edited = Vec::with_capacity(self.text.len());
        let mut copied = 0;
        for (at, replacement) in &self.edits {
            let Some(Token { range, .. }) = self.tokens.get(*at) else { break };
            edited.extend_from_slice(&self.text[copied..range.start]);
            edited.extend_from_slice(replacement.as_bytes());
            copied = range.end;
        }

        edited.extend_from_slice(&self.text[copied..]);
        edited
    }
}
