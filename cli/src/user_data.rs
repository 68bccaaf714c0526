//! Reads a VM's user data and checks whether cloud-init will accept it.
//!
//! cloud-init silently ignores user data that it does not recognise, and the VM runs without it. This module therefore checks
//! the data before anything is created, and warns the user. The data is sent anyway, because not every image uses cloud-init.

use std::{collections::BTreeMap, path::Path};

use data_encoding::BASE64;
use scp_client::input::{text::beginning, user_data};
use scp_model::vm::USER_DATA_BYTES_MAX;
use serde::de::IgnoredAny;

use crate::{error::Result, files, output::Out};

/// Prefixes of user data that cloud-init recognises, in lower case.
const KNOWN: [&str; 10] = [
    "#cloud-config",
    "#!",
    "#include",
    "#cloud-boothook",
    "#part-handler",
    "#upstart-job",
    "## template:",
    "content-type:",
    "mime-version:",
    "from ",
];
/// Prefixes used by other consumers of user data: Windows (cloudbase-init), Flatcar and Fedora CoreOS
/// (Ignition), Talos and the like have their own.
const KNOWN_TO_OTHERS: [&str; 5] = ["#ps1", "<powershell", "rem cmd", "<script", "{"];
const GZIP: &[u8] = b"\x1f\x8b";

/// Reads user data from a file, and reports what was fixed and what will be ignored.
pub fn read(path: &Path, out: Out) -> Result<Vec<u8>> {
    let name = files::shown(path);

    // Allow twice the limit, because a file in UTF-16 halves when it is converted.
    let given = files::bytes(path, 2 * USER_DATA_BYTES_MAX)?;
    let user_data::UserData { bytes, mended } = user_data::read(given);
    if bytes.len() > USER_DATA_BYTES_MAX {
        return Err(crate::error::CliError::usage(format!("{name} holds more than 64 KiB of user data"))
            .remedy("keep it small: have it fetch the rest from somewhere"));
    }

    if !mended.is_empty() {
        out.talk(format!("{name} was saved as Windows does it: its {}.", mended.join(", its ")));
    }
    if let Some(why) = ignored(&bytes) {
        out.talk(format!("warning: cloud-init will ignore {name}: {why}"));
    }

    Ok(bytes)
}

/// Why cloud-init will ignore this user data, and what to change.
fn ignored(bytes: &[u8]) -> Option<String> {
    if bytes.starts_with(GZIP) || bytes.is_empty() {
        return None;
    }
    let Ok(text) = std::str::from_utf8(bytes) else {
        return Some("it is neither text nor compressed with gzip".into());
    };

    let begins = |text: &str, known: &[&str]| {
        let first: String = text.chars().take(20).collect::<String>().to_lowercase();
        known.iter().any(|known| first.starts_with(known))
    };

    if begins(text, &["#cloud-config"]) {
        return fault_in_config(text);
    }
    if begins(text, &KNOWN) || begins(text, &KNOWN_TO_OTHERS) {
        return None;
    }

    if begins(text.trim_start(), &KNOWN) {
        return Some(
            "its first line is empty, where cloud-init looks for what it is: take the empty line out".into(),
        );
    }

    let compact: String = text.split_whitespace().collect();
    let decoded = BASE64.decode(compact.as_bytes());
    if decoded.is_ok_and(|inner| inner.starts_with(GZIP) || inner.starts_with(b"#")) {
        return Some("it is in base64 already: decode it first (base64 -d)".into());
    }

    let line = beginning(text.lines().next().unwrap_or_default());
    Some(format!("it begins with {line:?}; its first line has to be #cloud-config, or #! and a program"))
}

/// Describes where a `#cloud-config` is not valid YAML, or not a list of settings.
fn fault_in_config(text: &str) -> Option<String> {
    if let Err(error) = serde_yaml_ng::from_str::<IgnoredAny>(text) {
        let Some(line) = error.location().map(|location| location.line()) else {
            return Some(format!("it is not YAML: {error}"));
        };
        let faulty = text.lines().nth(line.saturating_sub(1)).unwrap_or_default();
        if faulty.trim_start_matches(' ').starts_with('\t') {
            return Some(format!("line {line} is not YAML: a tab stands where YAML has spaces"));
        }
        return Some(format!("line {line} is not YAML: {error}"));
    }

    // An empty document is accepted, such as a file with only comments.
    let settings = serde_yaml_ng::from_str::<Option<BTreeMap<String, IgnoredAny>>>(text);
    match settings {
        Ok(_) => None,
        Err(_) => Some("below #cloud-config it has no settings (NAME: VALUE)".into()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_cloud_init_reads_is_not_remarked_on() {
        for known in [
            "#cloud-config\n# Olá\nruncmd:\n  - [sh, -c, \"echo a\"]\n",
            "#cloud-config\n",
            "#cloud-config\n{}\n",
            "#cloud-config\nruncmd:\n  - [wget, -O, -, http://10.0.0.1/a]\n",
            "#cloud-config\nusers:\n- default\n- name: ana\n  ssh_authorized_keys: [a, b]\nwrite_files:\n- content: |\n    a: [\n  path: /x\n",
            "#!/bin/sh\n\techo a\n",
            "## template: jinja\n#cloud-config\nruncmd:\n  - echo {{ v1.local_hostname }}\n",
            "Content-Type: multipart/mixed; boundary=\"part\"\nMIME-Version: 1.0\n",
            "#include\nhttp://10.0.0.1/a\n",
            "{\"ignition\": {\"version\": \"3.4.0\"}}",
            "#ps1_sysnative\n",
            "",
        ] {
            assert_eq!(ignored(known.as_bytes()), None, "{known}");
        }
        assert_eq!(ignored(b"\x1f\x8b\x08\0"), None);
    }

    #[test]
    fn user_data_beyond_the_limit_is_refused_before_it_is_sent() {
        let out = Out { format: crate::output::Format::Table, quiet: true, verbose: 0 };
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(file.path(), vec![b'#'; USER_DATA_BYTES_MAX]).unwrap();
        assert_eq!(read(file.path(), out).unwrap().len(), USER_DATA_BYTES_MAX);
        std::fs::write(file.path(), vec![b'#'; USER_DATA_BYTES_MAX + 1]).unwrap();
        assert_eq!(read(file.path(), out).unwrap_err().exit, crate::error::Exit::Usage);
    }

    #[test]
    fn what_cloud_init_ignores_is_told_with_what_to_change() {
        for (text, expected) in [
            ("runcmd:\n  - echo a\n", "has to be #cloud-config"),
            ("\n#cloud-config\nruncmd: []\n", "first line is empty"),
            ("I2Nsb3VkLWNvbmZpZwpydW5jbWQ6IFtdCg==\n", "base64 -d"),
            ("H4sIAAAAAAAAAw==", "base64 -d"),
            ("#cloud-config\nruncmd:\n\t- echo a tab\n", "line 3 is not YAML: a tab"),
            ("#cloud-config\nruncmd: [a\nb: c\n", "is not YAML"),
            ("#cloud-config\n- a\n- b\n", "no settings"),
            ("#cloud-config\nhello\n", "no settings"),
        ] {
            let told = ignored(text.as_bytes()).unwrap_or_else(|| panic!("{text:?} is not remarked on"));
            assert!(told.contains(expected), "{text:?}: {told}");
        }
        assert!(ignored(b"\xff\xfe\0").is_some());
    }
}
