//! The reserved names of users and logical databases.

/// Names that the engines and the platform use for their own users and databases.
const RESERVED: [&str; 12] = [
    "scp",
    "postgres",
    "public",
    "none",
    "template0",
    "template1",
    "mysql",
    "mariadb.sys",
    "root",
    "sys",
    "information_schema",
    "performance_schema",
];

/// Whether the name is reserved, so that a tenant cannot use it for a user or a logical database.
pub fn is_reserved(name: &str) -> bool {
    ["scp_", "pg_"].iter().any(|prefix| name.starts_with(prefix)) || RESERVED.contains(&name)
}
