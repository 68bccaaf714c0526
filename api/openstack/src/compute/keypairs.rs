//! Key pairs. They belong to the project, whereas in Nova they belong to a user.

use axum::http::StatusCode;
use data_encoding::BASE64;
use md5::{Digest as _, Md5};
use scp_api_core::authorize::{Action, Scope};
use scp_client::input::ssh_key;
use scp_model::{Subject, resource::annotation::AnnotationChange, tenancy::Keypair};
use scp_server::ssh_keys::public_key;
use scp_state::NameScope;
use serde::Deserialize;
use serde_json::{Value, json};

use crate::{Envelope, Fault, Id, Os, Query, Reply, Result, V1, empty, hex, ok, time};

/// Attribute that keeps the key as it was uploaded, if the platform has normalised it, because Terraform
/// compares the text.
const UPLOADED: &str = "public_key";

fn own(os: &Os) -> impl Iterator<Item = &Keypair> {
    os.state.tenancy.keypairs.values().filter(|keypair| keypair.project == os.project)
}

pub(super) fn find<'a>(os: &'a Os, name: &str) -> Result<&'a Keypair> {
    let found = own(os).find(|keypair| os.state.display_name(Subject::Keypair(keypair.id)) == name);
    found.ok_or_else(|| Fault::not_found("Keypair", name))
}

/// MD5 with colons, as Nova shows it.
fn fingerprint(line: &str) -> String {
    let key = BASE64.decode(line.split(' ').nth(1).unwrap_or_default().as_bytes()).unwrap_or_default();
    Md5::digest(key).iter().map(|byte| format!("{byte:02x}")).collect::<Vec<_>>().join(":")
}

fn view(os: &Os, keypair: &Keypair) -> Value {
    let subject = Subject::Keypair(keypair.id);
    let text = os.state.annotations(subject).attribute(UPLOADED).unwrap_or(&keypair.public_key);
    json!({ "name": os.state.display_name(subject), "public_key": text, "fingerprint": fingerprint(&keypair.public_key) })
}

pub(super) async fn list(os: Os, mut query: Query) -> Reply {
    os.may(Action::KeypairRead, Scope::Project(os.project))?;

    let marker = query.take("marker");
    let limit = query.number("limit")?;
    query.finish()?;

    let marker = marker.map(|name| find(&os, &name).map_err(|fault| fault.with_status(400))).transpose()?;
    let after = own(&os).filter(|keypair| marker.is_none_or(|marker| keypair.id > marker.id));
    let page = after.take(limit.map_or(usize::MAX, |limit| limit as usize));
    let keypairs: Vec<Value> = page.map(|keypair| json!({ "keypair": view(&os, keypair) })).collect();
    ok(&json!({ "keypairs": keypairs }))
}

pub(super) async fn show(os: Os, Id(name): Id) -> Reply {
    os.may(Action::KeypairRead, Scope::Project(os.project))?;
    let keypair = find(&os, &name)?;

    let mut view = view(&os, keypair);
    for (key, value) in [
        // Nova shows a database row number here, so derive a number from the id.
        ("id", json!(keypair.id.0.as_u128() as u32 >> 1)),
        ("user_id", json!(os.creator(Subject::Keypair(keypair.id)))),
        ("created_at", json!(time::micros(keypair.created_at))),
        ("updated_at", Value::Null),
        ("deleted_at", Value::Null),
        ("deleted", json!(false)),
    ] {
        view[key] = value;
    }

    ok(&json!({ "keypair": view }))
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct NewKeypair {
    name: String,
    public_key: Option<String>,
    /// A field of microversion 2.2. Horizon sends it regardless of the microversion.
    #[serde(rename = "type")]
    kind: Option<String>,
}

pub(super) async fn create(mut os: Os, body: Envelope) -> Reply {
    os.may(Action::KeypairManage, Scope::Project(os.project))?;

    let NewKeypair { name, public_key: uploaded, kind } = body.open("keypair")?;
    if kind.is_some_and(|kind| kind != "ssh") {
        return Err(Fault::unsupported("A key pair of another type than ssh"));
    }
    super::check_name(&name)?;
    if !name.chars().all(|c| c.is_ascii_alphanumeric() || "_-@. ".contains(c)) {
        return Err(Fault::bad_request("Invalid input for name: use letters, digits, spaces and '_-@.'."));
    }
    if find(&os, &name).is_ok() {
        return Err(Fault::conflict(format!("Key pair '{name}' already exists.")));
    }

    let (text, private) = match uploaded {
        Some(text) => (text, None),
        None => {
            let pair = ssh_key::pair(rand::random(), "generated");
            (pair.public, Some(pair.private))
        }
    };

    let line =
        public_key(&text).map_err(|why| Fault::bad_request(format!("Keypair data is invalid: {why}.")))?;
    let annotations = AnnotationChange::default().attribute(UPLOADED, (text != line).then_some(text));

    let project = os.project;
    let request = |_: &Os, name: String| {
        let body = json!({ "name": name, "project": project.to_string(), "public_key": line });
        Ok(V1::post("/v1/keypairs", &body).annotations(annotations.clone()))
    };
    os.create(NameScope::Keypairs(project), &name, request).await?;

    let mut view = view(&os, find(&os, &name)?);
    view["user_id"] = json!(hex(os.user.0));
    if let Some(private) = private {
        view["private_key"] = json!(private);
    }

    ok(&json!({ "keypair": view }))
}

pub(super) async fn delete(mut os: Os, Id(name): Id) -> Reply {
    let id = find(&os, &name)?.id;
    os.run(V1::delete(format!("/v1/keypairs/{id}"))).await?;
    empty(StatusCode::ACCEPTED)
}
