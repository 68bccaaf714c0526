//! Variables that still have a vendor's example as their value. The services start, but often cannot be used.

use std::sync::LazyLock;

use regex::Regex;
use scp_model::{Text, database::Engine};

use super::{Project, Service, scalars::split_tag};
use crate::{advisor::Risk, detect::index::pattern, path, texts};

/// The names under which frameworks expect the key that they sign or encrypt with.
const SIGNING_KEYS: &str =
    "APP_KEY APP_SECRET ENCRYPTION_KEY JWT_SECRET NEXTAUTH_SECRET SECRET_KEY SECRET_KEY_BASE SESSION_SECRET";
/// The stock image of a database creates none unless one of these variables, or its `_FILE` variant, has a value.
const POSTGRES_ACCESS: &str = "POSTGRES_PASSWORD POSTGRES_HOST_AUTH_METHOD";
const MYSQL_ACCESS: &str = "ROOT_PASSWORD ROOT_PASSWORD_HASH ALLOW_EMPTY_PASSWORD";

/// Words in angle brackets, as a whole value or as a URL's host.
static PLACEHOLDER: LazyLock<Regex> = LazyLock::new(|| pattern(r"(^|://)<[A-Za-z][A-Za-z _-]*>($|[:/])"));
static REQUEST_TO_REPLACE: LazyLock<Regex> =
    LazyLock::new(|| pattern(r"(?i)^((please[-_ ]?)?(change|replace)[-_ ]?(me|this|with)|your[-_ ])"));
/// The name of a variable that may tell an application the address at which browsers reach it.
static ADDRESS_NAME: LazyLock<Regex> = LazyLock::new(|| {
    pattern(r"(?i)(URL|URI|URL_ROOT|ORIGIN|DOMAINS?|_HOSTNAME|SERVER_?NAME|FQDN|ALLOWED_HOSTS)$")
});
static OTHER_ADDRESS_NAME: LazyLock<Regex> = LazyLock::new(|| pattern("(?i)INTERNAL|MAIL|SMTP|IMAP|LDAP"));
static LOCAL_URL: LazyLock<Regex> =
    LazyLock::new(|| pattern(r"^https?://(localhost|127\.0\.0\.1|0\.0\.0\.0)($|[:/])"));
/// A host name, alone or in a URL, that no town has.
static EXAMPLE_HOST: LazyLock<Regex> = LazyLock::new(|| {
    pattern(
        r"^(https?://)?([0-9A-Za-z_-]+\.)*(localhost|local|[0-9a-z-]+\.test|example\.(com|org|net)|(your|my)?-?domain\.(com|org|tld))($|[:/])",
    )
});

/// Whether an application is unlikely to start without this variable. Files also list many that are optional.
pub(super) fn is_essential(name: &str) -> bool {
    ["_URL", "SECRET", "_KEY"].iter().any(|ending| name.ends_with(ending))
}

/// The finding and its remedy, if the value is an example.
fn example(name: &str, value: &str) -> Option<(Text, Text)> {
    let is_address = ADDRESS_NAME.is_match(name) && !OTHER_ADDRESS_NAME.is_match(name);
    // `localhost` in such a variable is mostly an address to listen on.
    let is_public_host = name.ends_with("_HOST") && !OTHER_ADDRESS_NAME.is_match(name) && value.contains('.');
    if PLACEHOLDER.is_match(value) {
        Some((texts::variable_has_placeholder(&name), texts::replace_placeholder_with_value()))
    } else if is_address && LOCAL_URL.is_match(value) {
        Some((texts::variable_names_localhost(&name), texts::write_url_if_browsers_use_it()))
    } else if (is_address || is_public_host) && value != "local" && EXAMPLE_HOST.is_match(value) {
        Some((texts::variable_has_example(&name), texts::write_url_if_browsers_use_it()))
    } else if REQUEST_TO_REPLACE.is_match(value) {
        Some((texts::variable_has_example(&name), texts::replace_placeholder_with_value()))
    } else {
        None
    }
}

impl Service {
    /// The variable without which this stock image of a database would not start, or would create no user.
    fn missing_database_variable(&self) -> Option<&'static str> {
        let (repository, _) = split_tag(self.spec.image.as_deref()?);
        if !path::parent(repository).ends_with("library") {
            return None;
        }

        let has_any = |endings: &str| {
            self.env.iter().any(|(name, value)| {
                let name = name.trim_end_matches("_FILE");
                !value.is_empty() && endings.split(' ').any(|ending| name.ends_with(ending))
            })
        };
        let lacks_user_password = has_any("MYSQL_USER MARIADB_USER")
            && !has_any("MYSQL_PASSWORD MARIADB_PASSWORD MARIADB_PASSWORD_HASH");

        match self.engine()? {
            Engine::Postgres => (!has_any(POSTGRES_ACCESS)).then_some("POSTGRES_PASSWORD"),
            Engine::Mysql if lacks_user_password => Some("MYSQL_PASSWORD"),
            Engine::Mysql => (!has_any(MYSQL_ACCESS)).then_some("MYSQL_ROOT_PASSWORD"),
        }
    }
}

impl Project {
    /// Call this while the databases are still among the services.
    pub(super) fn report_empty_secrets(&mut self) {
        for service in self.services.values() {
            let is_empty = |name: &&str| service.env.get(*name).is_some_and(String::is_empty);
            for name in SIGNING_KEYS.split(' ').filter(is_empty).chain(service.missing_database_variable()) {
                let message = texts::variable_has_no_value(&name);
                self.report.risk(Risk::UnsetVariables, &service.place, message, texts::give_service_value());
            }
        }
    }

    pub(super) fn report_example_values(&mut self) {
        for service in self.services.values() {
            for (message, remedy) in service.env.iter().filter_map(|(name, value)| example(name, value)) {
                self.report.risk(Risk::ExampleValues, &service.place, message, remedy);
            }
        }
    }
}
