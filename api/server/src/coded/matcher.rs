//! Finds the templates that a sentence was made from.
//!
//! A line of `templates/` is `code = text`. In the text, `{name}` is one word, and `{name*}` is a phrase, which is matched in
//! turn. The match whose templates explain the most letters wins; among equals, the first.

use std::{collections::BTreeMap, sync::LazyLock};

use scp_model::message;

use crate::v1::CodedMessage;

/// Maximum length of a sentence to match. With `STEPS_MAX`, it bounds the search's depth and time, since
/// sentences can quote user input.
const SENTENCE_BYTES_MAX: usize = 1000;
const STEPS_MAX: usize = 20_000;
const FILES: [&str; 9] = [
    include_str!("templates/joins.txt"),
    include_str!("templates/warnings.txt"),
    include_str!("templates/events.txt"),
    include_str!("templates/advisor.txt"),
    include_str!("templates/errors.txt"),
    include_str!("templates/forms.txt"),
    include_str!("templates/packages.txt"),
    include_str!("templates/placement.txt"),
    include_str!("templates/terms.txt"),
];
/// Names of the template parameters whose values are nested phrases, which are matched against the templates
/// too. They are listed here because the message catalogue does not mark them.
#[rustfmt::skip]
const PHRASES: &[&str] = &[
    "classes", "domains", "error", "hosts", "images", "items", "keep", "owner", "projects", "service", "settings", "targets",
    "volumes", "why",
];

static TEMPLATES: LazyLock<Vec<Template>> = LazyLock::new(|| {
    let catalogue = message::TEMPLATES.iter().map(|template| (template.code, template.text));
    let lines = FILES.into_iter().flat_map(str::lines).filter_map(|line| line.split_once(" = "));
    catalogue.chain(lines).map(|(code, text)| Template::new(code, text)).collect()
});

struct Template {
    code: &'static str,
    prefix: &'static str,
    slots: Vec<Slot>,
    letters: usize,
}

/// A template parameter, and the literal text that follows it.
struct Slot {
    name: &'static str,
    is_phrase: bool,
    suffix: &'static str,
}

impl Template {
    fn new(code: &'static str, text: &'static str) -> Self {
        let mut parts = text.split('{');
        let prefix = parts.next().unwrap_or_default();
        let slots: Vec<Slot> = parts
            .filter_map(|part| part.split_once('}'))
            .map(|(name, suffix)| Slot {
                name: name.trim_end_matches('*'),
                is_phrase: name.ends_with('*') || PHRASES.contains(&name),
                suffix,
            })
            .collect();

        let fixed = slots.iter().map(|slot| slot.suffix).chain([prefix]);
        let letters = fixed.flat_map(str::bytes).filter(u8::is_ascii_alphanumeric).count();
        Self { code, prefix, slots, letters }
    }

    fn may_occur_in(&self, sentence: &str) -> bool {
        sentence.contains(self.prefix.get(1..).unwrap_or_default())
            && self.slots.iter().all(|slot| sentence.contains(slot.suffix))
    }

    /// Strips the template's prefix from `text`, whose first letter may be capitalised.
    fn after_prefix<'a>(&self, text: &'a str) -> Option<&'a str> {
        text.strip_prefix(self.prefix).or_else(|| {
            let capital = self.prefix.chars().next()?.to_ascii_uppercase();
            text.strip_prefix(capital)?.strip_prefix(self.prefix.get(1..)?)
        })
    }
}

struct Match<'a> {
    template: &'static Template,
    values: Vec<&'a str>,
    letters: usize,
}

struct Search<'a> {
    candidates: Vec<&'static Template>,
    best: BTreeMap<&'a str, Option<Match<'a>>>,
    steps_left: usize,
}

impl<'a> Search<'a> {
    /// Finds the template that best matches `text`, and returns the number of letters that the match covers.
    fn explain(&mut self, text: &'a str) -> usize {
        if let Some(known) = self.best.get(text) {
            return known.as_ref().map_or(0, |known| known.letters);
        }

        // Insert a placeholder first, so that a template that is only a parameter does not recurse for ever.
        self.best.insert(text, None);

        let mut most = 0;
        let mut best = None;
        for template in self.candidates.clone() {
            let Some(rest) = template.after_prefix(text) else { continue };
            let Some((inner, values)) = self.fill(&template.slots, rest) else { continue };
            if template.letters + inner > most {
                most = template.letters + inner;
                best = Some(Match { template, values, letters: most });
            }
        }

        self.best.insert(text, best);
        most
    }

    /// Splits `text` into values for the template's parameters. Returns the number of letters that nested
    /// phrases cover, and the values.
    fn fill(&mut self, slots: &[Slot], text: &'a str) -> Option<(usize, Vec<&'a str>)> {
        let Some((slot, others)) = slots.split_first() else {
            return text.is_empty().then_some((0, Vec::new()));
        };

        let ends: Vec<usize> = match others.is_empty() {
            true => vec![text.strip_suffix(slot.suffix)?.len()],
            false => text.match_indices(slot.suffix).map(|(at, _)| at).collect(),
        };

        let mut best: Option<(usize, Vec<&'a str>)> = None;
        for end in ends {
            self.steps_left = self.steps_left.checked_sub(1)?;
            let value = &text[..end];
            if !slot.accepts(value) {
                continue;
            }
            let Some((later, mut values)) = self.fill(others, &text[end + slot.suffix.len()..]) else {
                continue;
            };

            let letters = later + if slot.is_phrase { self.explain(value) } else { 0 };
            if best.as_ref().is_none_or(|it| letters > it.0) {
                values.insert(0, value);
                best = Some((letters, values));
            }
        }
        best
    }

    fn record(&self, text: &'a str, coded: &mut BTreeMap<&'a str, CodedMessage>) {
        let Some(Some(found)) = self.best.get(text) else { return };
        let mut parameters = BTreeMap::new();
        for (slot, value) in found.template.slots.iter().zip(found.values.iter().copied()) {
            parameters.insert(slot.name.to_owned(), value.to_owned());
            if slot.is_phrase {
                self.record(value, coded);
            }
        }
        coded.insert(text, CodedMessage { code: found.template.code.to_owned(), parameters });
    }
}

impl Slot {
    /// Whether `value` can be this parameter's value. A phrase never ends inside parentheses.
    fn accepts(&self, value: &str) -> bool {
        match self.is_phrase {
            true => !value.is_empty() && (value.rfind('(') <= value.rfind(')') || value == "'('"),
            false => !(value.is_empty() || value.contains(' ') || value.ends_with([':', ';', ',', '.'])),
        }
    }
}

/// Matches a sentence and its nested phrases against the templates, and adds each match to `coded`.
pub(crate) fn recognize<'a>(sentence: &'a str, coded: &mut BTreeMap<&'a str, CodedMessage>) {
    if sentence.len() > SENTENCE_BYTES_MAX {
        return;
    }
    let candidates = TEMPLATES.iter().filter(|template| template.may_occur_in(sentence)).collect();
    let mut search = Search { candidates, best: BTreeMap::new(), steps_left: STEPS_MAX };
    search.explain(sentence);
    search.record(sentence, coded);
}
