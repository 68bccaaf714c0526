//! Enlarges a share that its server has found short of space or inodes.

use scp_model::{
    EventKind, Kind, ResourceKey,
    command::GrowShare,
    resource::{Of, Spec},
    volume::Volume,
};

use crate::{
    apply::{Change, Effect, Verdict, check::stale},
    resources::{self, Draft},
};

impl Effect for GrowShare {
    fn apply(&self, change: &mut Change<'_>) -> Verdict {
        let key = ResourceKey { kind: Kind::Volume, id: self.volume };
        let before = change.state.known_resource(key)?;
        let volume = *Volume::of(&before.spec).expect("the key is that of a volume");
        let server = change.state.storage.volumes.get(&self.volume).and_then(|status| status.server);

        let is_current = volume.size_mib == self.from_mib && server == Some(self.node);
        let size_mib = match change.state.grown_size_mib(self.volume) {
            Ok(size_mib) if is_current => size_mib,
            Ok(_) | Err(_) => return Err(stale("the share has changed meanwhile")),
        };

        let draft = Draft {
            id: self.volume,
            name: &before.name,
            project: before.project,
            before: Some(&before.spec),
        };
        let spec = resources::complete(change.state, &draft, Spec::Volume(Volume { size_mib, ..volume }))?;
        change.respec(key, spec);
        change.volume_event(self.volume, EventKind::ShareGrown { size_mib });
        Ok(())
    }
}
