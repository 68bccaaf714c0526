//! Stores [annotations](scp_model::resource::annotation), and updates them after their object's events.

use std::sync::Arc;

use scp_model::{
    Actor, Event, EventKind, Rejection, Subject,
    resource::annotation::{
        ATTRIBUTES_MAX, AnnotationChange, Annotations, ITEMS_MAX, TEXT_BYTES_MAX, TOTAL_BYTES_MAX,
    },
};

use crate::{
    State,
    apply::{
        Change, Verdict,
        check::{at_most, invalid},
    },
};

/// Whether the annotated object was created by the same command.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(in crate::apply) enum Age {
    New,
    Existing,
}

impl Change<'_> {
    pub(in crate::apply) fn annotate(
        &mut self,
        subject: Subject,
        change: &AnnotationChange,
        age: Age,
    ) -> Verdict {
        if subject == Subject::City {
            return Err(invalid("annotations", "the city itself has none"));
        }

        let name = self.state.name_of(subject).ok_or(Rejection::NotFound { subject })?;
        let before = self.state.annotations(subject);
        let mut after = change.applied_to(before, name);
        within_bounds(&after)?;

        let is_changed = after != *before;
        if let (Age::New, Actor::User(user, _)) = (age, self.actor) {
            after.creator = Some(user);
        }

        // Update the change time even if the annotations are unchanged, provided that the command wrapped in
        // the `Amend` caused an event. This gives an object without annotations its first change time.
        if is_changed || !self.events.is_empty() {
            after.changed_at = self.now();
            self.state.tenancy.annotations.insert(subject, Arc::new(after));
        }
        if is_changed && age == Age::Existing {
            self.event(subject, self.state.project_of(subject), EventKind::Annotated);
        }

        Ok(())
    }
}

fn within_bounds(annotations: &Annotations) -> Verdict {
    if annotations.short_texts().any(|text| text.len() > TEXT_BYTES_MAX) {
        let why = format!("a display name, description, key or tag has at most {TEXT_BYTES_MAX} bytes");
        return Err(invalid("annotations", why));
    }
    if annotations.metadata.contains_key("") || annotations.tags.contains("") {
        return Err(invalid("annotations", "a key or tag cannot be empty"));
    }

    at_most("metadata items of one object", annotations.metadata.len(), ITEMS_MAX)?;
    at_most("tags of one object", annotations.tags.len(), ITEMS_MAX)?;
    at_most("attributes of one object", annotations.attributes.len(), ATTRIBUTES_MAX)?;
    at_most("bytes of annotations of one object", annotations.total_bytes(), TOTAL_BYTES_MAX)
}

impl State {
    /// An object's annotations; empty if it has none.
    pub fn annotations(&self, subject: Subject) -> &Annotations {
        self.tenancy.annotations.get(&subject).map_or(Annotations::NONE, |annotations| annotations)
    }

    /// The display name of an object, or else its name. Empty if the object does not exist.
    pub fn display_name(&self, subject: Subject) -> &str {
        match &self.annotations(subject).display_name {
            Some(name) => &name.text,
            None => self.name_of(subject).map_or("", |name| name.as_str()),
        }
    }

    /// Records the time of each event. Removes the annotations of deleted objects, and the display names of renamed ones.
    pub(in crate::apply) fn update_annotations(&mut self, events: &[Event]) {
        for event in events {
            if !self.tenancy.annotations.contains_key(&event.subject) {
                continue;
            }
            let Some(name) = self.name_of(event.subject).cloned() else {
                self.tenancy.annotations.remove(&event.subject);
                continue;
            };

            let stored = self.tenancy.annotations.get_mut(&event.subject).expect("they were found above");
            let annotations = Arc::make_mut(stored);
            annotations.changed_at = event.time;
            annotations.display_name.take_if(|display| display.stands_for != name);
        }
    }
}
