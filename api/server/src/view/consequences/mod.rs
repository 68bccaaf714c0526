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
mod tables;
mod users;
mod vms;
mod volumes;

use std::collections::{BTreeMap, BTreeSet};

use scp_api_core::call::Call;
use scp_model::Text;
use scp_state::State;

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
    /// Number of sentences that `sentences` had no room for.
    omitted: usize,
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
        let sentence = (object, text);
        if self.sentences.contains(&sentence) {
            return;
        }

        // Keep one sentence beyond the limit, because a line that counts one more would be no shorter.
        if self.sentences.len() <= SENTENCES_MAX {
            self.sentences.push(sentence);
        } else {
            self.omitted += 1;
        }
    }

    fn into_consequences(mut self, effect: Effect) -> impl Iterator<Item = v1::Consequence> {
        if self.omitted > 0 {
            self.sentences.truncate(SENTENCES_MAX);
            self.sentences.push((None, texts::would_do_more(&(self.omitted + 1))));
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
