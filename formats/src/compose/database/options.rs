//! Translates a database service's arguments and variables into a managed database's settings.

use scp_model::{
    app::DATABASE_MEMORY_MIB,
    database::{Engine, locale, settings},
};

use super::super::Service;

/// Options that state what a managed database does anyway, in lower case and with dashes.
const IMPLIED: &str = "character-set-server=utf8mb4 collation-server=utf8mb4-general-ci innodb-file-per-table innodb-file-per-table=1 \
    innodb-file-per-table=on lower-case-table-names=0 default-storage-engine=innodb innodb-default-row-format=dynamic \
    skip-innodb-read-only-compressed innodb-read-only-compressed=off innodb-read-only-compressed=0 log-bin-trust-function-creators \
    log-bin-trust-function-creators=1 default-authentication-plugin=mysql-native-password port=5432 port=3306 \
    shared-preload-libraries=pg-stat-statements wal-level=replica wal-level=minimal password-encryption=scram-sha-256";
/// The beginnings of the options that tune, log or expose a server, and change no result of a query.
const TUNING: &str = "autovacuum bind-address binlog- checkpoint- default-statistics-target effective- expire-logs-days fsync \
    full-page-writes general-log huge-pages innodb-buffer-pool- innodb-doublewrite innodb-flush- innodb-io-capacity innodb-log- \
    innodb-read-io-threads innodb-use-native-aio innodb-write-io-threads key-buffer-size listen-addresses log- logging-collector \
    long-query-time max-allowed-packet max-parallel- max-wal- max-worker-processes min-wal-size performance-schema \
    pg-stat-statements. query-cache- random-page-cost server-id shared-buffers skip-host-cache skip-log-bin skip-name-resolve \
    slow-query-log sync-binlog synchronous-commit table-open-cache thread-cache-size track- wal-buffers wal-compression";
/// Settings that a managed database bounds by its memory. It has its default instead of a value beyond the bounds.
const BOUNDED: &str = "join_buffer_size maintenance_work_mem max_connections max_heap_table_size sort_buffer_size tmp_table_size work_mem";
/// The variables with which the stock images do what a managed database does not. They ignore those that they do not know.
const UNSUPPORTED_VARIABLES: &str = "MARIADB_MASTER_HOST MARIADB_PASSWORD_HASH MARIADB_REPLICATION_USER MARIADB_ROOT_PASSWORD_HASH \
    LC_COLLATE LC_CTYPE";

#[derive(Default)]
pub(super) struct Options {
    pub(super) settings: Vec<(String, String)>,
    /// MariaDB's default collation, if it is not that of a managed database.
    pub(super) collation: Option<String>,
    /// Whether an option was left out that only tunes the server.
    pub(super) has_tuning: bool,
}

fn is_listed(list: &str, word: &str) -> bool {
    list.split_whitespace().any(|listed| listed == word)
}

/// Splits a server's arguments into options, each as `NAME` or `NAME=VALUE`.
fn split(arguments: &[String]) -> Vec<String> {
    let mut options: Vec<String> = Vec::new();
    let mut lacks_value = false;
    for argument in arguments {
        let option = match argument.as_str() {
            "postgres" | "mysqld" | "mariadbd" if options.is_empty() => continue,
            "-c" => {
                lacks_value = false;
                continue;
            }
            "-N" => "max_connections",
            other if lacks_value && !other.starts_with('-') => {
                options.last_mut().expect("an option lacks its value").extend(["=", other]);
                lacks_value = false;
                continue;
            }
            other => other.strip_prefix("--").or(other.strip_prefix("-c")).unwrap_or(other).trim(),
        };
        lacks_value = !option.contains('=');
        options.push(option.to_owned());
    }
    options
}

impl Options {
    /// Returns `None` if an argument has no equivalent.
    pub(super) fn of(service: &Service, engine: Engine) -> Option<Self> {
        let mut all = Self::default();
        for option in split(service.spec.command.as_deref().unwrap_or_default()) {
            all.add(&option, engine)?;
        }
        Some(all)
    }

    fn add(&mut self, option: &str, engine: Engine) -> Option<()> {
        let plain = option.to_lowercase().replace('_', "-").replace(['\'', '"'], "");
        if is_listed(IMPLIED, &plain) {
            return Some(());
        }
        if let Some(collation) = plain.strip_prefix("collation-server=") {
            // MariaDB 10.11 lacks the collations of MySQL 8.
            let is_known = collation.starts_with("utf8mb4-") && !collation.contains("0900");
            let is_plain = collation.chars().all(|letter| letter.is_ascii_alphanumeric() || letter == '-');
            self.collation = Some(collation.replace('-', "_"));
            return (is_known && is_plain).then_some(());
        }

        let (name, value) = option.split_once('=').unwrap_or((option, ""));
        let name = name
            .replace("transaction-i", "tx-i")
            .replace("transaction_i", "tx_i")
            .replace("default-time", "time");
        let setting = settings::find(engine, &name);
        let parsed = setting.and_then(|setting| setting.values.parse(value, DATABASE_MEMORY_MIB));
        if let (Some(setting), Some(value)) = (setting, parsed) {
            self.settings.push((setting.name.to_owned(), value));
            return Some(());
        }

        self.has_tuning = true;
        let is_bounded = setting.is_some_and(|setting| is_listed(BOUNDED, setting.name));
        (is_bounded || TUNING.split_whitespace().any(|start| plain.starts_with(start))).then_some(())
    }
}

impl Service {
    /// Translates the service's `TZ` variable, which determines what `NOW()` returns, into an engine setting.
    pub(super) fn time_zone(&self, engine: Engine) -> Option<(String, String)> {
        let zone = self.variable(&["TZ"]).filter(|zone| settings::is_zone_name(zone))?;
        Some((settings::find(engine, "timezone")?.name.to_owned(), zone.clone()))
    }

    /// The locale by which PostgreSQL's image sorts text, or the variable that states what a managed database lacks.
    pub(super) fn postgres_locale(&self) -> Result<String, &'static str> {
        const ARGUMENTS: &str = "POSTGRES_INITDB_ARGS";
        let mut chosen = "en-US".to_owned();
        for name in ["LANG", "LC_ALL"] {
            if let Some(value) = self.variable(&[name]) {
                chosen = locale::parse(value).ok_or(name)?;
            }
        }

        let arguments = self.variable(&[ARGUMENTS]).map_or("", String::as_str).replace(['\'', '"'], "");
        let arguments: Vec<String> = arguments.split_whitespace().map(str::to_owned).collect();
        for option in split(&arguments) {
            match option.split_once('=').unwrap_or((option.as_str(), "")) {
                ("data-checksums" | "-k" | "auth" | "auth-host" | "auth-local", _) => {}
                ("encoding" | "-E", encoding) if encoding.replace('-', "").eq_ignore_ascii_case("utf8") => {}
                ("locale" | "lc-collate" | "lc-ctype", value) => {
                    chosen = locale::parse(value).ok_or(ARGUMENTS)?
                }
                _ => return Err(ARGUMENTS),
            }
        }
        Ok(chosen)
    }

    /// A variable whose effect a managed database lacks.
    pub(super) fn unsupported_variable(&self, engine: Engine) -> Option<&str> {
        if engine == Engine::Postgres
            && let Err(name) = self.postgres_locale()
        {
            return Some(name);
        }

        let port_variable = if engine == Engine::Postgres { "PGPORT" } else { "MYSQL_TCP_PORT" };
        let is_unsupported = |name: &str, value: &str| match name {
            "TZ" => self.time_zone(engine).is_none(),
            _ if name == port_variable => value != engine.port().to_string(),
            _ => is_listed(UNSUPPORTED_VARIABLES, name),
        };
        let mut variables = self.env.iter().map(|(name, value)| (name.as_str(), value.as_str()));
        variables
            .find(|&(name, value)| !value.is_empty() && is_unsupported(name, value))
            .map(|(name, _)| name)
    }
}
