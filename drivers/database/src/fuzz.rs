//! Entry points for `tools/fuzz`.

use std::path::Path;

pub use crate::session::fuzz::{TURN, conversation};

/// Reads a file as a MariaDB binlog. Returns whether it has a list of earlier transactions, or a complete transaction.
pub async fn binlog(file: &Path) -> bool {
    crate::mariadb::is_binlog(file).await
}
