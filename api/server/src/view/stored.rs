//! The codes of causes that the state stores as English alone: in events, releases and tasks.

use std::fmt::Display;

use scp_model::{Text, texts};

/// The known causes without a parameter.
const FIXED: &[fn() -> Text] = &[
    texts::file_system_not_mounted_yet,
    texts::image_not_on_node_yet,
    texts::server_down,
    texts::server_removed,
    texts::share_export_has_ended,
    texts::task_interrupted,
    texts::task_terminal_closed,
    texts::took_too_long,
    texts::vm_paused_by_hypervisor,
    texts::vm_rebooted_by_force,
    texts::vm_switched_off_by_force,
    texts::vm_waits_for_earlier_instance,
    texts::vm_waits_for_kvm_test,
    texts::vm_waits_for_log,
    texts::vm_waits_for_removals,
    texts::vm_waits_for_server,
    || texts::vm_exited().semicolon(&texts::vm_is_not_restarted()),
    || texts::vm_exited().semicolon(&texts::vm_is_restarted()),
];

/// The known causes whose parameter is one word: a name, a number or a path.
const WITH_A_WORD: &[fn(&dyn Display) -> Text] = &[
    texts::build_exited,
    texts::does_not_answer,
    texts::down,
    texts::get_got_no_response,
    texts::process_does_not_listen_at,
    texts::process_exited,
    texts::server_lost,
    texts::task_exited,
    texts::took_more_than_minutes,
    texts::vm_waits_for_image,
    texts::vm_waits_for_volume,
    texts::vm_waits_for_volume_data,
];

/// No known cause has its parameter after this many words.
const WORDS_MAX: usize = 8;

/// A stored cause, with its codes if it is a known one. It may be followed by a colon and its own cause.
pub(super) fn cause(stored: &str) -> Text {
    let with_detail = || {
        let (what, detail) = stored.split_once(": ")?;
        Some(known(what)?.colon(&cause(detail)))
    };
    known(stored).or_else(with_detail).unwrap_or_else(|| stored.into())
}

/// Why a release has failed: the failed job, and its [`cause`].
pub(super) fn release_failure(stored: &str) -> Text {
    let of_a_job = || {
        let (what, why) = stored.split_once(": ")?;
        let (label, _) = what.split_once(' ')?;
        let why = cause(why);

        let failures = [
            texts::build_failed(&why),
            texts::release_command_failed(&why),
            texts::did_not_start(&label, &why),
        ];
        failures.into_iter().find(|failure| failure.as_str() == stored)
    };
    of_a_job().unwrap_or_else(|| cause(stored))
}

fn known(stored: &str) -> Option<Text> {
    let words: Vec<&str> = stored.split([' ', ',']).take(WORDS_MAX).collect();

    let fixed = FIXED.iter().map(|entry| entry());
    let with_a_word = words.iter().flat_map(|word| WITH_A_WORD.iter().map(move |entry| entry(word)));
    let response = words.get(1).zip(words.get(3)).map(|(path, status)| texts::get_returned(path, status));
    fixed.chain(with_a_word).chain(response).find(|text| text.as_str() == stored)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_known_cause_gets_its_codes_back() {
        let fixed = FIXED.iter().map(|entry| entry());
        let with_a_word = WITH_A_WORD.iter().map(|entry| entry(&"n2"));
        let others = [
            texts::get_returned(&"/", &500),
            texts::vm_waits_for_image(&"debian").colon(&texts::took_too_long()),
        ];

        for text in fixed.chain(with_a_word).chain(others) {
            assert_eq!(cause(text.as_str()).codes(), text.codes());
        }
    }

    #[test]
    fn a_failed_release_has_the_codes_of_its_job_and_its_cause() {
        let failure = texts::did_not_start(&"web.0", &texts::process_exited(&3));
        assert_eq!(release_failure(failure.as_str()).codes(), failure.codes());
    }

    #[test]
    fn an_unknown_cause_is_unchanged() {
        for stored in ["", "Ωμέγα: one, two.", "the process exited with status 3 or so"] {
            assert_eq!(release_failure(stored), stored);
            assert!(release_failure(stored).codes().is_empty());
        }
    }
}
