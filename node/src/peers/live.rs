//! The facts that nodes gossip about themselves. Every node receives them, with or without a quorum.

use std::{
    collections::BTreeMap,
    sync::{Arc, PoisonError, RwLock},
};

use scp_backend::{LiveNode, disk_step_mib, server_health::ServerProblem};
use scp_mesh::gossip::{FACT_VALUE_BYTES_MAX, Facts, View};
use scp_model::{DiskId, NodeId};
use tokio::time::Instant;

/// Keys of the gossip facts. They are sent with every exchange, so there are few.
pub const SOFTWARE: &str = "software";
/// Seconds since `scpd` started. The value changes with each report, so receivers can tell that the node is
/// still sending.
pub const UPTIME: &str = "uptime_s";
pub const LOAD: &str = "load_percent";
pub const MEMORY: &str = "memory_mib_free";
pub const DISK: &str = "disk_mib_free";
/// Free space of added disks as `ID:MIB,…`, fullest first, truncated to the size limit of a fact.
pub const DISKS: &str = "disks_mib_free";
/// How far the server's clock is ahead of the city's time, or 0 if it is correct.
pub const CLOCK: &str = "clock_ahead_s";
pub const OLD_HEADS: &str = "old_heads";
/// Each of these keys holds one [`ServerProblem`] per line.
const PROBLEMS: [&str; 4] = ["problems_1", "problems_2", "problems_3", "problems_4"];

struct Heard {
    facts: Arc<Facts>,
    at: Instant,
}

/// The free space of disks as the value of a gossip fact.
pub fn encode_free_space(free: &BTreeMap<DiskId, u64>) -> String {
    let mut free: Vec<(u64, u32)> = free.iter().map(|(disk, mib)| (*mib, LiveNode::short(*disk))).collect();
    free.sort_unstable();

    let mut text = String::new();
    for (mib, disk) in free {
        let step = disk_step_mib(mib);
        let next = format!("{disk:x}:{},", mib / step * step);
        if text.len() + next.len() <= FACT_VALUE_BYTES_MAX {
            text += &next;
        }
    }
    text
}

fn decode_free_space(text: &str) -> BTreeMap<u32, u64> {
    let parse_entry = |word: &str| {
        let (disk, mib) = word.split_once(':')?;
        Some((u32::from_str_radix(disk, 16).ok()?, mib.parse().ok()?))
    };
    text.split(',').filter_map(parse_entry).collect()
}

/// Encodes problems as the keys and values of gossip facts. If not all fit, the most urgent take precedence.
pub fn encode_problems(mut problems: Vec<ServerProblem>) -> [(&'static str, String); 4] {
    problems.sort();
    let mut facts = PROBLEMS.map(|key| (key, String::new()));
    for line in problems.iter().flat_map(serde_json::to_string) {
        let with_room = facts.iter_mut().find(|(_, value)| value.len() + line.len() < FACT_VALUE_BYTES_MAX);
        if let Some((_, value)) = with_room {
            value.extend([&line, "\n"]);
        }
    }

    facts
}

fn decode_problems(facts: &Facts) -> Vec<ServerProblem> {
    let lines = PROBLEMS.iter().filter_map(|key| facts.get(*key)).flat_map(|value| value.lines());
    lines.flat_map(serde_json::from_str).collect()
}

/// The latest gossip facts of each node.
#[derive(Clone, Default)]
pub struct LiveNodes(Arc<RwLock<BTreeMap<NodeId, Heard>>>);

impl LiveNodes {
    /// Updates the facts from the current gossip view.
    pub fn hear(&self, view: &View) {
        let now = Instant::now();
        let mut known = self.0.write().unwrap_or_else(PoisonError::into_inner);
        known.retain(|node, _| view.contains_key(node));
        for (node, member) in view.iter().filter(|(_, member)| !member.facts.is_empty()) {
            if known.get(node).is_none_or(|heard| heard.facts != member.facts) {
                known.insert(*node, Heard { facts: member.facts.clone(), at: now });
            }
        }
    }

    pub fn all(&self) -> BTreeMap<NodeId, LiveNode> {
        let known = self.0.read().unwrap_or_else(PoisonError::into_inner);
        let number = |facts: &Facts, key: &str| facts.get(key)?.parse().ok();
        let live = known.iter().map(|(node, Heard { facts, at })| {
            let live = LiveNode {
                heard_ms_ago: u64::try_from(at.elapsed().as_millis()).unwrap_or(u64::MAX),
                software: facts.get(SOFTWARE).cloned(),
                uptime_s: number(facts, UPTIME),
                load_percent: number(facts, LOAD),
                memory_mib_free: number(facts, MEMORY),
                disk_mib_free: number(facts, DISK),
                disks_mib_free: facts.get(DISKS).map(|text| decode_free_space(text)).unwrap_or_default(),
                clock_ahead_s: facts.get(CLOCK).and_then(|seconds| seconds.parse().ok()),
                old_heads: number(facts, OLD_HEADS).unwrap_or(0),
                problems: decode_problems(facts),
            };
            (*node, live)
        });

        live.collect()
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use scp_mesh::gossip::MemberView;

    use super::*;

    fn view(uptime: &str) -> View {
        let facts = [(UPTIME, uptime), (LOAD, "250"), (MEMORY, "not a number")];
        let facts: Facts = facts.map(|(key, value)| (key.to_owned(), value.to_owned())).into();
        [(NodeId(1), MemberView { alive: true, facts: Arc::new(facts) })].into()
    }

    #[test]
    fn the_most_urgent_problems_fit_into_gossip_and_unknown_ones_are_skipped() {
        let hung = ServerProblem::HungDisk { disk: None };
        let slow = (0..99).map(|disk| ServerProblem::SlowDisk { disk: Some(disk), sync_ms: 250 });
        let encoded = encode_problems(slow.chain([hung.clone()]).collect());
        assert!(encoded.iter().all(|(_, value)| value.len() <= FACT_VALUE_BYTES_MAX));
        let facts = encoded.map(|(key, value)| (key.to_owned(), format!("{{\"later\":{{}}}}\n{value}")));
        assert_eq!(decode_problems(&facts.into())[0], hung);
    }

    #[tokio::test(start_paused = true)]
    async fn who_says_nothing_new_was_heard_longer_and_longer_ago() {
        let live = LiveNodes::default();
        live.hear(&view("10"));
        tokio::time::sleep(Duration::from_secs(4)).await;
        live.hear(&view("10"));

        let heard = live.all().remove(&NodeId(1)).expect("it was heard");
        assert_eq!((heard.heard_ms_ago, heard.load_percent, heard.memory_mib_free), (4000, Some(250), None));

        live.hear(&view("14"));
        assert_eq!(live.all()[&NodeId(1)].heard_ms_ago, 0);

        let free = (0..40).map(|number| (DiskId::from_u128(number), 1000 + u64::from(number as u32)));
        let told = encode_free_space(&free.collect());
        assert!(
            told.len() <= FACT_VALUE_BYTES_MAX && decode_free_space(&told).get(&3) == Some(&960),
            "{told}"
        );

        live.hear(&View::default());
        assert!(live.all().is_empty(), "who left is forgotten");
    }
}
