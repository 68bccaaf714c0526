//! Converts cluster errors to API problems. The match is exhaustive, as for rejections: see `scp_client::problem`.

use scp_client::{problem::Code, v1::Problem};
use scp_model::Text;

use crate::{ClusterError, texts};

impl From<ClusterError> for Problem {
    fn from(error: ClusterError) -> Self {
        let detail = Text::of(&error);
        match error {
            ClusterError::NoQuorum { why } => Problem::new(Code::NoQuorum, detail).reason(why).remedy(
                texts::bring_back_majority_voters_scpctl().period(),
            ),
            ClusterError::ReadOnly { why } => Problem::new(Code::ReadOnly, detail)
                .reason(why)
                .remedy(texts::free_space_it_recovers().period()),
            ClusterError::DiskFull { .. } => Problem::new(Code::DiskFull, detail)
                .remedy("Free space on the node's disk, or send it to another node: --node ADDRESS."),
            ClusterError::TooLarge { .. } => Problem::new(Code::TooLarge, detail).remedy(texts::shorten_largest_values().period()),
            ClusterError::NodeUnreachable { node, why } => Problem::new(Code::NodeUnreachable, detail)
                .reason(why)
                .remedy(scp_model::texts::see_status().colon(&format!("scpctl node show {node}"))),
            ClusterError::CityUnreachable { city, why } => Problem::new(Code::CityUnreachable, detail)
                .reason(why)
                .remedy(format!("What it may be: scpctl federate show {city}")),
            ClusterError::VolumeBusy => {
                Problem::new(Code::InUse, detail).remedy(texts::try_again_when_finished().period())
            }
            ClusterError::Overloaded => {
                Problem::new(Code::Overloaded, detail).remedy(texts::try_again_in_second().period())
            }
            ClusterError::LevelTooLow { behind, .. } => Problem::new(Code::LevelTooLow, detail).remedy(
                match behind.is_empty() {
                    true => "Repeat it in a second: the city is raising its format level.",
                    false => {
                        "Install the release of the other servers there, then on each: systemctl restart scpd. The \
                         city raises its format level automatically when that is done (scpctl status); then repeat \
                         this."
                    }
                },
            ),
            ClusterError::BadContent { code, .. } => Problem::new(Code::BadContent, detail).reason(code),
            ClusterError::Refused { .. } => Problem::new(Code::WrongState, detail),
            ClusterError::NotFound { .. } => Problem::new(Code::NotFound, detail),
            ClusterError::Internal { why } => internal(&why),
        }
    }
}

/// An internal error. Its cause goes to the log, not into the response.
pub fn internal(why: &str) -> Problem {
    tracing::error!(why, "request failed by a fault of the platform");
    Problem::new(Code::Internal, texts::platform_failed_log_has_cause())
        .remedy(texts::give_request_id_to_operator().period())
}

#[cfg(test)]
mod tests {
    use scp_model::Level;

    use super::*;

    #[test]
    fn what_not_all_servers_can_read_yet_is_refused_with_their_names() {
        let (needed, level) = (Level(2), Level::FIRST);
        let behind = vec!["n2 (release 0.1.0, level 1)".to_owned()];
        let problem = Problem::from(ClusterError::LevelTooLow { needed, level, behind });
        let told =
            "this needs level 2 of the city, which is at level 1 because of n2 (release 0.1.0, level 1)";
        assert_eq!((problem.code.as_str(), problem.detail.as_str()), ("level_too_low", told));

        let remedy = problem.remedy.expect("it can be fixed");
        assert!(remedy.contains("then on each: systemctl restart scpd"), "{remedy}");

        // If no server runs an old release, the leader is about to raise the format level, so the remedy is to retry.
        let problem = Problem::from(ClusterError::LevelTooLow { needed, level, behind: vec![] });
        assert!(problem.remedy.expect("it can be fixed").starts_with("Repeat it in a second"));
    }

    #[test]
    fn a_fault_of_ours_keeps_its_cause_to_the_log() {
        let problem = Problem::from(ClusterError::Internal { why: "/var/lib/secret: EIO".into() });
        assert_eq!(problem.status, 500);
        assert!(!problem.to_string().contains("secret"));
    }
}
