//! Runs the probes that the API requests. Nothing runs without a request.

mod cache;
mod folder;
mod visit;

use std::collections::BTreeSet;

use anyhow::{Context, Result, ensure};
use futures::future::join_all;
use scp_backend::{
    probe::{Outcome, Target},
    requests::RunProbes,
};
use scp_database::BoundLogin;
use scp_model::{Fact, Level, Text, VmId, fact::RunState, verdict::redirects::Trail};
use scp_state::State;

pub use self::cache::ProbeCache;
use crate::{
    texts::{self, explained},
    workloads::chunks::Engines,
};

/// Returns an outcome for each target, in their order.
pub(crate) async fn answer(
    cache: &ProbeCache,
    engines: &Engines,
    state: &State,
    request: &RunProbes,
) -> Vec<Outcome> {
    let outcomes = request.targets.iter().map(|target| {
        let engines = engines.clone();
        let owned_target = target.clone();
        let reached = cache.reached.clone();
        let bound = bound_logins(state, target);
        let probe = async move {
            run(&engines, &reached, owned_target, &bound)
                .await
                .unwrap_or_else(|error| Outcome::Failed(explained(&error)))
        };
        cache.outcome(target, request.recency, probe)
    });
    let outcomes = join_all(outcomes.collect::<Vec<_>>()).await;

    let readable = |outcome| match outcome {
        // Release 0.4 cannot read this variant.
        Outcome::Refused(refusal) if state.level < Level::FIFTH => Outcome::Failed(refusal.text()),
        other => other,
    };
    outcomes.into_iter().map(readable).collect()
}

/// The logins of the applications that are bound to the target, if that is a database.
fn bound_logins(state: &State, target: &Target) -> Vec<BoundLogin> {
    let Target::Database(id) = target else { return Vec::new() };
    let apps = state.apps().filter(|app| !app.resource.is_trashed());
    apps.flat_map(|app| app.spec.template.databases.values())
        .filter(|binding| binding.database == *id)
        .map(|binding| BoundLogin { user: binding.user.clone(), schema: binding.schema.clone() })
        .collect()
}

async fn run(
    engines: &Engines,
    reached: &visit::Reached,
    target: Target,
    bound: &[BoundLogin],
) -> Result<Outcome> {
    let apps = || engines.apps.as_ref().context("its server runs no applications or shares");
    match target {
        Target::Router { port, address } => apps()?.probe_router(port, address).await?,
        Target::Entrance { external, address } => return apps()?.probe_entrance(external, address),
        Target::Application { pool, http } => apps()?.probe_application(&pool, http.as_ref()).await?,
        Target::Page { pool, http, routes, allows_http } => {
            let mut trail = Trail::new(&http.host, &http.path, routes);
            trail.allows_http = allows_http;
            return apps()?.probe_page(&pool, &http, trail).await;
        }
        Target::Visit { address, host, reach } => {
            return visit::visit(reached, address, host.as_deref(), reach).await;
        }
        Target::Directory(name) => return Ok(apps()?.probe_directory(&name).await),
        Target::Member { pool, backend } => return Ok(apps()?.probe_member(&pool, &backend).await),
        Target::Traffic => return Ok(Outcome::Traffic(apps()?.visitors().await)),
        Target::LivePages(app) => return Ok(Outcome::LivePages(apps()?.live_pages(app).await)),
        Target::Release { app, live } => ensure!(
            engines.apps.as_ref().is_none_or(|apps| apps.routed_release(app) == Some(live)),
            texts::router_serves_former_release()
        ),
        Target::Worker(instance) => apps()?.probe_worker(instance).await?,
        Target::Database(id) => {
            let databases = engines.databases.as_ref().context("its server has no databases")?;
            return Ok(databases.probe(id, bound).await?.map_or(Outcome::Passed, Outcome::Refused));
        }
        Target::Volume(id) => {
            engines.volumes.as_ref().context("its server has no volumes")?.probe(id).await?
        }
        Target::IscsiTarget(id) => apps()?.probe_iscsi_target(id)?,
        Target::GuestBoot(vm) => {
            ensure!(
                engines.hypervisor.stats(vm).await?.disk_write_bytes > 0,
                texts::guest_has_not_written_yet()
            );
        }
        Target::GuestAgent(vm) => {
            engines.hypervisor.freeze(vm).await.with_context(texts::no_guest_agent_answers)?.thaw().await;
        }
        Target::Share(id) => return apps()?.probe_share(id).await.map(Outcome::Share),
        Target::Guests(vms) => return Ok(halted_guests(engines, vms).await),
        Target::Folder { path, repository } => {
            return Ok(Outcome::Folder(folder::place(&path, repository).await?));
        }
    }

    Ok(Outcome::Passed)
}

async fn halted_guests(engines: &Engines, mut vms: BTreeSet<VmId>) -> Outcome {
    let facts = match engines.hypervisor.observe().await {
        Ok(facts) => facts,
        // The outcome is unknown, because guests keep running while libvirt is down.
        Err(error) => return Outcome::Unknown(Text::of(&error)),
    };

    for fact in facts {
        // Count a held guest as running: it is only paused briefly, for a snapshot or a migration.
        if let Fact::Vm(guest) = fact
            && (guest.run == RunState::Running || guest.is_held)
        {
            vms.remove(&guest.vm);
        }
    }

    Outcome::HaltedGuests(vms)
}
