//! Pool members: servers of the project, each at the first address of its first port. A pool's members share one TCP port.

use std::net::IpAddr;

use axum::{Router, http::StatusCode, routing::get};
use scp_client::v1;
use scp_model::{ResourceId, VmId, resource::annotation::AnnotationChange, vm::Vm};
use serde::Deserialize;
use serde_json::{Value, json};

use super::{
    parts::{self, Balancer, Part, edit, open},
    subnet_at,
};
use crate::{Cloud, Envelope, Fault, Id, Ids, Os, Query, Reply, Result, V1, created, empty, ok};

pub(super) fn routes() -> Router<Cloud> {
    Router::new()
        .route("/lbaas/pools/{id}/members", get(list).post(create))
        .route("/lbaas/pools/{id}/members/{member}", get(show).put(update).delete(delete))
}

fn fixed_fields() -> Value {
    json!({ "admin_state_up": true, "weight": 1, "backup": false, "monitor_address": null, "monitor_port": null, "tags": [] })
}

/// Returns the VM's address to which the router sends balanced traffic, and the id of that address's subnet.
fn address_and_subnet(os: &Os, vm: &Vm) -> Option<(IpAddr, String)> {
    let (network, address) = os.state.balanced_address(vm)?;
    Some((address, subnet_at(os, network, address)?.id.to_string()))
}

fn view(balancer: Balancer<'_>, vm: &Vm, health: &[v1::MemberHealth]) -> Value {
    let healthy =
        health.iter().find(|health| health.vm.id == vm.id.to_string()).and_then(|health| health.healthy);
    let (address, subnet) = address_and_subnet(balancer.os, vm).unzip();
    let operating_status = if balancer.has(Part::Monitor) {
        match healthy {
            Some(true) => "ONLINE",
            Some(false) => "ERROR",
            None => "OFFLINE",
        }
    } else {
        "NO_MONITOR"
    };

    let own = json!({
        "address": address,
        "subnet_id": subnet,
        "protocol_port": balancer.spec.member_port,
        "operating_status": operating_status,
    });
    balancer.view(Part::Member(vm.id), own, fixed_fields())
}

/// All members of a pool, with the results of their health checks.
async fn views(os: &mut Os, pool: &str) -> Result<Vec<Value>> {
    let balancer = parts::find(os, Part::Pool, pool)?;
    let health = if balancer.has(Part::Monitor) {
        let request = V1::get(format!("/v1/load-balancers/{}/health", balancer.resource.id));
        os.fetch::<v1::LoadBalancerHealth>(request).await?.members
    } else {
        Vec::new()
    };

    let balancer = parts::find(os, Part::Pool, pool)?;
    Ok(balancer.members().into_iter().map(|vm| view(balancer, vm, &health)).collect())
}

async fn member_view(os: &mut Os, pool: &str, id: &str) -> Result<Value> {
    let found = views(os, pool).await?.into_iter().find(|view| view["id"] == id);
    Ok(json!({ "member": found.ok_or_else(|| Fault::not_found("Member", id))? }))
}

fn find(os: &Os, pool: &str, id: &str) -> Result<(ResourceId, VmId)> {
    let balancer = parts::find(os, Part::Pool, pool)?;
    let vm = balancer.members().into_iter().find(|vm| balancer.id_of(Part::Member(vm.id)) == id);
    Ok((balancer.resource.id, vm.ok_or_else(|| Fault::not_found("Member", id))?.id))
}

async fn list(mut os: Os, Id(pool): Id, query: Query) -> Reply {
    let views = views(&mut os, &pool).await?;
    parts::reply_with_list(&os, "members", query, views, &["address", "protocol_port", "subnet_id", "weight"])
}

async fn show(mut os: Os, Ids(pool, id): Ids) -> Reply {
    ok(&member_view(&mut os, &pool, &id).await?)
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct NewMember {
    address: IpAddr,
    protocol_port: u16,
    subnet_id: Option<String>,
    name: Option<String>,
}

impl NewMember {
    fn server(&self, balancer: Balancer<'_>) -> Result<VmId> {
        let os = balancer.os;
        let is_meant = |vm: &&Vm| {
            address_and_subnet(os, vm).is_some_and(|(address, subnet)| {
                address == self.address && self.subnet_id.as_ref().is_none_or(|id| *id == subnet)
            })
        };

        let own =
            os.state.compute.vms.values().filter(|vm| Some(vm.spec.project) == balancer.resource.project);
        let matching: Vec<_> = own.filter(|vm| !vm.is_deleting()).filter(is_meant).collect();
        let why = match matching[..] {
            [vm] => return Ok(vm.id),
            [] => "is not the first address of a server of the project in that subnet",
            _ => "is the address of several servers; give subnet_id",
        };
        Err(Fault::bad_request(format!("{} {why}.", self.address)))
    }
}

async fn create(mut os: Os, Id(pool): Id, body: Envelope) -> Reply {
    let balancer = parts::find(&os, Part::Pool, &pool)?;
    let body: NewMember = open(body, "member", &fixed_fields())?;
    let vm = body.server(balancer)?;
    let id = balancer.resource.id;
    let member = balancer.id_of(Part::Member(vm));
    edit(&mut os, id, |before, spec| {
        if before.has(Part::Member(vm)) {
            return Err(Fault::conflict(format!("{} is a member of the pool already.", body.address)));
        }

        if spec.member_port != body.protocol_port && !before.members().is_empty() {
            return Err(Fault::unsupported(&format!(
                "A member at another port than the others, {},",
                spec.member_port
            )));
        }

        spec.member_port = body.protocol_port;
        spec.members.insert(vm);
        Part::Member(vm).texts(&[("name", &body.name)])
    })
    .await?;
    created(&member_view(&mut os, &pool, &member).await?)
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Update {
    name: Option<String>,
}

async fn update(mut os: Os, Ids(pool, id): Ids, body: Envelope) -> Reply {
    let (balancer, vm) = find(&os, &pool, &id)?;
    let body: Update = open(body, "member", &fixed_fields())?;
    edit(&mut os, balancer, |_, _| Part::Member(vm).texts(&[("name", &body.name)])).await?;
    ok(&member_view(&mut os, &pool, &id).await?)
}

async fn delete(mut os: Os, Ids(pool, id): Ids) -> Reply {
    let (balancer, vm) = find(&os, &pool, &id)?;
    edit(&mut os, balancer, |before, spec| {
        spec.members.remove(&vm);
        let after = Balancer { spec, ..before };
        if after.has(Part::Member(vm)) {
            return Err(Fault::conflict(
                "The server is a member by its labels. Remove one: scpctl vm label NAME KEY=",
            ));
        }
        Ok(AnnotationChange::default())
    })
    .await?;

    empty(StatusCode::NO_CONTENT)
}
