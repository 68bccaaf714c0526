//! SSH keys: distinguishes a public key from other input, and generates a key pair for users who have none.

use std::path::Path;

use scp_client::input::ssh_key;
pub use scp_client::input::ssh_key::pair;

use crate::{
    error::{CliError, Result},
    files,
};

/// Maximum size of a key file. It exceeds any public key that OpenSSH writes, even in UTF-16.
const KEY_FILE_BYTES_MAX: usize = 32 << 10;

/// Reads an SSH public key. The argument is either a file's path or the key itself. A private key is refused
/// before it leaves this machine.
pub fn read_public(path: &Path) -> Result<String> {
    let given = path.to_string_lossy();
    let (text, name) = match ssh_key::is_key(&given) {
        true => (given.into_owned(), "what is given".to_owned()),
        false => (files::text(path, KEY_FILE_BYTES_MAX)?, files::shown(path)),
    };

    ssh_key::read(&text).map_err(|error| {
        CliError::usage(format!("{name} is not a public key for SSH: {error}")).remedy(error.remedy(&name))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(content: &[u8]) -> Result<String> {
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(file.path(), content).unwrap();
        read_public(file.path())
    }

    #[test]
    fn a_private_key_never_leaves_the_machine() {
        let error = read(pair([7; 32], "me").private.as_bytes()).unwrap_err();
        assert!(error.what.contains("private key"), "{}", error.what);
        assert!(error.remedy.unwrap().contains(".pub"));
    }

    #[test]
    fn a_public_key_is_its_one_line() {
        let public = pair([7; 32], "me").public;
        assert_eq!(read(format!("# mine\n\n{public}\n").as_bytes()).unwrap(), public);
        assert!(read(b"").is_err());
        assert!(read(b"\xff\xfe").is_err());
        assert!(read(format!("{public}\n{public}\n").as_bytes()).is_err());
        assert!(read(&vec![b'a'; 20 << 10]).is_err());
    }

    #[test]
    fn openssh_reads_the_pair_that_was_made() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("id");
        for secret in [[7; 32], [0; 32], [0xff; 32]] {
            let pair = pair(secret, "web-1");
            crate::contexts::replace(&path, pair.private.as_bytes(), 0o600).unwrap();

            let output =
                match std::process::Command::new("ssh-keygen").arg("-y").arg("-f").arg(&path).output() {
                    Ok(output) => output,
                    Err(error) if error.kind() == std::io::ErrorKind::NotFound => return,
                    Err(error) => panic!("{error}"),
                };
            assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
            assert_eq!(String::from_utf8(output.stdout).unwrap().trim(), pair.public);
        }
    }
}
