//! Tags (ETags): an object's version as one number, so that an update can name the version that it read.

use scp_model::{Level, Subject, tenancy::User};
use serde::Serialize;
use sha2::{Digest as _, Sha256};

use crate::State;

impl State {
    /// An object's ETag. It changes with every change by a user, and with nothing else. `None` if the object
    /// does not exist or cannot be changed.
    pub fn tag(&self, subject: Subject) -> Option<u64> {
        let annotations = self.tenancy.annotations.get(&subject);
        let written = annotations.map(|annotations| {
            number(&(
                &annotations.display_name,
                &annotations.description,
                &annotations.metadata,
                &annotations.tags,
                &annotations.attributes,
            ))
        });
        Some(
            self.tag_without_annotations(subject)?
                ^ written.unwrap_or_default()
                ^ self.tag_of_settings(subject),
        )
    }

    /// Covers the settings that the ETags of release 0.4 omit.
    fn tag_of_settings(&self, subject: Subject) -> u64 {
        if self.level < Level::FIFTH {
            return 0;
        }

        match subject {
            Subject::City => {
                let own = self
                    .city
                    .as_ref()
                    .map(|city| (city.requires_join_approval, city.tunnel_encryption, &city.region));
                let directories: Vec<_> =
                    self.providers().map(|(name, provider)| (name, provider.version)).collect();
                let targets = self.backups.targets.iter().map(|(name, target)| {
                    (name, &target.access.location, &target.access.credentials, &target.settings)
                });
                let legal_bases: Vec<_> = self.residency.legal_bases.iter().collect();
                let approvers = self.tenancy.approvers.get(&None);
                let targets: Vec<_> = targets.collect();
                number(&(own, directories, targets, legal_bases, &self.residency.controller, approvers))
            }
            Subject::Project(id) => self.tenancy.approvers.get(&Some(id)).map_or(0, number),
            _ => 0,
        }
    }

    fn tag_without_annotations(&self, subject: Subject) -> Option<u64> {
        let labels = self.tenancy.labels.get(&subject).map(|labels| &**labels);
        Some(match subject {
            // With default settings, the ETag must stay as release 0.3 computes it.
            Subject::City if self.settings != Default::default() => {
                number(&(self.city.as_ref()?.id, self.overcommit, self.settings))
            }
            Subject::City => number(&(self.city.as_ref()?.id, self.overcommit)),
            Subject::Node(id) => {
                let node = self.nodes.get(&id)?;
                number(&(&node.profile.name, node.schedulable, node.draining, labels))
            }
            Subject::Department(id) => number(&(self.tenancy.departments.get(&id)?, labels)),
            Subject::Project(id) => {
                let own = self.tenancy.resource_quotas.range((id, scp_model::Kind::ALL[0])..);
                let quotas: Vec<_> = own.take_while(|((project, _), _)| *project == id).collect();
                number(&(self.tenancy.projects.get(&id)?, quotas, self.residency.projects.get(&id), labels))
            }
            Subject::User(id) => {
                let user = self.tenancy.users.get(&id)?.clone();
                let user =
                    User { ended_sessions: Default::default(), second_factor: Default::default(), ..user };
                number(&(user, labels))
            }
            Subject::ApiToken(id) => {
                let token = self.tenancy.api_tokens.get(&id)?;
                number(&(id, &token.name, labels))
            }
            Subject::Keypair(id) => number(&(self.tenancy.keypairs.get(&id)?, labels)),
            Subject::Flavor(id) => number(&(self.compute.flavors.get(&id)?, labels)),
            Subject::Image(id) => {
                let image = self.compute.images.get(&id)?;
                // Mix the settings in outside the hash, so that the ETags of release 0.2 stay unchanged.
                let settings = if image.settings == Default::default() { 0 } else { number(&image.settings) };
                number(&(image.id, &image.name, self.residency.data_classes.get(&subject), labels)) ^ settings
            }
            Subject::Vm(id) => {
                let vm = self.compute.vms.get(&id)?;
                let spec = &vm.spec;
                let size = (&spec.flavor, spec.resources);
                let class = self.residency.data_classes.get(&subject);
                // Mix the flags in outside the hash, so that the ETags of release 0.2 stay unchanged.
                let flags = u64::from(vm.is_protected)
                    | u64::from(vm.control.is_locked) << 1
                    | u64::from(vm.control.shutdown_timeout_s.unwrap_or(0)) << 2
                    | u64::from(vm.control.activity.is_quiet()) << 34;
                number(&(&spec.name, size, vm.generation, class, labels)) ^ flags
            }
            Subject::Resource(key) => {
                let resource = self.resources.get(&key)?;
                number(&(key, resource.generation, self.residency.data_classes.get(&subject), labels))
                    ^ u64::from(resource.is_protected)
                    ^ (u64::from(resource.activity.is_quiet()) << 1)
            }
            Subject::JoinToken(_) => return None,
        })
    }
}

fn number(of: &impl Serialize) -> u64 {
    let payload = scp_codec::to_payload(of).expect("what a snapshot can hold encodes");
    let hash = Sha256::digest(payload);
    u64::from_be_bytes(*hash.first_chunk().expect("SHA-256 has 32 bytes"))
}
