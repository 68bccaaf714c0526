//! Non-standard words that the glossary replaces, in documents, comments and messages.

use super::{Findings, tree::Tree};

/// A phrase, and what to write instead.
const REFUSED: [(&str, &str); 8] = [
    ("anew", "again, restart, recreate or reconnect"),
    ("mend", "fix or repair"),
    ("mends", "fixes or repairs"),
    ("mended", "fixed or repaired"),
    ("brought level", "resynced"),
    ("made level", "resynced"),
    ("under way", "in progress"),
    ("city cannot agree", "no quorum"),
];

/// Exempt paths: decisions are never edited, and the other two files list the refused words.
const EXEMPT: [&str; 3] = ["docs/decisions/", "docs/glossary.md", "tools/xtask/src/verify/words.rs"];

/// Finds banned phrases in documents, comments and messages. Identifiers are not checked, because released
/// ones cannot be renamed.
pub fn words_are_standard(tree: &Tree) -> Findings {
    let mut findings = Findings::new();
    let files = tree.rust().chain(tree.markdown());
    for (path, file) in files.filter(|(path, _)| !EXEMPT.iter().any(|exempt| path.starts_with(exempt))) {
        let mut code = file.code.lines().filter(|_| path.ends_with(".rs"));
        for (at, line) in file.text.lines().enumerate() {
            let code = code.next().unwrap_or_default();
            let is_in_prose = |phrase: &str| count(line, phrase) > count(code, phrase);
            let found = REFUSED.iter().filter(|(phrase, _)| is_in_prose(phrase));
            findings.extend(
                found.map(|(phrase, instead)| format!("{path}:{}: {phrase}: write {instead}", at + 1)),
            );
        }
    }

    findings
}

/// How often a phrase occurs as whole words, in any case.
fn count(line: &str, phrase: &str) -> usize {
    let line = line.to_lowercase();
    let is_whole = |at: &usize| {
        !line[..*at].ends_with(super::rust::is_word)
            && !line[at + phrase.len()..].starts_with(super::rust::is_word)
    };
    line.match_indices(phrase).map(|(at, _)| at).filter(is_whole).count()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn refused_words_are_found_in_prose_and_not_in_code() {
        let tree = Tree::of(&[
            (
                "a/src/lib.rs",
                "let mended = begin_anew(); // recommended\nfail(\"Mend it\");\n// It starts anew.\n",
            ),
            ("docs/a.md", "The replica is\nmade level.\n"),
            ("docs/decisions/0001-a.md", "anew"),
        ]);

        let places: Vec<_> =
            words_are_standard(&tree).iter().map(|it| it.split(": ").next().map(str::to_owned)).collect();
        assert_eq!(places, ["a/src/lib.rs:2", "a/src/lib.rs:3", "docs/a.md:2"].map(|it| Some(it.to_owned())));
    }
}
