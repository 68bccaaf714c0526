//! How the state writes a URL into audit entries and approvals. The audit chain hashes the result, so it must never change.
//! All other code uses [`LoginUrl`](crate::login_url::LoginUrl).

/// A URL without its login and its query. The API escapes a login before the state sees it.
pub fn without_login(url: &str) -> String {
    let (scheme, rest) = url.split_once("://").unwrap_or(("", url));
    // Split at the last `@`, because an unescaped password may contain any delimiter.
    let place = rest.rsplit_once('@').map_or(rest, |(_, place)| place);
    let place = place.split(['?', '#']).next().unwrap_or(place);
    let host = rest.split(['/', '?', '#']).next().unwrap_or(rest);
    let host = host.rsplit_once('@').map_or(host, |(_, host)| host);
    // If the last `@` was in the path, the text after it is not the real host. In that case show only the
    // host that a client would connect to.
    if place.starts_with(host) && place[host.len()..].chars().next().is_none_or(|next| next == '/') {
        format!("{scheme}://{place}")
    } else {
        format!("{scheme}://{}", host.split(':').next().unwrap_or(host))
    }
}

#[cfg(test)]
mod tests {
    use super::without_login;

    #[test]
    fn a_url_is_stored_with_its_real_host_and_without_secrets() {
        for (url, stored) in [
            ("smtp://a:b@mail:587?tls=required", "smtp://mail:587"),
            ("https://token@mirror/simple/?key=1", "https://mirror/simple/"),
            ("https://other.example/@mirror.town.example/", "https://other.example"),
            ("https://other.example?@mirror.town.example/", "https://other.example"),
            ("smtp://user:pass/word@mail", "smtp://user"),
        ] {
            assert_eq!(without_login(url), stored);
        }
    }
}
