//! The NoCloud seed: a small FAT volume labelled `cidata` that cloud-init reads at boot.
//!
//! ```text
//! meta-data        instance id, hostname, public keys
//! network-config   version 2: DHCP on each network card, by its MAC
//! user-data        the user's bytes, unchanged
//! vendor-data      root's password and whether partitions grow, unless both are the default
//! ```
//!
//! # Guarantees
//! - The builder is pure and deterministic: the same input gives the same bytes, so writing a seed is
//!   idempotent.
//! - Values cannot inject YAML: each is written as quoted ASCII, whatever it contains. Keys and
//!   ids with control characters are refused altogether.

use std::io::{self, Cursor, Write};

use fatfs::{DateTime, FileSystem, FormatVolumeOptions, FsOptions, TimeProvider};
use scp_model::{op::EnsureVm, vm::GuestSetup};
use sha2::{Digest as _, Sha256};

/// Size of the FAT12 seed volume: enough for the largest user data, twenty keys and the file system itself.
const VOLUME_BYTES: usize = 512 << 10;
/// The volume label that cloud-init looks for, padded as FAT requires.
const LABEL: [u8; 11] = *b"cidata     ";

/// The VM's settings cannot be written as a seed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum SeedError {
    #[error("{what} holds a control character")]
    ControlCharacter { what: &'static str },
    #[error("the seed does not fit its volume: {0}")]
    TooLarge(String),
}

/// The seed volume of a VM.
pub fn build(order: &EnsureVm) -> Result<Vec<u8>, SeedError> {
    let meta_data = meta_data(order)?;
    let network_config = network_config(order);
    let vendor_data = vendor_data(&order.seed.setup);
    let user_data: &[u8] =
        if order.seed.user_data.is_empty() { b"#cloud-config\n{}\n" } else { &order.seed.user_data };

    let mut files: Vec<(&str, &[u8])> = vec![
        ("meta-data", meta_data.as_bytes()),
        ("network-config", network_config.as_bytes()),
        ("user-data", user_data),
    ];
    if let Some(text) = &vendor_data {
        files.push(("vendor-data", text.as_bytes()));
    }

    volume(&files, volume_id(order)).map_err(|error| SeedError::TooLarge(error.to_string()))
}

fn vendor_data(setup: &GuestSetup) -> Option<String> {
    let mut text = String::new();
    if let Some(hash) = &setup.root_password_hash {
        text += "chpasswd:\n  expire: false\n  users:\n    - name: root\n      type: hash\n";
        text += &format!("      password: {}\n", quoted(hash));
    }
    if setup.keeps_partitions {
        text += "growpart:\n  mode: \"off\"\nresize_rootfs: false\n";
    }

    if text.is_empty() { None } else { Some(format!("#cloud-config\n{text}")) }
}

fn meta_data(order: &EnsureVm) -> Result<String, SeedError> {
    let seed = &order.seed;
    refuse_control_characters("the instance id", &seed.instance_id)?;

    let mut text = format!(
        "instance-id: {}\nlocal-hostname: {}\n",
        quoted(&seed.instance_id),
        quoted(seed.hostname.as_str())
    );
    if !seed.ssh_keys.is_empty() {
        text.push_str("public-keys:\n");
    }

    for key in &seed.ssh_keys {
        refuse_control_characters("an SSH key", key)?;
        text.push_str(&format!("  - {}\n", quoted(key)));
    }

    Ok(text)
}

/// Builds a network configuration with DHCP on every NIC. The first NIC provides the default route, and the
/// routes of the others have lower priority.
fn network_config(order: &EnsureVm) -> String {
    let cards: Vec<_> = if order.cards.is_empty() {
        vec![(order.mac, false)]
    } else {
        order.cards.iter().map(|card| (card.mac, card.has_ipv6)).collect()
    };

    let mut text = String::from("version: 2\nethernets:\n");
    for (at, (mac, has_ipv6)) in cards.into_iter().enumerate() {
        text += &format!(
            "  nic{at}:\n    match:\n      macaddress: {}\n    dhcp4: true\n",
            quoted(&mac_text(mac))
        );

        if has_ipv6 {
            text += "    dhcp6: true\n";
        }
        if at > 0 {
            text += &format!("    dhcp4-overrides:\n      route-metric: {}\n", 1000 + at);
        }
    }

    text
}

/// Formats a MAC address as `52:54:00:…`.
pub fn mac_text(mac: [u8; 6]) -> String {
    mac.map(|byte| format!("{byte:02x}")).join(":")
}

fn refuse_control_characters(what: &'static str, text: &str) -> Result<(), SeedError> {
    if text.chars().any(char::is_control) { Err(SeedError::ControlCharacter { what }) } else { Ok(()) }
}

/// A YAML double-quoted scalar in printable ASCII, for YAML 1.1 and 1.2 alike. JSON's quoting is not
/// enough: it lets through what YAML 1.1 takes for line breaks (U+0085, U+2028, U+2029).
fn quoted(text: &str) -> String {
    let mut out = String::with_capacity(text.len() + 2);
    out.push('"');

    for c in text.chars() {
        match c {
            '"' | '\\' => out.extend(['\\', c]),
            ' '..='~' => out.push(c),
            '\0'..='\u{ff}' => out.push_str(&format!("\\x{:02x}", u32::from(c))),
            '\u{100}'..='\u{ffff}' => out.push_str(&format!("\\u{:04x}", u32::from(c))),
            _ => out.push_str(&format!("\\U{:08x}", u32::from(c))),
        }
    }

    out.push('"');
    out
}

/// The volume's serial number, derived from the VM so that two seeds differ.
fn volume_id(order: &EnsureVm) -> u32 {
    let digest = Sha256::digest(order.vm.0.as_bytes());
    u32::from_le_bytes([digest[0], digest[1], digest[2], digest[3]])
}

/// Gives every file the same fixed time, so that the volume depends only on its contents.
#[derive(Debug)]
struct FixedTime;

impl TimeProvider for FixedTime {
    fn get_current_date(&self) -> fatfs::Date {
        fatfs::Date { year: 2000, month: 1, day: 1 }
    }

    fn get_current_date_time(&self) -> DateTime {
        let time = fatfs::Time { hour: 0, min: 0, sec: 0, millis: 0 };
        DateTime { date: self.get_current_date(), time }
    }
}

fn volume(files: &[(&str, &[u8])], id: u32) -> io::Result<Vec<u8>> {
    let mut bytes = vec![0u8; VOLUME_BYTES];
    let format = FormatVolumeOptions::new().volume_label(LABEL).volume_id(id);
    fatfs::format_volume(Cursor::new(bytes.as_mut_slice()), format)?;

    let options = FsOptions::new().time_provider(&FixedTime);
    let volume = FileSystem::new(Cursor::new(bytes.as_mut_slice()), options)?;
    for (name, content) in files {
        volume.root_dir().create_file(name)?.write_all(content)?;
    }
    volume.unmount()?;
    Ok(bytes)
}

#[cfg(test)]
mod tests {
    use std::process::Command;

    use proptest::prelude::*;
    use scp_model::Name;

    use super::*;
    use crate::domain_xml::tests::order;

    /// Reads a file from the volume with an independent FAT reader.
    fn read_back(volume: &[u8], name: &str) -> Vec<u8> {
        let dir = tempfile::tempdir().expect("a temporary directory");
        let path = dir.path().join("seed.img");
        std::fs::write(&path, volume).expect("writes");
        let out =
            Command::new("mtype").arg("-i").arg(&path).arg(format!("::{name}")).output().expect("mtools");
        assert!(out.status.success(), "{}", String::from_utf8_lossy(&out.stderr));
        out.stdout
    }

    #[test]
    fn the_seed_is_as_recorded() {
        let order = order();
        let seed = format!(
            "== meta-data\n{}== network-config\n{}",
            meta_data(&order).expect("a plain order"),
            network_config(&order)
        );
        crate::golden::check("seed.txt", &seed);
    }

    #[test]
    fn mtools_reads_what_was_written() {
        let mut order = order();
        order.seed.user_data = (0..scp_model::vm::USER_DATA_BYTES_MAX).map(|at| at as u8).collect();

        let volume = build(&order).expect("fits");
        assert_eq!(read_back(&volume, "user-data"), order.seed.user_data);
        assert_eq!(read_back(&volume, "meta-data"), meta_data(&order).expect("plain").into_bytes());
        assert_eq!(read_back(&volume, "network-config"), network_config(&order).into_bytes());

        let dir = tempfile::tempdir().expect("a temporary directory");
        let path = dir.path().join("seed.img");
        std::fs::write(&path, &volume).expect("writes");

        let out = Command::new("blkid").args(["-p", "-o", "export"]).arg(&path).output().expect("blkid");
        let told = String::from_utf8_lossy(&out.stdout).into_owned();
        assert!(told.lines().any(|line| line == "LABEL=cidata"), "{told}");
    }

    #[test]
    fn a_password_and_fixed_partitions_are_vendor_data() {
        let mut order = order();
        assert_eq!(vendor_data(&order.seed.setup), None);
        order.seed.setup = GuestSetup { root_password_hash: Some("$6$a$b".into()), keeps_partitions: true };
        let written = read_back(&build(&order).expect("fits"), "vendor-data");
        crate::golden::check("vendor-data.txt", &String::from_utf8_lossy(&written));
    }

    #[test]
    fn the_same_order_gives_the_same_bytes() {
        assert_eq!(build(&order()), build(&order()));
        let mut other = order();
        other.seed.hostname = Name::new("other").expect("a name");
        assert_ne!(build(&order()), build(&other));
    }

    #[test]
    fn control_characters_are_refused() {
        let mut order = order();
        order.seed.ssh_keys.push("ssh-ed25519 AAAA\nruncmd: [reboot]".into());
        assert_eq!(build(&order), Err(SeedError::ControlCharacter { what: "an SSH key" }));
    }

    proptest! {
        #[test]
        fn a_quoted_value_is_one_line_of_printable_ascii(text: String) {
            let quoted = quoted(&text);
            prop_assert!(quoted.chars().all(|c| matches!(c, ' '..='~')));
            // No inner quote ends the scalar early.
            let inner = &quoted[1..quoted.len() - 1];
            let mut escaped = false;
            for c in inner.chars() {
                prop_assert!(escaped || c != '"');
                escaped = !escaped && c == '\\';
            }
            prop_assert!(!escaped);
        }
    }
}
