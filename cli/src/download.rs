//! Downloads a file over HTTP or HTTPS, and verifies it against a SHA-256 or SHA-512 checksum.

use std::{io::Write, path::Path, time::Duration};

use data_encoding::HEXLOWER;
use indicatif::ProgressBar;
use reqwest::{Certificate, Client, Proxy, Response, Url};
use scp_model::{login_url::LoginUrl, settings::outbound::OutboundProxy};
use sha2::{Sha256, Sha512, digest::DynDigest};
use tempfile::NamedTempFile;

use crate::{
    app::App,
    error::{CliError, Result},
    files,
};

const CONNECT_TIMEOUT: Duration = Duration::from_secs(15);
/// A server that sends nothing for this long counts as hung.
const READ_TIMEOUT: Duration = Duration::from_secs(60);
const LIST_BYTES_MAX: usize = 1 << 20;
/// The checksum files that Debian, Ubuntu, Fedora and their relatives publish beside their images.
const LISTS: [&str; 3] = ["SHA512SUMS", "SHA256SUMS", "CHECKSUM"];

/// Parses an argument as a URL, if it is one.
pub fn url(text: &str) -> Result<Option<Url>> {
    if !["http:", "https:"].iter().any(|scheme| text.to_ascii_lowercase().starts_with(scheme)) {
        return Ok(None);
    }
    let invalid = |why: String| CliError::usage("the URL cannot be read").because(why);
    let text = LoginUrl::read(text).escaped().map_err(|error| invalid(error.to_string()))?;
    Url::parse(&text).map(Some).map_err(|error| invalid(error.to_string()))
}

pub fn file_name(url: &Url) -> &str {
    url.path().rsplit('/').next().unwrap_or_default()
}

/// A digest in lower-case hex, with or without `sha256:` or `sha512:` before it.
fn parse_digest(text: &str) -> Option<String> {
    let text = text.trim().to_ascii_lowercase();
    let hex = text.strip_prefix("sha256:").or_else(|| text.strip_prefix("sha512:")).unwrap_or(&text);
    let is_digest = [64, 128].contains(&hex.len()) && hex.bytes().all(|c| c.is_ascii_hexdigit());
    if is_digest { Some(hex.to_owned()) } else { None }
}

/// Returns the name and the digest in a line of the form `SHA256 (NAME) = DIGEST` or `DIGEST  NAME`.
fn split_line(line: &str) -> Option<(&str, &str)> {
    if let Some((start, hex)) = line.rsplit_once(") = ") {
        let (_, name) = start.split_once('(')?;
        return Some((name, hex));
    }

    let (hex, name) = line.trim().split_once([' ', '\t'])?;
    Some((name, hex))
}

/// Finds the digest of the file `name` in a checksum file. Accepts the output of `sha256sum`, with or without
/// `--tag`, or a bare digest.
fn digest_in(list: &str, name: &str) -> Option<String> {
    let digest_of_line = |line: &str| {
        let (listed, hex) = split_line(line)?;
        // `sha256sum` marks a file that it read in binary mode with `*`.
        let listed = listed.trim().trim_start_matches('*').trim_start_matches("./");
        if listed == name { parse_digest(hex) } else { None }
    };

    let list = list.trim_start_matches('\u{feff}');
    list.lines().find_map(digest_of_line).or_else(|| parse_digest(list))
}

fn failed(url: &Url, error: reqwest::Error) -> CliError {
    let error = error.without_url();
    let causes = std::iter::successors(Some(&error as &dyn std::error::Error), |error| error.source());
    let host = url.host_str().unwrap_or_default();
    let name = file_name(url);
    CliError::failed(format!("{name} cannot be downloaded from {host}"))
        .because(causes.map(ToString::to_string).collect::<Vec<_>>().join(": "))
        .remedy("check the URL, and https_proxy if this machine needs a proxy; or add a downloaded file")
}

async fn get(client: &Client, url: &Url) -> reqwest::Result<Response> {
    client.get(url.clone()).send().await?.error_for_status()
}

async fn fetch_list(client: &Client, url: &Url) -> reqwest::Result<String> {
    let mut response = get(client, url).await?;
    let mut text = Vec::new();
    while text.len() < LIST_BYTES_MAX
        && let Some(chunk) = response.chunk().await?
    {
        text.extend_from_slice(&chunk);
    }

    Ok(String::from_utf8_lossy(&text).into_owned())
}

/// Returns the file's expected digest. `checksum` is a digest, or the URL or path of a checksum file. If it
/// is `None`, the usual checksum files beside the download are tried.
async fn expected_digest(client: &Client, file: &Url, checksum: Option<&str>, app: &App) -> Result<String> {
    let Some(checksum) = checksum else { return find_digest_beside(client, file, app).await };

    let text = match (parse_digest(checksum), url(checksum)?) {
        (Some(digest), _) => return Ok(digest),
        (None, Some(url)) => fetch_list(client, &url).await.map_err(|error| failed(&url, error))?,
        (None, None) if Path::new(checksum).is_file() => files::text(Path::new(checksum), LIST_BYTES_MAX)?,
        (None, None) => {
            return Err(no_checksum("the checksum is not 64 or 128 hex digits, a URL or a file".into()));
        }
    };

    let name = file_name(file);
    digest_in(&text, name).ok_or_else(|| no_checksum(format!("the list has no SHA-256 or SHA-512 of {name}")))
}

async fn find_digest_beside(client: &Client, file: &Url, app: &App) -> Result<String> {
    let name = file_name(file);
    for beside in LISTS.iter().filter_map(|list| file.join(list).ok()) {
        let list = match fetch_list(client, &beside).await {
            Ok(list) => list,
            // A publisher has only some of the lists.
            Err(error) if error.is_status() => continue,
            Err(error) => return Err(failed(file, error)),
        };
        if let Some(digest) = digest_in(&list, name) {
            app.out.talk(format!("The checksum is from {} beside the file.", file_name(&beside)));
            return Ok(digest);
        }
    }

    Err(no_checksum(format!("there is no checksum of {name} in {} beside it", LISTS.join(", "))))
}

fn no_checksum(what: String) -> CliError {
    CliError::usage(what).remedy("give the checksum from the publisher's page: --checksum SHA256_OR_SHA512")
}

/// Builds the HTTP client. Without the city's proxy, it follows `https_proxy`.
fn http_client(proxy: Option<OutboundProxy>) -> reqwest::Result<Client> {
    scp_host::install_crypto_provider();
    let client = Client::builder().connect_timeout(CONNECT_TIMEOUT).read_timeout(READ_TIMEOUT);
    let client = client.user_agent(concat!("scpctl/", env!("CARGO_PKG_VERSION")));
    let Some(proxy) = proxy else { return client.build() };

    let trusted = Certificate::from_pem_bundle(proxy.authority.as_deref().unwrap_or_default().as_bytes())?;
    let login = proxy.login.clone().unwrap_or_default();
    let mut route = Proxy::custom(move |url| proxy.serves(url.host_str()?).then(|| proxy.url.clone()));
    if let Some((user, password)) = login.split_once(':') {
        route = route.basic_auth(user, password);
    }

    client.proxy(route).tls_certs_merge(trusted).build()
}

/// Returns the verified file, in the directory for temporary files.
pub async fn verified(url: &Url, checksum: Option<&str>, app: &App) -> Result<NamedTempFile> {
    let client = http_client(app.local()?.outbound_proxy().await).map_err(|error| failed(url, error))?;
    let expected = expected_digest(&client, url, checksum, app).await?;
    let mut hash: Box<dyn DynDigest + Send> =
        if expected.len() == 64 { Box::new(Sha256::default()) } else { Box::new(Sha512::default()) };

    let no_space = |error: std::io::Error| {
        CliError::file(&std::env::temp_dir(), &error).remedy("set TMPDIR to a directory with free space")
    };
    let mut file = NamedTempFile::new().map_err(no_space)?;
    let mut response = get(&client, url).await.map_err(|error| failed(url, error))?;
    app.out.talk(format!("Downloading {}.", file_name(url)));

    let bar = match response.content_length() {
        Some(length) if app.out.animated() => crate::commands::image::bar(length),
        _ => ProgressBar::hidden(),
    };
    while let Some(chunk) = response.chunk().await.map_err(|error| failed(url, error))? {
        hash.update(&chunk);
        file.write_all(&chunk).map_err(no_space)?;
        bar.inc(chunk.len() as u64);
    }

    bar.finish_and_clear();
    let received = HEXLOWER.encode(&hash.finalize());
    if received != expected {
        return Err(CliError::failed(format!(
            "{} does not match its checksum, and is not used",
            file_name(url)
        ))
        .because(format!("expected {expected}"))
        .because(format!("received {received}"))
        .remedy("repeat the command; if the publisher has replaced the file, give its new checksum"));
    }

    Ok(file)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_digest_is_found_in_each_form_of_list_and_only_under_its_own_name() {
        let (own, other) = ("ab".repeat(32), "cd".repeat(32));
        for list in [
            format!("{other}  old-a.qcow2\n{own}  a.qcow2\n"),
            format!("\u{feff}{} *./a.qcow2\r\n", own.to_uppercase()),
            format!("# a.qcow2: 9 bytes\nSHA256 (b.qcow2) = {other}\nSHA256 (a.qcow2) = {own}\n"),
            format!("{own}\n"),
        ] {
            assert_eq!(digest_in(&list, "a.qcow2").as_ref(), Some(&own), "{list}");
        }
        assert_eq!(digest_in(&format!("{other}  a.qcow2.xz\n{}  a.qcow2", "0".repeat(32)), "a.qcow2"), None);
    }
}
