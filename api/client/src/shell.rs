//! Writes words for a POSIX shell.

/// Quotes `word` as one argument, if necessary.
pub fn quoted(word: &str) -> String {
    // shlex would quote a name for its accents, which mean nothing to a shell.
    if !word.is_empty() && word.chars().all(|letter| letter.is_alphanumeric() || "-_./".contains(letter)) {
        return word.to_owned();
    }

    let quoter = shlex::Quoter::new().allow_nul(true);
    quoter.quote(word).expect("only a NUL can be refused").into_owned()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_word_has_quotes_only_if_a_shell_could_misread_it() {
        for word in ["Übersicht.sql", "10.0.0.0/8", "user@host", "app:main"] {
            assert_eq!(quoted(word), word);
        }
        for word in ["", "a b", "$HOME", "é;ls", "*.sql"] {
            assert_eq!(quoted(word), format!("'{word}'"));
        }
    }
}
