//! Setting labels (`scpctl vm label web team=water`) and filtering lists by label, for all kinds.

use std::collections::BTreeMap;

use scp_client::v1::{LabelsSet, ListQuery};
use scp_model::Name;
use serde::{Serialize, de::DeserializeOwned};

use crate::{
    app::App,
    error::{Result, ValueError},
};

#[derive(Debug, Clone, clap::Args)]
pub struct Set {
    /// Its name or id
    #[arg(id = "labelled", value_name = "NAME")]
    pub name: String,
    /// Labels, such as team=water; `team=` removes one
    #[arg(value_name = "KEY=VALUE", required = true, value_parser = label)]
    pub labels: Vec<(String, Option<String>)>,
}

#[derive(Debug, Clone, Default, clap::Args)]
pub struct Filter {
    /// Only those with these labels: team=water,env!=test; owner for any value, !owner for none
    #[arg(long = "label", short = 'l', value_name = "KEY=VALUE")]
    pub selector: Option<String>,
}

impl Filter {
    pub fn of(&self, query: ListQuery) -> ListQuery {
        ListQuery { label: self.selector.clone(), ..query }
    }
}

/// Parses a label such as `team=water`. One without a value is to be removed.
pub fn label(text: &str) -> std::result::Result<(String, Option<String>), ValueError> {
    // Also accept kubectl's syntax for removing a label, `team-`.
    let pair = text.split_once('=').or_else(|| Some((text.strip_suffix('-')?, "")));
    let (key, value) = pair.ok_or("is a name and a value, such as team=water")?;
    Name::new(key)?;
    let value = if value.is_empty() { None } else { Some(value.to_owned()) };
    Ok((key.to_owned(), value))
}

/// Sets the labels of an object whose kind is named as in the API, and shows the object.
pub async fn set<T: DeserializeOwned + Serialize>(
    app: &App,
    kind: &str,
    project: Option<&str>,
    order: &Set,
    show: impl FnOnce(&T) -> String,
) -> Result<()> {
    let labels: LabelsSet = order.labels.iter().cloned().collect();
    let labelled = app.client().await?.label::<T>(kind, &order.name, project, &labels).await?;
    app.out.data(&labelled, show)
}

/// The labels row for `show`, if there are any labels.
pub fn row(labels: &BTreeMap<String, String>) -> Option<(&'static str, String)> {
    if labels.is_empty() {
        return None;
    }

    let pairs: Vec<String> = labels.iter().map(|(key, value)| format!("{key}={value}")).collect();
    Some(("labels", pairs.join(", ")))
}
