//! `scpctl annotate`, and the rows that show annotations for every kind.

use std::collections::BTreeMap;

use scp_client::v1;

use crate::{app::App, error::Result, output::fields};

/// Set the description or the metadata of an object
///
/// OpenStack's API shows both. Unlike labels, they accept any text and select nothing.
///
/// Examples:
///   scpctl annotate vm web --description "The library's catalogue" --metadata owner=ana
///   scpctl annotate volume data --remove-metadata owner
#[derive(Debug, clap::Args)]
#[command(verbatim_doc_comment)]
pub struct Args {
    /// vm, image, keypair, flavor, project, user, volume, database, network, or another kind of resource
    #[arg(value_name = "KIND")]
    kind: String,
    /// Its name or id
    #[arg(value_name = "NAME")]
    name: String,
    /// The description; an empty text removes it
    #[arg(long, value_name = "TEXT")]
    description: Option<String>,
    /// Set an item of the metadata; may be repeated
    #[arg(long, value_name = "KEY=VALUE", value_parser = item)]
    metadata: Vec<(String, String)>,
    /// Remove an item of the metadata; may be repeated
    #[arg(long, value_name = "KEY")]
    remove_metadata: Vec<String>,
}

fn item(text: &str) -> std::result::Result<(String, String), &'static str> {
    let (key, value) = text.split_once('=').ok_or("is a key and a value, such as owner=ana")?;
    Ok((key.to_owned(), value.to_owned()))
}

pub async fn run(args: &Args, app: &App) -> Result<()> {
    let removed = args.remove_metadata.iter().map(|key| (key.clone(), None));
    let set = args.metadata.iter().map(|(key, value)| (key.clone(), Some(value.clone())));
    let change = v1::AnnotationsChange {
        description: args.description.clone(),
        metadata: removed.chain(set).collect(),
    };

    let kind = match args.kind.as_str() {
        "db" => "database",
        "lb" => "load_balancer",
        kind => kind,
    };

    let project = app.within(&args.name);
    let annotations = app.client().await?.annotate(kind, &args.name, project.as_deref(), &change).await?;
    app.out.data(&annotations, |annotations| fields(rows(Some(annotations))))
}

/// The rows of `show` for the annotations that are set.
pub fn rows(annotations: Option<&v1::Annotations>) -> Vec<(&'static str, String)> {
    let Some(annotations) = annotations else { return Vec::new() };
    let pairs = |items: &BTreeMap<String, String>| {
        items.iter().map(|(key, value)| format!("{key}={value}")).collect::<Vec<_>>().join("\n")
    };
    let rows = [
        ("display name", annotations.display_name.clone().unwrap_or_default()),
        ("description", annotations.description.clone().unwrap_or_default()),
        ("metadata", pairs(&annotations.metadata)),
        ("tags", annotations.tags.join(", ")),
        ("attributes", pairs(&annotations.attributes)),
        ("created by", annotations.creator.as_ref().map(|user| user.name.clone()).unwrap_or_default()),
    ];
    rows.into_iter().filter(|(_, value)| !value.is_empty()).collect()
}
