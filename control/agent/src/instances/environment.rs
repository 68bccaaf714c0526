//! The environment variables of an instance, as Heroku and Cloud Foundry set them. The user's own take precedence, except
//! for `PORT`.

use std::collections::BTreeMap;

use scp_model::{
    Kind, ResourceKey, Subject,
    app::{
        Binding, PORT, Template,
        status::{Instance, Job},
    },
    database::Engine,
    login_url::percent_encoded,
    settings::region::{LOCALE_VARIABLE, TIME_ZONE_VARIABLE},
    site::Route,
};
use scp_state::{State, apps::AppRecord};
use serde_json::{Value, json};

/// Database host in an instance's environment. Not `localhost`, because MySQL clients then use a Unix socket
/// and ignore the port.
const HOST: &str = "127.0.0.1";

pub(super) fn of(
    state: &State,
    app: AppRecord<'_>,
    template: &Template,
    instance: &Instance,
    routes: &[Route],
) -> BTreeMap<String, String> {
    let mut env: BTreeMap<String, String> = BTreeMap::new();
    let mut set = |name: &str, value: String| drop(env.insert(name.to_owned(), value));
    let application = json!({
        "application_id": app.resource.id.to_string(),
        "application_name": app.resource.name.as_str(),
        "application_uris": routes.iter().map(Route::to_string).collect::<Vec<_>>(),
        "limits": { "mem": template.memory_mib },
    });

    set("VCAP_APPLICATION", application.to_string());
    set("MEMORY_LIMIT", format!("{}m", template.memory_mib));
    set("SCP_RELEASE", instance.release.to_string());

    if let Some(zone) = &template.region.time_zone {
        set(TIME_ZONE_VARIABLE, zone.clone());
    }
    if let Some(locale) = &template.region.locale {
        set(LOCALE_VARIABLE, locale.clone());
    }

    if let Some(route) = routes.first() {
        set("SCP_URL", state.app_settings().url(&route.host, &template.program.prefix));
    }
    if let Job::Web(index) = instance.job {
        set("CF_INSTANCE_INDEX", index.to_string());
    }

    let services = template
        .databases
        .iter()
        .map(|(engine, binding)| (label(*engine), [service(state, *engine, binding)]));
    set("VCAP_SERVICES", json!(services.collect::<BTreeMap<_, _>>()).to_string());

    if let Some((engine, binding)) = template.databases.first_key_value() {
        set("DATABASE_URL", url(*engine, binding));
        set("DB_HOST", HOST.into());
        set("DB_PORT", engine.port().to_string());
        set("DB_NAME", binding.schema.to_string());
        set("DB_USER", binding.user.to_string());
        set("DB_PASSWORD", binding.password.clone());
    }

    let is_composed = template.program.is_composed();
    // Services with their own images get only the `SCP_` variables, because vendors' images give their own
    // meaning to names such as `PORT` and `DB_HOST`.
    env.retain(|name, _| !is_composed || name.starts_with("SCP_"));
    env.extend(template.env.clone());

    if !is_composed {
        env.insert("PORT".into(), PORT.to_string());
    }

    env
}

const fn label(engine: Engine) -> &'static str {
    match engine {
        Engine::Postgres => "postgresql",
        Engine::Mysql => "mysql",
    }
}

fn url(engine: Engine, binding: &Binding) -> String {
    let Binding { user, password, schema, scheme, .. } = binding;
    let scheme = scheme.as_deref().unwrap_or(label(engine));
    format!("{scheme}://{user}:{}@{HOST}:{}/{schema}", percent_encoded(password), engine.port())
}

fn service(state: &State, engine: Engine, binding: &Binding) -> Value {
    let name = state.name_of(Subject::Resource(ResourceKey { kind: Kind::Database, id: binding.database }));
    let name = name.map(|name| name.as_str());
    let label = label(engine);

    let port = engine.port();
    let Binding { user, password, schema, .. } = binding;
    json!({
        "name": name,
        "instance_name": name,
        "binding_name": null,
        "label": label,
        "plan": "replicated",
        "tags": [label, engine.word(), "relational"],
        "volume_mounts": [],
        "credentials": {
            "uri": url(engine, binding),
            "jdbcUrl": format!("jdbc:{label}://{HOST}:{port}/{schema}?user={user}&password={}", percent_encoded(password)),
            "hostname": HOST,
            "host": HOST,
            "port": port,
            "name": schema.as_str(),
            "username": user.as_str(),
            "password": password,
        },
    })
}
