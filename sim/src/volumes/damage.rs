//! A replica loses data while its server is off: its file is deleted or truncated, or an older one is restored.

use scp_model::{Epoch, EventKind, NodeId, Subject, volume::Defect};
use scp_state::State;
use scp_volume::core::proof::Trust;

use super::Volumes;
use crate::entropy::SplitMix;

impl Volumes {
    /// Damages a replica on a server that is off, if its volume has an intact one in sync elsewhere. Returns a description.
    pub fn damage(&self, me: NodeId, rng: &mut SplitMix) -> Option<String> {
        let things = &mut *self.things();
        let survives = things.statuses.iter().filter(|(volume, status)| {
            let is_damaged =
                things.copies.iter().any(|((_, of), copy)| of == *volume && copy.undamaged.is_some());
            let has_peer = status.in_sync().any(|node| node != me);
            things.copies.contains_key(&(me, **volume)) && status.mark.epoch.0 > 0 && has_peer && !is_damaged
        });

        let survives: Vec<_> = survives.collect();
        let (volume, status) = survives.get(rng.below(survives.len().max(1) as u64) as usize)?;
        let copy = things.copies.get_mut(&(me, **volume))?;
        copy.undamaged = Some(copy.file);
        let what = match *rng.pick(&[Defect::Missing, Defect::Truncated, Defect::Outdated, Defect::Outdated])
        {
            defect @ (Defect::Missing | Defect::Truncated | Defect::Overwritten | Defect::Corrupt) => {
                (copy.file.writes, copy.file.defect) = (0, Some(defect));
                defect.to_string()
            }
            Defect::Outdated => {
                // A block-level restore leaves no sign that the file was modified. Simulate one only if its
                // older flush number (mark) makes it detectable.
                let is_block_level = copy.backup.proof.mark < status.mark && rng.chance(500);
                copy.file = copy.backup;
                copy.file.proof.trust = if is_block_level { Trust::Restarted } else { Trust::Modified };
                "is restored from a backup".to_owned()
            }
        };

        Some(format!("its replica of volume {volume} {what}"))
    }

    /// Updates the simulated volumes from the newest state. If a damaged replica has become the only one in
    /// sync, no replica has the data, so this restores its undamaged file as an administrator would. A
    /// damaged replica that a head already uses is left alone, because the checks must detect that bug.
    pub fn follow(&self, state: &State) {
        let things = &mut *self.things();
        for event in state.events_from(things.next_event).into_iter().flatten() {
            if let (EventKind::VmReverted { .. }, Subject::Vm(vm)) = (&event.kind, event.subject) {
                things.reverts.extend(state.root_of(vm).map(|volume| (volume, Epoch(event.index))));
            }
        }

        things.next_event = things.next_event.max(state.next_event);
        things.statuses = state.storage.volumes.iter().map(|(id, status)| (*id, status.clone())).collect();

        for ((node, volume), copy) in &mut things.copies {
            let is_alone = things.statuses.get(volume).is_some_and(|status| status.in_sync().eq([*node]));
            let mut heads = things.heads.iter().filter(|((_, of), _)| of == volume);
            let is_selected = copy.is_running && heads.any(|(_, head)| head.uses(*node, copy.starts));
            if let Some(file) = copy.undamaged.take_if(|_| is_alone && !is_selected) {
                (copy.file, copy.starts) = (file, copy.starts + 1);
            }
        }
    }
}
