//! Client methods for departments, projects and users.

use reqwest::Method;

use super::{Client, Result, calls::made, send::Call};
use crate::v1::{
    Department, DepartmentCreate, GrantSet, List, ListQuery, PasswordSet, Project, ProjectCreate,
    ProjectRole, QuotaSet, QuotaUsage, User, UserCreate, UserUpdate,
};

impl Client {
    pub async fn list_departments(&self, query: ListQuery) -> Result<List<Department>> {
        self.list(&["v1", "departments"], &query).await
    }

    pub async fn get_department(&self, department: &str) -> Result<Department> {
        self.get(&["v1", "departments", department]).await
    }

    pub async fn create_department(&self, request: &DepartmentCreate) -> Result<Department> {
        let request = DepartmentCreate { id: made(&request.id), ..request.clone() };
        self.create(&["v1", "departments"], &request).await
    }

    pub async fn delete_department(&self, department: &str) -> Result<()> {
        self.delete(&["v1", "departments", department], None).await
    }

    pub async fn list_projects(&self, query: ListQuery) -> Result<List<Project>> {
        self.list(&["v1", "projects"], &query).await
    }

    pub async fn get_project(&self, project: &str) -> Result<Project> {
        self.get(&["v1", "projects", project]).await
    }

    pub async fn create_project(&self, request: &ProjectCreate) -> Result<Project> {
        let request = ProjectCreate { id: made(&request.id), ..request.clone() };
        self.create(&["v1", "projects"], &request).await
    }

    pub async fn delete_project(&self, project: &str) -> Result<()> {
        self.delete(&["v1", "projects", project], None).await
    }

    pub async fn get_quota(&self, project: &str) -> Result<QuotaUsage> {
        self.get(&["v1", "projects", project, "quota"]).await
    }

    /// Changes the given limits and leaves the others unchanged.
    pub async fn set_quota(&self, project: &str, quota: &QuotaSet) -> Result<QuotaUsage> {
        self.json(Call::new(Method::PUT, &["v1", "projects", project, "quota"]).body(quota)).await
    }

    pub async fn list_users(&self, query: ListQuery) -> Result<List<User>> {
        self.list(&["v1", "users"], &query).await
    }

    pub async fn get_user(&self, user: &str) -> Result<User> {
        self.get(&["v1", "users", user]).await
    }

    pub async fn create_user(&self, request: &UserCreate) -> Result<User> {
        let request = UserCreate { id: made(&request.id), ..request.clone() };
        self.create(&["v1", "users"], &request).await
    }

    pub async fn update_user(&self, user: &str, request: &UserUpdate) -> Result<User> {
        self.json(Call::new(Method::PATCH, &["v1", "users", user]).body(request)).await
    }

    pub async fn delete_user(&self, user: &str) -> Result<()> {
        self.delete(&["v1", "users", user], None).await
    }

    /// Sets a user's password, which ends all of the user's access tokens.
    pub async fn set_password(&self, user: &str, request: &PasswordSet) -> Result<User> {
        self.json(Call::new(Method::PUT, &["v1", "users", user, "password"]).body(request)).await
    }

    pub async fn set_grant(&self, user: &str, project: &str, role: ProjectRole) -> Result<User> {
        let path = ["v1", "users", user, "grants", project];
        self.json(Call::new(Method::PUT, &path).body(&GrantSet { role })).await
    }

    pub async fn remove_grant(&self, user: &str, project: &str) -> Result<User> {
        self.json(Call::new(Method::DELETE, &["v1", "users", user, "grants", project])).await
    }
}
