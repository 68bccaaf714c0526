//! Commands for the audit log: accesses, logins, denials, and the hashes of partner cities.

use std::{collections::BTreeSet, sync::Arc};

use scp_model::{
    Kind, Rejection, ResourceKey, Subject,
    command::{Access, Attempt, AuditConflict, AuditWitness, CountersignAudit, RecordAccess, RecordAttempt},
    compliance::outside::{CopyPlace, ProjectUse},
    treaty::Treaty,
};

use crate::apply::{
    Change, Effect, Verdict,
    check::{at_most, room_for},
};

/// Size limit of a path with its query.
const QUESTION_BYTES_MAX: usize = 8 << 10;
const USER_BYTES_MAX: usize = 256;
/// Size limit of a signed text with a certificate.
const DOCUMENT_BYTES_MAX: usize = 4 << 10;
/// Maximum number of partner cities whose signed audit log hashes (*witnesses*) are stored. All of them must
/// fit in one row of a state snapshot.
const WITNESSES_MAX: usize = 128;

impl Effect for RecordAccess {
    fn apply(&self, change: &mut Change<'_>) -> Verdict {
        let subject = self.subject;
        if subject != Subject::City && change.state.name_of(subject).is_none() {
            return Err(Rejection::NotFound { subject });
        }

        if let Some(abroad) = &self.abroad {
            at_most("bytes of a question", abroad.question.len(), QUESTION_BYTES_MAX)?;
            at_most("bytes of a user's name", abroad.user.as_ref().map_or(0, String::len), USER_BYTES_MAX)?;
        }
        list_departure(self, change);

        if let Subject::Resource(database) = subject
            && matches!(self.access, Access::DatabaseConnection | Access::DatabaseImport)
        {
            change.note_other_writer(database);
        }
        Ok(())
    }
}

/// Lists an export or a transfer as an outside copy. Each database connection counts as an export, because
/// its client can copy all the data.
fn list_departure(access: &RecordAccess, change: &mut Change<'_>) {
    let (place, country) = match (access.access, &access.abroad) {
        (Access::Content | Access::Export, Some(abroad)) => {
            let treaty = change.state.find_resource(Kind::Treaty, None, abroad.city.as_str());
            let treaty = treaty.and_then(|resource| change.state.spec_of::<Treaty>(resource.id));
            (CopyPlace::City { name: abroad.city.clone() }, treaty.map(|treaty| treaty.country))
        }
        (Access::Export | Access::DatabaseConnection, None) => {
            let place = CopyPlace::Export { user: change.actor_name() };
            change.state.list_foreign_export(access.subject, &place);
            (place, None)
        }
        (Access::Copy { source, project }, _) => {
            return change.state.list_in_project(source, project, ProjectUse::Copied);
        }
        _ => return,
    };
    change.state.record_departure(access.subject, place, country);
}

impl Effect for RecordAttempt {
    fn apply(&self, _: &mut Change<'_>) -> Verdict {
        if let Attempt::Request(request) = &self.attempt {
            at_most("bytes of a request", request.len(), QUESTION_BYTES_MAX)?;
        }
        at_most("bytes of a user's name", self.who.as_ref().map_or(0, String::len), USER_BYTES_MAX)?;
        at_most("bytes of a reason", self.failure.as_ref().map_or(0, String::len), QUESTION_BYTES_MAX)
    }
}

impl Effect for CountersignAudit {
    fn apply(&self, change: &mut Change<'_>) -> Verdict {
        let state = &*change.state;
        let key = ResourceKey { kind: Kind::Treaty, id: self.treaty };
        if !state.resources.contains_key(&key) {
            return Err(Rejection::NotFound { subject: Subject::Resource(key) });
        }

        at_most("bytes of a signed hash", self.witness.document.len(), DOCUMENT_BYTES_MAX)?;

        let witnessed_treaties: BTreeSet<_> = state.audit_witnesses().map(|(treaty, _)| treaty.id).collect();
        let held =
            state.audit_witnesses().find(|(treaty, _)| treaty.id == self.treaty).map(|(_, witness)| witness);
        let witness = match (held, self.witness.conflict) {
            // The first conflict stays on record.
            (Some(held), _) if held.conflict.is_some() => return Ok(()),
            // The partner's audit log no longer contains a hash that the partner signed. Keep the earlier
            // signed document as evidence of what that log held.
            (Some(held), conflict @ Some(AuditConflict::Theirs(_))) => {
                AuditWitness { conflict, ..held.clone() }
            }
            (Some(_), _) => self.witness.clone(),
            (None, _) => {
                room_for("countersigned audit logs", witnessed_treaties.len(), WITNESSES_MAX)?;
                self.witness.clone()
            }
        };

        let now = change.now();
        let witnesses = &mut Arc::make_mut(&mut change.state.audit).witnesses;
        witnesses.retain(|treaty, _| witnessed_treaties.contains(treaty));
        witnesses.insert(self.treaty, (now, witness));
        Ok(())
    }
}
