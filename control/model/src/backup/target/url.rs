//! The URL of a target. Errors never quote it, because it may contain a password.

use std::net::{IpAddr, Ipv6Addr};

use super::TargetLocation;
use crate::{Name, Text, control_character, texts};

/// Maximum URL length. It is limited because two-person approval requests contain the URL.
const URL_BYTES_MAX: usize = 512;
const SSH_PORT: u16 = 22;
const PRIVATE_DOMAINS: [&str; 4] = [".local", ".lan", ".internal", ".home.arpa"];

impl TargetLocation {
    /// Parses a target's URL. The SSH host keys and the CA are not part of a URL, and are left empty.
    pub fn from_url(url: &str) -> Result<Self, Text> {
        if url.len() > URL_BYTES_MAX || control_character(url).is_some() {
            return Err(texts::must_be_one_line_at());
        }
        if url.starts_with("//") || url.starts_with(r"\\") {
            return Err(texts::mount_share_on_servers_name());
        }

        if url.starts_with('/') {
            let path = normalise_path(url)?;
            if path.is_empty() {
                return Err(texts::must_be_folder_below());
            }
            return Ok(Self::Folder { path: format!("/{path}") });
        }

        if let Some(city) = url.strip_prefix("partner:") {
            return Name::new(city)
                .map(|city| Self::Partner { city })
                .map_err(|_| texts::write_partner_city());
        }
        let Some((scheme, rest)) = url.split_once("://") else {
            return Err(if url.contains('@') {
                texts::write_sftp_user_host_path()
            } else {
                texts::write_folder_sftp_user_host()
            });
        };

        let (authority, path) = rest.split_once('/').unwrap_or((rest, ""));
        match scheme.to_ascii_lowercase().as_str() {
            "sftp" | "ssh" => parse_sftp(authority, &normalise_path(path)?),
            "s3" | "https" | "s3:https" => parse_s3("https", authority, &normalise_path(path)?),
            "http" | "s3:http" => parse_s3("http", authority, &normalise_path(path)?),
            "smb" | "cifs" | "nfs" => Err(texts::mount_share_on_servers_name()),
            _ => Err(texts::write_folder_sftp_user_host()),
        }
    }

    /// The canonical URL. Approvals store this form.
    pub fn url(&self) -> String {
        match self {
            Self::Folder { path } => path.clone(),
            Self::Sftp { user, host, port, path, .. } => {
                let host = if host.contains(':') { format!("[{host}]") } else { host.clone() };
                let port = if *port == SSH_PORT { String::new() } else { format!(":{port}") };
                let home = if path.starts_with('/') { "" } else { "/~/" };
                format!("sftp://{user}@{host}{port}{home}{path}")
            }
            Self::S3 { endpoint, bucket, prefix, .. } => {
                let endpoint = endpoint.replacen("https://", "s3://", 1);
                format!("{endpoint}/{bucket}/{prefix}").trim_end_matches('/').to_owned()
            }
            Self::Partner { city } => format!("partner:{city}"),
        }
    }

    /// The host of an SFTP or S3 target.
    pub fn host(&self) -> Option<&str> {
        match self {
            Self::Sftp { host, .. } => Some(host.as_str()),
            Self::S3 { endpoint, .. } => {
                let (_, authority) = endpoint.split_once("://")?;
                let (host, _) = parse_host_and_port(authority).ok()?;
                Some(host)
            }
            Self::Folder { .. } | Self::Partner { .. } => None,
        }
    }

    /// Whether the target is a folder, or has a private address or host name.
    pub fn is_on_site(&self) -> bool {
        let Some(host) = self.host() else { return matches!(self, Self::Folder { .. }) };
        match host.parse::<IpAddr>() {
            Ok(IpAddr::V4(ip)) => ip.is_private() || ip.is_loopback(),
            Ok(IpAddr::V6(ip)) => ip.is_unique_local() || ip.is_loopback(),
            Err(_) => !host.contains('.') || PRIVATE_DOMAINS.iter().any(|domain| host.ends_with(domain)),
        }
    }
}

/// Removes empty components and leading and trailing slashes.
fn normalise_path(path: &str) -> Result<String, Text> {
    let parts: Vec<&str> = path.split('/').filter(|segment| !matches!(*segment, "" | ".")).collect();
    if parts.contains(&"..") { Err(texts::must_not_contain()) } else { Ok(parts.join("/")) }
}

/// Whether `text` is a plain word, which no program can mistake for an option.
fn is_word(text: &str, punctuation: &str) -> bool {
    !text.is_empty()
        && !text.starts_with('-')
        && text.chars().all(|c| c.is_ascii_alphanumeric() || punctuation.contains(c))
}

/// Parses `HOST` or `HOST:PORT`. An IPv6 address stands in brackets, and is returned without them.
fn parse_host_and_port(text: &str) -> Result<(&str, Option<u16>), Text> {
    let malformed = texts::write_host_as_name_name;

    let (host, port) = match text.rsplit_once(':') {
        Some((host, port)) if !text.ends_with(']') => {
            let port = port.parse::<u16>().ok().filter(|port| *port > 0).ok_or_else(malformed)?;
            (host, Some(port))
        }
        Some(_) | None => (text, None),
    };

    match host.strip_prefix('[').and_then(|rest| rest.strip_suffix(']')) {
        Some(address) if address.parse::<Ipv6Addr>().is_ok() => Ok((address, port)),
        None if is_word(host, ".-_") => Ok((host, port)),
        Some(_) | None => Err(malformed()),
    }
}

fn parse_sftp(authority: &str, path: &str) -> Result<TargetLocation, Text> {
    let malformed = || texts::needs_user_folder().colon(&"sftp://USER@HOST/PATH");

    let (user, address) = authority.rsplit_once('@').ok_or_else(malformed)?;
    if user.contains(':') {
        return Err(texts::must_not_contain_password_or());
    }

    let (host, port) = parse_host_and_port(address)?;
    if !is_word(user, ".-_@") || matches!(path, "" | "~") {
        return Err(malformed());
    }

    Ok(TargetLocation::Sftp {
        user: user.into(),
        host: host.to_ascii_lowercase(),
        port: port.unwrap_or(SSH_PORT),
        path: match path.strip_prefix("~/") {
            Some(relative) => relative.to_owned(),
            None => format!("/{path}"),
        },
        host_keys: Vec::new(),
    })
}

fn parse_s3(scheme: &str, authority: &str, path: &str) -> Result<TargetLocation, Text> {
    if authority.contains('@') || path.contains(['@', '?']) {
        return Err(texts::must_not_contain_password_or());
    }

    let authority = authority.to_ascii_lowercase();
    let (host, _) = parse_host_and_port(&authority)?;
    let (bucket, prefix) = path.split_once('/').unwrap_or((path, ""));
    if !is_word(bucket, ".-_") {
        return Err(texts::needs_host_bucket().colon(&"s3://HOST/BUCKET/PREFIX"));
    }

    // Infer the region from the host name, which is `s3.REGION.DOMAIN.TLD` at many providers.
    let region = match host.split('.').collect::<Vec<_>>()[..] {
        ["s3", region, _, _] if region.contains('-') => region,
        ["s3", region, .., "cloud", "ovh", "net"] => region,
        _ => "us-east-1",
    };

    Ok(TargetLocation::S3 {
        endpoint: format!("{scheme}://{authority}"),
        region: region.into(),
        bucket: bucket.into(),
        prefix: prefix.into(),
        authority: None,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_url_has_one_canonical_form() {
        for (typed, canonical) in [
            ("/mnt//my nas/", "/mnt/my nas"),
            ("sftp://backup@NAS:22//city/", "sftp://backup@nas/city"),
            ("sftp://a@town@[fd00::1]:2222/~/city", "sftp://a@town@[fd00::1]:2222/~/city"),
            ("https://s3.example/town/", "s3://s3.example/town"),
            ("s3:http://minio:9000/town/a/b", "http://minio:9000/town/a/b"),
            ("partner:braga", "partner:braga"),
        ] {
            let location = TargetLocation::from_url(typed).unwrap();
            assert_eq!(location.url(), canonical);
            assert_eq!(TargetLocation::from_url(canonical), Ok(location));
        }
    }

    #[test]
    fn the_region_comes_from_the_host_name() {
        for (host, expected) in [
            ("s3.eu-west-1.amazonaws.com", "eu-west-1"),
            ("s3.gra.io.cloud.ovh.net", "gra"),
            ("s3.eu-west-par.io.cloud.ovh.net", "eu-west-par"),
            ("s3.storage.town.example", "us-east-1"),
        ] {
            let location = TargetLocation::from_url(&format!("s3://{host}/town")).unwrap();
            assert!(
                matches!(&location, TargetLocation::S3 { region, .. } if region == expected),
                "{location:?}"
            );
        }
    }

    #[test]
    fn an_error_names_the_way_on() {
        for (typed, hint) in [
            ("smb://nas/city", "mount"),
            ("backup@nas:city", "sftp://USER"),
            ("sftp://backup:secret@nas/city", "--password-file"),
            ("s3://key:sec/ret@s3.example/town", "--credentials-file"),
            ("sftp://backup@-v/city", "host"),
            ("s3://town", "bucket"),
            ("backups", "/FOLDER"),
        ] {
            assert!(TargetLocation::from_url(typed).unwrap_err().contains(hint), "{typed}");
        }
    }
}
