//! The handlers of the API's routes, one file per resource. The routes are declared in [`scp_client::routes`].

/// Pairs a row of the route table with its handler.
macro_rules! route {
    ($row:ident, $handler:path) => {{
        let route = scp_client::routes::$row::describe();
        let method = utoipa_axum::PathItemExt::to_method_filter(&route.method);
        crate::routes::registration(route, axum::routing::on(method, $handler))
    }};
}

pub mod access;
mod activation;
pub mod annotation;
pub mod api_token;
mod approval;
mod audit;
mod audit_names;
pub(crate) mod authority;
pub(crate) mod backup_target;
mod batch;
mod console;
mod diagnosis;
mod directory;
mod disk;
mod dry_run;
mod encryption;
mod erasure;
mod event;
mod file;
mod flavor;
mod former_contents;
mod history;
pub mod image;
mod join_approval;
pub(crate) mod keypair;
mod label;
mod logs;
pub(crate) mod metrics;
mod migration;
mod monthly_use;
mod node;
mod operation;
mod outbound;
mod overcommit;
mod probe;
mod processing;
mod project;
mod project_export;
mod provider;
mod pull;
mod rename;
mod residency;
pub mod resource;
mod session;
mod settings;
mod shutdown;
pub(crate) mod single_sign_on;
mod space;
mod status;
mod totp;
mod trash;
mod tunnels;
mod upload;
mod user;
mod vault;
mod verdicts;
mod vm;
pub mod vm_control;
mod vm_import;
mod vm_snapshot;

use axum::routing::MethodRouter;
use scp_api_core::shared::Server;
use scp_client::routes::Route;
use utoipa::openapi::Paths;
use utoipa_axum::router::{OpenApiRouter, UtoipaMethodRouter};

pub(crate) use self::batch::Many;

pub(crate) fn all() -> OpenApiRouter<Server> {
    OpenApiRouter::new()
        .merge(city())
        .merge(vaults())
        .merge(backup_targets())
        .merge(tenancy())
        .merge(compute())
        .merge(residency())
        .merge(trash::all())
        .merge(logs::all())
        .merge(activation::all())
        .merge(rename::all())
        .merge(resource::all())
}

/// The routes that send many requests to the other routes, and so cannot be nested.
pub(crate) fn of_many() -> OpenApiRouter<Many> {
    OpenApiRouter::new().routes(route!(carry_out, batch::carry_out)).routes(route!(dry_run, dry_run::dry_run))
}

fn registration<S>(route: Route, handler: MethodRouter<S>) -> UtoipaMethodRouter<S> {
    let mut paths = Paths::new();
    paths.add_path_operation(route.path, vec![route.method], route.operation);
    (route.schemas, paths, handler)
}

fn city() -> OpenApiRouter<Server> {
    OpenApiRouter::new()
        .routes(route!(login, access::login))
        .routes(route!(delete_token, session::delete_token))
        .routes(route!(list_login_methods, single_sign_on::list_login_methods))
        .routes(route!(approve_login, single_sign_on::approve_login))
        .routes(route!(exchange_login, single_sign_on::exchange_login))
        .routes(route!(whoami, access::whoami))
        .routes(route!(create_session, session::create_session))
        .routes(route!(show_session, session::show_session))
        .routes(route!(delete_session, session::delete_session))
        .routes(route!(list_api_tokens, api_token::list_api_tokens))
        .routes(route!(create_api_token, api_token::create_api_token))
        .routes(route!(get_api_token, api_token::get_api_token))
        .routes(route!(label_api_token, api_token::label_api_token))
        .routes(route!(revoke_api_token, api_token::revoke_api_token))
        .routes(route!(resume_api_token, api_token::resume_api_token))
        .routes(route!(show_status, status::show))
        .routes(route!(show_history, history::show_history))
        .routes(route!(diagnose_app, diagnosis::of_app))
        .routes(route!(list_app_troubles, diagnosis::list_troubles))
        .routes(route!(diagnose_database, diagnosis::of_database))
        .routes(route!(show_availability, history::show_availability))
        .routes(route!(list_space, space::list))
        .routes(route!(list_node_contents, space::list_contents))
        .routes(route!(list_monthly_use, monthly_use::list))
        .routes(route!(export_monthly_use, monthly_use::export))
        .routes(route!(show_overcommit, overcommit::show_overcommit))
        .routes(route!(set_overcommit, overcommit::set_overcommit))
        .routes(route!(show_city_settings, settings::show_city_settings))
        .routes(route!(change_city_settings, settings::change_city_settings))
        .routes(route!(test_outbound, outbound::test_outbound))
        .routes(route!(show_mail_queue, outbound::show_mail_queue))
        .routes(route!(show_encryption, encryption::show_encryption))
        .routes(route!(set_recovery_key, encryption::set_recovery_key))
        .routes(route!(show_authority, authority::show_authority))
        .routes(route!(replace_authority, authority::replace_authority))
        .routes(route!(show_exposure, authority::show_exposure))
        .routes(route!(show_tunnels, tunnels::show_tunnels))
        .routes(route!(set_tunnels, tunnels::set_tunnels))
        .routes(route!(list_events, event::list))
        .routes(route!(watch, event::watch))
        .routes(route!(list_audit, audit::list))
        .routes(route!(list_signed, audit::list_signed))
        .routes(route!(check, audit::check))
        .routes(route!(list_nodes, node::list))
        .routes(route!(show_node, node::show))
        .routes(route!(remove, node::remove))
        .routes(route!(label_node, label::server))
        .routes(route!(cordon, node::cordon))
        .routes(route!(uncordon, node::uncordon))
        .routes(route!(drain, node::drain))
        .routes(route!(preview_drain, node::preview_drain))
        .routes(route!(restart, node::restart))
        .routes(route!(shut_down_city, shutdown::shut_down_city))
        .routes(route!(list_disks, disk::list_disks))
        .routes(route!(list_devices, disk::list_devices))
        .routes(route!(add_disk, disk::add_disk))
        .routes(route!(remove_disk, disk::remove_disk))
        .routes(route!(list_join_tokens, node::list_join_tokens))
        .routes(route!(create_join_token, node::create_join_token))
        .routes(route!(revoke_join_token, node::revoke_join_token))
        .routes(route!(show_join_approval, join_approval::show_join_approval))
        .routes(route!(set_join_approval, join_approval::set_join_approval))
        .routes(route!(approve_join, join_approval::approve_join))
}

fn backup_targets() -> OpenApiRouter<Server> {
    OpenApiRouter::new()
        .routes(route!(list_backup_targets, backup_target::list_backup_targets))
        .routes(route!(show_backup_target, backup_target::show_backup_target))
        .routes(route!(add_backup_target, backup_target::add_backup_target))
        .routes(route!(change_backup_target, backup_target::change_backup_target))
        .routes(route!(remove_backup_target, backup_target::remove_backup_target))
        .routes(route!(run_backup_target, backup_target::run_backup_target))
        .routes(route!(undelete_backups, backup_target::undelete_backups))
        .routes(route!(end_recovery, backup_target::end_recovery))
        .routes(route!(take_over_targets, backup_target::take_over_targets))
        .routes(route!(start_recovery, backup_target::recovery::start_recovery))
        .routes(route!(report_ready, backup_target::recovery::report_ready))
        .routes(route!(reveal_backup_password, backup_target::reveal_backup_password))
        .routes(route!(read_backup_files, backup_target::files::read_backup_files))
        .routes(route!(list_service_backups, backup_target::catalog::list_service_backups))
        .routes(route!(list_saved_points, backup_target::points::list_saved_points))
        .routes(route!(forget_backups, backup_target::catalog::forget_backups))
        .routes(route!(restore_backup, backup_target::restore::restore_backup))
        .routes(route!(prove_backup, backup_target::restore::prove_backup))
}

fn vaults() -> OpenApiRouter<Server> {
    OpenApiRouter::new()
        .routes(route!(list_vaults, vault::list_vaults))
        .routes(route!(set_vault, vault::set_vault))
        .routes(route!(remove_vault, vault::remove_vault))
        .routes(route!(run_vault, vault::run_vault))
        .routes(route!(restore_from_vault, vault::restore_from_vault))
        .routes(route!(list_vault_backups, vault::list_vault_backups))
        .routes(route!(host_vault, vault::host_vault))
        .routes(route!(list_hosted_backups, vault::list_hosted_backups))
        .routes(route!(export_hosted_state, vault::export_hosted_state))
}

fn tenancy() -> OpenApiRouter<Server> {
    OpenApiRouter::new()
        .routes(route!(annotate, annotation::annotate))
        .routes(route!(list_departments, project::list_departments))
        .routes(route!(create_department, project::create_department))
        .routes(route!(show_department, project::show_department))
        .routes(route!(delete_department, project::delete_department))
        .routes(route!(label_department, label::department))
        .routes(route!(list_projects, project::list))
        .routes(route!(create_project, project::create))
        .routes(route!(show_project, project::show))
        .routes(route!(delete_project, project::delete))
        .routes(route!(label_project, label::project))
        .routes(route!(show_quota, project::show_quota))
        .routes(route!(set_quota, project::set_quota))
        .routes(route!(set_resource_quota, project::set_resource_quota))
        .routes(route!(list_files, file::list_files))
        .routes(route!(delete_project_file, file::delete_project_file))
        .routes(route!(list_users, user::list))
        .routes(route!(create_user, user::create))
        .routes(route!(show_user, user::show))
        .routes(route!(update, user::update))
        .routes(route!(delete_user, user::delete))
        .routes(route!(set_password, user::set_password))
        .routes(route!(list_login_directories, provider::list_login_directories))
        .routes(route!(show_login_directory, provider::show_login_directory))
        .routes(route!(add_login_directory, provider::add_login_directory))
        .routes(route!(change_login_directory, provider::change_login_directory))
        .routes(route!(remove_login_directory, provider::remove_login_directory))
        .routes(route!(test_login_directory, provider::test_login_directory))
        .routes(route!(show_directory, directory::show_directory))
        .routes(route!(offer_totp, totp::offer_totp))
        .routes(route!(enable_totp, totp::enable_totp))
        .routes(route!(disable_totp, totp::disable_totp))
        .routes(route!(set_grant, user::set_grant))
        .routes(route!(remove_grant, user::remove_grant))
        .routes(route!(show_two_person_rule, approval::show_two_person_rule))
        .routes(route!(set_two_person_rule, approval::set_two_person_rule))
        .routes(route!(list_approvals, approval::list_approvals))
        .routes(route!(request_access, approval::request_access))
        .routes(route!(approve_request, approval::approve_request))
        .routes(route!(close_request, approval::close_request))
}

fn residency() -> OpenApiRouter<Server> {
    OpenApiRouter::new()
        .routes(route!(show_data_rules, residency::show_data_rules))
        .routes(route!(set_data_rules, residency::set_data_rules))
        .routes(route!(set_data_class, residency::set_data_class))
        .routes(route!(list_legal_bases, residency::list_legal_bases))
        .routes(route!(set_legal_basis, residency::set_legal_basis))
        .routes(route!(show_where, residency::show_where))
        .routes(route!(show_where_signed, residency::show_where_signed))
        .routes(route!(confirm_erasure, residency::confirm_erasure))
        .routes(route!(erase_project, erasure::erase_project))
        .routes(route!(show_erasure, erasure::show_erasure))
        .routes(route!(show_erasure_signed, erasure::show_erasure_signed))
        .routes(route!(show_processing, processing::show_processing))
        .routes(route!(show_project_export, project_export::show_project_export))
        .routes(route!(sign_project_export, project_export::sign_project_export))
        .routes(route!(start_export_download, project_export::start_export_download))
        .routes(route!(renew_export_download, project_export::renew_export_download))
        .routes(route!(finish_export_download, project_export::finish_export_download))
        .routes(route!(import_share_files, project_export::import_share_files))
        .routes(route!(show_controller, residency::show_controller))
        .routes(route!(set_controller, residency::set_controller))
}

fn compute() -> OpenApiRouter<Server> {
    OpenApiRouter::new()
        .routes(route!(list_keypairs, keypair::list))
        .routes(route!(create_keypair, keypair::create))
        .routes(route!(show_keypair, keypair::show))
        .routes(route!(delete_keypair, keypair::delete))
        .routes(route!(label_keypair, label::keypair))
        .routes(route!(list_flavors, flavor::list))
        .routes(route!(create_flavor, flavor::create))
        .routes(route!(show_flavor, flavor::show))
        .routes(route!(delete_flavor, flavor::delete))
        .routes(route!(label_flavor, label::flavor))
        .routes(route!(list_images, image::list))
        .routes(route!(piece, pull::piece))
        .routes(route!(snapshot_content, pull::snapshot_content))
        .routes(route!(change_image, image::change_image))
        .routes(route!(conversion, image::conversion))
        .routes(route!(show_upload, upload::show_upload))
        .routes(route!(resume_upload, upload::resume_upload))
        .routes(route!(list_operations, operation::list_operations))
        .routes(operation::start_route())
        .routes(route!(upload_file, file::upload_file))
        .routes(route!(download_file, file::download_file))
        .routes(route!(delete_file, file::delete_file))
        .routes(route!(show_operation, operation::show_operation))
        .routes(route!(cancel_operation, operation::cancel_operation))
        .routes(route!(upgrade_city, operation::upgrade_city))
        .routes(route!(show_image, image::show))
        .routes(route!(upload, image::upload))
        .routes(route!(delete_image, image::delete))
        .routes(route!(label_image, label::image))
        .routes(route!(list_vms, vm::list))
        .routes(route!(create_vm, vm::create))
        .routes(route!(show_vm, vm::show))
        .routes(route!(change, vm::change))
        .routes(route!(delete_vm, vm::delete))
        .routes(route!(read_descriptor, vm_import::read_descriptor))
        .routes(route!(import_vm, vm_import::import_vm))
        .routes(route!(start, vm::start))
        .routes(route!(stop, vm::stop))
        .routes(route!(reboot, vm::reboot))
        .routes(route!(control_vm, vm_control::control_vm))
        .routes(route!(migrate_vm, migration::migrate_vm))
        .routes(route!(cancel_migration, migration::cancel_migration))
        .routes(route!(list_vm_snapshots, vm_snapshot::list_vm_snapshots))
        .routes(route!(create_vm_snapshot, vm_snapshot::create_vm_snapshot))
        .routes(route!(delete_vm_snapshot, vm_snapshot::delete_vm_snapshot))
        .routes(route!(revert_vm, vm_snapshot::revert_vm))
        .routes(route!(explain, vm::explain))
        .routes(route!(probe_vm, probe::probe_vm))
        .routes(route!(probe_app, probe::probe_app))
        .routes(route!(probe_database, probe::probe_database))
        .routes(route!(probe_volume, probe::probe_volume))
        .routes(route!(stats, vm::stats))
        .routes(route!(open, console::open))
        .routes(route!(screen, console::screen))
        .routes(route!(connect_vm, console::connect))
        .routes(route!(log_vm, console::log))
}
