//! Extensions are installed as the superuser, and some give every user access to the engine's files or to other databases. So
//! only those on an allow list are installed. An administrator extends it for the whole city.

use std::collections::BTreeSet;

use crate::Name;

/// The extensions that PostgreSQL marks as trusted, which every owner can install.
const TRUSTED: &str = "
    btree_gin btree_gist citext cube dict_int fuzzystrmatch hstore intarray isn lo ltree pg_trgm pgcrypto plpgsql seg
    tablefunc tcn tsm_system_rows tsm_system_time unaccent uuid-ossp";
/// Common extensions that need the superuser, although they only add types, functions and indexes.
const UNTRUSTED: &str =
    "bloom earthdistance pg_stat_statements postgis postgis_raster postgis_topology vector";

/// The extensions that are allowed by default, in alphabetical order.
pub fn built_in() -> impl Iterator<Item = &'static str> {
    TRUSTED.split_whitespace().chain(untrusted()).collect::<BTreeSet<_>>().into_iter()
}

/// The extensions that are allowed by default, and that only the platform can install.
pub fn untrusted() -> impl Iterator<Item = &'static str> {
    UNTRUSTED.split_whitespace()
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
