//! The parts of a Compose file that its release's program lacks, and that `scpctl app promote` therefore takes along.
//!
//! A push turns the file's variables, commands and networks into variables of the application, and its database services into
//! managed databases with their logins.

use std::collections::BTreeMap;

use scp_client::v1;
use scp_formats::{push::variables_of_file, texts};
use scp_model::app::Runtime;
use scp_workflow::push::PushDatabase;

use super::Application;
use crate::{
    app::App,
    error::{CliError, Exit, Result},
};

/// The extensions of which a Compose file chooses one, by its image.
const IMAGE_EXTENSIONS: [&str; 2] = ["postgis", "vector"];

pub struct ComposeParts {
    variables: BTreeMap<String, String>,
    /// The decisions of the push, which later pushes follow: where each volume is, and which databases are managed.
    pub stated: BTreeMap<String, String>,
    databases: Vec<(v1::Database, Vec<v1::StatedLogin>)>,
}

fn is_composed(program: &v1::AppProgram) -> bool {
    program.runtime == Runtime::Oci.word() && !program.services.is_empty()
}

/// Whether a variable holds a service's argument or one of its keys, and so belongs to the release.
fn is_part_of_release(variable: &str) -> bool {
    variable.contains("/SCP_")
}

/// Refuses a receiving application that would lose its data to the release, as a push does.
pub fn check_receiver(program: &v1::AppProgram, receiver: &Application) -> Result<()> {
    let present = &receiver.spec.program;
    if is_composed(present) != is_composed(program) {
        return Err(CliError::usage(texts::application_cannot_change_between_compose().to_string()));
    }

    let is_container_in = |program: &v1::AppProgram, host: &String| program.services.contains_key(host);
    let now_managed = program.database_hosts.iter().filter(|host| is_container_in(present, host));
    let now_container = present.database_hosts.iter().filter(|host| is_container_in(program, host));
    let Some(service) = now_managed.chain(now_container).next() else { return Ok(()) };

    let what = format!("{service} is a managed database in only one of the two applications");
    Err(CliError::new(Exit::Refused, "database_differs", what)
        .because(format!("the data of {} would stay behind", receiver.name))
        .remedy("promote under another name with --as NAME, and move the data with a dump"))
}

impl ComposeParts {
    /// Returns `None` unless the application is from a Compose file.
    pub async fn fetch(source: &Application, app: &App) -> Result<Option<Self>> {
        if !is_composed(&source.spec.program) {
            return Ok(None);
        }

        let client = app.client().await?;
        let v1::AppEnv { env: mut variables, databases: logins } = client.app_env(&source.id, None).await?;
        let of_file = variables_of_file(&source.spec);
        variables.retain(|name, _| of_file.contains(name) || is_part_of_release(name));

        let mut databases = Vec::new();
        for bound in &source.spec.databases {
            let database = client.get_resource::<v1::Database>(&bound.database.id, None).await?;
            let login = logins.iter().find(|login| login.engine == bound.engine);
            databases.push((database.spec, login.map(|login| login.stated.clone()).unwrap_or_default()));
        }

        Ok(Some(Self { variables, stated: source.spec.stated.clone(), databases }))
    }

    /// Makes a database that is to be bound stand in for the file's service. The user's options take precedence.
    pub fn complete(&self, engine: &str, wanted: &mut PushDatabase) {
        let found = self.databases.iter().find(|(source, _)| source.engine == engine);
        let Some((source, logins)) = found else { return };
        wanted.logins.clone_from(logins);
        wanted.extension = source
            .extensions
            .iter()
            .find(|extension| IMAGE_EXTENSIONS.contains(&extension.as_str()))
            .cloned();

        // A database that the user has named exists, and keeps its settings.
        if wanted.engine.is_none() {
            return;
        }
        wanted.version.clone_from(&source.version);
        wanted.locale.clone_from(&source.locale);
        wanted.memory_mib.get_or_insert(source.memory_mib);
        for (name, value) in &source.settings {
            wanted.settings.entry(name.clone()).or_insert_with(|| value.clone());
        }
    }

    /// The changes to the receiver's variables. One that it has already keeps its value, unless it is part of the release.
    /// `given` are those of the command line.
    pub async fn changed_variables(
        &self,
        receiver: Option<&Application>,
        given: &[(String, String)],
        app: &App,
    ) -> Result<BTreeMap<String, Option<String>>> {
        let mut changes = BTreeMap::new();
        let mut present = BTreeMap::new();
        if let Some(receiver) = receiver {
            present = app.client().await?.app_env(&receiver.id, None).await?.env;
            let former = variables_of_file(&receiver.spec).into_iter();
            changes.extend(former.filter(|name| !self.variables.contains_key(name)).map(|name| (name, None)));
        }

        for (name, value) in &self.variables {
            match present.get(name) {
                Some(own) if !is_part_of_release(name) => {
                    if own != value && !given.iter().any(|(given, _)| given == name) {
                        app.out.talk(format!(
                            "warning: {name} differs at its source, and keeps its value here: add --env {name}=VALUE"
                        ));
                    }
                }
                Some(_) | None => _ = changes.insert(name.clone(), Some(value.clone())),
            }
        }
        Ok(changes)
    }
}
