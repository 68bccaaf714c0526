//! Reads a URL that can hold a login, such as that of a mail relay, a mirror or a proxy.
//!
//! People paste passwords into URLs without escaping them. By the URL standard, `smtp://town:12/34@mail` names the host
//! `town` and the port 12. Here the login ends at the last `@` instead, and is escaped before a URL parser sees it.
//!
//! # Caveats
//! - The paths of webhooks and of npm's scopes contain `@` too. In an HTTP URL that can be read both ways, nothing before the
//!   last `@` is shown, and [`LoginUrl::escaped`] refuses to choose.

use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, percent_decode_str, percent_encode};

/// Everything but the unreserved characters of RFC 3986.
const ESCAPED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'.').remove(b'_').remove(b'~');
/// The characters that end a URL's authority. Parsers of HTTP URLs read a backslash as a slash.
const AUTHORITY_ENDS: [char; 4] = ['/', '?', '#', '\\'];

/// The parts of `SCHEME://LOGIN@PLACE`, as they were typed. It lacks `Debug` and `Display`, which would print the password.
#[derive(Clone, Copy)]
pub struct LoginUrl<'a> {
    /// The scheme with its `://`; empty if the text has none.
    prefix: &'a str,
    login: Option<&'a str>,
    /// The host, port, path and query.
    place: &'a str,
    /// Whether the last `@` may also be a part of the path.
    is_ambiguous: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error(
    "its last @ can end a password or be a part of the path. In a password write / as %2F, ? as %3F and # as %23; in a path write @ as %40"
)]
pub struct AmbiguousLogin;

impl<'a> LoginUrl<'a> {
    pub fn read(text: &'a str) -> Self {
        let (prefix, rest) = split_scheme(text);
        let is_http = ["http://", "https://"].iter().any(|http| prefix.eq_ignore_ascii_case(http));

        let searched = if is_http { without_scope(rest) } else { rest };
        let authority = searched.split(AUTHORITY_ENDS).next().unwrap_or_default();
        let without_login = Self { prefix, login: None, place: rest, is_ambiguous: false };
        let Some(login_end) = searched.rfind('@') else { return without_login };

        let may_be_path = is_http && login_end > authority.len() && ends_with_server(authority);
        // A password follows a colon, so `https://hook.example/a@b` has none.
        if may_be_path && !authority.contains([':', '@']) {
            return without_login;
        }

        Self {
            prefix,
            login: Some(&rest[..login_end]),
            place: &rest[login_end + 1..],
            is_ambiguous: may_be_path,
        }
    }

    /// The user name, which is a token at some registries.
    pub fn user(&self) -> Option<&'a str> {
        self.login?.split(':').next()
    }

    pub fn password(&self) -> Option<&'a str> {
        Some(self.login?.split_once(':')?.1)
    }

    /// The host, port, path and query.
    pub fn place(&self) -> &'a str {
        self.place
    }

    /// The URL with an escaped login, which every URL parser reads alike. Escapes such as `%2F` stay.
    pub fn escaped(&self) -> Result<String, AmbiguousLogin> {
        if self.is_ambiguous {
            return Err(AmbiguousLogin);
        }

        Ok(match (self.user(), self.password()) {
            (Some(user), Some(password)) => {
                self.with_login(&format!("{}:{}", escape(user), escape(password)))
            }
            (Some(user), None) => self.with_login(&escape(user)),
            (None, _) => format!("{}{}", self.prefix, self.place),
        })
    }

    /// The URL with `***` for its password.
    pub fn masked_password(&self) -> String {
        match (self.user(), self.password()) {
            (Some(user), Some(_)) => self.with_login(&format!("{}:***", escape(user))),
            (Some(user), None) => self.with_login(&escape(user)),
            (None, _) => format!("{}{}", self.prefix, self.place),
        }
    }

    /// The URL with `***` for its whole login.
    pub fn masked_login(&self) -> String {
        match self.login {
            Some(_) => self.with_login("***"),
            None => format!("{}{}", self.prefix, self.place),
        }
    }

    /// The URL without its login and its query, either of which may be a secret.
    pub fn without_secrets(&self) -> String {
        format!("{}{}", self.prefix, self.place.split(['?', '#']).next().unwrap_or_default())
    }

    fn with_login(&self, login: &str) -> String {
        format!("{}{login}@{}", self.prefix, self.place)
    }
}

/// Splits a URL after its `://`. The first part is empty if the text has no scheme.
fn split_scheme(text: &str) -> (&str, &str) {
    let is_scheme = |scheme: &str| scheme.chars().all(|c| c.is_ascii_alphanumeric() || "+-.:".contains(c));
    match text.split_once("://") {
        Some((scheme, _)) if is_scheme(scheme) => text.split_at(scheme.len() + "://".len()),
        Some(_) | None => ("", text),
    }
}

fn escape(text: &str) -> String {
    percent_encoded(percent_decode_str(text).collect::<Vec<u8>>())
}

/// Encodes one part of a URL, such as a password or a segment of its path.
pub fn percent_encoded(part: impl AsRef<[u8]>) -> String {
    percent_encode(part.as_ref(), ESCAPED).to_string()
}

/// Removes a final `/@SCOPE` of npm. A host in its place has a dot, a port or a path.
fn without_scope(rest: &str) -> &str {
    let is_scope = |scope: &str| !scope.trim_end_matches('/').contains(['.', ':', '/', '@']);
    match rest.rsplit_once("/@") {
        Some((before, scope)) if is_scope(scope) => before,
        Some(_) | None => rest,
    }
}

/// Whether a URL parser would find `HOST` or `HOST:PORT` at the end of this authority.
fn ends_with_server(authority: &str) -> bool {
    let server = authority.rsplit('@').next().unwrap_or_default();
    match server.rsplit_once(':') {
        Some((_, port)) if !server.ends_with(']') => port.parse::<u16>().is_ok(),
        _ => !server.is_empty(),
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn an_at_sign_in_a_path_is_not_the_end_of_a_login() {
        for (text, shown) in [
            (
                "https://hook.example/webhook/a@b/c?to=ops@town.example",
                "https://hook.example/webhook/a@b/c?to=ops@town.example",
            ),
            ("https://other.example/@mirror.town.example/", "https://other.example/@mirror.town.example/"),
            ("https://npm.town.example:8443/@town", "https://npm.town.example:8443/@town"),
            ("https://ci:secret@npm.town.example/@town/", "https://***@npm.town.example/@town/"),
            ("https://token@[::1]:8443/simple/", "https://***@[::1]:8443/simple/"),
        ] {
            let url = LoginUrl::read(text);
            assert_eq!(url.masked_login(), shown);
            assert_eq!(url.escaped().as_deref(), Ok(text));
        }
    }

    #[test]
    fn an_http_url_with_two_readings_is_refused() {
        for text in [
            "https://ci:12/34@mirror.example",
            "https://ci:p@ss/word@mirror.example",
            "https://hook.example:8443/a@b",
        ] {
            assert_eq!(LoginUrl::read(text).escaped(), Err(AmbiguousLogin), "{text}");
        }
    }

    #[test]
    fn a_login_is_escaped_once() {
        let escaped = "smtp://ana%40town.example:12%2F3%254%23%40x%3Ay@mail:587?tls=required";
        for text in ["smtp://ana@town.example:12/3%4#@x:y@mail:587?tls=required", escaped] {
            assert_eq!(LoginUrl::read(text).escaped().as_deref(), Ok(escaped));
        }
    }

    proptest! {
        #![proptest_config(ProptestConfig { rng_seed: prop::test_runner::RngSeed::Fixed(1), ..ProptestConfig::with_cases(2000) })]

        #[test]
        fn no_part_of_a_password_becomes_the_host_or_is_shown(
            prefix in "(smtp://|smtps://|http://|https://|postgres://|)",
            password in r"[0-9a-c@:/?#\\%. \[\]é]{0,8}",
            place in r"mail\.town\.example(:587|)(/|/simple/|)",
        ) {
            let text = format!("{prefix}town_hall:{password}@{place}");
            let url = LoginUrl::read(&text);

            prop_assert_eq!(url.password(), Some(password.as_str()));
            prop_assert_eq!(url.without_secrets(), format!("{prefix}{place}"));
            prop_assert_eq!(url.masked_password(), format!("{prefix}town_hall:***@{place}"));
            match url.escaped() {
                Ok(escaped) => prop_assert_eq!(escaped, format!("{prefix}town_hall:{}@{place}", escape(&password))),
                Err(AmbiguousLogin) => prop_assert!(prefix.starts_with("http")),
            }
        }
    }
}
