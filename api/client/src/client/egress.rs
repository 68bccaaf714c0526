//! Client methods for egress rules: the destinations in the servers' networks that a project's VMs may reach.

use reqwest::Method;

use super::{Client, Result, send::Call};
use crate::v1::{Egress, EgressChange, OneQuery};

impl Client {
    pub async fn get_egress(&self, project: Option<&str>) -> Result<Egress> {
        let query = OneQuery { project: project.map(Into::into), consistency: None };
        self.json(Call::new(Method::GET, &["v1", "network-egress"]).query(&query)).await
    }

    pub async fn change_egress(&self, project: Option<&str>, change: &EgressChange) -> Result<Egress> {
        let query = OneQuery { project: project.map(Into::into), consistency: None };
        self.json(Call::new(Method::PATCH, &["v1", "network-egress"]).query(&query).body(change)).await
    }
}
