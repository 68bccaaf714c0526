//! Query strings and lists: filters, sorting, pages and their links.

use std::cmp::Ordering;

use axum::{extract::FromRequestParts, http::request::Parts};
use reqwest::Url;
use scp_client::{problem::shown, v1::LIMIT_MAX};
use scp_server::body::Params;
use serde::Serialize;
use serde_json::{Value, json};

use super::{Fault, Os, Reply, Result, Service, input::truth, ok};

/// The query parameters that the handler has not consumed yet.
pub(super) struct Query(Vec<(String, String)>);

impl<S: Send + Sync> FromRequestParts<S> for Query {
    type Rejection = Fault;

    async fn from_request_parts(parts: &mut Parts, state: &S) -> Result<Self> {
        let Params(pairs) = Params::from_request_parts(parts, state).await?;
        Ok(Self(pairs))
    }
}

fn invalid(key: &str, value: &str, expected: &str) -> Fault {
    Fault::bad_request(format!(
        "Invalid input for query parameter {key}: {} is not {expected}.",
        shown(value)
    ))
}

impl Query {
    pub(super) fn take_all(&mut self, key: &str) -> Vec<String> {
        self.0.extract_if(.., |(name, _)| name == key).map(|(_, value)| value).collect()
    }

    /// Removes a parameter from the query, and returns its last value.
    pub(super) fn take(&mut self, key: &str) -> Option<String> {
        self.take_all(key).pop()
    }

    pub(super) fn number(&mut self, key: &str) -> Result<Option<u64>> {
        let parse = |text: String| text.parse().map_err(|_| invalid(key, &text, "an integer of at least 0"));
        self.take(key).map(parse).transpose()
    }

    /// Takes a boolean parameter. One without a value counts as true.
    pub(super) fn flag(&mut self, key: &str) -> Result<Option<bool>> {
        let parse = |text: String| match truth(&text) {
            Some(value) => Ok(value),
            None if text.is_empty() => Ok(true),
            None => Err(invalid(key, &text, "a boolean")),
        };
        self.take(key).map(parse).transpose()
    }

    /// Returns the remaining parameters, for a service whose filters are not known in advance.
    pub(super) fn rest(self) -> Vec<(String, String)> {
        self.0
    }

    /// Fails if a parameter remains that the handler has not taken.
    pub(super) fn finish(self) -> Result<()> {
        match self.0.first() {
            Some((key, _)) => Err(Fault::unsupported(&format!("The query parameter {}", shown(key)))),
            None => Ok(()),
        }
    }

    /// Takes `limit`, `marker`, `offset`, `page_reverse` and the sort order, which may use the keys in `sortable`.
    pub(super) fn page(&mut self, os: &Os, sortable: &[&str]) -> Result<Page> {
        let service = os.service;
        let marker = self.take("marker");
        let is_neutron_like = matches!(service, Service::Network | Service::LoadBalancer);
        let limit = self.number("limit")?.filter(|limit| *limit > 0 || !is_neutron_like);

        // Keystone's and Neutron's clients expect complete lists unless they set a limit.
        let limit = if is_neutron_like || service == Service::Identity {
            limit
        } else {
            Some(limit.unwrap_or(LIMIT_MAX).min(LIMIT_MAX))
        };
        let limit = limit.map(|limit| limit as usize);
        let offset = self.number("offset")?.unwrap_or_default() as usize;
        let is_reverse = self.flag("page_reverse")?.unwrap_or_default();

        let is_newest_first = matches!(service, Service::Compute | Service::Image | Service::Volume);
        let descends = |direction: Option<&str>| match direction {
            Some("desc") => Ok(true),
            Some("asc") => Ok(false),
            None => Ok(is_newest_first),
            Some(other) => Err(invalid("sort_dir", other, "asc or desc")),
        };

        let keys = self.take_all("sort_key");
        let directions = self.take_all("sort_dir");
        let mut order = Vec::new();
        for (index, key) in keys.into_iter().enumerate() {
            let direction = directions.get(index).or(directions.first());
            order.push(SortKey { key, is_descending: descends(direction.map(String::as_str))? });
        }

        for item in self.take("sort").iter().flat_map(|text| text.split(',')) {
            let (key, direction) = match item.split_once(':') {
                Some((key, direction)) => (key, Some(direction)),
                None => (item, None),
            };
            order.push(SortKey { key: key.trim().to_owned(), is_descending: descends(direction)? });
        }

        if let Some(unknown) = order.iter().find(|sort| !sortable.contains(&sort.key.as_str())) {
            return Err(invalid("sort_key", &unknown.key, &format!("one of {}", sortable.join(", "))));
        }

        let is_descending = descends(directions.first().map(String::as_str))?;
        Ok(Page { limit, marker, offset, is_reverse, order, is_descending })
    }

    /// Consumes the query parameters that name one of `fields`, and the tag filters. Retains only the views
    /// that match all of these filters.
    pub(super) fn filter(&mut self, views: &mut Vec<Value>, fields: &[&str]) {
        for field in fields.iter().filter(|field| **field != "tags") {
            let wanted = self.take_all(field);
            views.retain(|view| wanted.is_empty() || wanted.iter().any(|text| equals(&view[*field], text)));
        }

        if !fields.contains(&"tags") {
            return;
        }

        for key in ["tags", "tags-any", "not-tags", "not-tags-any"] {
            let text = self.take_all(key).join(",");
            if text.is_empty() {
                continue;
            }

            views.retain(|view| {
                let mut tags = text.split(',');
                let has = |tag| equals(&view["tags"], tag);
                let matches = if key.ends_with("-any") { tags.any(has) } else { tags.all(has) };
                matches != key.starts_with("not-")
            });
        }
    }
}

/// Whether a field, or one of its items, has the value that a query gives as text.
fn equals(field: &Value, text: &str) -> bool {
    match field {
        Value::String(value) => value == text,
        Value::Bool(value) => truth(text) == Some(*value),
        Value::Number(value) => value.to_string() == text,
        Value::Array(items) => items.iter().any(|item| equals(item, text)),
        Value::Null => text.is_empty(),
        Value::Object(_) => false,
    }
}

fn compare(left: &Value, right: &Value) -> Ordering {
    let key = |value| (Value::as_bool(value), Value::as_i64(value), Value::as_str(value));
    key(left).cmp(&key(right))
}

struct SortKey {
    key: String,
    is_descending: bool,
}

/// The paging and sort order of a list request.
pub(super) struct Page {
    limit: Option<usize>,
    marker: Option<String>,
    offset: usize,
    is_reverse: bool,
    order: Vec<SortKey>,
    /// Whether items that tie on all sort keys are listed in the reverse of their input order.
    is_descending: bool,
}

pub(super) struct Paged<T> {
    pub(super) items: Vec<T>,
    /// Links to the adjacent pages, as absolute URLs.
    pub(super) next: Option<String>,
    previous: Option<String>,
}

impl Page {
    /// Selects one page of `items`, which are ordered oldest first. `field` returns the value of `id` or of a
    /// sortable key.
    pub(super) fn of<T>(
        &self,
        os: &Os,
        mut items: Vec<T>,
        field: impl Fn(&T, &str) -> Value,
    ) -> Result<Paged<T>> {
        if self.is_descending {
            items.reverse();
        }

        for SortKey { key, is_descending } in self.order.iter().rev() {
            let mut keyed: Vec<_> = items.into_iter().map(|item| (field(&item, key), item)).collect();
            keyed.sort_by(|(a, _), (b, _)| if *is_descending { compare(b, a) } else { compare(a, b) });
            items = keyed.into_iter().map(|(_, item)| item).collect();
        }

        if self.is_reverse {
            items.reverse();
        }

        let mut start = self.offset;
        if let Some(marker) = &self.marker {
            let status = if os.service == Service::Volume { 404 } else { 400 };
            let position = items.iter().position(|item| equals(&field(item, "id"), marker));
            let position = position.ok_or_else(|| Fault::not_found("Marker", marker).with_status(status))?;
            start = start.saturating_add(position + 1);
        }

        let mut items: Vec<T> =
            items.into_iter().skip(start).take(self.limit.unwrap_or(usize::MAX)).collect();
        if self.is_reverse {
            items.reverse();
        }

        let is_full = self.limit == Some(items.len());
        let is_limited = self.limit.is_some();
        let has_previous = matches!(os.service, Service::Network | Service::LoadBalancer) && is_limited;
        let link = |item: &T, extra| link(os, field(item, "id").as_str()?, extra);
        let next = if is_full || is_limited && self.is_reverse { items.last() } else { None };
        let previous = if has_previous && (is_full || !self.is_reverse) { items.first() } else { None };
        let next = next.and_then(|item| link(item, None));
        let previous = previous.and_then(|item| link(item, Some(("page_reverse", "True"))));
        Ok(Paged { items, next, previous })
    }
}

/// Builds a pagination link: the request's URL with its `marker` parameter replaced.
fn link(os: &Os, marker: &str, extra: Option<(&str, &str)>) -> Option<String> {
    let current = Url::parse(&os.url(os.uri.path_and_query()?.as_str())).ok()?;
    let same =
        current.query_pairs().filter(|(key, _)| !matches!(&**key, "marker" | "offset" | "page_reverse"));
    let mut url = current.clone();
    url.query_pairs_mut().clear().extend_pairs(same).append_pair("marker", marker).extend_pairs(extra);
    Some(url.into())
}

impl<T> Paged<T> {
    /// Builds the list response `{"KEY": […], "KEY_links": […]}`; Keystone uses `links` instead. Views are
    /// serialised directly, without an intermediate `Value`.
    pub(super) fn reply<V: Serialize>(self, os: &Os, key: &str, view: impl FnMut(T) -> V) -> Reply {
        #[derive(Serialize)]
        #[serde(untagged)]
        enum Part<V> {
            Items(Vec<V>),
            Links(Value),
        }

        let mut body = std::collections::BTreeMap::new();
        body.insert(key.to_owned(), Part::Items(self.items.into_iter().map(view).collect()));

        if os.service == Service::Identity {
            let links = json!({ "self": os.url(os.uri.path()), "next": self.next, "previous": null });
            body.insert("links".to_owned(), Part::Links(links));
        } else if self.next.is_some() || self.previous.is_some() {
            let links = [("next", self.next), ("previous", self.previous)].into_iter();
            let links = links.filter_map(|(rel, href)| Some(json!({ "rel": rel, "href": href? })));
            body.insert(format!("{key}_links"), Part::Links(links.collect()));
        }
        ok(&body)
    }
}

impl Os {
    /// Builds a complete list response from JSON views, ordered oldest first. Clients can filter and sort by
    /// `fields`; other parameters are refused.
    pub(super) fn list(&self, key: &str, mut query: Query, mut views: Vec<Value>, fields: &[&str]) -> Reply {
        let page = query.page(self, fields)?;
        let selected = query.take_all("fields");
        query.filter(&mut views, fields);
        query.finish()?;
        let paged = page.of(self, views, |view, field| view[field].clone())?;
        paged.reply(self, key, |view| select(view, &selected))
    }
}

/// Keeps only these fields of a view, or all fields if none is named.
pub(super) fn select(mut view: Value, fields: &[String]) -> Value {
    if let Some(object) = view.as_object_mut()
        && fields.iter().any(|field| !field.is_empty())
    {
        object.retain(|key, _| fields.contains(key));
    }
    view
}
