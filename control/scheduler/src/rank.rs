//! Ranks feasible nodes. The order of the fields **is** the policy; the smallest rank wins.

use scp_model::{
    NodeId, Resources,
    image::{Image, ReplicaStatus},
};

use crate::board::Slot;

/// How well a node suits a VM.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Rank {
    /// Number of VMs of the same anti-affinity group in the node's zone, or 0 for a VM without a group. A
    /// group is spread over failure domains, not only over nodes.
    pub zone_mates: usize,
    /// Whether the node lacks KVM, which makes a guest many times slower.
    pub is_emulated: bool,
    /// Share of the node's memory that would be allocated, in eighths. It outranks image locality, but only
    /// coarsely: otherwise VMs would either fill the nodes that have their image first, or fetch gigabytes
    /// for one more MiB of free memory.
    pub memory_taken_eighths: u64,
    /// How long the start would wait for the image.
    pub image: ImageDistance,
    /// Share of the node's memory that would be allocated, in parts per million.
    pub memory_taken_ppm: u64,
    /// Share of the node's vCPUs that would be allocated, in parts per million.
    pub vcpus_taken_ppm: u64,
    /// Tie-breaker that makes the order total, so that every leader makes the same decision.
    pub node: NodeId,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum ImageDistance {
    Held,
    /// The image is being fetched.
    Assigned,
    Elsewhere,
}

impl ImageDistance {
    pub(crate) fn of(image: Option<&Image>, node: NodeId) -> Self {
        image.and_then(|image| image.replicas.get(&node)).map_or(Self::Elsewhere, Self::from)
    }
}

impl From<&ReplicaStatus> for ImageDistance {
    fn from(status: &ReplicaStatus) -> Self {
        match status {
            ReplicaStatus::Held => Self::Held,
            ReplicaStatus::Assigned => Self::Assigned,
            ReplicaStatus::Failed { .. } => Self::Elsewhere,
        }
    }
}

impl Rank {
    pub(crate) fn new(zone_mates: usize, image: ImageDistance, slot: &Slot<'_>, needs: Resources) -> Self {
        let after = slot.free.minus(needs);
        let memory_taken_ppm = taken_ppm(after.memory_mib, slot.offered.memory_mib);
        Self {
            zone_mates,
            is_emulated: slot.is_emulated(),
            memory_taken_eighths: memory_taken_ppm / 125_000,
            image,
            memory_taken_ppm,
            vcpus_taken_ppm: taken_ppm(after.vcpus, slot.offered.vcpus),
            node: slot.node.id,
        }
    }

    /// Returns the leading fields of the rank. They are a lower bound for the rank of any node with the same
    /// zone, accelerator and size that has no more free memory and would not get the image sooner.
    pub(crate) fn bound(self) -> (usize, bool, u64, ImageDistance, u64) {
        (self.zone_mates, self.is_emulated, self.memory_taken_eighths, self.image, self.memory_taken_ppm)
    }
}

/// Denominator of the utilisation ratios in a rank: they are in parts per million.
pub(crate) const PARTS: u64 = 1_000_000;

fn taken_ppm(free: u64, offered: u64) -> u64 {
    let taken = offered.saturating_sub(free);
    let offered = offered.max(1);
    match taken.checked_mul(PARTS) {
        Some(parts) => parts / offered,
        None => u64::try_from(u128::from(taken) * u128::from(PARTS) / u128::from(offered))
            .expect("a share of the whole is at most a million"),
    }
}
