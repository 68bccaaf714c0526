//! Derives the platform's unique, restricted names from OpenStack's, which may be duplicate, empty or any text.

use scp_model::{Name, NodeId, name::NAME_BYTES_MAX};
use scp_state::{NameScope, State};
use uuid::Uuid;

/// Length of a name's suffix: a hyphen and six hex digits.
const SUFFIX_BYTES: usize = 7;

/// Returns a platform name for a display name: the same text if it is valid and free, or else the nearest
/// valid name, with a random suffix if that is taken.
pub(super) fn free(state: &State, scope: NameScope, display_name: &str) -> Name {
    let host = matches!(scope, NameScope::Vms(_)).then(|| host_label(display_name));
    let display_name = host.as_deref().unwrap_or(display_name);
    let is_free = |name: &Name| {
        let looks_like_id = Uuid::try_parse(name.as_str()).is_ok() || name.as_str().parse::<NodeId>().is_ok();
        !looks_like_id
            && state.named(scope, name.as_str()).is_none()
            && state.name_in_another_case(scope, name).is_none()
    };

    let stem = nearest(display_name, NAME_BYTES_MAX - SUFFIX_BYTES);
    let stem = stem.as_ref().map_or("unnamed", Name::as_str);
    let suffixed = std::iter::repeat_with(|| {
        Name::new(format!("{stem}-{:06x}", rand::random::<u32>() >> 8))
            .expect("a name with a suffix is a name")
    });
    plain(display_name).into_iter().chain(suffixed).find(is_free).expect("the candidates do not end")
}

/// Returns an operation's name for a display name. It needs no suffix, because operation names need not be
/// unique.
pub(super) fn of_operation(display_name: &str) -> Name {
    plain(display_name).unwrap_or_else(|| Name::new("unnamed").expect("it is a name"))
}

/// Whether `name` is the VM name that `display_name` maps to when there is no name conflict.
pub(super) fn gives_vm_name(display_name: &str, name: &Name) -> bool {
    plain(&host_label(display_name)).as_ref() == Some(name)
}

/// Converts a text to a single lower-case DNS label, as Nova does for host names, because a VM's name is its
/// guest's host name.
fn host_label(text: &str) -> String {
    text.to_ascii_lowercase().replace(['.', '_'], "-")
}

fn plain(text: &str) -> Option<Name> {
    Name::new(text).ok().or_else(|| nearest(text, NAME_BYTES_MAX))
}

/// Derives a valid name from a text by joining its runs of ASCII letters and digits with hyphens.
fn nearest(text: &str, bytes_max: usize) -> Option<Name> {
    let words: Vec<_> =
        text.split(|c: char| !c.is_ascii_alphanumeric()).filter(|word| !word.is_empty()).collect();
    let mut joined = words.join("-");
    joined.truncate(bytes_max);
    Name::new(joined.trim_end_matches('-')).ok()
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use scp_model::Subject;

    use super::*;

    #[test]
    fn a_name_stays_as_close_to_the_display_name_as_possible() {
        let mut state = State::default();
        let name = |state: &State, text| free(state, NameScope::Users, text).to_string();
        assert_eq!(name(&state, "web_1.prod"), "web_1.prod");
        assert_eq!(name(&state, " my web/server!"), "my-web-server");
        assert_eq!(free(&state, NameScope::Vms(Default::default()), "Web_1.prod").as_str(), "web-1-prod");
        assert!(name(&state, "").starts_with("unnamed-"));

        state.derived.names.insert((NameScope::Users, Name::new("web").unwrap()), Subject::City);
        assert!(name(&state, "web").starts_with("web-"));
        assert!(name(&state, "WEB").starts_with("WEB-"));
    }

    proptest! {
        #[test]
        fn any_text_gives_a_name_that_is_no_id(text in "\\PC{0,100}|[0-9a-f]{32}") {
            let name = free(&State::default(), NameScope::Users, &text);
            prop_assert!(Uuid::try_parse(name.as_str()).is_err());
        }
    }
}
