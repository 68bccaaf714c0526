//! The options for the databases of an application.

use scp_model::database::Engine;
use scp_workflow::push::PushDatabase;

use crate::quantity;

/// What both `push` and `bind` can say about a binding.
#[derive(Debug, Clone, Default, clap::Args)]
pub struct BindOptions {
    /// The database within it, which is created if necessary; for a name that is hard-coded in the package
    #[arg(long, value_name = "NAME")]
    pub db_name: Option<String>,
    /// Name of the application's database user; a user or role of a dump has only its grants [default: APP-app]
    #[arg(long, value_name = "USER")]
    pub db_user: Option<String>,
    /// Let every user, password and database name reach the live data, and not only those that the application states
    #[arg(long, value_name = "BOOL", num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    pub any_login: Option<bool>,
    /// Scheme of DATABASE_URL, for example mysql+pymysql
    #[arg(long)]
    pub scheme: Option<String>,
}

#[derive(Debug, Clone, Default, clap::Args)]
pub struct DatabaseOptions {
    /// Memory of each member of a new database [default: 256MiB]
    #[arg(long, value_name = "SIZE", value_parser = quantity::mib)]
    pub db_memory: Option<u64>,
    /// Disk of each member of a new database [default: 2GiB]
    #[arg(long, value_name = "SIZE", value_parser = quantity::mib)]
    pub db_storage: Option<u64>,
    /// A setting of the database's engine; old PHP applications often need sql_mode= (empty)
    #[arg(long, value_name = "KEY=VALUE", value_parser = quantity::assignment)]
    pub db_setting: Vec<(String, String)>,
}

/// A database to bind. With an engine, it is created if it does not exist.
pub fn database(
    name: String,
    engine: Option<Engine>,
    binding: BindOptions,
    options: DatabaseOptions,
) -> PushDatabase {
    PushDatabase {
        name,
        engine: engine.map(|engine| engine.word().into()),
        schema: binding.db_name,
        user: binding.db_user,
        any_login: binding.any_login,
        scheme: binding.scheme,
        memory_mib: options.db_memory,
        storage_mib: options.db_storage,
        settings: options.db_setting.into_iter().collect(),
        ..PushDatabase::default()
    }
}
