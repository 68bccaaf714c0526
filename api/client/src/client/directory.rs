//! Client methods for the entries that administrators registered through OpenStack's identity service.

use super::{Client, Result};
use crate::v1::Directory;

impl Client {
    pub async fn directory(&self) -> Result<Directory> {
        self.get(&["v1", "directory"]).await
    }
}
