//! Client methods for the two-person rule and for erasure.

use reqwest::Method;

use super::{Client, Result, send::Call};
use crate::v1::{
    AccessRequest, Approval, List, OneQuery, ProjectErasure, SignedText, TwoPersonRule, TwoPersonRuleSet,
};

fn of(project: Option<&str>) -> OneQuery {
    OneQuery { project: project.map(Into::into), consistency: None }
}

impl Client {
    /// Returns a project's two-person rule, or the city's if `project` is `None`.
    pub async fn get_two_person_rule(&self, project: Option<&str>) -> Result<TwoPersonRule> {
        self.json(Call::new(Method::GET, &["v1", "two-person-rule"]).query(&of(project))).await
    }

    pub async fn set_two_person_rule(
        &self,
        project: Option<&str>,
        set: &TwoPersonRuleSet,
    ) -> Result<TwoPersonRule> {
        self.json(Call::new(Method::PUT, &["v1", "two-person-rule"]).query(&of(project)).body(set)).await
    }

    pub async fn list_approvals(&self) -> Result<List<Approval>> {
        self.get(&["v1", "approvals"]).await
    }

    pub async fn request_access(&self, request: &AccessRequest) -> Result<Approval> {
        self.json(Call::new(Method::POST, &["v1", "approvals"]).body(request)).await
    }

    pub async fn approve(&self, number: u64) -> Result<Approval> {
        self.json(Call::new(Method::POST, &["v1", "approvals", &number.to_string(), "approve"])).await
    }

    pub async fn close_approval(&self, number: u64) -> Result<()> {
        self.bytes(Call::new(Method::DELETE, &["v1", "approvals", &number.to_string()])).await.map(drop)
    }

    pub async fn erase_project(&self, project: &str) -> Result<ProjectErasure> {
        self.json(Call::new(Method::POST, &["v1", "projects", project, "erase"])).await
    }

    pub async fn get_erasure(&self, project: &str) -> Result<ProjectErasure> {
        self.get(&["v1", "erasures", project]).await
    }

    /// Returns the signed erasure certificate; see [`crate::signed`].
    pub async fn get_erasure_signed(&self, project: &str) -> Result<SignedText> {
        self.get(&["v1", "erasures", project, "signed"]).await
    }
}
