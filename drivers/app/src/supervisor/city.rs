//! The files in a sandbox that depend on the city's settings: trusted certificates, and `sendmail`.

use std::{fs, io, os::unix::fs::MetadataExt, path::Path, sync::Arc};

use rustls::pki_types::{CertificateDer, pem::PemObject};
use scp_model::app::{Runtime, order::EnsureInstance};
use sha1::{Digest, Sha1};

use super::Instance;
use crate::{
    filesystem::{Filesystem, PLATFORM_DIR},
    layout::{City, read_json},
    tree::{Tree, relative},
};

/// Path of the CA bundle inside a sandbox.
pub(crate) const CA_BUNDLE: &str = "/run/scp/ca-certificates.crt";
const SYSTEM_BUNDLE: &str = "/etc/ssl/certs/ca-certificates.crt";
/// Where images have their own bundle: as in Debian and Alpine, or as in Fedora.
const IMAGE_BUNDLES: [&str; 2] = [SYSTEM_BUNDLE, "/etc/pki/tls/certs/ca-bundle.crt"];
/// Name of the copy of the image's original CA bundle.
const IMAGE_BUNDLE: &str = "image-certificates.crt";

/// The variables that lead programs to the platform's bundle. An image's and the application's variables override them.
pub(crate) fn trust_variables(order: &EnsureInstance) -> Vec<(&'static str, &'static str)> {
    if mount_targets(order).any(|target| IMAGE_BUNDLES.iter().any(|path| Path::new(path).starts_with(target)))
    {
        return Vec::new();
    }

    let mut names =
        vec!["SSL_CERT_FILE", "REQUESTS_CA_BUNDLE", "CURL_CA_BUNDLE", "NODE_EXTRA_CA_CERTS", "PIP_CERT"];
    // With GnuTLS, libldap ignores `SSL_CERT_FILE`. Its own variable would override an image's `ldap.conf`.
    if order.program.runtime != Runtime::Oci {
        names.push("LDAPTLS_CACERT");
    }
    names.into_iter().map(|name| (name, CA_BUNDLE)).collect()
}

fn mount_targets(order: &EnsureInstance) -> impl Iterator<Item = &Path> {
    order.own_service().into_iter().flat_map(|service| service.mounts.keys()).map(Path::new)
}

/// Makes the system's bundle a link to the platform's, unless the service mounts its own file there.
fn link_system_bundle(order: &EnsureInstance, root: &Tree) -> io::Result<()> {
    if !mount_targets(order).any(|target| target == Path::new(SYSTEM_BUNDLE)) {
        return root.link(SYSTEM_BUNDLE, CA_BUNDLE);
    }

    // The mount would follow the link of an earlier start.
    let (_dir, entry) = root.entry(SYSTEM_BUNDLE)?;
    if entry.is_symlink() { fs::remove_file(entry) } else { Ok(()) }
}

pub(super) fn read(instance: &Instance) -> City {
    let mut city: City = read_json(&instance.spec.config.city()).ok().flatten().unwrap_or_default();
    if crate::bridge::is_confined(&instance.spec.order) {
        city.mail = None;
    }
    city
}

/// Writes the sandbox's CA certificates and `sendmail` configuration, and rewrites them whenever the city's settings change.
pub(super) fn follow(instance: &Arc<Instance>, files: &Filesystem) -> io::Result<()> {
    // Read the CA bundle from the unmodified image, because in a persistent root directory an earlier start
    // has replaced it with a symlink.
    if files.image.is_some()
        && let Ok(original) = Tree::rooted(&files.package, None)
        && let Some(bundle) = IMAGE_BUNDLES.iter().find_map(|path| original.read(path).ok())
    {
        files.platform.write(IMAGE_BUNDLE, bundle, 0o644)?;
    }
    link_system_bundle(&instance.spec.order, &files.root)?;

    if instance.spec.order.program.runtime == Runtime::Java {
        files.root.link("/etc/ssl/certs/java/cacerts", &format!("{PLATFORM_DIR}/cacerts"))?;
    }

    let platform = Tree::without_links(&instance.paths.root().join(relative(PLATFORM_DIR)?), None)?;
    let file = instance.spec.config.city();
    let version = move || fs::metadata(&file).ok().map(|file| (file.ino(), file.mtime(), file.mtime_nsec()));
    let mut written = version();

    let instance = instance.clone();
    write(&instance, &platform)?;
    tokio::spawn(async move {
        loop {
            super::next_second().await;
            let current = version();
            // If the write fails, retry in the next iteration: the instance's disk may be full only temporarily.
            if current != written && write(&instance, &platform).is_ok() {
                written = current;
            }
        }
    });

    Ok(())
}

fn write(instance: &Instance, platform: &Tree) -> io::Result<()> {
    let city = read(instance);
    let order = &instance.spec.order;
    let system_bundle = fs::read_to_string(SYSTEM_BUNDLE).unwrap_or_default();
    let image_bundle = platform.read(IMAGE_BUNDLE).unwrap_or_default();
    let bundle = [system_bundle.as_str(), &image_bundle, &city.ca_pem].join("\n");
    if matches!(order.program.runtime, Runtime::Java | Runtime::Oci) {
        platform.write("cacerts", java_key_store(&bundle), 0o644)?;
    }
    platform.write("ca-certificates.crt", bundle, 0o644)?;

    // msmtp uses this sender for a mail without a From header.
    let sender = match city.mail {
        Some(relay) => relay.sender,
        None => format!("{}@localhost", order.name),
    };
    let sender = shlex::try_quote(&sender).map_err(io::Error::other)?;
    platform.write("bin/sendmail", include_str!("sendmail.sh").replace("SENDER", &sender), 0o755)
}

/// Builds a key store in JKS format, with the customary password. `keytool` would take a second for each
/// instance.
fn java_key_store(bundle: &str) -> Vec<u8> {
    const MAGIC: u32 = 0xFEED_FEED;
    const VERSION: u32 = 2;
    const TRUSTED_CERTIFICATE: u32 = 2;

    let with_length = |text: &str| [&(text.len() as u16).to_be_bytes(), text.as_bytes()].concat();
    let certificates: Vec<_> = CertificateDer::pem_slice_iter(bundle.as_bytes()).flatten().collect();
    let mut store = [MAGIC, VERSION, certificates.len() as u32].map(u32::to_be_bytes).concat();
    for (alias, certificate) in certificates.iter().enumerate() {
        store.extend(TRUSTED_CERTIFICATE.to_be_bytes());
        store.extend(with_length(&alias.to_string()));
        // The entry's creation time.
        store.extend(0u64.to_be_bytes());
        store.extend(with_length("X.509"));
        store.extend((certificate.len() as u32).to_be_bytes());
        store.extend(certificate.iter());
    }

    let password: Vec<u8> = "changeit".encode_utf16().flat_map(u16::to_be_bytes).collect();
    let checksum =
        Sha1::new().chain_update(password).chain_update("Mighty Aphrodite").chain_update(&store).finalize();
    store.extend(checksum);
    store
}
