//! Client methods for identity providers (user directories), logins through the console, and logouts.

use reqwest::Method;

use super::{Client, Result, send::Call};
use crate::v1::{
    DirectorySettings, DirectoryTest, DirectoryTestRequest, LoginDirectories, LoginDirectory, LoginExchange,
    LoginMethods, Token,
};

impl Client {
    pub async fn login_directories(&self) -> Result<LoginDirectories> {
        self.get(&["v1", "directories"]).await
    }

    pub async fn login_directory(&self, name: &str) -> Result<LoginDirectory> {
        self.get(&["v1", "directories", name]).await
    }

    pub async fn add_login_directory(
        &self,
        name: &str,
        settings: &DirectorySettings,
    ) -> Result<LoginDirectory> {
        self.json(Call::new(Method::PUT, &["v1", "directories", name]).body(settings)).await
    }

    pub async fn change_login_directory(
        &self,
        name: &str,
        settings: &DirectorySettings,
    ) -> Result<LoginDirectory> {
        self.json(Call::new(Method::PATCH, &["v1", "directories", name]).body(settings)).await
    }

    pub async fn remove_login_directory(&self, name: &str) -> Result<()> {
        self.delete(&["v1", "directories", name], None).await
    }

    pub async fn test_login_directory(
        &self,
        name: &str,
        request: &DirectoryTestRequest,
    ) -> Result<DirectoryTest> {
        self.create(&["v1", "directories", name, "test"], request).await
    }

    pub async fn login_methods(&self) -> Result<LoginMethods> {
        self.get(&["v1", "login-methods"]).await
    }

    pub async fn exchange_login(&self, request: &LoginExchange) -> Result<Token> {
        self.create(&["v1", "tokens", "exchange"], request).await
    }

    /// Revokes this client's access token.
    pub async fn logout(&self) -> Result<()> {
        self.delete(&["v1", "tokens"], None).await
    }
}
