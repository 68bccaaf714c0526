//! Backups in a partner city: the home city fetches those of release 0.3 in a [`session`], and the partner has them in its [`store`].

pub mod crypto;
pub mod session;
pub mod store;

/// Why a request to a partner or a bucket has no result.
#[derive(Debug, Clone, thiserror::Error)]
pub enum VaultError {
    /// The partner is unreachable, so further requests would fail in the same way, and as slowly.
    #[error("{0}")]
    Unreachable(String),
    #[error("{0}")]
    Failed(String),
}

pub fn failed(why: impl ToString) -> VaultError {
    VaultError::Failed(why.to_string())
}

pub async fn blocking<T: Send + 'static, E: ToString + Send + 'static>(
    work: impl FnOnce() -> Result<T, E> + Send + 'static,
) -> Result<T, VaultError> {
    tokio::task::spawn_blocking(work).await.map_err(failed)?.map_err(failed)
}
