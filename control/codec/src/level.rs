//! Finds the format level that a value needs, by walking it as a serializer that writes nothing.

use std::fmt;

use serde::{
    Serialize, Serializer,
    ser::{
        SerializeMap, SerializeSeq, SerializeStruct, SerializeStructVariant, SerializeTuple,
        SerializeTupleStruct, SerializeTupleVariant,
    },
};

use crate::since::MARKER;

/// Function that returns the format level of an enum variant, given the enum's name and the variant's index.
pub type VariantLevel = fn(&str, u32) -> u32;

/// Returns the format level needed to store a value: the highest level among the enum variants and [added fields](crate::Since)
/// that it uses, or 0 if there are none. Returns `u32::MAX` if the value cannot be encoded.
pub fn level_of(value: &impl Serialize, variant_level: VariantLevel) -> u32 {
    let mut probe = Probe { level: 0, variant_level };
    value.serialize(&mut probe).map_or(u32::MAX, |()| probe.level)
}

struct Probe {
    level: u32,
    variant_level: VariantLevel,
}

impl Probe {
    fn variant(&mut self, name: &str, index: u32) -> &mut Self {
        let level = if name == MARKER { index } else { (self.variant_level)(name, index) };
        self.level = self.level.max(level);
        self
    }
}

type Text = &'static str;

/// Implements the serializer methods for values that do not affect the required format level.
macro_rules! ignored {
    ($($method:ident($($argument:ty),*) -> $result:ty = |$probe:ident| $value:expr;)*) => {$(
        fn $method(self, $(_: $argument),*) -> Result<$result, fmt::Error> {
            let $probe = self;
            Ok($value)
        }
    )*};
    ($($method:ident($argument:ty))*) => {
        ignored! { $($method($argument) -> () = |_probe| ();)* }
    };
}

impl Serializer for &mut Probe {
    type Ok = ();
    type Error = fmt::Error;
    type SerializeSeq = Self;
    type SerializeTuple = Self;
    type SerializeTupleStruct = Self;
    type SerializeTupleVariant = Self;
    type SerializeMap = Self;
    type SerializeStruct = Self;
    type SerializeStructVariant = Self;

    ignored! {
        serialize_bool(bool) serialize_char(char) serialize_str(&str) serialize_bytes(&[u8])
        serialize_i8(i8) serialize_i16(i16) serialize_i32(i32) serialize_i64(i64) serialize_i128(i128)
        serialize_u8(u8) serialize_u16(u16) serialize_u32(u32) serialize_u64(u64) serialize_u128(u128)
        serialize_f32(f32) serialize_f64(f64) serialize_unit_struct(Text)
    }

    ignored! {
        serialize_none() -> () = |_probe| ();
        serialize_unit() -> () = |_probe| ();
        serialize_seq(Option<usize>) -> Self = |probe| probe;
        serialize_map(Option<usize>) -> Self = |probe| probe;
        serialize_tuple(usize) -> Self = |probe| probe;
        serialize_tuple_struct(Text, usize) -> Self = |probe| probe;
        serialize_struct(Text, usize) -> Self = |probe| probe;
    }

    fn is_human_readable(&self) -> bool {
        false
    }

    fn serialize_some<T: Serialize + ?Sized>(self, value: &T) -> fmt::Result {
        value.serialize(self)
    }

    fn serialize_newtype_struct<T: Serialize + ?Sized>(self, _: Text, value: &T) -> fmt::Result {
        value.serialize(self)
    }

    fn serialize_unit_variant(self, name: Text, index: u32, _: Text) -> fmt::Result {
        self.variant(name, index);
        Ok(())
    }

    fn serialize_newtype_variant<T: Serialize + ?Sized>(
        self,
        name: Text,
        index: u32,
        _: Text,
        value: &T,
    ) -> fmt::Result {
        value.serialize(self.variant(name, index))
    }

    fn serialize_tuple_variant(self, name: Text, index: u32, _: Text, _: usize) -> Result<Self, fmt::Error> {
        Ok(self.variant(name, index))
    }

    fn serialize_struct_variant(self, name: Text, index: u32, _: Text, _: usize) -> Result<Self, fmt::Error> {
        Ok(self.variant(name, index))
    }
}

/// The level of a list, map or struct is the highest level of its elements.
macro_rules! compound {
    ($($kind:ident { $($method:ident($($key:ty)?))* })*) => {$(
        impl $kind for &mut Probe {
            type Ok = ();
            type Error = fmt::Error;

            $(fn $method<T: Serialize + ?Sized>(&mut self, $(_: $key,)? value: &T) -> fmt::Result {
                value.serialize(&mut **self)
            })*

            fn end(self) -> fmt::Result {
                Ok(())
            }
        }
    )*};
}

compound! {
    SerializeSeq { serialize_element() }
    SerializeTuple { serialize_element() }
    SerializeTupleStruct { serialize_field() }
    SerializeTupleVariant { serialize_field() }
    SerializeMap { serialize_key() serialize_value() }
    SerializeStruct { serialize_field(Text) }
    SerializeStructVariant { serialize_field(Text) }
}
