//! Tables: their columns with personal data, and the passwords in their first rows.

use std::sync::LazyLock;

use regex::Regex;
use scp_model::Text;

use super::{
    logins,
    personal::{self, Category},
    report::{Findings, Observation, SourceLine, Subject},
};
use crate::{
    detect::{
        index::pattern,
        source::{Source, Syntax},
    },
    texts,
};

/// Maximum length of a table's or a column's name in a finding.
const NAME_CHARS_MAX: usize = 64;
const CONSTRAINTS: [&str; 10] =
    ["primary", "key", "unique", "index", "constraint", "foreign", "check", "fulltext", "spatial", "exclude"];

static CREATE: LazyLock<Regex> = LazyLock::new(|| {
    pattern(
        r"(?i)CREATE\s+(?:UNLOGGED\s+|OR\s+REPLACE\s+)?TABLE\s+(?:IF\s+NOT\s+EXISTS\s+)?([^(;]{1,200}?)\s*\(",
    )
});
/// Matches a Python class, or a field of a model. Groups: 1 the class, 2 the field, 3 Django's type of the field.
static MODEL: LazyLock<Regex> = LazyLock::new(|| {
    pattern(
        r"(?m)^class\s+(\w+)|^ +(\w+)\s*(?::[^=\n]+)?=\s*(?:models\.(\w+)Field|(?:\w+\.)?(?:Column|mapped_column))\(",
    )
});

pub(super) struct Table {
    pub name: String,
    pub offset: usize,
    pub columns: Vec<Column>,
}

pub(super) struct Column {
    pub name: String,
    pub offset: usize,
    is_flag: bool,
}

/// Splits a list that ends at a closing parenthesis. Returns the items with their offsets, and the offset
/// after the list.
pub(super) fn items(list: &str) -> (Vec<(usize, &str)>, usize) {
    let mut items = Vec::new();
    let mut start = 0;
    let mut depth = 0;

    let mut quote = None;
    let mut is_escaped = false;
    for (offset, byte) in list.bytes().enumerate() {
        match (quote, byte) {
            (Some(_), _) if is_escaped => is_escaped = false,
            (Some(_), b'\\') => is_escaped = true,
            (Some(open), _) => quote = (open != byte).then_some(open),
            (None, b'\'' | b'`') => quote = Some(byte),
            (None, b'(') => depth += 1,
            (None, b')') if depth > 0 => depth -= 1,
            (None, b',' | b')') if depth == 0 => {
                let item = list[start..offset].trim_start();
                items.push((offset - item.len(), item.trim_end()));
                start = offset + 1;
                if byte == b')' {
                    return (items, start);
                }
            }
            (None, _) => {}
        }
    }

    (items, list.len())
}

/// The name without its schema, its quotation marks and whatever code concatenates to it.
pub(super) fn plain_name(text: &str) -> String {
    let is_part = |c: char| c.is_alphanumeric() || c == '_';
    let last = text.split(|c| !is_part(c)).rfind(|part| !part.is_empty());
    last.unwrap_or_default().chars().take(NAME_CHARS_MAX).collect()
}

pub(super) fn definitions(sql: &str) -> Vec<Table> {
    let mut tables = Vec::new();
    for create in CREATE.captures_iter(sql) {
        let head = create.get_match();
        let (list, _) = items(&sql[head.end()..]);
        let columns = list.into_iter().filter_map(|(offset, item)| parse_column(item, head.end() + offset));
        tables.push(Table { name: plain_name(&create[1]), offset: head.start(), columns: columns.collect() });
    }
    tables
}

/// Parses an item of a table's definition. Returns `None` for a constraint.
fn parse_column(item: &str, offset: usize) -> Option<Column> {
    let (name, rest) = match item.strip_prefix(['`', '"', '[']) {
        Some(quoted) => quoted.split_once(['`', '"', ']'])?,
        None => item
            .split_once(char::is_whitespace)
            .filter(|(first, _)| !CONSTRAINTS.contains(&&*first.to_lowercase()))?,
    };

    let rest = rest.trim_start().to_lowercase();
    let is_flag = ["bool", "tinyint", "smallint", "bit"].iter().any(|flag| rest.starts_with(flag));
    Some(Column { name: name.chars().take(NAME_CHARS_MAX).collect(), offset, is_flag })
}

impl Table {
    /// The finding about the table's personal data, and the offset of the first such column.
    pub fn personal_data(&self) -> Option<(usize, Observation)> {
        let categories: Vec<_> = self.columns.iter().map(|column| personal::category(&column.name)).collect();
        let counts = |(column, category): &(&Column, &Option<Category>)| {
            !column.is_flag || **category == Some(Category::Special)
        };
        let relevant = || self.columns.iter().zip(&categories).filter(counts);
        // A postal address alone does not count as personal data, because it is just as often that of a
        // building.
        let has_personal_data = relevant()
            .any(|(_, category)| category.is_some_and(|category| category != Category::PostalAddress));
        if !has_personal_data {
            return None;
        }

        let personal_columns: Vec<(&Column, Category)> = relevant()
            .filter_map(|(column, category)| {
                Some((column, category.or(personal::is_name(&column.name).then_some(Category::Name))?))
            })
            .collect();

        let list: Vec<Text> =
            personal_columns.iter().map(|(column, category)| category.label(&column.name)).collect();
        let message = texts::table_may_hold_personal_data(&self.name, &Text::list(&list));
        let has_special = personal_columns.iter().any(|(_, category)| *category == Category::Special);
        let observation = if has_special {
            Observation::warning(Subject::PersonalData, message, texts::article_9_gdpr_may_apply())
        } else {
            Observation::note(Subject::PersonalData, message)
        };
        let (first_column, _) = personal_columns.first()?;
        Some((first_column.offset, observation))
    }
}

pub(super) fn password_position<'a>(mut columns: impl Iterator<Item = &'a str>) -> Option<usize> {
    columns.position(logins::is_password_name)
}

/// Inspects the tables that the code creates, and the models of Django and SQLAlchemy.
pub(super) fn visit(source: &Source<'_>, findings: &mut Findings) {
    let mut tables = Vec::new();
    if source.syntax == Syntax::Python && source.file.contains("model") {
        tables = parse_models(&source.code);
    }

    if source.text.contains("TABLE") || source.text.contains("create table") {
        tables
            .extend(definitions(&source.text).into_iter().filter(|table| source.is_in_string(table.offset)));
    }

    for (offset, observation) in tables.iter().filter_map(Table::personal_data) {
        findings.add(observation.at(SourceLine::of(source, offset)));
    }
}

/// Reads each Python class as a table, whose columns are its model fields.
fn parse_models(code: &str) -> Vec<Table> {
    let mut tables = Vec::new();
    for captures in MODEL.captures_iter(code) {
        let offset = captures.get_match().start();
        if let Some(class) = captures.get(1) {
            tables.push(Table { name: class.as_str().to_owned(), offset, columns: Vec::new() });
        } else if let Some(table) = tables.last_mut() {
            let is_flag = captures.get(3).is_some_and(|kind| kind.as_str() == "Boolean");
            table.columns.push(Column { name: captures[2].to_owned(), offset, is_flag });
        }
    }
    tables
}
