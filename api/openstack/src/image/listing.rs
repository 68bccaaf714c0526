//! The list of images, with Glance's filters.

use std::cmp::Ordering;

use scp_client::problem::shown;
use scp_model::image::{Image, Visibility};
use serde_json::{Value, json};

use super::{members::status_name, view, visible};
use crate::{Fault, Os, Query, Reply, Result, ok, time};

const SORT_KEYS: [&str; 8] =
    ["id", "name", "status", "container_format", "disk_format", "size", "created_at", "updated_at"];

pub(super) async fn list(os: Os, mut query: Query) -> Reply {
    let page = query.page(&os, &SORT_KEYS)?;
    let member_status = query.take("member_status").unwrap_or_else(|| "accepted".into());
    if !["accepted", "pending", "rejected", "all"].contains(&member_status.as_str()) {
        return Err(Fault::bad_request(format!("Invalid member_status {}.", shown(&member_status))));
    }

    let is_listed = |image: &&Image| {
        let is_foreign = image.project != os.project && image.visibility == Visibility::Private;
        match image.settings.members.get(&os.project) {
            Some(membership) if is_foreign => {
                member_status == "all" || status_name(*membership) == member_status
            }
            _ => true,
        }
    };

    let mut views: Vec<Value> = visible(&os).filter(is_listed).map(|image| view(&os, image)).collect();
    filter(query, &mut views)?;

    let paged = page.of(&os, views, |view, key| view[key].clone())?;
    let mut body = json!({ "images": paged.items, "first": "/v2/images", "schema": "/v2/schemas/images" });
    if let Some(next) = &paged.next
        && let Some((_, next_query)) = next.split_once('?')
    {
        body["next"] = format!("/v2/images?{next_query}").into();
    }
    ok(&body)
}

/// Filters the views. A parameter that Glance does not know filters by the property of that name.
fn filter(mut query: Query, views: &mut Vec<Value>) -> Result<()> {
    let is_hidden = query.flag("os_hidden")?.unwrap_or_default();
    views.retain(|view| view["os_hidden"] == is_hidden);

    if let Some(is_protected) = query.flag("protected")? {
        views.retain(|view| view["protected"] == is_protected);
    }

    let size_min = query.number("size_min")?;
    let size_max = query.number("size_max")?;
    if size_min.is_some() || size_max.is_some() {
        let sizes = size_min.unwrap_or_default()..=size_max.unwrap_or(u64::MAX);
        views.retain(|view| view["size"].as_u64().is_some_and(|size| sizes.contains(&size)));
    }

    for (key, text) in query.rest() {
        match (key.as_str(), text.as_str()) {
            ("visibility", "all") => {}
            ("tag", _) => views.retain(|view| {
                view["tags"].as_array().is_some_and(|tags| tags.iter().any(|tag| *tag == text))
            }),
            ("created_at" | "updated_at", _) => filter_by_time(views, &key, &text)?,
            _ => filter_by_value(views, &key, &text),
        }
    }

    Ok(())
}

/// Applies a filter that is one value, or a list such as `in:active,saving`.
fn filter_by_value(views: &mut Vec<Value>, key: &str, text: &str) {
    let wanted: Vec<&str> = match text.strip_prefix("in:") {
        Some(list) => list.split(',').map(|item| item.trim_matches('"')).collect(),
        None => vec![text],
    };
    views.retain(|view| match &view[key] {
        Value::String(value) => wanted.contains(&value.as_str()),
        Value::Number(value) => wanted.contains(&value.to_string().as_str()),
        _ => false,
    });
}

/// Applies a time filter such as `gte:2026-01-31T12:00:00Z`.
fn filter_by_time(views: &mut Vec<Value>, key: &str, text: &str) -> Result<()> {
    let (operator, at) = match text.split_once(':') {
        Some((operator, at)) if text.starts_with(char::is_alphabetic) => (operator, at),
        _ => ("eq", text),
    };
    let holds = match operator {
        "eq" => Ordering::is_eq,
        "neq" => Ordering::is_ne,
        "gt" => Ordering::is_gt,
        "gte" => Ordering::is_ge,
        "lt" => Ordering::is_lt,
        "lte" => Ordering::is_le,
        _ => return Err(Fault::unsupported(&format!("The operator {}", shown(operator)))),
    };

    let at = time::seconds(time::parse(key, at)?);
    views.retain(|view| view[key].as_str().is_some_and(|value| holds(value.cmp(at.as_str()))));
    Ok(())
}
