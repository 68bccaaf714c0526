//! The reserved names of users and inner databases.

/// What the engines and the platform call their own users and databases.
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

/// Whether no tenant's user or inner database can have this name.
pub fn is_reserved(name: &str) -> bool {
    ["scp_", "pg_"].iter().any(|it| name.starts_with(it)) || RESERVED.contains(&name)
}
