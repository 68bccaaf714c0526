//! The remedy for a build that has run out of disk space.

use scp_client::v1::AppLogLine;
use scp_model::Text;

use crate::texts;

/// The text is in lower case, because Go and Node.js write it so.
const NO_SPACE: &str = "no space left on device";

/// Returns `None` unless a build has logged that its disk is full. `lines` are the end of the failed release's log.
pub(super) fn remedy(lines: &[AppLogLine]) -> Option<Text> {
    let full = lines
        .iter()
        .rfind(|line| line.source == "build" && line.text.to_ascii_lowercase().contains(NO_SPACE))?;
    let command = format!("scpctl space --server {}", full.node);
    Some(
        texts::build_ran_out_of_disk(&full.node)
            .then(&texts::administrator_sees_what_fills_disk().colon(&command)),
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_full_disk_is_named_with_its_server() {
        let remedy_for = |source: &str, text: &str| {
            let line = AppLogLine {
                time_us: 0,
                node: "n2".into(),
                source: source.into(),
                release: 1,
                epoch: 1,
                text: text.into(),
            };
            remedy(&[line]).map(String::from)
        };

        let full = "cp: error writing 'a': No space left on device";
        assert!(remedy_for("build", full).is_some_and(|text| text.contains("scpctl space --server n2")));
        assert_eq!(remedy_for("build", "exit status 1"), None);
        assert_eq!(remedy_for("release", full), None);
    }
}
