//! The options of `app push` and `app analyse` for a Compose file.

use scp_client::v1::ComposeOptions;

#[derive(Debug, clap::Args)]
#[group(skip)]
pub struct Options {
    /// A further Compose file in the same folder, laid over the first [default: compose.override.yaml]
    #[arg(long, value_name = "FILE")]
    compose_file: Vec<String>,
    /// A file in that folder with the Compose file's variables [default: .env]
    #[arg(long, value_name = "FILE")]
    env_file: Vec<String>,
    /// Also start the services of this Compose profile
    #[arg(long, value_name = "NAME")]
    profile: Vec<String>,
    /// The service and its HTTP port that get the route, or none; later pushes keep it [default: the published port]
    #[arg(long, value_name = "SERVICE:PORT")]
    web: Option<String>,
    /// Replace this service by a managed database, at its first push
    #[arg(long, value_name = "SERVICE")]
    managed_db: Vec<String>,
    /// Run this database as a container, at its first push
    #[arg(long, value_name = "SERVICE")]
    container_db: Vec<String>,
}

impl Options {
    pub fn stated(&self) -> ComposeOptions {
        ComposeOptions {
            overrides: self.compose_file.clone(),
            env_files: self.env_file.clone(),
            profiles: self.profile.clone(),
            web: self.web.clone(),
            managed: self.managed_db.clone(),
            containers: self.container_db.clone(),
            ..ComposeOptions::default()
        }
    }
}
