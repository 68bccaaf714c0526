//! Client methods for API tokens (for API clients) and join tokens (for new servers).

use reqwest::Method;

use super::{Client, ClientError, Result, calls::made, send::Call};
use crate::v1::{
    ApiToken, ApiTokenCreate, ApiTokenCreated, JoinApplicant, JoinApproval, JoinApprove, JoinToken,
    JoinTokenCreate, JoinTokenCreated, List, ListQuery,
};

impl Client {
    pub async fn list_api_tokens(&self, query: ListQuery) -> Result<List<ApiToken>> {
        self.list(&["v1", "api-tokens"], &query).await
    }

    /// Creates an API token. Its secret is returned only once and is not stored, so if the response is lost,
    /// this method revokes the token and creates another.
    pub async fn create_api_token(&self, request: &ApiTokenCreate) -> Result<ApiTokenCreated> {
        let request = ApiTokenCreate { id: made(&request.id), ..request.clone() };
        match self.create(&["v1", "api-tokens"], &request).await {
            Err(ClientError::Problem(problem)) if problem.code == "secret_told" => {}
            other => return other,
        }
        self.revoke_api_token(request.id.as_deref().unwrap_or_default()).await?;

        let request = ApiTokenCreate { id: made(&None), ..request };
        self.create(&["v1", "api-tokens"], &request).await
    }

    /// Ends the suspension that follows a reset of the owner's password.
    pub async fn resume_api_token(&self, token: &str) -> Result<ApiToken> {
        self.json(Call::new(Method::POST, &["v1", "api-tokens", token, "resume"])).await
    }

    /// Revokes a token by id or name. The caller's own tokens are matched first.
    pub async fn revoke_api_token(&self, token: &str) -> Result<()> {
        self.delete(&["v1", "api-tokens", token], None).await
    }
}

/// Join tokens and the approval of new servers.
impl Client {
    pub async fn list_join_tokens(&self, query: ListQuery) -> Result<List<JoinToken>> {
        self.list(&["v1", "join-tokens"], &query).await
    }

    /// Creates a join token. Its secret is returned only once and is not stored, so if the response is lost,
    /// this method revokes the token and creates another.
    pub async fn create_join_token(&self, request: &JoinTokenCreate) -> Result<JoinTokenCreated> {
        let request = JoinTokenCreate { id: made(&request.id), ..request.clone() };
        match self.create(&["v1", "join-tokens"], &request).await {
            Err(ClientError::Problem(problem)) if problem.code == "secret_told" => {}
            other => return other,
        }
        self.revoke_join_token(request.id.as_deref().unwrap_or_default()).await?;

        let request = JoinTokenCreate { id: made(&None), ..request };
        self.create(&["v1", "join-tokens"], &request).await
    }

    pub async fn get_join_approval(&self) -> Result<JoinApproval> {
        self.get(&["v1", "join-approval"]).await
    }

    pub async fn set_join_approval(&self, setting: JoinApproval) -> Result<JoinApproval> {
        self.json(Call::new(Method::PUT, &["v1", "join-approval"]).body(&setting)).await
    }

    /// Approves a server that is waiting to join. `node` is its id or name.
    pub async fn approve_join(&self, node: &str) -> Result<JoinApplicant> {
        self.create(&["v1", "join-approval", "approve"], &JoinApprove { node: node.into() }).await
    }

    pub async fn revoke_join_token(&self, id: &str) -> Result<()> {
        self.delete(&["v1", "join-tokens", id], None).await
    }
}
