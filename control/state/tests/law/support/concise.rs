//! Golden output omits the fields that are at their defaults, so that a new field changes no unrelated golden file.

use std::fmt::Debug;

/// Default values as `Debug` prints them. Add the default variant of a new enum here.
const DEFAULTS: [&str; 10] =
    ["None", "false", "0", "\"\"", "[]", "{}", "Timestamp(0)", "Epoch(0)", "Off", "Notify"];

/// The `Debug` text of a value, omitting fields that have their default value, and nested structs that have only such fields.
pub fn concise(value: &impl Debug) -> String {
    let is_field = |word: &str| {
        word.strip_suffix(':').is_some_and(|it| it.chars().all(|c| matches!(c, 'a'..='z' | '0'..='9' | '_')))
    };

    let text = format!("{value:?}");
    let mut kept: Vec<&str> = Vec::new();
    for word in text.split(' ') {
        let bare = word.trim_end_matches(',');
        match kept[..] {
            [.., field] if is_field(field) && DEFAULTS.contains(&bare) => kept.truncate(kept.len() - 1),
            [.., field, _, "{"] if is_field(field) && bare == "}" => kept.truncate(kept.len() - 3),
            _ => kept.push(word),
        }
    }

    kept.join(" ").replace(", }", " }").replace(" { }", "")
}

#[test]
fn a_field_at_its_default_changes_no_output() {
    let with_defaults = concise(&format_args!("A(B {{ a: None, b: 1, c: C {{ d: [], e: 0 }}, f: false }})"));
    assert_eq!(with_defaults, "A(B { b: 1 })");
    assert_eq!(concise(&format_args!("A {{ a: Some(0), b: 10 }}")), "A { a: Some(0), b: 10 }");
}
