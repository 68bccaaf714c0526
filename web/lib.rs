//! The web console, built by `build.rs` and embedded. `scp-daemon` passes it to the API, which serves it.

/// `index.html`, with `{{nonce}}` wherever the content security policy's nonce belongs.
pub const PAGE: &str = include_str!(concat!(env!("OUT_DIR"), "/bundle/index.html"));

/// The licence notices of the third-party packages in the bundle.
pub const LICENSES: &str = include_str!(concat!(env!("OUT_DIR"), "/bundle/licenses.txt"));

/// The files served below `/assets/`, each with its name, contents and gzip-compressed contents.
pub static FILES: &[(&str, &[u8], &[u8])] = include!(concat!(env!("OUT_DIR"), "/files.rs"));

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_file_that_the_page_names_is_embedded() {
        let named: Vec<&str> =
            PAGE.split("\"/assets/").skip(1).filter_map(|it| it.split('"').next()).collect();
        assert!(named.iter().any(|name| name.ends_with(".js")), "{PAGE}");

        for name in named {
            let (_, plain, gzip) = FILES.iter().find(|(known, ..)| *known == name).expect(name);
            // A gzip file ends with the length of its contents.
            assert_eq!(gzip.last_chunk().copied().map(u32::from_le_bytes), u32::try_from(plain.len()).ok());
        }
    }

    #[test]
    fn the_bundled_packages_have_their_notices() {
        for package in ["preact", "@xterm/xterm", "@novnc/novnc"] {
            let notice =
                LICENSES.split("\n==== ").find(|it| it.starts_with(&format!("{package} "))).expect(package);
            assert!(notice.contains("Copyright"), "{notice}");
        }
    }
}
