//! Sub-requests that a route makes on behalf of its caller. Afterwards the call's state includes their effects.

use axum::extract::Path;
use scp_cluster::Consistency;

use super::{Made, Served, change, create};
use crate::{
    body::{Body, Params},
    call::{Answer, Call},
    labels::Labelled,
    v1::{self, Problem},
};

pub(super) fn unlabelled<T>(rest: T) -> Body<Labelled<T>> {
    Body(Labelled { labels: v1::LabelsSet::new(), is_alone: false, rest })
}

pub(super) async fn change_by<T: Served>(call: Call, id: &str, body: T::Change) -> Answer {
    change::<T>(call, Path(id.to_owned()), Params(v1::OneQuery::default()), unlabelled(body)).await
}

/// Refreshes the call's state after a sub-request. A stale read suffices, because the sub-request has waited
/// until this node applied its commit.
pub(super) async fn after(call: &mut Call, answer: Answer) -> Result<(), Problem> {
    answer?;
    call.state = call.cluster().read(Consistency::Stale).await?.state;
    Ok(())
}

pub(crate) async fn create_as_step<T: Made>(call: &mut Call, order: T::Create) -> Result<(), Problem> {
    let answer = create::<T>(call.step(), Params(v1::CreateQuery::default()), unlabelled(order)).await;
    after(call, answer).await
}

pub(crate) async fn change_as_step<T: Served>(
    call: &mut Call,
    id: &str,
    body: T::Change,
) -> Result<(), Problem> {
    let answer = change_by::<T>(call.step(), id, body).await;
    after(call, answer).await
}
