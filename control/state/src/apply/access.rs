//! Audited access, which is recorded and changes nothing.

use scp_model::{Rejection, Subject, command::RecordAccess};

use super::{Change, Effect, Verdict, check::at_most};

/// A path with its query.
const QUESTION_BYTES_MAX: usize = 8 << 10;
const USER_BYTES_MAX: usize = 256;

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
        Ok(())
    }
}
