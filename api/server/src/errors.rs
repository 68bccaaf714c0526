//! Remedies and problems that several routes share.

pub use scp_cluster::internal;
use scp_state::Hold;

/// Explains to the user how to resolve what blocks a node's removal.
pub fn release_node(name: &str, hold: Hold) -> String {
    // A drain succeeds although replicas stay for lack of another server.
    let otherwise = format!(
        "If no other server can take them, add one, or switch this one off and continue with fewer replicas: \
         scpctl node remove {name} --force"
    );
    match hold {
        Hold::Vms(_) => format!("Move its VMs away first: scpctl node drain {name} --wait. Then repeat it."),
        Hold::Replicas(_) => {
            format!(
                "Move its volumes away first: scpctl node drain {name} --wait. Then repeat it. {otherwise}"
            )
        }
        Hold::Members(_) => {
            format!(
                "Move its databases away first: scpctl node drain {name} --wait. Then repeat it. {otherwise}"
            )
        }
        Hold::Instances(_) => {
            format!("Move its applications away first: scpctl node drain {name} --wait. Then repeat it.")
        }
        Hold::Evictions(_) => format!(
            "Wait: it removes them within seconds while it is up. If it will never come back, this lists what is lost, and asks: scpctl node remove \
             {name} --force"
        ),
        Hold::OnlyCopy(image) => format!(
            "Wait until another node has a copy (scpctl image show {image}), or, if nobody needs the image, \
             delete it: scpctl image delete {image}. Then repeat it."
        ),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_keeps_a_node_is_freed_in_its_own_way() {
        let image = scp_model::ImageId::from_u128(7);
        for (hold, command) in [
            (Hold::Vms(2), "scpctl node drain n2 --wait".to_owned()),
            (Hold::Replicas(2), "scpctl node drain n2 --wait".to_owned()),
            (Hold::Replicas(2), "scpctl node remove n2 --force".to_owned()),
            (Hold::Evictions(1), "scpctl node remove n2 --force".to_owned()),
            (Hold::OnlyCopy(image), format!("scpctl image delete {image}")),
        ] {
            let remedy = release_node("n2", hold);
            assert!(remedy.contains(&command), "{hold:?}: {remedy}");
            assert_eq!(
                remedy.contains("drain"),
                matches!(hold, Hold::Vms(_) | Hold::Replicas(_)),
                "{hold:?}: {remedy}"
            );
        }
    }
}
