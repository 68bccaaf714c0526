//! Recognises a page that is an error's text, although its status says that all is well.
//!
//! A page may well be about errors, so a phrase counts only at the start of a short page, or as PHP's last words.

/// Maximum size of a page that is nothing but an error.
const SHORT_BYTES_MAX: usize = 2_048;
const OPENINGS: [&str; 14] = [
    "Connection failed",
    "Could not connect",
    "Database connection failed",
    "Database error",
    "Error establishing a database connection",
    "Fatal error",
    "Internal error",
    "Internal server error",
    "SQL error",
    "SQLSTATE",
    "There has been a critical error",
    "Traceback (most recent call last)",
    "Unable to connect",
    "Uncaught exception",
];
/// PHP ends a script with one of these, its reason, and "on line 12".
const PHP_ERRORS: [&str; 2] = ["Fatal error", "Parse error"];

/// The known phrase that shows a body to be an error. The body's own words may hold secrets, and are never returned.
pub fn error_text(body: &str) -> Option<&'static str> {
    if body.contains("</html>") && body.len() > SHORT_BYTES_MAX {
        return None;
    }
    let text = without_tags(body).trim().to_ascii_lowercase();

    let ends_with_line = text.trim_end_matches(|letter: char| letter.is_ascii_digit()).ends_with(" on line ");
    let is_reported = |error: &&str| text.contains(&format!("{}: ", error.to_ascii_lowercase()));
    if ends_with_line && let Some(error) = PHP_ERRORS.into_iter().find(is_reported) {
        return Some(error);
    }

    if body.len() > SHORT_BYTES_MAX {
        return None;
    }
    let start = text.strip_prefix("error: ").unwrap_or(&text);
    OPENINGS.into_iter().find(|opening| start.starts_with(&opening.to_ascii_lowercase()))
}

fn without_tags(html: &str) -> String {
    let mut pieces = html.split('<');
    let first = pieces.next();
    let others = pieces.map(|piece| piece.split_once('>').map_or(piece, |(_, text)| text));
    first.into_iter().chain(others).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    const FATAL: &str = "<br />\n<b>Fatal error</b>:  Uncaught Error: no class in <b>/app/index.php</b> on line <b>3</b><br />\n";

    #[test]
    fn a_page_that_is_an_error_is_recognised() {
        let half_page = format!("<html><body>{}{FATAL}", "<p>News</p>".repeat(500));
        for (body, expected) in [
            ("Internal Error: SQL Error: SQLSTATE[25006]: Read only sql transaction", "Internal error"),
            ("ERROR: Could not connect to db:3306", "Could not connect"),
            ("<html><title>Database Error</title></html>", "Database error"),
            ("\nParse error: syntax error in /app/index.php on line 7\n", "Parse error"),
            (FATAL, "Fatal error"),
            (half_page.as_str(), "Fatal error"),
        ] {
            assert_eq!(error_text(body), Some(expected), "{body}");
        }
    }

    #[test]
    fn small_answers_warnings_and_pages_about_errors_are_no_errors() {
        let article = format!("<html><title>Fatal error</title>{}{FATAL}</html>", "<p>Help</p>".repeat(500));
        for body in [
            "",
            "OK",
            r#"{"status": "up", "last": "Database error"}"#,
            "<h1>Welcome</h1>Warning: Undefined variable in /app/index.php on line 3",
            "<h1>Forum</h1><a>Fatal error: what now?</a>",
            article.as_str(),
        ] {
            assert_eq!(error_text(body), None, "{body}");
        }
    }
}
