//! Tells work that gets somewhere from a loop, by whether its output and its queries are new.

use std::{
    collections::HashSet,
    hash::{DefaultHasher, Hash, Hasher},
};

/// The memory is emptied at this size. A loop that waits has far fewer steps.
const REMEMBERED_MAX: usize = 4096;
/// Only this start of a line or a query is compared, which bounds the cost.
const COMPARED_BYTES_MAX: usize = 1024;

#[derive(Default)]
pub(crate) struct Seen(HashSet<u64>);

impl Seen {
    /// Remembers `bytes`, and returns whether they are new.
    pub(crate) fn insert(&mut self, bytes: &[u8]) -> bool {
        if self.0.len() >= REMEMBERED_MAX {
            self.0.clear();
        }

        let mut hasher = DefaultHasher::new();
        start_of(bytes).hash(&mut hasher);
        self.0.insert(hasher.finish())
    }
}

fn start_of(bytes: &[u8]) -> &[u8] {
    &bytes[..bytes.len().min(COMPARED_BYTES_MAX)]
}

/// Counts what a sandbox's processes have printed.
#[derive(Clone, Copy, Default)]
pub(crate) struct Printed {
    pub(crate) bytes: u64,
    /// Lines that differ from all earlier ones in more than a time of day.
    pub(crate) new_lines: u64,
    /// Lines that differ in more than their numbers.
    pub(crate) new_wordings: u64,
}

#[derive(Default)]
pub(crate) struct Output {
    pub(crate) printed: Printed,
    lines: Seen,
    wordings: Seen,
}

impl Output {
    pub(crate) fn count_line(&mut self, line: &[u8]) {
        let is_time = |word: &[u8]| {
            word.windows(3)
                .any(|part| part[0].is_ascii_digit() && part[1] == b':' && part[2].is_ascii_digit())
        };
        let words = start_of(line).split(|byte| b" \t,\"".contains(byte));
        let mut text: Vec<u8> = words.filter(|word| !is_time(word)).flatten().copied().collect();
        self.printed.new_lines += u64::from(self.lines.insert(&text));

        text.retain(|byte| !byte.is_ascii_digit());
        self.printed.new_wordings += u64::from(self.wordings.insert(&text));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_loop_prints_nothing_new() {
        for (lines, expected) in [
            (["waiting for db", "refused", "waiting for db"], (2, 2)),
            (["[12:00:01] waiting", "[12:00:02] waiting", "[12:00:03] waiting"], (1, 1)),
            (["attempt 9", "attempt 10", "attempt 11"], (3, 1)),
            (["12:00:01 users", "12:00:01 orders", "12:00:02 fees"], (3, 3)),
        ] {
            let mut output = Output::default();
            for line in lines {
                output.count_line(line.as_bytes());
            }
            assert_eq!((output.printed.new_lines, output.printed.new_wordings), expected, "{lines:?}");
        }
    }
}
