//! Makes a MariaDB table's definition exact, for [the export](super::exact).
//!
//! `SHOW CREATE TABLE` prints a `FLOAT` default with six digits and a `YEAR(2)` without its century. In a default or a member of an
//! `ENUM` or `SET`, it prints `?` for an emoji and for a byte that has no Unicode character. The server is asked for each such
//! value, which then replaces the printed one.

use std::{collections::BTreeSet, io, ops::Range};

use data_encoding::HEXUPPER;
use scp_formats::dump::lexer::{self, Kind, Token};
use tokio::net::TcpStream;

use super::exact::{self, Column, ColumnKind, REFUSED};

/// A range of the definition, and the text to replace it.
type Edit = (Range<usize>, String);

/// The result of correcting one table's definition.
#[derive(Default)]
pub(super) struct Definition {
    pub(super) text: Vec<u8>,
    /// The `ENUM` and `SET` columns that must be dumped as numbers, because a value's text does not uniquely
    /// identify one of the type's members.
    pub(super) numbered: BTreeSet<String>,
    pub(super) warnings: Vec<String>,
}

/// Works out a table's exact definition. `table` is its quoted name, and `printed` the output of
/// `SHOW CREATE TABLE`.
pub(super) async fn exact(server: &mut TcpStream, table: &str, printed: &[u8]) -> io::Result<Definition> {
    let mut definition = Definition::default();
    let mut edits = Vec::new();
    let known = exact::columns(server, table).await?;
    for tokens in elements(printed) {
        let [first, ..] = &tokens[..] else { continue };
        let name = &printed[first.range.clone()];
        let Some(column) = known.iter().find(|column| column.name.as_bytes() == name) else { continue };

        let printed_column = Printed { table, column, text: printed, tokens };
        match printed_column.correct(server, &mut edits, &mut definition.numbered).await {
            Ok(()) => {}
            Err(error) if error.kind() == REFUSED => definition.warnings.push(format!(
                "the export may have changed the definition of column {} in table {table}: {error}",
                column.name
            )),
            Err(error) => return Err(error),
        }
    }

    // Apply the last edit first, so that the ranges of the earlier ones stay valid.
    definition.text = printed.to_vec();
    for (range, text) in edits.into_iter().rev() {
        definition.text.splice(range, text.into_bytes());
    }

    Ok(definition)
}

/// Splits a `CREATE TABLE` statement into one list of tokens for each column, key and constraint.
fn elements(printed: &[u8]) -> Vec<Vec<Token>> {
    let mut elements = Vec::new();
    let mut depth = 0;
    for token in lexer::tokens(printed, exact::SYNTAX) {
        let text = &printed[token.range.clone()];
        match (text, depth) {
            (b"(", 0) | (b",", 1) => elements.push(Vec::new()),
            (b")", 1) => break,
            _ => {
                if let Some(element) = elements.last_mut() {
                    element.push(token.clone());
                }
            }
        }

        match text {
            b"(" => depth += 1,
            b")" => depth -= 1,
            _ => {}
        }
    }

    elements
}

/// A column definition as `SHOW CREATE TABLE` printed it.
struct Printed<'a> {
    table: &'a str,
    column: &'a Column,
    text: &'a [u8],
    /// The tokens of the name, the type, and the rest.
    tokens: Vec<Token>,
}

impl Printed<'_> {
    fn token(&self, at: usize) -> &[u8] {
        self.tokens.get(at).map_or(&[][..], |token| &self.text[token.range.clone()])
    }

    fn type_name(&self) -> &[u8] {
        self.token(1)
    }

    /// Appends the edits that make this column's definition exact, in text order. Adds the column to
    /// [`Definition::numbered`] if it must be dumped as numbers.
    async fn correct(
        &self,
        server: &mut TcpStream,
        edits: &mut Vec<Edit>,
        numbered: &mut BTreeSet<String>,
    ) -> io::Result<()> {
        let mut is_numbered = false;
        let mut has_empty_member = false;
        if matches!(self.type_name(), b"enum" | b"set") {
            // The members follow the name, the type and the opening parenthesis.
            let listed = self.tokens.iter().skip(3).take_while(|token| self.text[token.range.start] != b')');
            let listed: Vec<&Token> = listed.filter(|token| token.kind == Kind::String).collect();
            let mut seen = BTreeSet::new();
            let edits_before = edits.len();
            let members = self.members(server, listed.len()).await?;
            for (at, member) in members.split_terminator(',').enumerate() {
                let Some((flag, hex)) = member.split_at_checked(1) else { break };
                let Some(token) = listed.get(at) else { break };
                is_numbered |= flag != "1" || hex.is_empty() || !seen.insert(hex.to_owned());
                has_empty_member |= hex.is_empty();
                if let Some(edit) = self.replacement(token, hex) {
                    edits.push(edit);
                }
            }

            if is_numbered || edits.len() > edits_before {
                numbered.insert(self.column.name.clone());
            }
        }

        let default = (2..self.tokens.len()).find(|at| self.token(*at) == b"DEFAULT");
        if let Some(token) = default.and_then(|at| self.tokens.get(at + 1)) {
            let edit = match self.type_name() {
                b"float" | b"double" | b"year" => self.number_default(server, token).await?,
                b"char" | b"varchar" | b"binary" | b"varbinary" | b"enum" | b"set" => {
                    self.text_default(server, token).await?
                }
                _ => None,
            };
            if let Some(edit) = edit {
                edits.push(edit);
            }

            if has_empty_member && self.type_name() == b"set" && token.kind == Kind::String {
                return Err(io::Error::new(
                    REFUSED,
                    "MariaDB does not reveal whether its default has the empty member",
                ));
            }
        }

        Ok(())
    }

    /// Queries the members of an `ENUM` or `SET`. Each is returned as a flag digit, its bytes in hexadecimal, and a
    /// comma. The flag is 0 if the collation treats the member's text as equal to an earlier member, and 1 otherwise.
    async fn members(&self, server: &mut TcpStream, count: usize) -> io::Result<String> {
        let number = if self.type_name() == b"set" { "1 << (i - 1)" } else { "i" };
        let list = format!(
            "BEGIN NOT ATOMIC DECLARE kept, parsed TYPE OF {}.{}; SET @scp_members = '';
             FOR i IN 1..{count} DO
                 SET kept = {number}; SET parsed = CONCAT(kept);
                 SET @scp_members = CONCAT(@scp_members, HEX(parsed) = HEX(kept), HEX(kept), ',');
             END FOR; END",
            self.table, self.column.name
        );

        exact::ask(server, &list).await?;
        exact::ask_one(server, "SELECT @scp_members").await
    }

    /// Evaluates an expression with the column's `DEFAULT()`, also if the table is empty.
    async fn of_default(&self, server: &mut TcpStream, expression: &str) -> io::Result<String> {
        let none = format!("SELECT {} FROM {} LIMIT 0", self.column.name, self.table);
        let query = format!("SELECT {expression} FROM (SELECT 1 AS ` 1`) a LEFT JOIN ({none}) b ON FALSE");
        exact::ask_one(server, &query).await
    }

    async fn number_default(&self, server: &mut TcpStream, first: &Token) -> io::Result<Option<Edit>> {
        let start = first.range.start;
        let length = self.text[start..].iter().take_while(|byte| !b" ,\n".contains(byte)).count();
        let Ok(printed) = String::from_utf8_lossy(&self.text[start..start + length]).parse::<f64>() else {
            return Ok(None);
        };

        let name = &self.column.name;
        let expression = match self.column.kind {
            ColumnKind::Float => format!("CAST(DEFAULT({name}) AS DOUBLE)"),
            ColumnKind::TwoDigitYear => format!("YEAR(DEFAULT({name}))"),
            _ => return Ok(None),
        };

        let stored = self.of_default(server, &expression).await?;
        let loaded = if self.type_name() == b"float" { f64::from(printed as f32) } else { printed };
        if stored.parse() == Ok(loaded) {
            return Ok(None);
        }
        Ok(Some((start..start + length, stored)))
    }

    async fn text_default(&self, server: &mut TcpStream, token: &Token) -> io::Result<Option<Edit>> {
        if token.kind != Kind::String || !self.may_be_inexact(token) {
            return Ok(None);
        }
        let hex = self.of_default(server, &format!("HEX(DEFAULT({}))", self.column.name)).await?;
        Ok(self.replacement(token, &hex))
    }

    fn may_be_inexact(&self, token: &Token) -> bool {
        let printed = &self.text[token.range.clone()];
        let is_legacy = matches!(self.column.kind, ColumnKind::LegacyText | ColumnKind::LegacyMembers);
        printed.contains(&b'?') || str::from_utf8(printed).is_err() || is_legacy && !printed.is_ascii()
    }

    /// Returns an edit that replaces a string literal with the stored bytes, unless the literal already
    /// matches them.
    fn replacement(&self, token: &Token, hex: &str) -> Option<Edit> {
        let inner = &self.text[token.range.start + 1..token.range.end - 1];
        let is_exact = !self.may_be_inexact(token) || inner.is_ascii() && HEXUPPER.encode(inner) == hex;
        if is_exact { None } else { Some((token.range.clone(), format!("X'{hex}'"))) }
    }
}
