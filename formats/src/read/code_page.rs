//! The names in a ZIP from Windows, which are in the code page of its author's language. The archive does not say which, but the
//! package's own pages and scripts refer to its files.

use std::collections::BTreeSet;

use encoding_rs::{Encoding, WINDOWS_1252_INIT, WINDOWS_1253_INIT};
use oem_cp::code_table::DECODING_TABLE_CP_MAP;
use percent_encoding::percent_decode;

/// The code pages that are tried. Of equally likely ones, the first is chosen.
static PAGES: [CodePage; 9] = [
    CodePage::Dos(437),
    CodePage::Dos(850),
    CodePage::Dos(737),
    CodePage::Dos(852),
    CodePage::Dos(857),
    CodePage::Dos(775),
    CodePage::Dos(866),
    CodePage::Windows(&WINDOWS_1252_INIT),
    CodePage::Windows(&WINDOWS_1253_INIT),
];
/// Maximum number of file names that are searched for in the package's text to guess the code page.
const NAMES_MAX: usize = 64;

#[derive(Debug, Clone, Copy)]
pub(super) enum CodePage {
    Dos(u16),
    Windows(&'static Encoding),
}

impl Default for CodePage {
    /// The code page that the ZIP format specifies.
    fn default() -> Self {
        Self::Dos(437)
    }
}

impl CodePage {
    pub fn decode(self, name: &[u8]) -> String {
        match self {
            Self::Dos(number) => {
                DECODING_TABLE_CP_MAP.get(&number).expect("oem_cp has our pages").decode_string_lossy(name)
            }
            Self::Windows(encoding) => encoding.decode_without_bom_handling(name).0.into_owned(),
        }
    }

    /// Guesses the code page under which `text` mentions the most of these file names. Also returns whether
    /// no other decoding is equally likely.
    pub fn guess(names: &[Vec<u8>], text: &str) -> (Self, bool) {
        let parts = names.iter().flat_map(|name| name.split(|byte| b"/\\".contains(byte)));
        let parts: BTreeSet<&[u8]> = parts.filter(|part| !part.is_ascii()).collect();
        let score = |page: Self| {
            parts.iter().take(NAMES_MAX).filter(|part| text.contains(&page.decode(part))).count()
        };
        let scores: Vec<(Self, usize)> = PAGES.iter().map(|page| (*page, score(*page))).collect();
        let most = scores.iter().map(|(_, score)| *score).max().unwrap_or_default();
        let mut best = scores.into_iter().filter(|(_, score)| *score == most).map(|(page, _)| page);
        let first = best.next().unwrap_or_default();
        (first, best.all(|other| parts.iter().all(|part| other.decode(part) == first.decode(part))))
    }
}

/// Extracts the lines of a file that may mention a non-ASCII file name, with URL escapes decoded.
pub(super) fn mentions(content: &[u8]) -> String {
    let bytes: Vec<u8> = percent_decode(content).collect();
    let lines = bytes.split_inclusive(|byte| *byte == b'\n').filter(|line| !line.is_ascii());
    lines.map(String::from_utf8_lossy).collect()
}

#[cfg(test)]
mod tests {
    #[test]
    fn each_page_reads_the_letters_of_its_languages() {
        let read = super::PAGES.map(|page| page.decode(b"a\x80\xa4\xe4"));
        assert_eq!(read, ["aÇñΣ", "aÇñõ", "aΑνϊ", "aÇĄń", "aÇñõ", "aĆżõ", "aАдф", "a€¤ä", "a€¤δ"]);
    }
}
