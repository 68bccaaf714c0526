//! Finds seeds in our tests, so that a new row of a test is a new seed. Paths are relative to the repository.

use std::{
    collections::BTreeSet,
    fs,
    path::{Path, PathBuf},
};

use proc_macro2::{Delimiter, Spacing, TokenStream, TokenTree};
use serde_json::{Map, Value};
use syn::Lit;

use crate::Seeds;

/// The lengths of the words that libFuzzer accepts, without single bytes.
const WORD_BYTES: std::ops::RangeInclusive<usize> = 2..=64;

pub fn path(relative: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../..").join(relative)
}

/// A file, or all files below a folder.
pub fn paths(relative: &str) -> Vec<PathBuf> {
    let walk =
        ignore::WalkBuilder::new(path(relative)).standard_filters(false).sort_by_file_name(Ord::cmp).build();
    let entries = walk.map(|entry| entry.unwrap_or_else(|error| panic!("{relative}: {error}")));
    entries.map(ignore::DirEntry::into_path).filter(|path| path.is_file()).collect()
}

/// The contents of a file, or of all files below a folder.
pub fn files(relative: &str) -> Seeds {
    paths(relative).iter().map(|path| fs::read(path).expect("the file was just listed")).collect()
}

pub fn text(relative: &str) -> String {
    fs::read_to_string(path(relative)).unwrap_or_else(|error| panic!("{relative}: {error}"))
}

/// Seeds that are stated in place, for parsers whose tests run real programs.
pub fn stated(texts: &[&str]) -> Seeds {
    texts.iter().map(|text| text.as_bytes().to_vec()).collect()
}

/// The tokens of the Rust files at a path, in order. A group's own tokens follow it.
fn tokens(relative: &str) -> Vec<TokenTree> {
    fn flatten(stream: TokenStream, all: &mut Vec<TokenTree>) {
        for token in stream {
            all.push(token.clone());
            if let TokenTree::Group(group) = token {
                flatten(group.stream(), all);
            }
        }
    }

    let mut all = Vec::new();
    for file in paths(relative).iter().filter(|file| file.extension().is_some_and(|it| it == "rs")) {
        let source = fs::read_to_string(file).expect("the file was just listed");
        // The lexer would turn documentation into literals.
        let code: String = source.split_inclusive('\n').filter(|line| !is_documentation(line)).collect();
        flatten(code.parse().expect("the file is Rust"), &mut all);
    }
    all
}

fn is_documentation(line: &str) -> bool {
    ["/// ", "//! "].iter().any(|start| line.trim_start().starts_with(start))
}

fn string_value(token: &TokenTree) -> Option<Vec<u8>> {
    let TokenTree::Literal(literal) = token else { return None };
    match Lit::new(literal.clone()) {
        Lit::Str(text) => Some(text.value().into_bytes()),
        Lit::ByteStr(bytes) => Some(bytes.value()),
        _ => None,
    }
}

/// The values of the string literals in the Rust files at a path, in order.
pub fn literals(relative: &str) -> Seeds {
    tokens(relative).iter().filter_map(string_value).collect()
}

pub fn text_literals(relative: &str) -> Vec<String> {
    literals(relative).into_iter().filter_map(|bytes| String::from_utf8(bytes).ok()).collect()
}

/// The objects that the Rust files at a path pass to `json!`. A computed value becomes the text `x`.
pub fn json_objects(relative: &str) -> Vec<Value> {
    let tokens = tokens(relative);
    let arguments = tokens.windows(4).filter_map(|call| match call {
        [TokenTree::Ident(name), TokenTree::Punct(_), TokenTree::Group(_), argument] if name == "json" => {
            Some(json_value(std::slice::from_ref(argument)))
        }
        _ => None,
    });
    arguments.filter(Value::is_object).collect()
}

fn json_value(tokens: &[TokenTree]) -> Value {
    let [TokenTree::Group(group)] = tokens else {
        let source: String = tokens.iter().map(TokenTree::to_string).collect();
        return serde_json::from_str(&source).unwrap_or_else(|_| "x".into());
    };

    let inner: Vec<TokenTree> = group.stream().into_iter().collect();
    let items = inner.split(|token| matches!(token, TokenTree::Punct(comma) if comma.as_char() == ','));
    let items = items.filter(|item| !item.is_empty());
    if group.delimiter() != Delimiter::Brace {
        return items.map(json_value).collect();
    }

    let member = |item: &[TokenTree]| {
        let key = String::from_utf8(string_value(&item[0])?).ok()?;
        Some((key, json_value(item.get(2..)?)))
    };
    Value::Object(items.filter_map(member).collect::<Map<_, _>>())
}

/// A libFuzzer dictionary of the strings and the names of fields in some Rust files. Coverage cannot guide the fuzzer
/// to a word that a library looks for, because only our crates have counters.
pub fn dictionary(sources: &[&str]) -> String {
    let mut words = BTreeSet::new();
    for tokens in sources.iter().map(|source| tokens(source)) {
        for literal in tokens.iter().filter_map(string_value) {
            // A list of keywords is often one literal.
            words.extend(literal.split(u8::is_ascii_whitespace).map(<[u8]>::to_vec));
            words.insert(literal);
        }

        for pair in tokens.windows(2) {
            if let [TokenTree::Ident(field), TokenTree::Punct(colon)] = pair
                && colon.as_char() == ':'
                && colon.spacing() == Spacing::Alone
            {
                words.insert(field.to_string().into_bytes());
            }
        }
    }

    let line = |word: &Vec<u8>| {
        let escaped: String = word.iter().map(|byte| format!("\\x{byte:02x}")).collect();
        format!("\"{escaped}\"\n")
    };
    words.iter().filter(|word| WORD_BYTES.contains(&word.len())).map(line).collect()
}
