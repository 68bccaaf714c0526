//! The gossip topology: members form a ring in id order, and a member's neighbours are at distances of powers of two in both
//! directions.
//!
//! A member thus has a dozen neighbours, the same for all gossip traffic, and every member is a few hops away: each hop at
//! least halves the distance. A member that joins or leaves shifts others by one position; a member that is down keeps its
//! position.

use scp_model::NodeId;

/// Returns the nodes whose distance from `us` on the ring is a power of two, the farthest first.
pub(super) fn neighbours(us: NodeId, ring: &[NodeId]) -> Vec<NodeId> {
    let Some(ours) = ring.iter().position(|node| *node == us) else { return Vec::new() };
    let mut neighbours = Vec::new();
    for step in steps(ring.len()).collect::<Vec<_>>().into_iter().rev() {
        for at in [ours + step, ours + ring.len() - step] {
            let node = ring[at % ring.len()];
            if !neighbours.contains(&node) {
                neighbours.push(node);
            }
        }
    }

    neighbours
}

/// Returns the children of `rank` in the broadcast tree. A rank is a member's distance from the message's
/// origin; its parent is the same rank with the lowest set bit cleared.
pub(super) fn children(rank: usize, members: usize) -> Vec<usize> {
    let below = if rank == 0 { members } else { 1 << rank.trailing_zeros() };
    steps(below).map(|step| rank + step).filter(|rank| *rank < members).collect()
}

fn steps(below: usize) -> impl Iterator<Item = usize> {
    (0..usize::BITS).map(|bit| 1 << bit).take_while(move |step| *step < below)
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn neighbours_are_mutual_few_and_never_ourselves() {
        for members in 1..=200u64 {
            let ring: Vec<_> = (0..members).map(NodeId).collect();
            for us in &ring {
                let ours = neighbours(*us, &ring);
                assert!(!ours.contains(us) && ours.len() <= 16);
                assert!(ours.iter().all(|other| neighbours(*other, &ring).contains(us)));
            }
        }
    }

    #[test]
    fn the_tree_holds_everyone_once() {
        for members in 1..=200 {
            let mut seen = BTreeSet::from([0]);
            let mut ahead = children(0, members);
            while let Some(rank) = ahead.pop() {
                assert!(seen.insert(rank));
                ahead.extend(children(rank, members));
            }
            assert!(seen.into_iter().eq(0..members));
        }
    }
}
