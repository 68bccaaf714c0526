//! The formats of released versions, frozen. No other module knows them.
//!
//! | file | what it freezes |
//! |---|---|
//! | `formats.txt` | every field and variant of every stored type, with the level that introduced it |
//! | `command.rs` | the encodings of commands that the current types have absorbed |
//! | `actor.rs` | the encoding of [`Actor`](crate::Actor) |
//! | `url.rs` | the form of a URL in audit entries and approvals |
//!
//! Whatever a released version can express is written in that version's bytes, so both versions read it during an upgrade.
//! `tests/formats.rs` fails when a stored type departs from `formats.txt` in a way that a released version would misread.
//! See [decision 36](../../../../docs/decisions/0036-stored-types-gain-fields.md).

pub(crate) mod actor;
pub(crate) mod command;
pub mod url;

use std::{collections::BTreeMap, sync::LazyLock};

use serde::Serialize;

use crate::Level;

/// The stored formats of all releases. An unindented line names a type, and each line below it gives a
/// member's level, name and shape.
pub const FORMATS: &str = include_str!("formats.txt");

/// Enums of the standard library, which have no line in [`FORMATS`] and never grow.
const STANDARD_ENUMS: [&str; 3] = ["Result", "IpAddr", "SocketAddr"];

/// Levels, keyed by the type's name and the member's index. The index is the member's position unless its
/// shape ends with a tag.
static MEMBER_LEVELS: LazyLock<BTreeMap<(&str, u32), u32>> = LazyLock::new(|| {
    let mut levels = BTreeMap::new();
    let mut type_name = "";
    let mut position = 0;
    for line in FORMATS.lines() {
        let mut words = line.split_whitespace();
        let (Some(first), Some(name)) = (words.next(), words.next()) else { continue };
        if let Ok(level) = first.parse() {
            let tag = line.rsplit_once(")=").and_then(|(_, tag)| tag.parse().ok());
            levels.insert((type_name, tag.unwrap_or(position)), level);
            position += 1;
        } else {
            type_name = name;
            position = 0;
        }
    }
    levels
});

/// The format level that introduced an enum variant. A variant that no release has yet gets the level in
/// development.
fn variant_level(enum_name: &str, index: u32) -> u32 {
    match enum_name {
        command::ABSORBED | command::AMENDED_IN_LEVEL_2 => Level::RESOURCES.0,
        command::AMENDED => {
            variant_level(command::CURRENT, index - command::AMENDED_FROM).max(Level::THIRD.0)
        }
        _ if STANDARD_ENUMS.contains(&enum_name) => Level::FIRST.0,
        _ => MEMBER_LEVELS.get(&(enum_name, index)).copied().unwrap_or(Level::KNOWN.0),
    }
}

impl Level {
    /// The lowest level at which a value can be stored: that of the newest enum variant or added field that it uses.
    pub fn of(value: &impl Serialize) -> Self {
        Self(scp_codec::level_of(value, variant_level)).max(Self::FIRST)
    }
}
