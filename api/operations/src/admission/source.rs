//! Checks a request's git source, and completes it from the stored one.

use scp_api_core::invalid::Invalid;
use scp_client::v1::GitSourceChange;
use scp_model::{
    app::source::{GitAddress, GitSource},
    control_character,
};
use scp_workflow::texts::git_url_forms;

use crate::texts;

/// Size limit of a URL, a branch, a path, a user and a token.
const LINE_BYTES_MAX: usize = 2 << 10;
/// Size limit of keys and certificates. The state holds them.
const FILE_BYTES_MAX: usize = 16 << 10;

/// The source after a change. `secret` returns what to store for a new token or key. No error quotes a value, because a
/// mistyped one can be a secret.
pub fn changed(
    stored: Option<&GitSource>,
    asked: &GitSourceChange,
    secret: impl Fn(&str) -> String,
    invalid: &mut Invalid,
) -> Option<GitSource> {
    let mut git = stored.cloned().unwrap_or_default();
    let url = asked.url.as_deref().map_or_else(|| git.url.clone(), |url| url.trim().to_owned());
    let address = if url.len() <= LINE_BYTES_MAX { GitAddress::parse(&url) } else { None };
    let address = invalid.take("url", address.ok_or_else(git_url_forms))?;

    // A stored login is never sent to another server.
    if !GitAddress::parse(&git.url).is_some_and(|former| former.has_same_server(&address)) {
        let GitSource { branch, path, compose_options, .. } = git;
        git = GitSource { branch, path, compose_options, ..GitSource::default() };
    }

    let mut take = |field: &str, given: &Option<String>, read: fn(&str) -> Option<String>| {
        let text = given.as_deref()?.trim();
        let value = if text.is_empty() { Some(String::new()) } else { read(text) };
        invalid.take(field, value.ok_or_else(|| expectation(field)))
    };
    let hidden = |text: String| if text.is_empty() { text } else { secret(&text) };

    Some(GitSource {
        branch: take("branch", &asked.branch, branch).unwrap_or(git.branch),
        path: take("path", &asked.path, path).unwrap_or(git.path),
        user: take("user", &asked.user, line).unwrap_or(git.user),
        token: take("token", &asked.token, line).map_or(git.token, hidden),
        deploy_key: take("deploy_key", &asked.deploy_key, private_key).map_or(git.deploy_key, hidden),
        host_key: take("host_key", &asked.host_key, host_keys).unwrap_or(git.host_key),
        authority: take("ca", &asked.ca, certificates).unwrap_or(git.authority),
        compose_options: git.compose_options,
        url,
    })
}

fn expectation(field: &str) -> scp_model::Text {
    match field {
        "branch" => texts::not_a_branch(),
        "path" => texts::not_a_path_in_repository(),
        "deploy_key" => texts::not_a_deploy_key(),
        "host_key" => texts::not_a_host_key(),
        "ca" => texts::not_only_certificates(),
        _ => texts::not_a_short_line(),
    }
}

fn line(text: &str) -> Option<String> {
    (text.len() <= LINE_BYTES_MAX && control_character(text).is_none()).then(|| text.to_owned())
}

fn branch(text: &str) -> Option<String> {
    let is_special = |c: char| c.is_whitespace() || "~^:?*[\\".contains(c);
    if text.contains(is_special) || text.contains("..") { None } else { line(text) }
}

fn path(text: &str) -> Option<String> {
    let parts: Vec<&str> = text.split('/').filter(|part| !matches!(*part, "" | ".")).collect();
    if parts.contains(&"..") { None } else { line(&parts.join("/")) }
}

fn private_key(text: &str) -> Option<String> {
    let is_key = text.starts_with("-----BEGIN ") && text.ends_with("PRIVATE KEY-----");
    (is_key && text.len() <= FILE_BYTES_MAX).then(|| text.replace('\r', ""))
}

fn certificates(text: &str) -> Option<String> {
    let has_only_certificates = text.contains("-----BEGIN CERTIFICATE-----") && !text.contains("PRIVATE KEY");
    (has_only_certificates && text.len() <= FILE_BYTES_MAX).then(|| text.to_owned())
}

/// Reads lines of `ssh-keyscan`, of `known_hosts` or of a `.pub` file.
fn host_keys(text: &str) -> Option<String> {
    let lines = text.lines().map(str::trim).filter(|line| !line.is_empty() && !line.starts_with('#'));
    let keys: Vec<String> = lines.map(host_key).collect::<Option<_>>()?;
    (!keys.is_empty() && text.len() <= FILE_BYTES_MAX).then(|| keys.join("\n"))
}

fn host_key(line: &str) -> Option<String> {
    // A marker such as `@revoked` changes the line's meaning.
    if line.starts_with('@') {
        return None;
    }

    // Every key begins with the length of its type's name, which has three zero bytes.
    let words: Vec<&str> = line.split_whitespace().collect();
    let pair = words.windows(2).find(|pair| pair[1].starts_with("AAAA"))?;
    let is_type = pair[0].starts_with("ssh-") || pair[0].starts_with("ecdsa-");
    is_type.then(|| pair.join(" "))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn after(stored: Option<&GitSource>, asked: &GitSourceChange) -> Option<GitSource> {
        let mut invalid = Invalid::default();
        let git = changed(stored, asked, str::to_owned, &mut invalid);
        invalid.finish().ok().and(git)
    }

    fn at(url: &str) -> GitSourceChange {
        GitSourceChange { url: Some(url.into()), ..GitSourceChange::default() }
    }

    #[test]
    fn a_token_stays_with_its_server() {
        let first = GitSourceChange { token: Some("word\n".into()), ..at("https://git.example/a") };
        let stored = after(None, &first);
        let token_at = |url| after(stored.as_ref(), &at(url)).map(|git| git.token);

        assert_eq!(token_at("https://GIT.example:443/b").as_deref(), Some("word"));
        assert_eq!(token_at("https://git.example:8443/a").as_deref(), Some(""));
        assert_eq!(token_at("https://other.example/a").as_deref(), Some(""));
    }

    #[test]
    fn host_keys_are_read_without_names_and_comments() {
        let scanned = "# git.example:22\n[git.example]:22 ssh-ed25519 AAAAC3\nssh-rsa AAAAB3 root@git\n";
        assert_eq!(host_keys(scanned).as_deref(), Some("ssh-ed25519 AAAAC3\nssh-rsa AAAAB3"));
        for text in ["SHA256:abc", "# nothing", "@revoked * ssh-rsa AAAAB3"] {
            assert_eq!(host_keys(text), None, "{text}");
        }
    }

    #[test]
    fn a_path_stays_in_the_repository() {
        assert_eq!(path("./deploy//site/").as_deref(), Some("deploy/site"));
        assert_eq!(path("deploy/../.."), None);
    }
}
