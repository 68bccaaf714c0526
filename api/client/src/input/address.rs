//! Parses a server address: `10.0.0.1`, `n1.city.example:9000`, `2001:db8::1`, or the URL of the server's console.

use scp_model::login_url::LoginUrl;

use super::text::plain;

/// A server, and the port where one was given.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Address {
    /// A name or an IPv4 address, or an IPv6 address in brackets.
    pub server: String,
    pub port: Option<u16>,
    /// Whether the input was a URL (`https://…`). If so, `port` is the server's HTTPS port, and not that of
    /// another listener.
    pub is_link: bool,
}

impl Address {
    /// Formats `server:port`, using `port` if none was given.
    pub fn with_port(&self, port: u16) -> String {
        format!("{}:{}", self.server, self.port.unwrap_or(port))
    }
}

/// Parses an address. Text that cannot be an address is kept unchanged, so that the lookup reports it.
pub fn read(text: &str) -> Address {
    let text = plain(text);
    let is_link = text.contains("://");
    let rest = if is_link { LoginUrl::read(&text).place() } else { &text };
    let place = rest.split(['/', '?', '#']).next().unwrap_or_default();
    let (server, port) = split(place);
    Address { server, port, is_link }
}

fn split(place: &str) -> (String, Option<u16>) {
    if place.parse::<std::net::Ipv6Addr>().is_ok() {
        return (format!("[{place}]"), None);
    }

    match place.rsplit_once(':') {
        Some((server, port)) if !server.contains(':') || server.ends_with(']') => match port.parse() {
            Ok(port) => (server.to_owned(), Some(port)),
            Err(_) if port.is_empty() => (server.to_owned(), None),
            Err(_) => (place.to_owned(), None),
        },
        Some(_) | None => (place.to_owned(), None),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_address_is_understood_as_it_is_written() {
        for (text, expected) in [
            ("10.0.0.1", "10.0.0.1:8443"),
            ("10.0.0.1:9000", "10.0.0.1:9000"),
            (" n1.lisboa.pt\u{a0}", "n1.lisboa.pt:8443"),
            ("https://n1.lisboa.pt/", "n1.lisboa.pt:8443"),
            ("http://n1.lisboa.pt", "n1.lisboa.pt:8443"),
            ("https://10.0.0.1:9000/v1/vms?limit=1", "10.0.0.1:9000"),
            ("2001:db8::1", "[2001:db8::1]:8443"),
            ("[2001:db8::1]", "[2001:db8::1]:8443"),
            ("[2001:db8::1]:9000", "[2001:db8::1]:9000"),
        ] {
            assert_eq!(read(text).with_port(8443), expected, "{text}");
        }

        assert!(read("https://10.0.0.1:8443").is_link);
        assert!(!read("10.0.0.1:8443").is_link);
    }
}
