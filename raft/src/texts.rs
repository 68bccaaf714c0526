//! The sentences of this crate that reach users.

scp_model::catalogue! {
    no_quorum_confirmed_leader() = "no quorum confirmed this leader";
    leader_did_not_confirm(node, why) = "the leader {node} did not confirm: {why}";
    node_behind(applied, needed) = "this node is behind: applied {applied}, needed {needed}";

    no_quorum_confirmed_in_time() = "no quorum confirmed it in time";
}
