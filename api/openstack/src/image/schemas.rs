//! The JSON schemas from which python-glanceclient builds its models.

use serde_json::{Map, Value, json};

use super::declared::FORMATS;
use crate::{Fault, Id, Os, Reply, ok};

/// The fields of an image, with their JSON types. Every other key is a property.
pub(super) const FIELDS: [(&str, &[&str]); 22] = [
    ("id", &["string"]),
    ("name", &["null", "string"]),
    ("status", &["string"]),
    ("visibility", &["string"]),
    ("owner", &["string"]),
    ("protected", &["boolean"]),
    ("os_hidden", &["boolean"]),
    ("disk_format", &["null", "string"]),
    ("container_format", &["null", "string"]),
    ("size", &["null", "integer"]),
    ("virtual_size", &["null", "integer"]),
    ("checksum", &["null", "string"]),
    ("os_hash_algo", &["null", "string"]),
    ("os_hash_value", &["null", "string"]),
    ("min_disk", &["integer"]),
    ("min_ram", &["integer"]),
    ("tags", &["array"]),
    ("created_at", &["string"]),
    ("updated_at", &["string"]),
    ("self", &["string"]),
    ("file", &["string"]),
    ("schema", &["string"]),
];

fn image() -> Value {
    let field = |types: &[&str]| match types {
        ["array"] => json!({ "type": "array", "items": { "type": "string" } }),
        [only] => json!({ "type": only }),
        _ => json!({ "type": types }),
    };
    let mut properties: Map<_, _> =
        FIELDS.iter().map(|(name, types)| ((*name).to_owned(), field(types))).collect();

    // List the supported disk formats in the schema, from which Horizon takes the choices that it offers.
    let formats = FORMATS.into_iter().map(|format| Some(format.name)).chain([None]);
    properties["disk_format"]["enum"] = json!(formats.collect::<Vec<_>>());
    json!({ "name": "image", "properties": properties, "additionalProperties": { "type": "string" } })
}

fn member() -> Value {
    let fields = ["image_id", "member_id", "status", "created_at", "updated_at", "schema"];
    let properties: Map<_, _> =
        fields.iter().map(|name| ((*name).to_owned(), json!({ "type": "string" }))).collect();
    json!({ "name": "member", "properties": properties })
}

fn list(name: &str, item: &Value) -> Value {
    let text = json!({ "type": "string" });
    let properties =
        json!({ name: { "type": "array", "items": item }, "first": text, "next": text, "schema": text });
    json!({ "name": name, "properties": properties })
}

pub(super) async fn show(_: Os, Id(name): Id) -> Reply {
    ok(&match name.as_str() {
        "image" => image(),
        "images" => list("images", &image()),
        "member" => member(),
        "members" => list("members", &member()),
        _ => return Err(Fault::not_found("Schema", &name)),
    })
}

/// Returns the schema of metadata namespaces, which python-glanceclient reads before it lists them.
pub(super) async fn namespace(_: Os) -> Reply {
    ok(&json!({ "name": "namespace", "properties": { "namespace": { "type": "string" } } }))
}
