//! Validates SSH public keys, and computes their fingerprints.

use data_encoding::{BASE64, BASE64_NOPAD};
use scp_client::input::ssh_key;
use scp_model::Text;
use scp_state::limits::SSH_KEY_BYTES_MAX;
use sha2::{Digest, Sha256};

/// Validates a public key, and normalises it to one line.
pub fn public_key(text: &str) -> Result<String, Text> {
    let line = ssh_key::read(text).map_err(|error| Text::of(&error).semicolon(&error.remedy("FILE")))?;
    if line.len() > SSH_KEY_BYTES_MAX {
        return Err(scp_model::texts::has_at_most_bytes(&SSH_KEY_BYTES_MAX));
    }
    Ok(line)
}

/// SHA-256 of the key's bytes, as OpenSSH prints it. The line is a result of [`public_key`].
pub(crate) fn fingerprint(line: &str) -> String {
    let key = line.split(' ').nth(1).unwrap_or_default();
    let bytes = BASE64.decode(key.as_bytes()).unwrap_or_default();
    format!("SHA256:{}", BASE64_NOPAD.encode(&Sha256::digest(bytes)))
}

#[cfg(test)]
mod tests {
    use super::*;

    const KEY: &str =
        "ssh-ed25519 AAAAC3NzaC1lZDI1NTE5AAAAIOMqqnkVzrm0SdG6UOoqKLsabgH5C9okWi0dh2l9GKJl ana@city";

    #[test]
    fn a_key_has_the_fingerprint_that_openssh_prints() {
        assert_eq!(public_key(&format!("{KEY}\n")).as_deref(), Ok(KEY));
        // `KEY` is one of GitHub's host keys, and the expected fingerprint is the one that GitHub publishes.
        assert_eq!(fingerprint(KEY), "SHA256:+DiY3wvvV6TuJJhbpZisF/zLDA0zPMSvHdkr4UvCOqU");
    }

    #[test]
    fn a_key_is_bounded() {
        let error =
            public_key(&format!("{KEY} {}", "x".repeat(SSH_KEY_BYTES_MAX))).expect_err("it is too long");
        assert!(error.contains("8192"), "{error}");
    }
}
