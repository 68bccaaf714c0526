//! The processors of servers, and the CPU model that a guest sees. A running guest can move only to a server that has
//! everything of its model.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

/// The most names in each list of a [`Processor`].
pub const NAMES_MAX: usize = 512;

/// libvirt's named models, the preferred one first. Features are added to them one by one.
const MODELS: [&str; 16] = [
    "EPYC-Milan",
    "EPYC-Rome",
    "EPYC-IBPB",
    "EPYC",
    "Icelake-Server-noTSX",
    "Cascadelake-Server-noTSX",
    "Skylake-Server-noTSX-IBRS",
    "Skylake-Client-noTSX-IBRS",
    "Broadwell-noTSX",
    "Haswell-noTSX",
    "IvyBridge",
    "SandyBridge",
    "Westmere",
    "Nehalem",
    "Opteron_G3",
    "qemu64",
];

/// What the hypervisor of a server can offer to guests.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Processor {
    pub is_emulated: bool,
    /// The named model that is closest to it.
    pub model: String,
    pub usable_models: BTreeSet<String>,
    pub features: BTreeSet<String>,
}

/// The processor that a guest sees, from its start until its end.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum GuestCpu {
    /// Everything of the processor with this fingerprint.
    Host(u64),
    Model {
        name: String,
        features: BTreeSet<String>,
    },
}

impl Processor {
    /// The model that passes this processor through.
    pub fn host(&self) -> GuestCpu {
        let accelerator = if self.is_emulated { "tcg" } else { "kvm" };
        GuestCpu::Host(fingerprint([accelerator, &self.model], &self.features))
    }

    pub fn can_run(&self, cpu: &GuestCpu) -> bool {
        match cpu {
            GuestCpu::Host(_) => *cpu == self.host(),
            GuestCpu::Model { name, features } => {
                !self.is_emulated && self.usable_models.contains(name) && features.is_subset(&self.features)
            }
        }
    }

    /// The model for guests that start here: the host's own if all `others` are alike, and otherwise what all have in common.
    /// Emulated servers do not count: they would cost every guest its newer instructions.
    pub fn common<'a>(&self, others: impl Iterator<Item = &'a Self>) -> GuestCpu {
        let differs = |other: &&Self| !other.is_emulated && *other != self;
        let others: Vec<&Self> = others.filter(differs).filter(|other| other.host() != self.host()).collect();
        if self.is_emulated || others.is_empty() {
            return self.host();
        }
        let is_usable = |name: &&str| others.iter().chain([&self]).all(|it| it.usable_models.contains(*name));
        let Some(name) = MODELS.into_iter().find(is_usable) else { return self.host() };
        let is_common = |feature: &&String| others.iter().all(|other| other.features.contains(*feature));
        GuestCpu::Model {
            name: name.into(),
            features: self.features.iter().filter(is_common).cloned().collect(),
        }
    }
}

impl GuestCpu {
    /// What an instance's record stores of it.
    pub fn fingerprint(&self) -> u64 {
        match self {
            Self::Host(fingerprint) => *fingerprint,
            Self::Model { name, features } => fingerprint(["model", name], features),
        }
    }
}

/// FNV-1a. Fingerprints are stored, so the function must not change.
fn fingerprint(names: [&str; 2], features: &BTreeSet<String>) -> u64 {
    let words = names.into_iter().chain(features.iter().map(String::as_str));
    let bytes = words.flat_map(|word| word.bytes().chain([0]));
    bytes.fold(0xcbf2_9ce4_8422_2325, |hash, byte| (hash ^ u64::from(byte)).wrapping_mul(0x0100_0000_01b3))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn processor(models: &[&str], features: &[&str]) -> Processor {
        let set = |words: &[&str]| words.iter().map(|word| (*word).to_owned()).collect();
        let model = models[0].to_owned();
        Processor { is_emulated: false, model, usable_models: set(models), features: set(features) }
    }

    #[test]
    fn mixed_processors_get_the_best_model_and_the_features_that_all_have() {
        let new = processor(&["Broadwell-noTSX", "IvyBridge", "Nehalem"], &["aes", "avx", "avx2", "ssbd"]);
        let old = processor(&["IvyBridge", "Nehalem"], &["aes", "avx", "ssbd"]);
        let emulated = Processor { is_emulated: true, ..processor(&["Nehalem"], &["aes"]) };
        assert_eq!(new.common([&new, &emulated].into_iter()), new.host());
        assert!(!old.can_run(&new.host()));

        let city = || [&new, &old, &emulated].into_iter();
        let common = GuestCpu::Model { name: "IvyBridge".into(), features: old.features.clone() };
        assert_eq!([new.common(city()), old.common(city())], [common.clone(), common.clone()]);
        assert!(new.can_run(&common) && old.can_run(&common) && !emulated.can_run(&common));
    }
}
