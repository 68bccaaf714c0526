//! The processors of servers, and the CPU model that a guest sees. A running guest can move only to a server that has
//! everything of its model.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use crate::Since;

/// Maximum number of names in each list of a [`Processor`].
pub const NAMES_MAX: usize = 512;

/// libvirt's named CPU models, in order of preference. A guest gets the first model that all servers support,
/// plus the features that they have in common.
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
    /// The named model that is closest to this processor.
    pub model: String,
    pub usable_models: BTreeSet<String>,
    pub features: BTreeSet<String>,
    /// The newest machine type of the server's QEMU.
    #[serde(default, with = "Since::<4>")]
    pub machine: Option<MachineType>,
}

/// A version of QEMU's machine `q35`. Later versions of QEMU emulate it unchanged.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct MachineType {
    pub major: u16,
    pub minor: u16,
}

impl MachineType {
    pub fn from_name(name: &str) -> Option<Self> {
        let (major, minor) = name.strip_prefix("pc-q35-")?.split_once('.')?;
        Some(Self { major: major.parse().ok()?, minor: minor.parse().ok()? })
    }

    pub fn name(self) -> String {
        format!("pc-q35-{}.{}", self.major, self.minor)
    }
}

/// The processor that a guest sees, from its start until its end.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum GuestCpu {
    /// All features of the host processor that has this fingerprint.
    Host(u64),
    Model {
        name: String,
        features: BTreeSet<String>,
    },
    /// A named model on a fixed machine type. It survives updates of QEMU, and microcode that adds features.
    Pinned {
        name: String,
        features: BTreeSet<String>,
        machine: MachineType,
        is_emulated: bool,
    },
}

impl Processor {
    /// The guest CPU model that exposes this host processor unchanged.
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
            GuestCpu::Pinned { name, features, machine, is_emulated } => {
                self.is_emulated == *is_emulated
                    && self.machine >= Some(*machine)
                    && self.usable_models.contains(name)
                    && features.is_subset(&self.features)
            }
        }
    }

    /// The CPU model for guests that start here: the features common to all servers with the same
    /// accelerator. Until the servers report their QEMU machine types, guests get the host's CPU unchanged if
    /// all servers have the same one, as in release 0.3.
    pub fn common<'a>(&self, others: impl Iterator<Item = &'a Self>) -> GuestCpu {
        let others: Vec<&Self> = others.filter(|other| other.is_emulated == self.is_emulated).collect();
        let other_machines = others.iter().filter_map(|other| other.machine);
        let oldest_machine = self.machine.map(|own| other_machines.fold(own, Ord::min));
        if oldest_machine.is_none()
            && (self.is_emulated || others.iter().all(|other| other.host() == self.host()))
        {
            return self.host();
        }

        let is_usable =
            |name: &&str| others.iter().chain([&self]).all(|other| other.usable_models.contains(*name));
        let Some(name) = MODELS.into_iter().find(is_usable) else { return self.host() };

        let is_common = |feature: &&String| others.iter().all(|other| other.features.contains(*feature));
        let name = name.into();
        let features = self.features.iter().filter(is_common).cloned().collect();
        match oldest_machine {
            Some(machine) => GuestCpu::Pinned { name, features, machine, is_emulated: self.is_emulated },
            None => GuestCpu::Model { name, features },
        }
    }
}

impl GuestCpu {
    /// Fingerprint of the CPU, as stored in an instance's record.
    pub fn fingerprint(&self) -> u64 {
        match self {
            Self::Host(fingerprint) => *fingerprint,
            Self::Model { name, features } => fingerprint(["model", name], features),
            Self::Pinned { name, features, machine, is_emulated } => {
                fingerprint([&format!("{} {is_emulated}", machine.name()), name], features)
            }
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
        Processor { model, usable_models: set(models), features: set(features), ..Processor::default() }
    }

    #[test]
    fn a_guest_moves_to_a_server_with_newer_microcode_and_qemu_and_back() {
        let with = |machine, features| Processor {
            machine: MachineType::from_name(machine),
            ..processor(&["EPYC", "qemu64"], features)
        };

        let (old, updated) = (with("pc-q35-7.2", &["aes"]), with("pc-q35-10.0", &["aes", "sbpb"]));
        let before = old.common([&old, &old].into_iter());
        assert!(matches!(&before, GuestCpu::Pinned { name, .. } if name == "EPYC"));
        assert!(updated.can_run(&before));
        assert_eq!(updated.common([&old, &updated].into_iter()), before);
        assert!(!old.can_run(&updated.common([&updated].into_iter())));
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
