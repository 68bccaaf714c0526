//! A database's engine settings, memory, processors and locale, as requests give them.

use axum::extract::Path;
use scp_api_core::{
    call::{Answer, Call},
    invalid::Invalid,
};
use scp_model::{
    Kind, Level, Text,
    database::{
        Database, Engine, events, locale,
        settings::{self, Setting, Values},
    },
    settings::region::RegionSettings,
    texts as terms,
};
use scp_state::State;

use super::super::shown_as;
use crate::{body::Params, v1};

pub(crate) async fn list_database_settings(
    call: Call,
    Path(name): Path<String>,
    Params(query): Params<v1::OneQuery>,
) -> Answer {
    let resource = call.find_resource(Kind::Database, &name, query.project.as_deref())?;
    let settings = shown_as::<Database>(&call.state, resource).map(|database| database.spec.all_settings());
    call.ok(&settings.unwrap_or_default())
}

pub(super) fn change(
    level: Level,
    database: &mut Database,
    body: &v1::DatabaseChange,
    invalid: &mut Invalid,
) {
    let resources = &mut database.resources;
    resources.memory_mib = body.memory_mib.unwrap_or(resources.memory_mib);
    resources.vcpus = body.vcpus.unwrap_or(resources.vcpus);

    for (name, value) in &body.settings {
        let field = format!("settings.{name:.64}");
        let Some(setting) = invalid.take(&field, find(database, name)) else { continue };
        database.settings.remove(setting.name);

        let Some(text) = value else { continue };
        if let Some(parsed) = invalid.take(&field, parse(setting, text, database.resources.memory_mib)) {
            // A primary on a server of release 0.4 ignores this setting, and would keep running the events.
            let stops_events = setting.name == events::SETTING && parsed == events::OFF;
            let is_obeyed = level >= Level::FIFTH || !stops_events;
            invalid.check(is_obeyed, &field, terms::not_all_servers_upgraded_yet());
            database.settings.insert(setting.name.into(), parsed);
        }
    }

    check_memory(database, invalid);
}

pub(super) fn change_sort_orders(database: &mut Database, body: &v1::DatabaseChange, invalid: &mut Invalid) {
    const FIELD: &str = "sort_orders";
    let is_tag = |text: &str| {
        (1..=64).contains(&text.len()) && text.chars().all(|c| c.is_ascii_alphanumeric() || c == '-')
    };

    for (name, order) in &body.sort_orders {
        let schema = database.schemas.iter().find(|schema| schema.as_str() == name).cloned();
        let schema = schema.ok_or_else(|| format!("the database has no {name:.64}"));
        let Some(schema) = invalid.take(FIELD, schema) else { continue };
        let Some(order) = order else {
            database.sort_orders.remove(&schema);
            continue;
        };

        invalid.check(database.engine == Engine::Postgres, FIELD, "are for PostgreSQL only");
        invalid.check(is_tag(order), FIELD, "takes a locale such as pt-PT, or C");
        database.sort_orders.insert(schema, order.clone());
    }
}

fn find(database: &Database, name: &str) -> Result<&'static Setting, Text> {
    settings::find(database.engine, name).ok_or_else(|| {
        let names: Vec<&str> = settings::all(database.engine).iter().map(|setting| setting.name).collect();
        format!("cannot be set. {} has: {}", database.engine.product(), names.join(", ")).into()
    })
}

fn parse(setting: &Setting, text: &str, memory_mib: u64) -> Result<String, Text> {
    let is_zone = |value: &str| {
        matches!(setting.values, Values::TimeZone | Values::TimeZoneOrOffset) && settings::is_zone_name(value)
    };
    let exists = |zone: &str| std::path::Path::new("/usr/share/zoneinfo").join(zone).is_file();
    let value = setting.values.parse(text, memory_mib).filter(|value| !is_zone(value) || exists(value));
    value.ok_or_else(|| format!("takes {}", setting.values.describe(memory_mib)).into())
}

/// Checks that the engine settings fit in the database's memory. Previously valid settings may be too large
/// after the memory is reduced.
pub(super) fn check_memory(database: &Database, invalid: &mut Invalid) {
    let memory_mib = database.resources.memory_mib;
    for setting in settings::all(database.engine) {
        if let Some(value) = database.settings.get(setting.name)
            && setting.values.parse(value, memory_mib).is_none()
        {
            let name = setting.name;
            let valid = setting.values.describe(memory_mib);
            invalid
                .add("memory_mib", format!("is too little for {name} = {value}. Set that to {valid} first"));
        }
    }
}

/// The default region of a new database: that of the database that is being restored, or else the city's.
pub(super) fn defaults(state: &State, engine: Engine, source: Option<&Database>) -> RegionSettings {
    if let Some(source) = source {
        return source.defaults.clone();
    }

    // MariaDB's default collation suits the languages that have no sort order of their own. Another one would
    // only make comparisons fail, with tables and variables that name just a character set.
    let mut region = state.region();
    region.locale.take_if(|locale| engine == Engine::Mysql && locale::has_default_order(locale));
    region
}

/// Validates the locale. `source` is the database that is being restored.
pub(super) fn locale(text: Option<&str>, source: Option<&Database>) -> Result<Option<String>, Text> {
    let requested = text.map(locale::checked).transpose()?;
    match source {
        None => Ok(requested),
        Some(source) if requested.is_none() || requested.as_ref() == source.effective_locale() => {
            Ok(source.locale.clone())
        }
        Some(_) => Err("stays in a restore. For another one, export and import".into()),
    }
}
