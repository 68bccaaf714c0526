//! How a [`Command`] is stored: its tag, then its payload.
//!
//! Release 0.2 could not add a field to a command, so it has three extra commands that are an older one with more fields.
//! The current types have those fields, and a value that uses them is stored under the extra command's tag:
//!
//! | tag | in release 0.2 | now |
//! |---|---|---|
//! | 37 | `CreateConnectedVm` | [`CreateVm::attachments`] |
//! | 41 | `CreateNestingFlavor` | [`CreateFlavor::nesting`] |
//! | 46 | `AddImage` | [`CreateImage::firmware`] and [`CreateImage::origin`] |

use std::fmt;

use serde::{
    Deserialize, Deserializer, Serialize, Serializer,
    de::{self, EnumAccess, VariantAccess, Visitor},
};

use crate::{
    Command,
    command::{CreateFlavor, CreateImage, CreateVm, VmAttachments},
    image::Firmware,
};

/// Enum names, by which [`crate::Level::of`] tells the encodings apart.
pub(super) const CURRENT: &str = "Command";
pub(super) const ABSORBED: &str = "AbsorbedCommand";
pub(super) const AMENDED: &str = "AmendedCommand";
pub(super) const AMENDED_IN_LEVEL_2: &str = "AmendedCommandOfLevel2";

const CONNECTED_VM: u32 = 37;
const NESTING_FLAVOR: u32 = 41;
const IMAGE_WITH_ORIGIN: u32 = 46;
const AMEND: u32 = 51;

/// Inside `Amend`, release 0.2 stores these commands by their position in this list. Every other command is stored there
/// as the length of this list plus its tag.
const AMENDED_TAGS: [u32; 28] = [
    11,
    12,
    13,
    14,
    36,
    43,
    15,
    17,
    18,
    19,
    20,
    22,
    25,
    1,
    6,
    7,
    10,
    26,
    CONNECTED_VM,
    50,
    29,
    30,
    31,
    33,
    34,
    35,
    52,
    53,
];

pub(super) const AMENDED_FROM: u32 = AMENDED_TAGS.len() as u32;

/// Declares [`Command`]. A variant's number is its tag, and is never used again.
macro_rules! commands {
    ($(#[$about:meta])* pub enum Command { $($(#[$doc:meta])* $name:ident($payload:ty) = $tag:literal,)* }) => {
        $(#[$about])*
        pub enum Command { $($(#[$doc])* $name($payload),)* }

        impl Command {
            pub(crate) fn tag_and_name(&self) -> (u32, &'static str) {
                match self { $(Self::$name(_) => ($tag, stringify!($name)),)* }
            }

            pub(crate) fn write_payload<S: serde::Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
                match self { $(Self::$name(payload) => payload.serialize(serializer),)* }
            }

            pub(crate) fn read_payload<'de, A>(tag: u32, payload: A) -> Result<Self, A::Error>
            where
                A: serde::de::VariantAccess<'de>,
            {
                match tag {
                    $($tag => payload.newtype_variant().map(Self::$name),)*
                    _ => Err(serde::de::Error::custom(format_args!("no command has the tag {tag}"))),
                }
            }
        }
    };
}
pub(crate) use commands;

/// Release 0.2 has separate commands for some forms of `CreateVm`, `CreateFlavor` and `CreateImage`. Returns
/// that command's tag if this value is such a form.
fn absorbed_tag(command: &Command) -> Option<u32> {
    match command {
        Command::CreateVm(vm) if vm.attachments.is_some() => Some(CONNECTED_VM),
        Command::CreateFlavor(flavor) if flavor.nesting => Some(NESTING_FLAVOR),
        Command::CreateImage(image) if image.firmware != Firmware::Bios || image.origin.is_some() => {
            Some(IMAGE_WITH_ORIGIN)
        }
        _ => None,
    }
}

struct Payload<'a>(&'a Command);

impl Serialize for Payload<'_> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        match (self.0, absorbed_tag(self.0)) {
            (Command::CreateVm(vm), Some(_)) => {
                let VmAttachments { network, disk } =
                    vm.attachments.as_ref().expect("it has this tag for them");
                (vm, network, disk).serialize(serializer)
            }
            (Command::CreateImage(image), Some(_)) => {
                (image, image.firmware, &image.origin).serialize(serializer)
            }
            (command, _) => command.write_payload(serializer),
        }
    }
}

fn read<'de, A: VariantAccess<'de>>(tag: u32, payload: A) -> Result<Command, A::Error> {
    Ok(match tag {
        CONNECTED_VM => {
            let (vm, network, disk) = payload.newtype_variant()?;
            Command::CreateVm(Box::new(CreateVm { attachments: Some(VmAttachments { network, disk }), ..vm }))
        }
        NESTING_FLAVOR => Command::CreateFlavor(CreateFlavor { nesting: true, ..payload.newtype_variant()? }),
        IMAGE_WITH_ORIGIN => {
            let (image, firmware, origin) = payload.newtype_variant()?;
            Command::CreateImage(Box::new(CreateImage { firmware, origin, ..image }))
        }
        _ => Command::read_payload(tag, payload)?,
    })
}

/// Deserialises a command, using the function to map the stored number to the command's tag.
struct CommandVisitor(fn(u32) -> Option<u32>);

impl<'de> Visitor<'de> for CommandVisitor {
    type Value = Command;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a command")
    }

    fn visit_enum<A: EnumAccess<'de>>(self, data: A) -> Result<Command, A::Error> {
        let (number, payload) = data.variant()?;
        read(self.0(number).ok_or_else(|| de::Error::custom("an Amend cannot hold another Amend"))?, payload)
    }
}

impl Serialize for Command {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let (tag, name) = self.tag_and_name();
        let (enum_name, tag) = absorbed_tag(self).map_or((CURRENT, tag), |tag| (ABSORBED, tag));
        serializer.serialize_newtype_variant(enum_name, tag, name, &Payload(self))
    }
}

impl<'de> Deserialize<'de> for Command {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_enum(CURRENT, &[], CommandVisitor(Some))
    }
}

/// The command inside an `Amend`. It is never another `Amend`, so decoding does not recurse.
pub(crate) struct Amended<C>(C);

impl Serialize for Amended<&Command> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let (tag, name) = self.0.tag_and_name();
        let tag = absorbed_tag(self.0).unwrap_or(tag);
        if tag == AMEND {
            return Err(serde::ser::Error::custom("an Amend cannot hold another Amend"));
        }
        let (enum_name, number) = match (0..).zip(AMENDED_TAGS).find(|(_, listed)| *listed == tag) {
            Some((position, _)) => (AMENDED_IN_LEVEL_2, position),
            None => (AMENDED, AMENDED_FROM + tag),
        };
        serializer.serialize_newtype_variant(enum_name, number, name, &Payload(self.0))
    }
}

impl<'de> Deserialize<'de> for Amended<Command> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let tag = |number: u32| match AMENDED_TAGS.get(number as usize) {
            Some(tag) => Some(*tag),
            None => Some(number - AMENDED_FROM).filter(|tag| *tag != AMEND),
        };
        deserializer.deserialize_enum(AMENDED, &[], CommandVisitor(tag)).map(Self)
    }
}

impl Amended<Command> {
    pub(crate) fn write<S: Serializer>(command: &Option<Command>, serializer: S) -> Result<S::Ok, S::Error> {
        command.as_ref().map(Amended).serialize(serializer)
    }

    pub(crate) fn read<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Option<Command>, D::Error> {
        Ok(Option::<Self>::deserialize(deserializer)?.map(|amended| amended.0))
    }
}
