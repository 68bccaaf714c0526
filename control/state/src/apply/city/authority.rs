//! Replaces the city's CA, and locks a stolen server out in the same step.

use scp_model::{
    EventKind, JoinTokenId, Subject,
    command::{RemoveNode, ReplaceAuthority, RevokeJoinToken},
    message,
    tenancy::FormerAuthority,
};

use crate::{
    apply::{Change, Effect, Verdict, check::coded_bytes_within},
    limits::{FORMER_AUTHORITIES_MAX, NEW_CA_BYTES_MAX},
};

impl Effect for ReplaceAuthority {
    fn apply(&self, change: &mut Change<'_>) -> Verdict {
        coded_bytes_within("certificate", self.certificate.len(), NEW_CA_BYTES_MAX)?;
        coded_bytes_within("cross_certificate", self.cross_certificate.len(), NEW_CA_BYTES_MAX)?;
        coded_bytes_within("key_sealed", self.key_sealed.len(), NEW_CA_BYTES_MAX)?;
        if change.state.city.as_ref().is_none_or(|city| city.ca_certificate != self.replaces) {
            return Err(message::ca_replaced().stale());
        }

        change.whole(|change| {
            self.stolen.map_or(Ok(()), |node| RemoveNode { node, force: true }.apply(change))?;
            // Revoke the unused join tokens, because each names the CA under which it was created.
            let unused = change.state.join_tokens.values().filter(|token| token.used.is_none());
            let unused: Vec<JoinTokenId> = unused.map(|token| token.id).collect();
            unused.into_iter().try_for_each(|id| RevokeJoinToken { id }.apply(change))
        })?;

        let replaced_at = change.now();
        let city = change.state.city.as_mut().expect("the city was found above");
        city.ca_key_sealed.clone_from(&self.key_sealed);

        let certificate = std::mem::replace(&mut city.ca_certificate, self.certificate.clone());
        let cross_certificate = self.cross_certificate.clone();
        city.former_authorities.insert(0, FormerAuthority { certificate, cross_certificate, replaced_at });
        city.former_authorities.truncate(FORMER_AUTHORITIES_MAX);
        change.event(Subject::City, None, EventKind::AuthorityReplaced);
        Ok(())
    }
}
