//! The pages of the host at which staff log in. They contain no script, and cannot be framed.

use hyper::{Response, StatusCode, header::HeaderValue};
use scp_model::site::staff::{Methods, Refusal};

use crate::serve::http::{
    pages::{escape, respond},
    response::Content,
};

const STYLE: &str = ":root{color-scheme:light dark;font:1rem/1.5 system-ui,sans-serif}\
    main{max-width:22rem;margin:12vh auto;padding:0 1rem;overflow-wrap:anywhere}\
    input,button{display:block;box-sizing:border-box;width:100%;margin:.25rem 0 1rem;padding:.6rem;font:inherit}\
    [role=alert]{border-left:4px solid #d33;padding-left:.75rem}";
const PASSWORD_FIELDS: &str = "<label>User name<input name=\"user\" autocomplete=\"username\" autocapitalize=\"none\" required autofocus></label>\n\
    <label>Password<input name=\"password\" type=\"password\" autocomplete=\"current-password\" required></label>\n";
const CODE_FIELD: &str = "<label>Code from your authenticator app, if you have set it up\
    <input name=\"code\" autocomplete=\"one-time-code\"></label>\n";
const SUBMIT_BUTTON: &str = "<button type=\"submit\">Log in</button>";
const HEADERS: [(&str, &str); 3] = [
    (
        "content-security-policy",
        "default-src 'none'; style-src 'unsafe-inline'; base-uri 'none'; frame-ancestors 'none'",
    ),
    // Keep a page that has opened this login form from replacing it with an imitation.
    ("cross-origin-opener-policy", "same-origin"),
    ("referrer-policy", "same-origin"),
];

/// Why the form is shown again.
pub(super) enum Notice {
    Refused(Refusal),
    /// The named user is in none of the site's groups.
    NoMember(String),
}

/// Renders the login form. `query` is percent-encoded.
pub(super) fn login(site: &str, query: &str, methods: &Methods, notice: Option<Notice>) -> Response<Content> {
    let mut html = format!("<p><strong>{}</strong> is for staff only.</p>\n", escape(site));
    let must_enrol = matches!(notice, Some(Notice::Refused(Refusal::NoAuthenticator)));
    let notice = notice.map(describe);
    if let Some((_, text)) = &notice {
        html += &format!("<p role=\"alert\">{text}</p>\n");
    }

    let query = query.replace('&', "&amp;");
    let form = |fields: &str| format!("<form method=\"post\" action=\"/?{query}\">\n{fields}</form>\n");

    if methods.has_password {
        let code = match &methods.offered_secret {
            Some(secret) if must_enrol => enrolment(secret) + CODE_FIELD,
            Some(_) => CODE_FIELD.to_owned(),
            None => String::new(),
        };
        html += &form(&format!("{PASSWORD_FIELDS}{code}{SUBMIT_BUTTON}"));
    }
    for name in &methods.providers {
        let name = escape(name);
        html += &form(&format!("<button name=\"provider\" value=\"{name}\">Log in with {name}</button>"));
    }
    page(notice.map_or(StatusCode::OK, |(status, _)| status), "Log in", &html)
}

/// Shows the secret for a new authenticator, and posts it with the form.
fn enrolment(secret: &str) -> String {
    let secret = escape(secret);
    format!(
        "<p>Key for your authenticator app: <a href=\"otpauth://totp/Staff?secret={secret}\"><code>{secret}</code></a></p>\n\
         <input type=\"hidden\" name=\"secret\" value=\"{secret}\">\n"
    )
}

fn describe(notice: Notice) -> (StatusCode, String) {
    match notice {
        Notice::Refused(Refusal::Denied) => (
            StatusCode::FORBIDDEN,
            "The user name or the password is wrong, or the account is disabled.".to_owned(),
        ),
        Notice::Refused(Refusal::PasswordMustChange) => (
            StatusCode::FORBIDDEN,
            "Your password has expired or was reset. Change it in Windows, then log in again.".to_owned(),
        ),
        Notice::Refused(Refusal::WrongCode) => (
            StatusCode::FORBIDDEN,
            "The code is missing, wrong or already used. If you have lost your authenticator, ask your administrator.".to_owned(),
        ),
        Notice::Refused(Refusal::NoAuthenticator) => (
            StatusCode::FORBIDDEN,
            "You need a second factor. Enter the key below in an authenticator app, then log in with the app's current code.".to_owned(),
        ),
        Notice::Refused(Refusal::SingleFactorProvider) => (
            StatusCode::FORBIDDEN,
            "You need a second factor, and this provider is not known to check one. Ask your administrator.".to_owned(),
        ),
        Notice::Refused(Refusal::Throttled) => {
            (StatusCode::TOO_MANY_REQUESTS, "Too many logins have failed. Please try again later.".to_owned())
        }
        Notice::Refused(Refusal::Unavailable) => (
            StatusCode::SERVICE_UNAVAILABLE,
            "The directory does not answer. Please try again later.".to_owned(),
        ),
        Notice::NoMember(user) => (
            StatusCode::FORBIDDEN,
            format!(
                "{} is in no group that may use this application. Ask your administrator, or use another account.",
                escape(&user)
            ),
        ),
    }
}

pub(super) fn logged_out() -> Response<Content> {
    page(StatusCode::OK, "Logged out", "<p>Close the browser to log out of other applications too.</p>\n")
}

fn page(status: StatusCode, title: &str, html: &str) -> Response<Content> {
    let page = format!(
        "<!doctype html>\n<html lang=\"en\"><meta name=\"viewport\" content=\"width=device-width\"><title>{title}</title>\n\
         <style>{STYLE}</style>\n<main><h1>{title}</h1>\n{html}</main></html>\n"
    );

    let mut response = respond(status, "text/html; charset=utf-8", page);
    for (name, value) in HEADERS {
        response.headers_mut().insert(name, HeaderValue::from_static(value));
    }
    response
}
