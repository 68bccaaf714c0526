//! Writes words for a POSIX shell.

/// Quotes `word` as one argument, if necessary.
pub fn quoted(word: &str) -> String {
    let quoter = shlex::Quoter::new().allow_nul(true);
    quoter.quote(word).expect("only a NUL can be refused").into_owned()
}
