//! Client methods for a user's roles in projects.

use super::{Client, Result};
use crate::{
    routes,
    v1::{GrantSet, ProjectRole, User},
};

impl Client {
    pub async fn set_grant(&self, user: &str, project: &str, role: ProjectRole) -> Result<User> {
        self.json(routes::set_grant::call(user, project).body(&GrantSet { role })).await
    }
}
