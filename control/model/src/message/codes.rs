//! [`Codes`]: the translatable form of the texts in a value, which travels beside that value.
//!
//! `Display` and `Serialize` have no way to pass on more than the English. So a [`Text`](super::Text) that is written out
//! reports its codes to the innermost [`Codes::record`] on its thread, if there is one. Recording changes no result.

use std::{
    cell::RefCell,
    collections::BTreeMap,
    future::{Future, poll_fn},
    mem,
    pin::pin,
};

use serde::{Deserialize, Serialize};

use super::Message;

/// Maximum number of sentences in one recording, since a request can run for long. More than any page shows.
const RECORDED_MAX: usize = 20_000;

thread_local! {
    static RECORDING: RefCell<Option<Codes>> = const { RefCell::new(None) };
}

/// Maps English sentences to their messages. A parameter that is a phrase itself has an entry of its own.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Codes(BTreeMap<String, Message>);

impl Codes {
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub fn get(&self, english: &str) -> Option<&Message> {
        self.0.get(english)
    }

    pub fn messages(&self) -> impl Iterator<Item = &Message> {
        self.0.values()
    }

    pub fn insert(&mut self, english: String, message: Message) {
        self.0.insert(english, message);
    }

    pub fn merge(&mut self, other: Self) {
        self.0.extend(other.0);
    }

    /// The entries of `sentences` and of their phrases, and no others.
    pub fn of<'a>(&'a self, sentences: impl IntoIterator<Item = &'a str>) -> Self {
        let mut selected = Self::default();
        let mut pending: Vec<&str> = sentences.into_iter().collect();
        while let Some(english) = pending.pop() {
            let Some(message) = self.get(english) else { continue };
            if selected.get(english).is_none() {
                selected.insert(english.to_owned(), message.clone());
                pending.extend(message.parameters.values().map(String::as_str));
            }
        }
        selected
    }

    /// The entries that fit in `bytes_max`. The sentences of the others stay English.
    pub fn within(&self, bytes_max: usize) -> Self {
        let mut kept = Self::default();
        let mut room = bytes_max;
        for (english, message) in &self.0 {
            let parameters = message.parameters.iter().map(|(name, value)| name.len() + value.len());
            let bytes = english.len() + message.code.len() + parameters.sum::<usize>();
            if let Some(rest) = room.checked_sub(bytes) {
                room = rest;
                kept.insert(english.clone(), message.clone());
            }
        }
        kept
    }

    pub(super) fn with_replaced(self, old: &str, new: &str) -> Self {
        let mut replaced = Self::default();
        for (english, mut message) in self.0 {
            for value in message.parameters.values_mut() {
                *value = value.replace(old, new);
            }
            replaced.insert(english.replace(old, new), message);
        }
        replaced
    }

    /// Runs `work`, and adds the codes of the texts that it displays, serialises or turns into strings.
    pub fn record<T>(&mut self, work: impl FnOnce() -> T) -> T {
        let outer = RECORDING.replace(Some(mem::take(self)));
        let _recording = Recording { codes: self, outer };
        work()
    }

    /// As [`Self::record`], for a future. Tasks that it spawns are not recorded.
    pub async fn record_future<T>(&mut self, work: impl Future<Output = T>) -> T {
        let mut work = pin!(work);
        poll_fn(|context| self.record(|| work.as_mut().poll(context))).await
    }

    /// Adds these codes to the current recording: for those that were stored or received beside their English.
    pub fn report(&self) {
        RECORDING.with_borrow_mut(|recording| {
            if let Some(recorded) = recording
                && recorded.0.len() < RECORDED_MAX
            {
                recorded.0.extend(self.0.clone());
            }
        });
    }

    /// Whether anybody wants the codes of the texts that this thread writes.
    pub fn are_recorded() -> bool {
        RECORDING.with_borrow(Option::is_some)
    }
}

/// Resumes the outer recording when it is dropped, also in a panic.
struct Recording<'a> {
    codes: &'a mut Codes,
    outer: Option<Codes>,
}

impl Drop for Recording<'_> {
    fn drop(&mut self) {
        *self.codes = RECORDING.replace(self.outer.take()).unwrap_or_default();
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{message, texts};

    #[test]
    fn only_what_is_written_out_is_recorded() {
        let mut codes = Codes::default();
        let json = codes.record(|| {
            drop(texts::sentence(&message::node_is_up("n1").text()));
            serde_json::to_string(&[message::node_is_up("n2").text()]).unwrap()
        });

        assert_eq!(json, r#"["node n2 is up"]"#);
        assert_eq!(codes, message::node_is_up("n2").text().codes());
        assert!(!Codes::are_recorded());
    }

    #[test]
    fn a_long_sentence_leaves_room_for_the_others() {
        let short = texts::sentence(&"b");
        let both = texts::clauses(&texts::sentence(&"a".repeat(100)), &short);
        assert_eq!(both.codes().within(100), short.codes());
    }

    #[test]
    fn a_selection_has_the_phrases_of_its_sentences_and_no_others() {
        let first = texts::sentence(&message::node_is_up("n1").text());
        let both = texts::clauses(&first, &message::node_is_up("n2").text());
        assert_eq!(both.codes().of([first.as_str(), "no message"]), first.codes());
    }
}
