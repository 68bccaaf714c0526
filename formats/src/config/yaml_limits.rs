//! Refuses YAML whose reading would take much more time or memory than its size suggests.

use std::{cell::Cell, fmt};

use serde::de::{
    DeserializeSeed, Deserializer, EnumAccess, Error, MapAccess, SeqAccess, VariantAccess, Visitor,
};

/// Maximum number of brackets. The scanner's time grows with the square of the nesting.
const BRACKETS_MAX: usize = 5_000;
/// Maximum size with every alias replaced by its anchor's content.
const EXPANDED_BYTES_MAX: usize = 4 << 20;
/// Memory overhead of a value in addition to its text.
const VALUE_BYTES: usize = 64;

pub(crate) fn check(text: &str) -> Result<(), String> {
    if text.bytes().filter(|byte| matches!(byte, b'[' | b'{')).count() > BRACKETS_MAX {
        return Err(format!("has more than {BRACKETS_MAX} opening brackets"));
    }

    let bytes = Cell::new(0);
    // Ignore syntax errors here: the caller's own parse reports them.
    let _ = Counter(&bytes).deserialize(serde_yaml_ng::Deserializer::from_str(text));
    match bytes.get() > EXPANDED_BYTES_MAX {
        true => Err(format!("has more than {} MiB when its aliases are expanded", EXPANDED_BYTES_MAX >> 20)),
        false => Ok(()),
    }
}

/// Adds up the sizes of all values, stores none, and fails at the limit.
#[derive(Clone, Copy)]
struct Counter<'a>(&'a Cell<usize>);

impl Counter<'_> {
    fn add<E: Error>(self, bytes: usize) -> Result<(), E> {
        self.0.set(self.0.get() + bytes);
        if self.0.get() > EXPANDED_BYTES_MAX { Err(E::custom("too large")) } else { Ok(()) }
    }
}

impl<'de> DeserializeSeed<'de> for Counter<'_> {
    type Value = ();

    fn deserialize<D: Deserializer<'de>>(self, deserializer: D) -> Result<(), D::Error> {
        self.add(VALUE_BYTES)?;
        deserializer.deserialize_any(self)
    }
}

macro_rules! scalars {
    ($($visit:ident($($kind:ty)?))*) => {$(
        fn $visit<E: Error>(self $(, _: $kind)?) -> Result<(), E> {
            Ok(())
        }
    )*};
}

impl<'de> Visitor<'de> for Counter<'_> {
    type Value = ();

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("any value")
    }

    scalars! {
        visit_bool(bool) visit_i64(i64) visit_u64(u64) visit_i128(i128) visit_u128(u128) visit_f64(f64) visit_unit() visit_none()
    }

    fn visit_str<E: Error>(self, text: &str) -> Result<(), E> {
        self.add(text.len())
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut items: A) -> Result<(), A::Error> {
        while items.next_element_seed(self)?.is_some() {}
        Ok(())
    }

    fn visit_map<A: MapAccess<'de>>(self, mut entries: A) -> Result<(), A::Error> {
        while entries.next_entry_seed(self, self)?.is_some() {}
        Ok(())
    }

    /// Counts a tagged YAML value.
    fn visit_enum<A: EnumAccess<'de>>(self, tagged: A) -> Result<(), A::Error> {
        let (_, variant) = tagged.variant_seed(self)?;
        variant.newtype_variant_seed(self)
    }
}

#[cfg(test)]
mod tests {
    use super::check;

    #[test]
    fn aliases_and_brackets_are_bounded() {
        let aliases =
            |tag: &str| format!("a: &a {}\nb: {tag} [{}]", "x".repeat(40_000), "*a,".repeat(10_000));
        for text in [aliases(""), aliases("!tagged")] {
            assert!(check(&text).is_err_and(|why| why.contains("aliases")));
        }
        assert!(check(&"[".repeat(80_000)).is_err_and(|why| why.contains("brackets")));
        assert_eq!(check("base: &base {memory: 1G}\napplications:\n- <<: *base\n  instances: 2\n"), Ok(()));
    }
}
