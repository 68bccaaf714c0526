//! The tags of networks, subnets, ports, routers, floating IPs and security groups.

use axum::{Router, http::StatusCode, routing::get};
use scp_model::{Kind, ResourceKey, Subject, resource::annotation::AnnotationChange};
use serde_json::{Value, json};

use super::{
    collection::Collection,
    security_groups::{SecurityGroups, stored_group},
};
use crate::{Cloud, Envelope, Fault, Id, Ids, Os, Reply, Result, created, empty, ok};

const KINDS: [Kind; 7] = [
    Kind::Network,
    Kind::ExternalNetwork,
    Kind::Subnet,
    Kind::Port,
    Kind::Router,
    Kind::FloatingIp,
    Kind::SecurityGroup,
];

pub(super) fn routes<C: Collection>() -> Router<Cloud> {
    let all = get(index::<C>).put(replace::<C>).post(extend::<C>).delete(clear::<C>);
    Router::new().route(&format!("/{}/{{id}}/tags", C::PATH), all).route(
        &format!("/{}/{{id}}/tags/{{tag}}", C::PATH),
        get(check::<C>).put(add::<C>).delete(remove::<C>),
    )
}

fn tags<C: Collection>(os: &Os, id: &str) -> Result<Value> {
    Ok(json!({ "tags": C::view(os, id)?["tags"] }))
}

fn has<C: Collection>(os: &Os, id: &str, tag: &str) -> Result<()> {
    let has_it =
        C::view(os, id)?["tags"].as_array().is_some_and(|tags| tags.iter().any(|existing| existing == tag));
    if has_it { Ok(()) } else { Err(Fault::not_found("Tag", tag)) }
}

async fn change<C: Collection>(os: &mut Os, id: &str, change: AnnotationChange) -> Result<()> {
    C::view(os, id)?;
    if C::KEY == SecurityGroups::KEY {
        stored_group(os, id).await?;
    }

    // Search only the resource kinds of this collection, because two kinds can use the same id.
    let kinds =
        KINDS.into_iter().filter(|kind| kind.word().replace('_', "").ends_with(&C::KEY.replace('_', "")));
    let mut keys = kinds.filter_map(|kind| Some(ResourceKey { kind, id: id.parse().ok()? }));
    let key = keys
        .find(|key| os.state.resources.get(key).is_some_and(|resource| os.sees_project(resource.project)));
    let key = key.ok_or_else(|| Fault::unsupported("Tagging a router's interface or an external subnet"))?;
    os.annotate(Subject::Resource(key), change).await
}

async fn index<C: Collection>(os: Os, Id(id): Id) -> Reply {
    ok(&tags::<C>(&os, &id)?)
}

async fn replace<C: Collection>(mut os: Os, Id(id): Id, body: Envelope) -> Reply {
    change::<C>(&mut os, &id, AnnotationChange::default().replace_tags(body.open::<Vec<String>>("tags")?))
        .await?;
    ok(&tags::<C>(&os, &id)?)
}

async fn extend<C: Collection>(mut os: Os, Id(id): Id, body: Envelope) -> Reply {
    let listed: Vec<String> = body.open("tags")?;
    let added = listed.iter().fold(AnnotationChange::default(), |change, tag| change.add_tag(tag));
    change::<C>(&mut os, &id, added).await?;
    created(&tags::<C>(&os, &id)?)
}

async fn clear<C: Collection>(mut os: Os, Id(id): Id) -> Reply {
    change::<C>(&mut os, &id, AnnotationChange::default().replace_tags([])).await?;
    empty(StatusCode::NO_CONTENT)
}

async fn check<C: Collection>(os: Os, Ids(id, tag): Ids) -> Reply {
    has::<C>(&os, &id, &tag)?;
    empty(StatusCode::NO_CONTENT)
}

async fn add<C: Collection>(mut os: Os, Ids(id, tag): Ids) -> Reply {
    change::<C>(&mut os, &id, AnnotationChange::default().add_tag(&tag)).await?;
    created(&Value::Null)
}

async fn remove<C: Collection>(mut os: Os, Ids(id, tag): Ids) -> Reply {
    has::<C>(&os, &id, &tag)?;
    change::<C>(&mut os, &id, AnnotationChange::default().remove_tag(&tag)).await?;
    empty(StatusCode::NO_CONTENT)
}
