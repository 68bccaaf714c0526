//! Commands for the register of outside copies, and for the city's data controller (GDPR).

use scp_model::{
    Actor, EventKind, Rejection, Subject,
    command::{ConfirmErasure, SetController},
    compliance::outside::{CONTROLLER_CHARACTERS_MAX, CopyPlace},
    control_character, message,
};

use crate::{
    apply::{
        Change, Effect, Verdict,
        check::{at_most, invalid},
    },
    limits::OUTSIDE_COPIES_MAX,
};

impl Change<'_> {
    /// The actor as the audit log names it.
    pub(in crate::apply) fn actor_name(&self) -> String {
        let name = |subject: Subject| match self.state.name_of(subject) {
            Some(name) => name.to_string(),
            None => subject.id(),
        };
        match self.actor {
            Actor::User(user, _) | Actor::Program { user, .. } => name(Subject::User(user)),
            Actor::Node(node) | Actor::Leader(node) => format!("node {}", name(Subject::Node(node))),
            Actor::Local(node) => format!("root on {}", name(Subject::Node(node))),
        }
    }
}

impl Effect for ConfirmErasure {
    fn apply(&self, change: &mut Change<'_>) -> Verdict {
        at_most("copies of one confirmation", self.copies.len(), OUTSIDE_COPIES_MAX)?;
        for number in &self.copies {
            let copy = change.state.residency.outside.get(number);
            let copy = copy.ok_or_else(|| invalid("copies", format!("no copy has the number {number}")))?;
            if let Some(until) = copy.place.retained_until()
                && change.now() < until
            {
                let why = format!("copy {number} is {}, and nobody can erase it before then", copy.place);
                return Err(Rejection::Forbidden { why });
            }

            if let Some(key) = change.state.repository_of_copy(*number) {
                return Err(message::copy_is_maintained(number, &key.target).invalid("copies"));
            }

            let keeper = match &copy.place {
                CopyPlace::Server { node, name } => Some((*node, name)),
                _ => None,
            };

            if keeper.map(|(node, _)| node) != self.node {
                let why = match keeper {
                    Some((_, name)) => format!("only {name} itself confirms the erasure of copy {number}"),
                    None => format!("only an administrator confirms the erasure of copy {number}"),
                };
                return Err(Rejection::Forbidden { why });
            }
        }

        let by = change.actor_name();
        self.copies.iter().for_each(|number| change.state.end_outside(*number, Some(by.clone())));
        Ok(())
    }
}

impl Effect for SetController {
    fn apply(&self, change: &mut Change<'_>) -> Verdict {
        let text = &self.controller;
        at_most("characters of a controller", text.chars().count(), CONTROLLER_CHARACTERS_MAX)?;
        if text.trim().is_empty() || control_character(text).is_some() {
            return Err(invalid("controller", "is one line with a name and an address"));
        }

        if change.state.residency.controller.as_ref() != Some(text) {
            change.state.residency.controller = Some(text.clone());
            change.event(Subject::City, None, EventKind::SettingsChanged);
        }

        Ok(())
    }
}
