//! Client methods for API tokens (for API clients) and join tokens (for new servers).

use super::{Client, ClientError, Result, id_or_new};
use crate::{
    routes,
    v1::{ApiTokenCreate, ApiTokenCreated, JoinApplicant, JoinApprove, JoinTokenCreate, JoinTokenCreated},
};

impl Client {
    /// Creates an API token. Its secret is returned only once and is not stored, so if the response is lost,
    /// this method revokes the token and creates another.
    pub async fn create_api_token(&self, request: &ApiTokenCreate) -> Result<ApiTokenCreated> {
        let request = ApiTokenCreate { id: id_or_new(&request.id), ..request.clone() };
        match self.json(routes::create_api_token::call().body(&request)).await {
            Err(ClientError::Problem(problem)) if problem.code == "secret_told" => {}
            other => return other,
        }
        self.revoke_api_token(request.id.as_deref().unwrap_or_default()).await?;

        let request = ApiTokenCreate { id: id_or_new(&None), ..request };
        self.json(routes::create_api_token::call().body(&request)).await
    }
}

/// Join tokens and the approval of new servers.
impl Client {
    /// Creates a join token. Its secret is returned only once and is not stored, so if the response is lost,
    /// this method revokes the token and creates another.
    pub async fn create_join_token(&self, request: &JoinTokenCreate) -> Result<JoinTokenCreated> {
        let request = JoinTokenCreate { id: id_or_new(&request.id), ..request.clone() };
        match self.json(routes::create_join_token::call().body(&request)).await {
            Err(ClientError::Problem(problem)) if problem.code == "secret_told" => {}
            other => return other,
        }
        self.revoke_join_token(request.id.as_deref().unwrap_or_default()).await?;

        let request = JoinTokenCreate { id: id_or_new(&None), ..request };
        self.json(routes::create_join_token::call().body(&request)).await
    }

    /// Approves a server that is waiting to join. `node` is its id or name.
    pub async fn approve_join(&self, node: &str) -> Result<JoinApplicant> {
        self.json(routes::approve_join::call().body(&JoinApprove { node: node.into() })).await
    }
}
