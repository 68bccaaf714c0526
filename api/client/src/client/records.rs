//! Client methods for data residency: data locations and data rules.

use reqwest::Method;

use super::{Client, Result, send::Call};
use crate::v1::{
    Controller, DataClassSet, DataRulesSet, ErasureConfirm, LegalBasis, LegalBasisSet, List, ProjectData,
    SignedText, Where, WhereQuery,
};

impl Client {
    pub async fn get_data_rules(&self, project: &str) -> Result<ProjectData> {
        self.get(&["v1", "projects", project, "data-rules"]).await
    }

    pub async fn set_data_rules(&self, project: &str, rules: &DataRulesSet) -> Result<ProjectData> {
        self.json(Call::new(Method::PUT, &["v1", "projects", project, "data-rules"]).body(rules)).await
    }

    pub async fn set_data_class(&self, project: &str, class: &DataClassSet) -> Result<ProjectData> {
        self.json(Call::new(Method::PUT, &["v1", "projects", project, "data-class"]).body(class)).await
    }

    /// Lists the legal basis of each country in which the city has nodes, and those that an administrator has
    /// set.
    pub async fn list_legal_bases(&self) -> Result<List<LegalBasis>> {
        self.get(&["v1", "legal-bases"]).await
    }

    pub async fn set_legal_basis(&self, country: &str, set: &LegalBasisSet) -> Result<LegalBasis> {
        self.json(Call::new(Method::PUT, &["v1", "legal-bases", country]).body(set)).await
    }

    pub async fn get_where(&self, query: &WhereQuery) -> Result<Where> {
        self.json(Call::new(Method::GET, &["v1", "where"]).query(query)).await
    }

    pub async fn confirm_erasure(&self, confirm: &ErasureConfirm) -> Result<ErasureConfirm> {
        self.json(Call::new(Method::POST, &["v1", "where", "erasures"]).body(confirm)).await
    }

    pub async fn get_processing(&self, project: Option<&str>) -> Result<crate::v1::ProcessingRecord> {
        let query = crate::v1::OneQuery { project: project.map(Into::into), consistency: None };
        self.json(Call::new(Method::GET, &["v1", "processing"]).query(&query)).await
    }

    pub async fn get_controller(&self) -> Result<Controller> {
        self.get(&["v1", "controller"]).await
    }

    pub async fn set_controller(&self, set: &Controller) -> Result<Controller> {
        self.json(Call::new(Method::PUT, &["v1", "controller"]).body(set)).await
    }

    /// Returns the data locations as a signed document: see [`crate::signed`].
    pub async fn get_where_signed(&self, query: &WhereQuery) -> Result<SignedText> {
        self.json(Call::new(Method::GET, &["v1", "where", "signed"]).query(query)).await
    }
}
