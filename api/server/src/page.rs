//! Pagination of lists: filters, limits, and page tokens that hold the id to continue after.

use std::{fmt::Display, ops::Bound, str::FromStr, sync::Arc};

use data_encoding::BASE64URL_NOPAD;
use imbl::OrdMap;
use scp_api_core::{
    call::Call,
    invalid::{Invalid, Unusable},
    resolve::Scoped,
};
use scp_model::{
    Name, ProjectId, Subject,
    resource::label::{Labels, Selector},
};
use scp_state::{NameScope, State};
use serde::de::DeserializeOwned;

use crate::v1::{LIMIT_DEFAULT, LIMIT_MAX, List, ListQuery, Problem};

/// A parsed list query.
pub(crate) struct Filter<K, P> {
    limit: usize,
    after: Option<K>,
    pub(crate) name: Option<Name>,
    /// A part of the name, in lower case.
    search: Option<String>,
    pub(crate) project: Option<ProjectId>,
    pub(crate) phase: Option<P>,
    selector: Selector,
    labels: OrdMap<Subject, Arc<Labels>>,
}

/// The phase type of resources that have no phases.
#[derive(serde::Deserialize)]
pub(crate) enum NoPhase {}

/// Whether this kind of resource belongs to projects, so that its list can be filtered by project.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum ByProject {
    Yes,
    No,
}

impl<K: FromStr + Display + Ord + Clone, P: DeserializeOwned> Filter<K, P> {
    pub(crate) fn new(call: &Call, query: &ListQuery, by_project: ByProject) -> Result<Self, Problem> {
        let mut invalid = Invalid::default();
        let limit = invalid.number("limit", query.limit, LIMIT_DEFAULT, 1..=LIMIT_MAX) as usize;
        let after = query.page_token.as_deref().and_then(|token| {
            invalid
                .take("page_token", decode_page_token(token).ok_or("is not a next_page_token of this list"))
        });
        let name = query.name.as_deref().and_then(|name| invalid.take("name", Name::new(name)));

        let phase = query.phase.as_ref().and_then(|phase| {
            let phase = serde_json::from_value(serde_json::Value::String(phase.clone()));
            invalid.take("phase", phase.map_err(|error| super::faults::in_plain_words(&error.to_string())))
        });

        let selector = query.label.as_deref().map(|text| invalid.take("label", text.parse()));
        let project = match (&query.project, by_project) {
            (Some(_), ByProject::No) => {
                invalid.add("project", "does not apply here");
                None
            }
            (Some(text), ByProject::Yes) => invalid
                .take("project", call.find_project_to_use(text).map_err(Unusable::from))
                .map(|project| project.id),
            (None, _) => None,
        };

        invalid.finish()?;
        let selector = selector.flatten().unwrap_or_default();
        let search = query.search.as_deref().map(|text| text.trim().to_ascii_lowercase());
        let labels = call.state.tenancy.labels.clone();
        Ok(Self { limit, after, name, search, project, phase, selector, labels })
    }

    pub(crate) fn keeps(&self, subject: Subject, name: &Name, project: Option<ProjectId>) -> bool {
        let labels = || self.labels.get(&subject).map(|labels| &**labels);
        self.name.as_ref().is_none_or(|wanted| wanted == name)
            && self.search.as_ref().is_none_or(|part| name.as_str().to_ascii_lowercase().contains(part))
            && self.project.is_none_or(|wanted| Some(wanted) == project)
            && self.selector.matches(labels())
    }

    /// Returns one page of `map`, filtered by `keep` and converted by `view`.
    pub(crate) fn page<V: Clone, T>(
        &self,
        map: &OrdMap<K, V>,
        keep: impl Fn(&V) -> bool,
        view: impl Fn(&V) -> T,
    ) -> List<T> {
        let from = self.after.clone().map_or(Bound::Unbounded, Bound::Excluded);
        self.cut(map.range((from, Bound::Unbounded)).filter(|(_, value)| keep(value)), view)
    }

    /// Returns a page of objects that belong to projects. For one project, it uses that project's name index,
    /// so the cost does not depend on the city's size.
    pub(crate) fn page_of<V, T>(
        &self,
        state: &State,
        map: &OrdMap<K, V>,
        keep: impl Fn(&V) -> bool,
        view: impl Fn(&V) -> T,
    ) -> List<T>
    where
        V: Clone + Scoped<Id = K>,
    {
        let Some(project) = self.project else {
            return self.page(map, keep, view);
        };

        let mut ids: Vec<K> = names_in(state, V::scope(project)).filter_map(V::id_of).collect();
        ids.sort_unstable();

        let after = |id: &K| self.after.as_ref().is_none_or(|after| id > after);
        let values = ids.iter().filter(|id| after(id)).filter_map(|id| Some((id, map.get(id)?)));
        self.cut(values.filter(|(_, value)| keep(value)), view)
    }

    /// Returns one page of items that are ordered by id.
    pub(crate) fn page_over<V, T>(
        &self,
        all: impl Iterator<Item = (K, V)>,
        view: impl Fn(V) -> Option<T>,
    ) -> List<T> {
        let mut kept = all.filter(|(id, _)| self.after.as_ref().is_none_or(|after| id > after)).peekable();
        let mut items = Vec::new();
        let mut last = None;
        while items.len() < self.limit
            && let Some((id, value)) = kept.next()
        {
            if let Some(item) = view(value) {
                items.push(item);
            }
            last = Some(id);
        }

        let more = if kept.peek().is_some() { last } else { None };
        List { items, next_page_token: more.map(encode_page_token) }
    }

    fn cut<'a, V: 'a, T>(
        &self,
        mut kept: impl Iterator<Item = (&'a K, &'a V)>,
        view: impl Fn(&V) -> T,
    ) -> List<T>
    where
        K: 'a,
    {
        let mut items = Vec::new();
        let mut last = None;
        for (id, value) in kept.by_ref().take(self.limit) {
            items.push(view(value));
            last = Some(id);
        }

        let more = if kept.next().is_some() { last } else { None };
        List { items, next_page_token: more.map(encode_page_token) }
    }
}

/// The subjects that have a name in the scope.
fn names_in(state: &State, scope: NameScope) -> impl Iterator<Item = Subject> {
    // `0` is the smallest possible name, because names begin with a letter or a digit.
    let first = Name::new("0").expect("`0` is a name");
    let names = state.derived.names.range((scope, first)..);
    names.take_while(move |((other, _), _)| *other == scope).map(|(_, subject)| *subject)
}

fn encode_page_token(id: impl Display) -> String {
    BASE64URL_NOPAD.encode(id.to_string().as_bytes())
}

fn decode_page_token<K: FromStr>(token: &str) -> Option<K> {
    let bytes = BASE64URL_NOPAD.decode(token.as_bytes()).ok()?;
    String::from_utf8(bytes).ok()?.parse().ok()
}
