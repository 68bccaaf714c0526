//! The metadata routes of Nova and Cinder. A server's metadata is also what its guest reads from the metadata service.

use std::collections::BTreeMap;

use axum::{Router, http::StatusCode, routing::get};
use scp_client::problem::Code;
use scp_model::{
    Subject,
    resource::annotation::{AnnotationChange, ITEMS_MAX},
};
use scp_server::routes::annotation::may_annotate;
use serde_json::json;

use super::{Cloud, Envelope, Fault, Id, Ids, Os, Reply, Result, Service, empty, input, ok};

pub(super) type Metadata = BTreeMap<String, String>;
/// Finds the object that an id in the path names.
type Owner = fn(&Os, &str) -> Result<Subject>;

pub(super) fn routes(collection: &str, owner: Owner) -> Router<Cloud> {
    let all_items = get(move |os: Os, Id(id): Id| async move { show(&os, owner(&os, &id)?) })
        .put(move |os: Os, id: Id, body: Envelope| {
            set(os, owner, id, body, AnnotationChange::replace_metadata)
        })
        .post(move |os: Os, id: Id, body: Envelope| {
            set(os, owner, id, body, AnnotationChange::merge_metadata)
        });

    let one_item =
        get(move |os: Os, Ids(id, key): Ids| async move { show_item(&os, owner(&os, &id)?, &key) })
            .put(move |os: Os, ids: Ids, body: Envelope| set_item(os, owner, ids, body))
            .delete(move |os: Os, ids: Ids| delete_item(os, owner, ids));
    Router::new()
        .route(&format!("/{collection}/{{id}}/metadata"), all_items)
        .route(&format!("/{collection}/{{id}}/metadata/{{item}}"), one_item)
}

pub(super) fn check(metadata: &Metadata) -> Result<()> {
    input::check_metadata(metadata)?;
    if metadata.len() > ITEMS_MAX {
        return Err(Fault::forbidden(format!("Quota exceeded for metadata items: at most {ITEMS_MAX}.")));
    }
    Ok(())
}

fn show(os: &Os, subject: Subject) -> Reply {
    ok(&json!({ "metadata": os.state.annotations(subject).metadata }))
}

fn show_item(os: &Os, subject: Subject, key: &str) -> Reply {
    let value = os.state.annotations(subject).metadata.get(key);
    ok(&json!({ "meta": { key: value.ok_or_else(|| Fault::not_found("Metadata item", key))? } }))
}

async fn store(os: &mut Os, subject: Subject, change: AnnotationChange) -> Result<()> {
    if let Subject::Vm(id) = subject
        && os.state.compute.vms.get(&id).is_some_and(|vm| vm.control.is_locked)
    {
        may_annotate(os, subject)?;
        return Err(Fault::conflict(format!("Instance {id} is locked.")));
    }

    let stored = os.annotate(subject, change).await;
    stored.map_err(|fault| if fault.is(Code::LimitReached) { fault.with_status(403) } else { fault })
}

async fn set(
    mut os: Os,
    owner: Owner,
    Id(id): Id,
    body: Envelope,
    change: fn(AnnotationChange, Metadata) -> AnnotationChange,
) -> Reply {
    let subject = owner(&os, &id)?;
    let metadata = body.open::<Metadata>("metadata")?;
    check(&metadata)?;
    store(&mut os, subject, change(AnnotationChange::default(), metadata)).await?;
    show(&os, subject)
}

async fn set_item(mut os: Os, owner: Owner, Ids(id, key): Ids, body: Envelope) -> Reply {
    let subject = owner(&os, &id)?;
    let metadata = body.open::<Metadata>("meta")?;
    if !metadata.keys().eq([&key]) {
        return Err(Fault::bad_request("The body has to contain exactly the key in the URL."));
    }

    check(&metadata)?;
    store(&mut os, subject, AnnotationChange::default().merge_metadata(metadata)).await?;
    show_item(&os, subject, &key)
}

async fn delete_item(mut os: Os, owner: Owner, Ids(id, key): Ids) -> Reply {
    let subject = owner(&os, &id)?;
    show_item(&os, subject, &key)?;
    store(&mut os, subject, AnnotationChange::default().remove_metadata(&key)).await?;
    empty(if os.service == Service::Volume { StatusCode::OK } else { StatusCode::NO_CONTENT })
}
