//! The stored types, as the sources declare them, still match the released formats in `src/released/formats.txt`.
//!
//! Whoever makes a release runs this test with `RELEASE=1`, which adds what is new to that file.

#![allow(clippy::unwrap_used, reason = "helpers of tests fail as tests do")]
#![allow(clippy::disallowed_methods, reason = "the test reads the sources; the model itself reads nothing")]

use std::{
    collections::{BTreeMap, BTreeSet},
    fs,
    path::Path,
};

use quote::ToTokens;
use scp_model::{Level, released::FORMATS};
use syn::{Attribute, Fields, Item};

/// The top-level stored types: those of Raft log entries, state snapshots, audit notes and command responses.
/// Every other stored type is contained in one of them.
const ROOTS: [&str; 4] = ["Proposal", "Row", "AuditNote", "Answer"];

/// Types that are not stored, but have the same name as a stored type. They belong to messages, or to the
/// configuration that nodes derive.
const NAMESAKES: [(&str, &str); 8] = [
    ("app/order.rs", "Work"),
    ("network/node.rs", "Policy"),
    ("network/node.rs", "Router"),
    ("network/node.rs", "Service"),
    ("network/node.rs", "Subnet"),
    ("endpoint.rs", "Place"),
    ("staff.rs", "Person"),
    ("verdict/traffic/mod.rs", "Failures"),
];

/// A field of a struct or a variant of an enum.
#[derive(Debug, Clone, PartialEq)]
struct Member {
    name: String,
    shape: String,
}

#[derive(Debug, Clone, PartialEq)]
struct Type {
    is_enum: bool,
    /// The type's serde attributes.
    attributes: String,
    members: Vec<Member>,
}

type Types = BTreeMap<String, Type>;

fn text(tokens: &impl ToTokens) -> String {
    tokens.to_token_stream().to_string().replace(' ', "")
}

fn serde_attributes(attributes: &[Attribute]) -> String {
    attributes.iter().filter(|attribute| attribute.path().is_ident("serde")).map(text).collect()
}

fn words(text: &str) -> impl Iterator<Item = &str> {
    text.split(|c: char| !c.is_alphanumeric() && c != '_')
}

/// The name of a field's type. A `Text` is stored as a `String`.
fn stored_as(field_type: &syn::Type) -> String {
    let name = text(field_type).replace("crate::Text", "Text").replace("scp_model::Text", "Text");
    let parts = name.split_inclusive(|c: char| !c.is_alphanumeric() && c != '_');
    let stored = |part: &str| match words(part).next() {
        Some("Text") => part.replacen("Text", "String", 1),
        _ => part.to_owned(),
    };
    parts.map(stored).collect()
}

/// Lists the fields, except those added after level `released`, which do not change that release's bytes.
fn fields(fields: &Fields, released: u32) -> Vec<Member> {
    let unreleased: Vec<_> =
        (released + 1..=Level::KNOWN.0).map(|level| format!("Since::<{level}>")).collect();
    let member = |field: &syn::Field| Member {
        name: field.ident.as_ref().map_or_else(|| "_".to_owned(), text),
        shape: stored_as(&field.ty) + &serde_attributes(&field.attrs),
    };
    let is_released = |member: &Member| !unreleased.iter().any(|mark| member.shape.contains(mark));
    fields.iter().map(member).filter(is_released).collect()
}

fn variant(variant: &syn::Variant, released: u32) -> Member {
    let field = |Member { name, shape }| if name == "_" { shape } else { format!("{name}:{shape}") };
    let fields: Vec<_> = fields(&variant.fields, released).into_iter().map(field).collect();
    let tag = variant.discriminant.as_ref().map(|(_, tag)| format!("={}", text(tag))).unwrap_or_default();
    let shape = format!("({}){tag}{}", fields.join(", "), serde_attributes(&variant.attrs));
    Member { name: text(&variant.ident), shape }
}

/// The deserialisable types that a source file declares.
fn declared(source: &str, released: u32) -> Vec<(String, Type)> {
    let is_read = |attributes: &[Attribute]| attributes.iter().any(|it| text(it).contains("Deserialize"));
    let of_enum = |item: syn::ItemEnum| {
        let members = item.variants.iter().map(|it| variant(it, released)).collect();
        (text(&item.ident), Type { is_enum: true, attributes: serde_attributes(&item.attrs), members })
    };

    let of_kinds = |mut spec: syn::ItemEnum| {
        spec.variants.iter_mut().for_each(|variant| variant.discriminant = None);
        let mut kind = syn::ItemEnum { ident: quote::format_ident!("Kind"), ..spec.clone() };
        kind.variants.iter_mut().for_each(|variant| variant.fields = Fields::Unit);
        vec![of_enum(spec), of_enum(kind)]
    };

    let of_item = |item| match item {
        Item::Struct(item) if is_read(&item.attrs) => {
            let (attributes, members) = (serde_attributes(&item.attrs), fields(&item.fields, released));
            Some((text(&item.ident), Type { is_enum: false, attributes, members }))
        }
        Item::Type(item) => {
            let members = vec![Member { name: "_".into(), shape: text(&item.ty) }];
            Some((text(&item.ident), Type { is_enum: false, attributes: String::new(), members }))
        }
        Item::Enum(item) if is_read(&item.attrs) => Some(of_enum(item)),
        Item::Macro(item) if item.mac.path.is_ident("commands") => {
            Some(of_enum(item.mac.parse_body().unwrap()))
        }
        _ => None,
    };

    let types = syn::parse_file(source).unwrap().items.into_iter().flat_map(|item| match item {
        Item::Macro(item) if item.mac.path.is_ident("kinds") => of_kinds(item.mac.parse_body().unwrap()),
        item => of_item(item).into_iter().collect(),
    });
    types.collect()
}

fn declared_below(dir: &Path, released: u32) -> Vec<(String, Type)> {
    let mut types = Vec::new();
    for path in fs::read_dir(dir).unwrap().map(|entry| entry.unwrap().path()) {
        if path.is_dir() {
            types.extend(declared_below(&path, released));
        } else if path.extension().is_some_and(|extension| extension == "rs") {
            let is_namesake = |name: &str| NAMESAKES.iter().any(|it| path.ends_with(it.0) && name == it.1);
            let found = declared(&fs::read_to_string(&path).unwrap(), released);
            types.extend(found.into_iter().filter(|(name, _)| !is_namesake(name)));
        }
    }
    types
}

/// All currently stored types, without the fields added after level `released`.
fn stored(released: u32) -> Types {
    let here = Path::new(env!("CARGO_MANIFEST_DIR"));
    let all = ["src", "../state/src"].map(|dir| declared_below(&here.join(dir), released)).concat();

    // `VmAttachments` has a custom encoding that consists of these two types.
    let mut wanted: BTreeSet<String> =
        ROOTS.into_iter().chain(["VmNetwork", "VmDisk"]).map(Into::into).collect();
    let mut types = Types::new();
    while let Some(name) = wanted.pop_first() {
        let mut found = all.iter().filter(|(known, _)| *known == name);
        let Some((_, first)) = found.next().filter(|_| !types.contains_key(&name)) else { continue };
        assert!(
            found.next().is_none(),
            "two types are called {name}: the levels of variants are found by name"
        );
        let shapes = first.members.iter().map(|member| &member.shape).chain([&first.attributes]);
        wanted.extend(shapes.flat_map(|shape| words(shape)).map(Into::into));
        types.insert(name, first.clone());
    }

    types
}

/// The released types, and the level of each member.
fn frozen() -> (Types, BTreeMap<(String, String), u32>) {
    let (mut types, mut levels, mut current) = (Types::new(), BTreeMap::new(), String::new());
    for line in FORMATS.lines() {
        let mut parts = line.trim_start().splitn(3, ' ').map(str::to_owned);
        let [first, name, rest] = [(); 3].map(|()| parts.next().unwrap_or_default());
        if let Ok(level) = first.parse() {
            levels.insert((current.clone(), name.clone()), level);
            types.get_mut(&current).unwrap().members.push(Member { name, shape: rest });
        } else {
            types.insert(
                name.clone(),
                Type { is_enum: first == "enum", attributes: rest, members: Vec::new() },
            );
            current = name;
        }
    }
    (types, levels)
}

/// Compares a type's released form (`then`) with its current one (`now`). Returns why the release of format
/// level `released` would misread it, if it would.
fn departure(then: &Type, now: Option<&Type>, released: u32) -> Option<String> {
    let Some(now) = now.filter(|now| (now.is_enum, &now.attributes) == (then.is_enum, &then.attributes))
    else {
        return Some("is gone, or has other serde attributes".into());
    };
    if now.members == then.members {
        return None;
    }

    let has_new_variants = now.is_enum && now.members.starts_with(&then.members);
    if has_new_variants {
        return (Level::KNOWN.0 == released).then(|| "has a new variant: raise PROTOCOL first".into());
    }

    let changed = now.members.iter().find(|member| !then.members.contains(member));
    let changed = changed.map_or("a member that was removed or moved", |member| &member.name);
    Some(format!(
        "differs at {changed}. Mark a new field with #[serde(default, with = \"Since::<{}>\")], and put a new variant last",
        released + 1
    ))
}

fn release(levels: &BTreeMap<(String, String), u32>) {
    let mut lines = Vec::new();
    for (name, Type { is_enum, attributes, members }) in stored(Level::KNOWN.0) {
        lines.push(format!("{} {name} {attributes}", if is_enum { "enum" } else { "struct" }));
        for member in members {
            let level = levels.get(&(name.clone(), member.name.clone())).unwrap_or(&Level::KNOWN.0);
            lines.push(format!("  {level} {} {}", member.name, member.shape));
        }
    }

    let text: String = lines.iter().map(|line| format!("{}\n", line.trim_end())).collect();
    fs::write(concat!(env!("CARGO_MANIFEST_DIR"), "/src/released/formats.txt"), text).unwrap();
}

#[test]
fn stored_types_keep_their_released_formats() {
    let (then, levels) = frozen();
    let released = levels.values().copied().max().unwrap_or_default();
    let now = stored(released);
    let departed = |(name, then)| Some(format!("{name} {}", departure(then, now.get(name), released)?));
    let departures: Vec<_> = then.iter().filter_map(departed).collect();
    assert!(departures.is_empty(), "see docs/guides/add-a-field.md\n{}", departures.join("\n"));

    if std::env::var_os("RELEASE").is_some() {
        return release(&levels);
    }

    assert!(then.len() > 100, "only {} types are frozen", then.len());
}

#[test]
fn a_change_that_the_release_would_misread_is_found() {
    let released = Level::KNOWN.0 - 1;
    let read = |source: &str| declared(&format!("#[derive(Deserialize)] {source}"), released).remove(0).1;
    let is_refused = |then: &str, now: &str| departure(&read(then), Some(&read(now)), released).is_some();
    let added =
        |level| format!("struct A {{ a: u8, #[serde(default, with = \"Since::<{level}>\")] b: bool }}");
    assert!(!is_refused("struct A { a: u8 }", &added(released + 1)));
    assert!(!is_refused("enum E { X, Y }", "enum E { X, Y, Z }"));

    for now in [&added(released), &added(released + 2), "struct A { a: u8, b: bool }", "struct A { a: u16 }"]
    {
        assert!(is_refused("struct A { a: u8 }", now), "{now}");
    }
    assert!(is_refused("struct A { a: u8 }", "struct A { a: u8, #[serde(skip)] b: bool }"));
    assert!(is_refused("enum E { X, Y }", "enum E { X, Z, Y }"));
    assert!(is_refused("enum E { X { a: u8 } }", "enum E { X { a: u8, b: u8 } }"));
}
