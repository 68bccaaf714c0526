//! How an object is named in a sentence.

use std::fmt::Display;

use scp_model::{Text, texts};

/// The kind and the name of an object, such as `floating ip shop`. `kind` is a word of [`scp_model::Subject::kind`], or `share`.
pub fn titled(kind: &str, name: &dyn Display) -> Text {
    match kind {
        "vm" => texts::named_vm(name),
        "app" => texts::named_app(name),
        "database" => texts::named_database(name),
        "volume" => texts::named_volume(name),
        "share" => texts::named_share(name),
        "image" => texts::named_image(name),
        "node" => texts::named_node(name),
        "city" => texts::named_city(name),
        "join_token" => texts::named_join_token(name),
        "api_token" => texts::named_api_token(name),
        "department" => texts::named_department(name),
        "project" => texts::named_project(name),
        "user" => texts::named_user(name),
        "keypair" => texts::named_keypair(name),
        "flavor" => texts::named_flavor(name),
        "network" => texts::named_network(name),
        "external_network" => texts::named_external_network(name),
        "subnet" => texts::named_subnet(name),
        "router" => texts::named_router(name),
        "security_group" => texts::named_security_group(name),
        "port" => texts::named_port(name),
        "floating_ip" => texts::named_floating_ip(name),
        "backup_schedule" => texts::named_backup_schedule(name),
        "alert" => texts::named_alert(name),
        "treaty" => texts::named_treaty(name),
        "app_settings" => texts::named_app_settings(name),
        "load_balancer" => texts::named_load_balancer(name),
        "certificate" => texts::named_certificate(name),
        "server_group" => texts::named_server_group(name),
        "iscsi_export" => texts::named_iscsi_export(name),
        other => format!("{} {name}", other.replace('_', " ")).into(),
    }
}
