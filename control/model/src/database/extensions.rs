//! Extensions are installed as the superuser, and some give every user access to the engine's files or to other databases. So
//! only those on an allow list are installed. An administrator extends it for the whole city.

use std::collections::BTreeSet;

use crate::Name;

/// Allowed by default: the extensions that PostgreSQL marks as trusted, and common ones that only add types,
/// functions and indexes.
const BUILT_IN: &str = "
    bloom btree_gin btree_gist citext cube dict_int earthdistance fuzzystrmatch hstore intarray isn lo ltree
    pg_stat_statements pg_trgm pgcrypto plpgsql postgis postgis_raster postgis_topology seg tablefunc tcn tsm_system_rows
    tsm_system_time unaccent uuid-ossp vector";

pub fn built_in() -> impl Iterator<Item = &'static str> {
    BUILT_IN.split_whitespace()
}

/// Whether an extension is allowed by default or is in `added`, the administrator's additions.
pub fn is_allowed(extension: &Name, added: &BTreeSet<Name>) -> bool {
    added.contains(extension) || built_in().any(|name| name == extension.as_str())
}

pub fn refusal(extension: &Name) -> String {
    format!(
        "extension {extension} is not on the allow list. An administrator can add it: scpctl db allow-extension {extension}"
    )
}
