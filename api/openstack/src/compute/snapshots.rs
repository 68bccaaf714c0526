//! Nova's view of Cinder's snapshots.

use scp_model::image::{Image, ImageSource};
use serde_json::{Value, json};

use crate::{Envelope, Id, Os, Query, Reply, ok, volume::snapshots};

fn view(os: &Os, image: &Image, source: ImageSource) -> Value {
    let cinder = snapshots::view(os, image, source);
    let fields = [
        ("id", "id"),
        ("status", "status"),
        ("size", "size"),
        ("volumeId", "volume_id"),
        ("displayName", "name"),
        ("displayDescription", "description"),
        ("createdAt", "created_at"),
    ];
    fields.into_iter().map(|(key, from)| (key, cinder[from].clone())).collect()
}

pub(super) async fn list(os: Os, mut query: Query) -> Reply {
    let page = query.page(&os, &[])?;
    query.finish()?;
    let own = snapshots::all(&os).filter(|(image, _)| image.project == os.project).collect();
    let paged = page.of(&os, own, |(image, _), _| json!(image.id.to_string()))?;
    let views: Vec<Value> = paged.items.into_iter().map(|(image, source)| view(&os, image, source)).collect();
    ok(&json!({ "snapshots": views }))
}

pub(super) async fn show(os: Os, Id(id): Id) -> Reply {
    let (image, source) = snapshots::find(&os, &id)?;
    ok(&json!({ "snapshot": view(&os, image, source) }))
}

pub(super) async fn create(mut os: Os, body: Envelope) -> Reply {
    let id = snapshots::take_requested(&mut os, body).await?;
    show(os, Id(id.to_string())).await
}
