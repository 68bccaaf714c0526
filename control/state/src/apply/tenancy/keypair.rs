//! Keypairs: public keys for `authorized_keys`.

use scp_model::{
    EventKind, Rejection, Subject,
    command::{CreateKeypair, DeleteKeypair},
    rejection::QuotaResource,
    tenancy::Keypair,
};

use crate::{
    NameScope,
    apply::{
        Change, Effect, Verdict,
        check::{QuotaRow, line_within, room_for},
    },
    limits::{KEYPAIRS_MAX, SSH_KEY_BYTES_MAX},
};

impl Effect for CreateKeypair {
    fn apply(&self, change: &mut Change<'_>) -> Verdict {
        let subject = Subject::Keypair(self.id);
        if let Some(keypair) = change.state.tenancy.keypairs.get(&self.id) {
            let same = keypair.project == self.project
                && keypair.name == self.name
                && keypair.public_key == self.public_key;
            return if same { Ok(()) } else { Err(Rejection::IdTaken { subject }) };
        }
        line_within("public_key", &self.public_key, SSH_KEY_BYTES_MAX)?;
        let limit = change.state.known_project(self.project)?.quota.keypairs;
        let scope = NameScope::Keypairs(self.project);
        let used = change.state.usage_of(self.project).keypairs;
        let room = room_for("keypairs", change.state.tenancy.keypairs.len(), KEYPAIRS_MAX)
            .and_then(|()| QuotaRow { resource: QuotaResource::Keypairs, limit, used, asked: 1 }.check());
        if room.is_err() {
            // If both checks fail, the name conflict is the more useful error.
            change.state.name_is_free(scope, &self.name, "keypair")?;
        }
        room?;
        change.state.take_name(scope, &self.name, subject, "keypair")?;

        let keypair = Keypair {
            id: self.id,
            project: self.project,
            name: self.name.clone(),
            public_key: self.public_key.clone(),
            created_at: change.now(),
        };
        change.state.derived.usage.get_mut(&self.project).expect("a project has its usage").keypairs += 1;
        change.state.tenancy.keypairs.insert(self.id, keypair);
        let kind = EventKind::KeypairCreated { name: self.name.clone() };
        change.event(subject, Some(self.project), kind);
        Ok(())
    }
}

impl Effect for DeleteKeypair {
    /// A keypair can always be deleted, because VMs have copies of the key.
    fn apply(&self, change: &mut Change<'_>) -> Verdict {
        let subject = Subject::Keypair(self.id);
        let Some(keypair) = change.state.tenancy.keypairs.remove(&self.id) else {
            return Err(Rejection::NotFound { subject });
        };

        change.state.derived.names.remove(&(NameScope::Keypairs(keypair.project), keypair.name));
        change.state.derived.usage.get_mut(&keypair.project).expect("a project has its usage").keypairs -= 1;
        change.event(subject, Some(keypair.project), EventKind::KeypairDeleted);
        Ok(())
    }
}
