//! The consequences of a change, derived from the difference of two states. The request is never read, so they cannot
//! disagree with what the change does.
//!
//! ```text
//! before, after ─▶ tables: which objects differ ─▶ one module for each subject ─▶ Report ─▶ sorted, bounded sentences
//! ```
//!
//! - Bookkeeping is no consequence: a request that changes nothing yields an empty list.
//! - An object that the caller may not read is counted, and never named.
//! - The steps of an operation do not run in a dry run. Its consequences are derived from its record.

mod access;
mod activation;
mod apps;
mod backups;
mod city;
mod databases;
mod images;
mod lifecycle;
mod networks;
mod nodes;
mod object;
mod operations;
mod renames;
mod tables;
mod users;
mod vms;
mod volumes;

use std::collections::{BTreeMap, BTreeSet};

use scp_api_core::call::Call;
use scp_model::Text;
use scp_state::State;

pub(crate) use self::nodes::of_fewer_servers;
use self::object::Object;
use crate::{
    texts,
    v1::{self, ConsequenceEffect as Effect},
};

/// Maximum number of sentences of one effect. Nobody reads more before confirming, so the rest is counted.
const SENTENCES_MAX: usize = 100;

/// What the change from `before` to `after` does, the gravest first. `call` provides only the caller and the cluster.
pub(crate) fn between(call: &Call, before: &State, after: &State) -> Vec<v1::Consequence> {
    let requested = after;

    // A running VM releases its disks and ports only once its server has stopped it.
    let before = before.with_deletions_finished();
    let after = after.with_deletions_finished();
    let mut out = Report { call, before: &before, after: &after, groups: BTreeMap::new() };

    let differing = tables::differing(&before, &after);
    lifecycle::report(&mut out, &differing);
    renames::report(&mut out, &differing);
    users::report(&mut out);
    city::report(&mut out);
    nodes::report(&mut out);
    images::report(&mut out);
    vms::report(&mut out);
    vms::report_shutdowns(&mut out, requested);
    volumes::report(&mut out);
    databases::report(&mut out);
    apps::report(&mut out);
    activation::report(&mut out, &differing);
    networks::report(&mut out, &differing);
    backups::report(&mut out, &differing);
    operations::report(&mut out);
    lifecycle::report_other_changes(&mut out, &differing);

    out.groups.into_iter().flat_map(|(effect, group)| group.into_consequences(effect)).collect()
}

/// The two states, and the consequences that were found so far.
struct Report<'a> {
    call: &'a Call,
    before: &'a State,
    after: &'a State,
    groups: BTreeMap<Effect, Group>,
}

/// The consequences that have one effect.
#[derive(Default)]
struct Group {
    sentences: Vec<(Option<v1::AffectedObject>, Text)>,
    /// The kind and id of each object that has a sentence.
    named: BTreeSet<(&'static str, String)>,
    /// The kind and id of each object that the caller may not read.
    hidden: BTreeSet<(&'static str, String)>,
    /// The object's id and the text of each sentence, so that none is repeated.
    said: BTreeSet<(Option<String>, String)>,
}

/// The order of the sentences of one effect. The last ones may only be counted.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
enum Rank {
    CityOrProject,
    HoldsData,
    Other,
}

impl Rank {
    fn of(object: Option<&v1::AffectedObject>) -> Self {
        match object.map(|object| object.kind.as_str()) {
            None | Some("project") => Self::CityOrProject,
            Some("app" | "backup" | "database" | "image" | "vm" | "volume") => Self::HoldsData,
            Some(_) => Self::Other,
        }
    }
}

impl Report<'_> {
    /// Adds a sentence about an object, or counts the object if the caller may not read it.
    fn add(&mut self, effect: Effect, object: &Object, text: Text) {
        let group = self.groups.entry(effect).or_default();
        if object.is_readable {
            group.named.insert(object.key());
            group.push(object.affected(), text);
        } else {
            group.hidden.insert(object.key());
        }
    }

    /// Adds a sentence about the city, or about an object that has no id yet.
    fn add_general(&mut self, effect: Effect, text: Text) {
        self.groups.entry(effect).or_default().push(None, text);
    }

    fn has(&self, effect: Effect, object: &Object) -> bool {
        self.groups.get(&effect).is_some_and(|group| group.named.contains(&object.key()))
    }
}

impl Group {
    fn push(&mut self, object: Option<v1::AffectedObject>, text: Text) {
        let id = object.as_ref().map(|object| object.id.clone());
        if self.said.insert((id, text.to_string())) {
            self.sentences.push((object, text));
        }
    }

    /// Replaces the sentences beyond the limit with a count for each kind of object.
    fn fold(&mut self) {
        let cut = self.sentences.split_off(SENTENCES_MAX);
        let shown = self.sentences.iter().filter_map(|(object, _)| object.clone());
        let mut known: BTreeSet<(String, String)> = shown.map(|object| (object.kind, object.id)).collect();

        let mut counts: BTreeMap<(Rank, String), usize> = BTreeMap::new();
        let mut others = 0_usize;
        for (object, _) in cut {
            match object {
                Some(object) if known.insert((object.kind.clone(), object.id.clone())) => {
                    *counts.entry((Rank::of(Some(&object)), object.kind)).or_default() += 1;
                }
                Some(_) | None => others += 1,
            }
        }

        for ((_, kind), count) in counts {
            self.sentences.push((None, further(&kind, count)));
        }
        if others > 0 {
            self.sentences.push((None, texts::would_do_more(&others)));
        }
    }

    fn into_consequences(mut self, effect: Effect) -> impl Iterator<Item = v1::Consequence> {
        self.sentences.sort_by_key(|(object, _)| Rank::of(object.as_ref()));

        // One sentence beyond the limit stays, because a line that counts it would be no shorter.
        if self.sentences.len() > SENTENCES_MAX + 1 {
            self.fold();
        }
        if !self.hidden.is_empty() {
            self.sentences.push((None, hidden(effect, self.hidden.len())));
        }

        self.sentences.into_iter().map(move |(object, text)| v1::Consequence {
            effect,
            object,
            text: text.capitalised().period(),
        })
    }
}

fn further(kind: &str, count: usize) -> Text {
    match kind {
        "app" => texts::would_affect_more_apps(&count),
        "backup" => texts::would_affect_more_backups(&count),
        "database" => texts::would_affect_more_databases(&count),
        "image" => texts::would_affect_more_images(&count),
        "security_group" => texts::would_affect_more_security_groups(&count),
        "vm" => texts::would_affect_more_vms(&count),
        "volume" => texts::would_affect_more_volumes(&count),
        other => texts::would_affect_more_objects(&other, &count),
    }
}

fn hidden(effect: Effect, count: usize) -> Text {
    match effect {
        Effect::Deletes | Effect::Trashes => texts::would_delete_hidden(&count),
        Effect::Interrupts => texts::would_interrupt_hidden(&count),
        Effect::Replaces
        | Effect::LeavesOpen
        | Effect::Alters
        | Effect::Changes
        | Effect::Creates
        | Effect::Keeps => texts::would_affect_hidden(&count),
    }
}
