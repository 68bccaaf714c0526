//! Fetches a node's resource lists, one text per list; they must be equal on all nodes at the same index.

use std::collections::BTreeMap;

use anyhow::{Context, Result};
use scp_client::{
    client::{Client, Result as ClientResult, collect},
    v1::{Consistency, LIMIT_MAX, ListQuery},
};
use serde::Serialize;
use serde_json::Value;

use crate::city::{SOON, Testbed};

/// Fetches all lists except departments and quotas, which are checked item by item.
pub fn lists(city: &Testbed, name: &str) -> Result<BTreeMap<&'static str, String>> {
    let lists = city.ask(name, |client| async move {
        let client = client.with_consistency(Consistency::Stale).with_deadline(SOON);
        ask(&client).await
    })?;
    let text = |(name, list): (&'static str, Value)| Ok((name, serde_json::to_string(&list)?));
    lists.into_iter().map(text).collect::<Result<_>>().context("a list is plain data")
}

async fn ask(client: &Client) -> ClientResult<Vec<(&'static str, Value)>> {
    let query = || ListQuery { limit: Some(LIMIT_MAX), ..ListQuery::default() };
    let mut nodes = value(collect(query(), |query| client.list_nodes(query)).await?);
    for node in nodes.as_array_mut().into_iter().flatten() {
        // Exclude Raft roles and liveness from the comparison, because each node reports its own view of
        // them. Leadership is checked separately, from the Raft terms.
        (node["role"], node["live"]) = (Value::Null, Value::Null);
    }

    Ok(vec![
        ("nodes", nodes),
        ("vms", value(collect(query(), |query| client.list_vms(query)).await?)),
        ("images", value(collect(query(), |query| client.list_images(query)).await?)),
        ("keypairs", value(collect(query(), |query| client.list_keypairs(query)).await?)),
        ("flavors", value(collect(query(), |query| client.list_flavors(query)).await?)),
        ("projects", value(collect(query(), |query| client.list_projects(query)).await?)),
        ("users", value(collect(query(), |query| client.list_users(query)).await?)),
    ])
}

fn value(list: Vec<impl Serialize>) -> Value {
    serde_json::to_value(list).expect("the API's types are JSON")
}
