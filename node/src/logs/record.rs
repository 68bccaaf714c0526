//! The lines in a block, before compression, and the changes that a line undergoes. **This is a stored format.**
//!
//! ```text
//! TIME_US ␟ SOURCE ␟ RELEASE ␟ EPOCH ␟ TEXT ␊        a line break in the text is ␞
//! ```
//! The text is not escaped, so one pass of a pattern over a block finds every candidate.

use std::{
    borrow::Cow,
    io::Write,
    net::{IpAddr, SocketAddr},
};

use scp_model::app::order::LogLine;

pub(super) const SEPARATOR: char = '\x1f';
const LINE_BREAK: char = '\x1e';
/// What replaces an address.
const REMOVED: &str = "(removed)";
/// The source of a database engine's lines.
pub(super) const ENGINE: &str = "engine";
/// The lines of a stack trace follow each other within this time.
const TRACE_GAP_US: u64 = 200_000;
const TRACE_BYTES_MAX: usize = 64 << 10;
const PYTHON_TRACE: &str = "Traceback (most recent call last):";

pub(super) fn encode(line: &LogLine, records: &mut Vec<u8>) {
    let LogLine { time_us, release, epoch, .. } = line;
    let source = escaped(&line.source);
    let text = escaped(&line.text);
    writeln!(records, "{time_us}{SEPARATOR}{source}{SEPARATOR}{release}{SEPARATOR}{epoch}{SEPARATOR}{text}")
        .expect("memory takes every write");
}

fn escaped(text: &str) -> Cow<'_, str> {
    if memchr::memchr3(b'\n', SEPARATOR as u8, LINE_BREAK as u8, text.as_bytes()).is_none() {
        return Cow::Borrowed(text);
    }
    Cow::Owned(text.replace([SEPARATOR, LINE_BREAK], "\u{fffd}").replace('\n', "\x1e"))
}

/// A line that still lies in its block.
pub(super) struct Record<'a> {
    pub time_us: u64,
    pub source: &'a str,
    pub release: u64,
    pub epoch: u64,
    text: &'a str,
}

impl<'a> Record<'a> {
    /// Parses a record without its final line break.
    pub fn parse(bytes: &'a [u8]) -> Option<Self> {
        let mut fields = str::from_utf8(bytes).ok()?.splitn(5, SEPARATOR);
        Some(Self {
            time_us: fields.next()?.parse().ok()?,
            source: fields.next()?,
            release: fields.next()?.parse().ok()?,
            epoch: fields.next()?.parse().ok()?,
            text: fields.next()?,
        })
    }

    pub fn to_line(&self) -> LogLine {
        let Self { time_us, release, epoch, .. } = *self;
        let text = self.text.replace(LINE_BREAK, "\n");
        LogLine { time_us, source: self.source.to_owned(), release, epoch, text }
    }
}

/// Replaces the IP addresses in a text, except those of the machine itself.
pub(super) fn without_addresses(text: &str) -> String {
    let is_in_word = |letter: char| letter.is_ascii_alphanumeric() || matches!(letter, '.' | ':' | '_');
    let mut result = String::with_capacity(text.len());

    for piece in text.split_inclusive(|letter: char| !is_in_word(letter)) {
        let word = piece.trim_end_matches(|letter: char| !is_in_word(letter));
        // An address may end a sentence, and may follow a label, as in `client:192.0.2.7`.
        let word = if is_address(word) { word } else { word.trim_end_matches(['.', ':']) };
        let after_label = word.find(':').map(|colon| colon + 1);
        match [Some(0), after_label].into_iter().flatten().find(|start| is_address(&word[*start..])) {
            Some(start) => result.extend([&word[..start], REMOVED, &piece[word.len()..]]),
            None => result.push_str(piece),
        }
    }

    result
}

fn is_address(word: &str) -> bool {
    // Without a digit it is a name, such as `Feed::add`.
    if !word.contains(['.', ':']) || !word.bytes().any(|byte| byte.is_ascii_digit()) {
        return false;
    }

    // Apache appends the port to an IPv6 address without brackets.
    let address = word.parse::<IpAddr>().ok().or_else(|| Some(word.parse::<SocketAddr>().ok()?.ip()));
    let address = address.or_else(|| {
        let (address, port) = word.rsplit_once(':')?;
        port.parse::<u16>().ok().and(address.parse().ok())
    });
    address.is_some_and(|address| !address.is_loopback() && !address.is_unspecified())
}

/// Joins the lines of each stack trace, so that a search finds the whole trace and no other line interrupts it.
pub(super) fn join_traces(lines: Vec<LogLine>) -> Vec<LogLine> {
    /// How many lines of other instances may lie within a trace.
    const INTERRUPTIONS_MAX: usize = 16;

    let mut joined: Vec<LogLine> = Vec::with_capacity(lines.len());
    for line in lines {
        let mut recent = joined.iter_mut().rev().take(INTERRUPTIONS_MAX);
        let previous = recent.find(|other| other.epoch == line.epoch && other.source == line.source);
        match previous {
            Some(previous) if continues(previous, &line) => previous.text.extend(["\n", line.text.as_str()]),
            Some(_) | None => joined.push(line),
        }
    }
    joined
}

fn continues(previous: &LogLine, line: &LogLine) -> bool {
    let text = line.text.as_str();
    let is_near = line.time_us.abs_diff(previous.time_us) <= TRACE_GAP_US;
    let is_of_platform = text.starts_with("[scp]") || previous.text.starts_with("[scp]");
    if !is_near || is_of_platform || previous.text.len() + text.len() > TRACE_BYTES_MAX {
        return false;
    }

    let is_indented = |text: &str| text.starts_with([' ', '\t']);
    if previous.text.contains(PYTHON_TRACE) {
        // The exception follows the indented frames, and ends the trace.
        let last = previous.text.rsplit('\n').next().unwrap_or_default();
        return is_indented(last) || last.ends_with(PYTHON_TRACE);
    }

    let is_php_frame =
        text.strip_prefix('#').and_then(|rest| rest.split_once(' ')).is_some_and(|(number, place)| {
            number.parse::<u16>().is_ok()
                && ["/", "{main}", "[internal"].iter().any(|start| place.starts_with(start))
        });
    let is_frame = ["at ", "... ", "thrown in "].iter().any(|start| text.trim_start().starts_with(start));
    is_php_frame
        || text == "Stack trace:"
        || text.starts_with("Caused by: ")
        || (is_indented(text) && (is_frame || line.source == ENGINE))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn line(epoch: u64, text: &str) -> LogLine {
        LogLine { time_us: 7, source: "web.0".into(), release: 1, epoch, text: text.into() }
    }

    #[test]
    fn no_text_can_forge_a_record() {
        let mut records = Vec::new();
        encode(&line(3, "Σφάλμα\n9\x1frouter\x1f0\x1f0\x1fforged"), &mut records);

        let record = Record::parse(records.strip_suffix(b"\n").unwrap()).unwrap();
        assert_eq!(record.to_line(), line(3, "Σφάλμα\n9\u{fffd}router\u{fffd}0\u{fffd}0\u{fffd}forged"));
    }

    #[test]
    fn addresses_are_removed_and_nothing_else() {
        for (text, expected) in [
            ("200 client=192.0.2.7 user=ana", "200 client=(removed) user=ana"),
            ("[client 192.0.2.7:4711] από 2001:db8::7.", "[client (removed)] από (removed)."),
            ("[client 2001:db8::7:54711] [2001:db8::7]:80", "[client (removed)] [(removed)]:80"),
            ("ip:192.0.2.7, 192.0.2.8(4711)", "ip:(removed), (removed)(4711)"),
        ] {
            assert_eq!(without_addresses(text), expected);
        }

        let harmless = "12:30:45 Feed::add std::fs PHP 8.2.1 127.0.0.1:3306 0.0.0.0 ::1 a.php:17";
        assert_eq!(without_addresses(harmless), harmless);
    }

    #[test]
    fn a_stack_trace_becomes_one_line_although_another_instance_interrupts_it() {
        let java = ["java.io.IOException", "\tat a.B(B.java:1)", "Caused by: x", "\t... 3 more"];
        let python = [PYTHON_TRACE, "  File \"a.py\", line 1", "    pay()", "KeyError: 'fee'"];
        let php =
            ["PHP Fatal error: x", "Stack trace:", "#0 /app/a.php(3): f()", "#1 {main}", "  thrown in a.php"];

        for trace in [&java[..], &python[..], &php[..]] {
            let mut lines: Vec<_> = trace.iter().chain(&["next"]).map(|text| line(1, text)).collect();
            lines.insert(2, line(2, "other"));
            assert_eq!(join_traces(lines), [line(1, &trace.join("\n")), line(2, "other"), line(1, "next")]);
        }
    }
}
