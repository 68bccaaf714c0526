//! The description and metadata of an object of any kind.

use reqwest::Method;

use super::{Client, Result, send::Call};
use crate::v1::{Annotations, AnnotationsChange, OneQuery};

impl Client {
    /// Changes an object's annotations. `kind` is singular, such as `vm` or `security_group`.
    pub async fn annotate(
        &self,
        kind: &str,
        name: &str,
        project: Option<&str>,
        change: &AnnotationsChange,
    ) -> Result<Annotations> {
        let query = OneQuery { project: project.map(Into::into), consistency: None };
        self.json(Call::new(Method::PATCH, &["v1", "annotations", kind, name]).query(&query).body(change))
            .await
    }
}
