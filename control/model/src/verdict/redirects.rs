//! Follows an application's redirects as a browser would, for the checks of a release and of a running application.

use std::collections::BTreeMap;

use crate::site::Route;

/// Browsers give up after about twenty redirects, and real applications need a few.
const REDIRECTS_MAX: usize = 10;
const COOKIES_MAX: usize = 32;

/// The redirects of one check, and the page that it requests next.
#[derive(Debug, Clone)]
pub struct Trail {
    routes: Vec<Route>,
    pub host: String,
    /// The path and the query.
    pub target: String,
    /// Whether plain HTTP reaches the application. Otherwise the router sends the visitor back to HTTPS.
    pub allows_http: bool,
    cookies: BTreeMap<String, String>,
    redirects: usize,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Turn {
    /// Request the trail's new page.
    Follow,
    /// The redirect leaves the application, so the check has passed.
    Leave,
    Loop,
}

impl Trail {
    /// Starts at a page of the application that has these routes.
    pub fn new(host: &str, target: &str, routes: Vec<Route>) -> Self {
        Self {
            routes,
            host: host.to_owned(),
            target: target.replace(' ', "%20"),
            allows_http: false,
            cookies: BTreeMap::new(),
            redirects: 0,
        }
    }

    pub fn is_at_start(&self) -> bool {
        self.redirects == 0
    }

    /// The page's path. The query is left out, because it may hold a session's token.
    pub fn path(&self) -> &str {
        self.target.split('?').next().unwrap_or_default()
    }

    /// The headers of the next request, as the router would pass on a visitor's.
    pub fn headers(&self) -> Vec<(&'static str, String)> {
        let fixed = [
            ("host", self.host.as_str()),
            ("user-agent", "scp-health-check"),
            ("accept", "*/*"),
            ("connection", "close"),
            ("x-forwarded-proto", "https"),
            ("x-forwarded-for", "127.0.0.1"),
        ];
        let mut headers = Vec::from(fixed.map(|(name, value)| (name, value.to_owned())));

        if !self.cookies.is_empty() {
            let cookies: Vec<String> =
                self.cookies.iter().map(|(name, value)| format!("{name}={value}")).collect();
            headers.push(("cookie", cookies.join("; ")));
        }
        headers
    }

    /// Takes a redirect with its `Location` and `Set-Cookie` headers.
    pub fn turn<'a>(&mut self, location: &str, cookies: impl Iterator<Item = &'a str>) -> Turn {
        let Some((host, target)) = self.resolve(location) else { return Turn::Leave };
        let leaves_https =
            location.get(.."http:".len()).is_some_and(|scheme| scheme.eq_ignore_ascii_case("http:"));
        let prefers_http = self.allows_http && leaves_https && host == self.host && target == self.target;
        if !self.is_own_page(&host, &target) || prefers_http {
            return Turn::Leave;
        }

        let pairs = cookies.filter_map(|cookie| cookie.split(';').next()?.split_once('='));
        for (name, value) in pairs.take(COOKIES_MAX) {
            self.cookies.insert(name.trim().to_owned(), value.trim().to_owned());
        }

        self.host = host;
        self.target = target;
        self.redirects += 1;
        if self.redirects > REDIRECTS_MAX { Turn::Loop } else { Turn::Follow }
    }

    /// Whether a page belongs to the application. Without routes, all pages of the current host do.
    fn is_own_page(&self, host: &str, target: &str) -> bool {
        if self.routes.is_empty() {
            return host == self.host;
        }

        self.routes.iter().any(|route| {
            let rest = target.strip_prefix(route.path.as_str());
            route.host == host && rest.is_some_and(|rest| rest.is_empty() || rest.starts_with(['/', '?']))
        })
    }

    /// The host and the target of a location; `None` if a check cannot request it.
    fn resolve(&self, location: &str) -> Option<(String, String)> {
        let location = location.split('#').next()?.trim().replace(' ', "%20");
        if !location.bytes().all(|byte| byte.is_ascii_graphic() && !b"<>`".contains(&byte)) {
            return None;
        }

        let scheme = location.split_once(':').filter(|(scheme, _)| !scheme.contains(['/', '?']));
        let reference = match scheme {
            Some((scheme, rest)) if scheme.eq_ignore_ascii_case("https") => rest,
            Some((scheme, rest)) if scheme.eq_ignore_ascii_case("http") => rest,
            Some(_) => return None,
            None => &location,
        };

        let Some(absolute) = reference.strip_prefix("//") else {
            let base = self.base_of(reference);
            return Some((self.host.clone(), without_dots(&format!("{base}{reference}"))));
        };

        let (authority, target) = absolute.split_at(absolute.find(['/', '?']).unwrap_or(absolute.len()));
        // Another port stays in the host, which then matches no route.
        let host = authority.strip_suffix(":443").unwrap_or(authority);
        Some((host.to_ascii_lowercase(), without_dots(target)))
    }

    /// The part of the current target that a relative reference is appended to.
    fn base_of(&self, reference: &str) -> &str {
        match reference.chars().next() {
            Some('/') => "",
            Some('?') => self.path(),
            // The reference replaces the path's last segment.
            Some(_) => self.path().trim_end_matches(|letter| letter != '/'),
            None => &self.target,
        }
    }
}

/// Resolves the segments `.` and `..` of a target's path.
fn without_dots(target: &str) -> String {
    let (path, query) = target.split_at(target.find('?').unwrap_or(target.len()));
    let mut segments: Vec<&str> = Vec::new();
    for segment in path.split('/').skip(1) {
        match segment {
            "." => {}
            ".." => segments.truncate(segments.len().saturating_sub(1)),
            segment => segments.push(segment),
        }
    }

    if path.ends_with("/.") || path.ends_with("/..") {
        segments.push("");
    }

    format!("/{}{query}", segments.join("/"))
}

/// Whether the body of a response with status 503 announces maintenance, in one of the languages of our users' software.
pub fn announces_maintenance(body: &str) -> bool {
    const WORDS: [&str; 7] =
        ["maintenance", "manutenção", "manutencao", "mantenimiento", "manutenzione", "wartung", "συντήρηση"];
    // Apache's own page for any 503 guesses at maintenance.
    let body = body.to_lowercase();
    WORDS.iter().any(|word| body.contains(word)) && !body.contains("downtime or capacity")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn trail() -> Trail {
        let routes = ["shop.example", "town.example/market"].map(|route| route.parse().expect("a route"));
        Trail::new("shop.example", "/a/b?c", routes.into())
    }

    #[test]
    fn only_redirects_within_the_application_are_followed() {
        for (location, expected) in [
            ("/login?to=https://x/", Some("shop.example/login?to=https://x/")),
            ("install.php#top", Some("shop.example/a/install.php")),
            ("../x y", Some("shop.example/x%20y")),
            ("./", Some("shop.example/a/")),
            ("?page=2", Some("shop.example/a/b?page=2")),
            ("HTTPS://Shop.example:443", Some("shop.example/")),
            ("http://shop.example/wiki/Special:Start", Some("shop.example/wiki/Special:Start")),
            ("//town.example/market/stalls", Some("town.example/market/stalls")),
            ("https://town.example/marketing", None),
            ("https://shop.example:8443/", None),
            ("https://shop.example@login.example/", None),
            ("mailto:it@town.example", None),
        ] {
            let mut trail = trail();
            let turn = trail.turn(location, std::iter::empty());
            let found = (turn == Turn::Follow).then(|| format!("{}{}", trail.host, trail.target));
            assert_eq!(found.as_deref(), expected, "{location}");
        }
    }

    #[test]
    fn a_redirect_to_plain_http_loops_only_if_the_router_refuses_it() {
        let last_turn = |mut trail: Trail| {
            let mut turns = std::iter::repeat_with(|| trail.turn("http://shop.example/", std::iter::empty()));
            turns.find(|turn| *turn != Turn::Follow)
        };
        assert_eq!(last_turn(trail()), Some(Turn::Loop));
        assert_eq!(last_turn(Trail { allows_http: true, ..trail() }), Some(Turn::Leave));
    }

    #[test]
    fn cookies_follow_the_redirect_that_sets_them() {
        let mut trail = trail();
        trail.turn("/", ["session=1; Path=/", "language=pt"].into_iter());
        trail.turn("/", ["session=2"].into_iter());
        assert!(trail.headers().contains(&("cookie", "language=pt; session=2".into())));
    }

    #[test]
    fn a_web_servers_guess_is_no_maintenance_page() {
        assert!(announces_maintenance("Briefly unavailable for scheduled Maintenance."));
        assert!(announces_maintenance("<h1>EM MANUTENÇÃO</h1>"));
        assert!(!announces_maintenance("due to maintenance downtime or capacity\nproblems"));
        assert!(!announces_maintenance("Database error"));
    }
}
