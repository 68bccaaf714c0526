//! Corrects the city's time backwards.

use std::sync::Arc;

use imbl::OrdMap;
use scp_model::{
    EventKind, ResourceKey, Subject, Timestamp, command::CorrectTime, node::Liveness, resource::Resource,
};

use crate::{
    apply::{Change, Effect, Verdict},
    derived,
};

impl Effect for CorrectTime {
    /// Timestamps that are now in the future are reset to now, so that nothing waits for a time that is days
    /// away.
    fn apply(&self, change: &mut Change<'_>) -> Verdict {
        let from = change.state.time;
        let to = self.to;
        if to >= from {
            return Ok(());
        }

        let state = &mut *change.state;
        state.time = to;

        let rewind = |at: &mut Timestamp| *at = (*at).min(to);
        each(&mut state.nodes, |node| {
            node.outage_hold.iter_mut().for_each(|hold| rewind(&mut hold.since));
            if let Liveness::Down { since, .. } = &mut node.liveness {
                rewind(since);
            }
        });

        each(&mut state.tenancy.users, |user| rewind(&mut user.tokens_valid_from));
        each(&mut state.compute.vms, |vm| {
            rewind(&mut vm.status.since);
            vm.placement.iter_mut().for_each(|placement| rewind(&mut placement.since));
        });

        each(&mut state.evictions, |eviction| rewind(&mut eviction.since));
        each(&mut state.storage.volumes, |volume| {
            volume.replicas.values_mut().for_each(|replica| rewind(&mut replica.since));
        });
        each(&mut state.storage.databases, |database| {
            rewind(&mut database.since);
            database.members.values_mut().for_each(|member| rewind(&mut member.since));
        });

        each(&mut state.apps.statuses, |status| {
            let status = Arc::make_mut(status);
            rewind(&mut status.scaled_at);
            status.cron_handled.values_mut().for_each(rewind);
            for instance in status.instances.values_mut() {
                rewind(&mut instance.since);
                instance.draining_since.iter_mut().for_each(rewind);
            }
        });
        each(&mut state.residency.holdings, |held| rewind(&mut held.since));

        for past in state.residency.past_holdings.iter_mut() {
            rewind(&mut past.held.since);
            rewind(&mut past.until);
        }

        rewind(&mut state.residency.holdings_known_from);
        each(&mut state.residency.outside, |copy| {
            rewind(&mut copy.since);
            copy.end.iter_mut().for_each(|end| rewind(&mut end.at));
        });

        // Move the end of maintenance back with the clock, so that it lasts no longer than requested.
        let ahead_ms = from.since_ms(to);
        state.settings.maintenance_until.iter_mut().for_each(|end| end.0 = end.0.saturating_sub(ahead_ms));
        each(&mut state.join_tokens, |token| {
            if token.created_at > to {
                token.expires_at = Timestamp(token.expires_at.0.saturating_sub(ahead_ms));
                token.created_at = to;
            }
        });

        let trash: Vec<ResourceKey> = state.trash().map(Resource::key).collect();
        for key in trash {
            let entry = state.resources.get_mut(&key).and_then(|entry| Arc::make_mut(entry).trashed.as_mut());
            if let Some(trashed) = entry.filter(|trashed| trashed.deleted_at > to) {
                trashed.expires_at = to.plus_ms(trashed.expires_at.since_ms(trashed.deleted_at));
                trashed.deleted_at = to;
            }
        }

        let switched = state.resources.values().filter(|resource| !resource.past_tenures.is_empty());
        let switched: Vec<ResourceKey> = switched.map(|resource| resource.key()).collect();
        for key in switched {
            let Some(resource) = state.resources.get_mut(&key) else { continue };
            for tenure in &mut Arc::make_mut(resource).past_tenures {
                rewind(&mut tenure.since);
                rewind(&mut tenure.until);
            }
        }

        state.backups.correct_time(to);
        derived::rebuild(state).expect("what was sound stays so, whatever the time");
        change.event(Subject::City, None, EventKind::TimeCorrected { from });
        Ok(())
    }
}

/// Changes every value of a table in place.
pub(in crate::apply) fn each<K: Ord + Clone, V: Clone>(
    table: &mut OrdMap<K, V>,
    mut amend: impl FnMut(&mut V),
) {
    let keys: Vec<K> = table.keys().cloned().collect();
    for key in keys {
        amend(table.get_mut(&key).expect("its key was just listed"));
    }
}
