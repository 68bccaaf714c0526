//! Selects a new database's engine version, and handles major upgrades.

use axum::{extract::Path, http::StatusCode};
use scp_api_core::{
    authorize::Action,
    call::{Answer, Call},
    resource::scope,
};
use scp_model::{
    Command, Kind, Subject, Text,
    command::{DatabaseStep, StepDatabase},
    database::{
        Database, Engine,
        upgrade::{Upgrade, UpgradePhase},
    },
    operation::Workflow,
    unit::root::Software,
};
use scp_operations::{
    Steps, kinds::database::upgrade::DatabaseUpgradeSteps, view as operation_view, workflow,
};
use scp_state::State;

use crate::{
    body::{Body, Params},
    texts,
    v1::{self, Problem},
};

/// Returns the engine version to store for a new database. `None` stands for the version of release 0.3,
/// which is the only choice until the city's format level can store a version.
pub(super) fn version(state: &State, engine: Engine, stated: Option<&str>) -> Result<Option<String>, Text> {
    let software = Software::Engine(engine);
    let recipe = match stated {
        None => state.default_recipe(software),
        Some(stated) => engine.recipe(stated),
    };

    let offered = || {
        let offered = engine.recipes().filter(|recipe| state.offers_engine(recipe));
        offered.map(|recipe| recipe.version).collect::<Vec<_>>().join(" and ")
    };
    let recipe = recipe.ok_or_else(|| texts::offered_in_versions(&engine.product(), &offered()))?;
    if !state.offers_engine(recipe) {
        let name = recipe.name();
        return Err(texts::engine_comes_from_image(&name)
            .colon(&format!("scpctl app runtime add {name} --image IMAGE")));
    }
    Ok((Some(recipe) != software.original()).then(|| recipe.version.to_owned()))
}

pub(super) fn later_versions(state: &State, database: &Database) -> Vec<String> {
    let later = database.engine.recipes_after(database.recipe().version);
    later.filter(|recipe| state.offers_engine(recipe)).map(|recipe| recipe.version.to_owned()).collect()
}

pub(super) fn view(upgrade: &Upgrade) -> v1::DatabaseUpgrade {
    v1::DatabaseUpgrade {
        from: upgrade.from.clone(),
        to: upgrade.to.clone(),
        phase: upgrade.phase.word().into(),
        since: upgrade.since.into(),
        message: if let UpgradePhase::Failed(why) = &upgrade.phase { Some(why.english()) } else { None },
    }
}

pub(crate) async fn upgrade_database(
    mut call: Call,
    Path(name): Path<String>,
    Params(query): Params<v1::OneQuery>,
    Body(body): Body<v1::DatabaseUpgradeRequest>,
) -> Answer {
    let database = call.find_resource(Kind::Database, &name, query.project.as_deref())?;
    call.may(Action::ResourceManage, scope(database.project))?;

    let step = match (body.to, body.revert) {
        (Some(to), false) => DatabaseStep::Upgrade { to },
        (None, true) => DatabaseStep::Revert,
        _ => return Err(Problem::invalid_field("to", "give exactly one of to and revert")),
    };

    let id = workflow::id(&call);
    let order = StepDatabase { database: database.id, step };
    if call.state.operations.get(id).is_none() {
        call.try_out(Command::StepDatabase(Box::new(order.clone())))?;
        let work =
            DatabaseUpgradeSteps::work(&call, Subject::Resource(database.key()), database.name.clone());
        let work = Workflow { lock: Some(format!("upgrade {}", order.database)), ..work };
        DatabaseUpgradeSteps::start(&mut call, work, &order).await?;
    }

    let operation = call.made(call.state.operations.get(id))?;
    call.answer(StatusCode::ACCEPTED, &operation_view::operation(&call, operation))
}
