//! Entry point for the fuzz target of access tokens. Compiled for fuzzing only.

/// Parses arbitrary text as a client's access token.
pub fn access_token(text: &str) {
    let _ = super::credential::Credential::parse(text);
    let _ = super::token::parse(text, super::token::Purpose::Session);
    let _ = super::token::parse_scoped(text);
}
