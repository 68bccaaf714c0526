//! Entry points for `tools/fuzz`. Each returns whether it has accepted its input.

use data_encoding::BASE64;
use scp_api_core::{
    credential::Credential,
    token::{self, Purpose},
};

use crate::{routes::resource::certificate::formats, v1::CertificateFiles};

/// Parses a client's access token, before its signature is verified.
pub fn access_token(text: &str) -> bool {
    let accepted = [
        Credential::parse(text).is_ok(),
        token::parse(text, Purpose::Session).is_ok(),
        token::parse_scoped(text).is_ok(),
    ];
    accepted.contains(&true)
}

/// Converts an uploaded file to PEM, and returns whether it has a private key.
pub fn certificate_file(bytes: &[u8]) -> bool {
    let encoded = vec![BASE64.encode(bytes)];
    formats::convert(CertificateFiles { chain: String::new(), key: String::new(), encoded, password: None })
        .is_ok()
}
