//! The HTTP proxy through which a city's servers reach other networks.

use std::net::IpAddr;

use serde::{Deserialize, Serialize};

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct OutboundProxy {
    /// `http://HOST:PORT`, without a login.
    pub url: String,
    /// The proxy login as `USER:PASSWORD`, not percent-encoded. It is sealed (encrypted) in the state.
    pub login: Option<String>,
    /// Destinations that are reached directly: domains with their subdomains, addresses, and CIDR blocks.
    /// Blocks do not match names.
    pub exceptions: Vec<String>,
    /// PEM of the CAs of a proxy that inspects TLS.
    pub authority: Option<String>,
    /// Domains whose names the proxy resolves for builds. `*` stands for all.
    pub build_domains: Vec<String>,
}

impl OutboundProxy {
    /// Whether a build may pass this host name to the proxy unresolved. Other names are not trusted, because
    /// their owner could give the proxy a different address than the one that was checked.
    pub fn resolves_for_builds(&self, name: &str) -> bool {
        self.build_domains.iter().any(|domain| domain == "*" || covers(domain, name))
    }

    /// Whether connections to a host use the proxy. Those to loopback never do.
    pub fn serves(&self, host: &str) -> bool {
        let host = host.trim_matches(['[', ']']).trim_end_matches('.').to_ascii_lowercase();
        let mut exceptions =
            self.exceptions.iter().map(String::as_str).chain(["localhost", "127.0.0.0/8", "::1"]);
        !exceptions.any(|exception| exception == "*" || covers(exception, &host))
    }
}

/// Whether a domain, an address or a CIDR block includes a host, which is in lower case.
pub fn covers(exception: &str, host: &str) -> bool {
    let Ok(address) = host.parse::<IpAddr>() else {
        let domain = exception.trim_start_matches(['*', '.']).to_ascii_lowercase();
        return host.strip_suffix(domain.as_str()).is_some_and(|rest| rest.is_empty() || rest.ends_with('.'));
    };

    match (block(exception), address) {
        (Some((IpAddr::V4(base), prefix)), IpAddr::V4(address)) => {
            (base.to_bits() ^ address.to_bits()).leading_zeros() >= prefix
        }
        (Some((IpAddr::V6(base), prefix)), IpAddr::V6(address)) => {
            (base.to_bits() ^ address.to_bits()).leading_zeros() >= prefix
        }
        _ => false,
    }
}

/// Parses an address or a CIDR block into an address and a prefix length.
pub fn block(text: &str) -> Option<(IpAddr, u32)> {
    let base: IpAddr = text.split('/').next()?.parse().ok()?;
    let bits: u32 = if base.is_ipv4() { 32 } else { 128 };
    let prefix: u32 = match text.split_once('/') {
        Some((_, prefix)) => prefix.parse().ok()?,
        None => bits,
    };
    (prefix <= bits).then_some((base, prefix))
}

#[cfg(test)]
mod tests {
    use super::OutboundProxy;

    #[test]
    fn an_exception_covers_subdomains_and_blocks_and_nothing_else() {
        let exceptions = [".Town.example", "10.0.0.0/8", "fd00::/8"].map(String::from).into();
        let proxy = OutboundProxy { exceptions, ..OutboundProxy::default() };
        for host in ["town.example", "NAS.town.example.", "10.9.8.7", "[fd00::1]", "localhost", "127.0.0.2"] {
            assert!(!proxy.serves(host), "{host}");
        }

        for host in ["downtown.example", "town.example.org", "11.0.0.1", "2001:db8::1"] {
            assert!(proxy.serves(host), "{host}");
        }
    }
}
