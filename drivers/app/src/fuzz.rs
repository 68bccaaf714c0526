//! Entry points for `tools/fuzz`. Each returns whether it has accepted its input.

use std::path::Path;

pub use crate::supervisor::fuzz::{dns_query, range, smtp_session, url_path};
use crate::{account::Account, job::image, tree::Tree};

/// Looks up an image's user in its `/etc/passwd` and `/etc/group`.
pub fn account(stated: &str, passwd: &str, group: &str) -> bool {
    Account::parse(stated, passwd, group).is_ok()
}

/// Reads the index, the manifest and the configuration of the unpacked image in `dir`.
pub fn image_layout(dir: &Path) -> bool {
    let layout = Tree::rooted(dir, None).expect("the caller has made the directory");
    let Ok((_, config)) = image::describe(&layout) else { return false };
    let _ = config.tcp_ports();
    config.volumes().for_each(drop);
    true
}
