//! Parses an alert destination: `mailto:ops@town.example` or a webhook URL.

use std::net::IpAddr;

use reqwest::Url;
use scp_model::{Text, login_url::LoginUrl};

use super::text::plain;
use crate::texts;

/// An address to which warnings can be sent.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Destination {
    Mail(String),
    Hook(Url),
}

/// Parses a destination. The error says why the text is invalid, and what was probably meant.
pub fn read(text: &str) -> Result<Destination, Text> {
    let text = plain(text);
    let Some((scheme, rest)) = text.split_once(':').filter(|(scheme, _)| !scheme.contains(['@', '/', '.']))
    else {
        return Err(missing_scheme_error(&text));
    };

    match scheme.to_ascii_lowercase().as_str() {
        "mailto" => mail(rest).map(Destination::Mail),
        "https" | "http" => hook(&text, rest).map(Destination::Hook),
        "mail" | "email" | "mailt" | "mailo" => {
            Err(format!("it begins with {scheme}:; did you mean mailto:{rest}?").into())
        }
        _ => Err(format!("it begins with {scheme}:, and only mailto: and https:// can be sent to").into()),
    }
}

/// Explains that the scheme is missing, and suggests one if the text looks like a mail address or a host name.
fn missing_scheme_error(text: &str) -> Text {
    let suggestion = if text.contains('@') {
        format!("mailto:{text}")
    } else if text.contains('.') {
        format!("https://{}", text.trim_start_matches('/'))
    } else {
        return texts::begins_with_mailto_or_https();
    };
    texts::has_no_beginning().semicolon(&scp_model::texts::did_you_mean(&suggestion))
}

fn mail(text: &str) -> Result<String, Text> {
    if text.starts_with('/') {
        let address = text.trim_start_matches('/');
        return Err(format!("a mail address has no slashes; did you mean mailto:{address}?").into());
    }

    if text.contains([',', ';', '?']) {
        return Err(texts::one_mail_address_nothing_else());
    }
    let Some((who, domain)) = text.rsplit_once('@') else {
        return Err(texts::has_no_write_as_mailto(&format!("{text:?}")));
    };

    let is_word = |word: &str| {
        !word.is_empty() && !word.contains(|c: char| c.is_whitespace() || "<>()@\\\"".contains(c))
    };
    let is_label = |label: &str| !label.is_empty() && label.chars().all(|c| c.is_alphanumeric() || c == '-');

    if !is_word(who) || who.starts_with('-') {
        return Err(texts::before_nobody_name(&format!("{who:?}")));
    }
    if !domain.split('.').all(is_label) {
        return Err(texts::after_no_name_mail_server(&format!("{domain:?}")));
    }

    Ok(text.to_owned())
}

fn hook(text: &str, rest: &str) -> Result<Url, Text> {
    let meant = format!("https://{}", rest.trim_start_matches('/'));
    let meant = LoginUrl::read(&meant).masked_login();
    if !rest.starts_with("//") || rest.starts_with("///") {
        return Err(format!("two slashes follow the colon; did you mean {meant}?").into());
    }

    let text = LoginUrl::read(text).escaped().map_err(|error| Text::of(&error))?;
    let url = Url::parse(&text).map_err(|error| Text::from(format!("it is no link: {error}")))?;
    let host = host_of(&url);
    let address = host.trim_matches(['[', ']']).parse::<IpAddr>();
    let is_loopback = host == "localhost" || address.is_ok_and(|address| address.is_loopback());
    // Allow plain HTTP only for a webhook on the server itself, because loopback traffic cannot be eavesdropped.
    if url.scheme() == "http" && !is_loopback {
        return Err(texts::everybody_on_way_could_read().semicolon(&scp_model::texts::did_you_mean(&meant)));
    }
    Ok(url)
}

/// The URL's host, without user and port.
fn host_of(url: &Url) -> String {
    url.host_str().unwrap_or_default().to_owned()
}

/// Derives the default name of an alert, such as `ops-town.example`.
pub fn name_of(address: &str) -> String {
    let part = match read(address) {
        Ok(Destination::Mail(mail)) => mail,
        Ok(Destination::Hook(url)) => host_of(&url),
        Err(_) => LoginUrl::read(address).without_secrets(),
    };

    let name: String =
        part.chars().map(|c| if c.is_ascii_alphanumeric() || c == '.' { c } else { '-' }).collect();
    let name = name.trim_matches(['-', '.']);
    name.chars().take(scp_model::name::NAME_BYTES_MAX).collect()
}

/// `SCHEME://HOST:PORT` of an HTTP, HTTPS or SFTP URL. The other parts may be secrets.
pub fn origin(text: &str) -> Option<String> {
    let text = LoginUrl::read(&plain(text)).escaped().ok()?;
    let url = Url::parse(&text).ok().filter(|url| ["http", "https", "sftp"].contains(&url.scheme()))?;
    Some(format!("{}://{}:{}", url.scheme(), url.host_str()?, url.port_or_known_default().unwrap_or(22)))
}

/// Validates the address of a mail relay, and returns it with an escaped login.
pub fn relay(text: &str) -> Result<String, Text> {
    let text = LoginUrl::read(&plain(text)).escaped().map_err(|error| Text::of(&error))?;
    let url = Url::parse(&text).map_err(|error| texts::no_address_like_smtp_mail(&error))?;
    match (url.scheme(), host_of(&url).is_empty()) {
        ("smtp" | "smtps", false) => Ok(url.to_string()),
        ("smtp" | "smtps", true) => Err(texts::names_no_server_write_as()),
        (other, _) => Err(texts::begins_with_mail_server_with(&other)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_can_be_sent_to_is_taken_as_it_is_written() {
        assert_eq!(read("mailto:ops@town.example"), Ok(Destination::Mail("ops@town.example".into())));
        assert_eq!(
            read(" MAILTO:ops+night@it.town.example "),
            Ok(Destination::Mail("ops+night@it.town.example".into()))
        );

        for hook in [
            "https://hook.example/services/T0/B1?key=x",
            "http://127.0.0.1:9/x",
            "http://[::1]:9/",
            "http://localhost/",
        ] {
            assert!(matches!(read(hook), Ok(Destination::Hook(_))), "{hook}");
        }
    }

    #[test]
    fn a_typing_mistake_is_answered_with_what_was_probably_meant() {
        for (text, told) in [
            ("ops@town.example", "did you mean mailto:ops@town.example?"),
            ("mail:ops@town.example", "did you mean mailto:ops@town.example?"),
            ("mailto://ops@town.example", "did you mean mailto:ops@town.example?"),
            ("mailto:ops.town.example", "has no @"),
            ("mailto:ops@town..example", "no name of a mail server"),
            ("mailto:a@b.example,c@d.example", "add another alert for each"),
            ("mailto:-f@town.example", "nobody's name"),
            ("hook.example/x", "did you mean https://hook.example/x?"),
            ("https:/hook.example/x", "did you mean https://hook.example/x?"),
            ("https:hook.example", "did you mean https://hook.example?"),
            ("http://hook.example/x", "did you mean https://hook.example/x?"),
            ("http://ops:se/cret@hook.example/x", "did you mean https://***@hook.example/x?"),
            ("htps://hook.example", "only mailto: and https:// can be sent to"),
            ("https://", "it is no link"),
            ("ops", "begins with mailto: or https://"),
            ("", "begins with mailto: or https://"),
        ] {
            let error = read(text).expect_err(text);
            assert!(error.contains(told), "{text}: {error}");
        }
    }

    #[test]
    fn an_alert_is_called_after_its_address() {
        assert_eq!(name_of("mailto:ops@town.example"), "ops-town.example");
        assert_eq!(name_of("https://hook.example/services/secret"), "hook.example");
        assert!(scp_model::Name::new(name_of("https://[::1]:9/")).is_ok());
    }

    #[test]
    fn a_mail_server_is_named_by_a_link_whose_password_has_any_characters() {
        assert_eq!(relay("smtp://mail.town.example:25"), Ok("smtp://mail.town.example:25".into()));
        assert!(relay("mail.town.example").is_err() && relay("https://mail.town.example").is_err());
        assert_eq!(
            relay("smtps://ops:12/3#4@mail.example"),
            Ok("smtps://ops:12%2F3%234@mail.example".into())
        );
    }
}
