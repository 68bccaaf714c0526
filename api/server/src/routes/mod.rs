//! The API routes, one file per resource. Each annotation defines both the route and its entry in the OpenAPI document.

pub mod access;
mod annotation;
pub mod api_token;
mod approval;
mod audit;
pub(crate) mod authority;
pub(crate) mod backup_target;
mod batch;
mod console;
mod directory;
mod disk;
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
pub(crate) mod metrics;
mod migration;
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
mod residency;
pub mod resource;
mod session;
mod settings;
mod shutdown;
pub(crate) mod single_sign_on;
mod status;
mod totp;
mod trash;
mod tunnels;
mod upload;
mod user;
mod vault;
mod vm;
pub mod vm_control;
mod vm_import;
mod vm_snapshot;

use utoipa_axum::{router::OpenApiRouter, routes};

pub(crate) use self::batch::Many;
use crate::Server;

pub(crate) fn all() -> OpenApiRouter<Server> {
    OpenApiRouter::new()
        .merge(city())
        .merge(vaults())
        .merge(backup_targets())
        .merge(tenancy())
        .merge(compute())
        .merge(residency())
        .merge(trash::all())
        .merge(resource::all())
}

/// The batch routes, each of which executes many requests to the other routes.
pub(crate) fn of_many() -> OpenApiRouter<Many> {
    OpenApiRouter::new().routes(routes!(batch::carry_out))
}

fn city() -> OpenApiRouter<Server> {
    OpenApiRouter::new()
        .routes(routes!(access::login, session::delete_token))
        .routes(routes!(single_sign_on::list_login_methods))
        .routes(routes!(single_sign_on::approve_login))
        .routes(routes!(single_sign_on::exchange_login))
        .routes(routes!(access::whoami))
        .routes(routes!(session::create_session, session::show_session, session::delete_session))
        .routes(routes!(api_token::list_api_tokens, api_token::create_api_token))
        .routes(routes!(api_token::get_api_token, api_token::label_api_token, api_token::revoke_api_token))
        .routes(routes!(api_token::resume_api_token))
        .routes(routes!(status::show))
        .routes(routes!(history::show_history))
        .routes(routes!(overcommit::show_overcommit, overcommit::set_overcommit))
        .routes(routes!(settings::show_city_settings, settings::change_city_settings))
        .routes(routes!(outbound::test_outbound))
        .routes(routes!(outbound::show_mail_queue))
        .routes(routes!(encryption::show_encryption))
        .routes(routes!(encryption::set_recovery_key))
        .routes(routes!(authority::show_authority, authority::replace_authority))
        .routes(routes!(authority::show_exposure))
        .routes(routes!(tunnels::show_tunnels, tunnels::set_tunnels))
        .routes(routes!(event::list))
        .routes(routes!(event::watch))
        .routes(routes!(audit::list))
        .routes(routes!(audit::list_signed))
        .routes(routes!(audit::check))
        .routes(routes!(node::list))
        .routes(routes!(node::show, node::remove, label::server))
        .routes(routes!(node::cordon))
        .routes(routes!(node::uncordon))
        .routes(routes!(node::drain, node::preview_drain))
        .routes(routes!(node::restart))
        .routes(routes!(shutdown::shut_down_city))
        .routes(routes!(disk::list_disks))
        .routes(routes!(disk::list_devices))
        .routes(routes!(disk::add_disk))
        .routes(routes!(disk::remove_disk))
        .routes(routes!(node::list_join_tokens, node::create_join_token))
        .routes(routes!(node::revoke_join_token))
        .routes(routes!(join_approval::show_join_approval, join_approval::set_join_approval))
        .routes(routes!(join_approval::approve_join))
}

fn backup_targets() -> OpenApiRouter<Server> {
    OpenApiRouter::new()
        .routes(routes!(backup_target::list_backup_targets))
        .routes(routes!(
            backup_target::show_backup_target,
            backup_target::add_backup_target,
            backup_target::change_backup_target,
            backup_target::remove_backup_target
        ))
        .routes(routes!(backup_target::run_backup_target))
        .routes(routes!(backup_target::undelete_backups))
        .routes(routes!(backup_target::end_recovery))
        .routes(routes!(backup_target::recovery::start_recovery))
        .routes(routes!(backup_target::recovery::report_ready))
        .routes(routes!(backup_target::reveal_backup_password))
        .routes(routes!(backup_target::files::read_backup_files))
        .routes(routes!(backup_target::catalog::list_service_backups))
        .routes(routes!(backup_target::catalog::forget_backups))
        .routes(routes!(backup_target::restore::restore_backup))
        .routes(routes!(backup_target::restore::prove_backup))
}

fn vaults() -> OpenApiRouter<Server> {
    OpenApiRouter::new()
        .routes(routes!(vault::list_vaults))
        .routes(routes!(vault::set_vault, vault::remove_vault))
        .routes(routes!(vault::run_vault))
        .routes(routes!(vault::restore_from_vault))
        .routes(routes!(vault::list_vault_backups))
        .routes(routes!(vault::host_vault))
        .routes(routes!(vault::list_hosted_backups))
        .routes(routes!(vault::export_hosted_state))
}

fn tenancy() -> OpenApiRouter<Server> {
    OpenApiRouter::new()
        .routes(routes!(annotation::annotate))
        .routes(routes!(project::list_departments, project::create_department))
        .routes(routes!(project::show_department, project::delete_department, label::department))
        .routes(routes!(project::list, project::create))
        .routes(routes!(project::show, project::delete, label::project))
        .routes(routes!(project::show_quota, project::set_quota))
        .routes(routes!(project::set_resource_quota))
        .routes(routes!(file::list_files))
        .routes(routes!(file::delete_project_file))
        .routes(routes!(user::list, user::create))
        .routes(routes!(user::show, user::update, user::delete))
        .routes(routes!(user::set_password))
        .routes(routes!(provider::list_login_directories))
        .routes(routes!(
            provider::show_login_directory,
            provider::add_login_directory,
            provider::change_login_directory,
            provider::remove_login_directory
        ))
        .routes(routes!(provider::test_login_directory))
        .routes(routes!(directory::show_directory))
        .routes(routes!(totp::offer_totp, totp::enable_totp, totp::disable_totp))
        .routes(routes!(user::set_grant, user::remove_grant))
        .routes(routes!(approval::show_two_person_rule, approval::set_two_person_rule))
        .routes(routes!(approval::list_approvals, approval::request_access))
        .routes(routes!(approval::approve_request))
        .routes(routes!(approval::close_request))
}

fn residency() -> OpenApiRouter<Server> {
    OpenApiRouter::new()
        .routes(routes!(residency::show_data_rules, residency::set_data_rules))
        .routes(routes!(residency::set_data_class))
        .routes(routes!(residency::list_legal_bases))
        .routes(routes!(residency::set_legal_basis))
        .routes(routes!(residency::show_where))
        .routes(routes!(residency::show_where_signed))
        .routes(routes!(residency::confirm_erasure))
        .routes(routes!(erasure::erase_project))
        .routes(routes!(erasure::show_erasure))
        .routes(routes!(erasure::show_erasure_signed))
        .routes(routes!(processing::show_processing))
        .routes(routes!(project_export::show_project_export))
        .routes(routes!(project_export::sign_project_export))
        .routes(routes!(project_export::start_export_download))
        .routes(routes!(project_export::renew_export_download))
        .routes(routes!(project_export::finish_export_download))
        .routes(routes!(project_export::import_share_files))
        .routes(routes!(residency::show_controller, residency::set_controller))
}

fn compute() -> OpenApiRouter<Server> {
    OpenApiRouter::new()
        .routes(routes!(keypair::list, keypair::create))
        .routes(routes!(keypair::show, keypair::delete, label::keypair))
        .routes(routes!(flavor::list, flavor::create))
        .routes(routes!(flavor::show, flavor::delete, label::flavor))
        .routes(routes!(image::list))
        .routes(routes!(pull::piece))
        .routes(routes!(pull::snapshot_content))
        .routes(routes!(image::change_image))
        .routes(routes!(image::conversion))
        .routes(routes!(upload::show_upload, upload::resume_upload))
        .routes(routes!(operation::list_operations, operation::start_operation))
        .routes(routes!(file::upload_file, file::download_file, file::delete_file))
        .routes(routes!(operation::show_operation))
        .routes(routes!(operation::cancel_operation))
        .routes(routes!(operation::upgrade_city))
        .routes(routes!(image::show, image::upload, image::delete, label::image))
        .routes(routes!(vm::list, vm::create))
        .routes(routes!(vm::show, vm::change, vm::delete))
        .routes(routes!(vm_import::read_descriptor))
        .routes(routes!(vm_import::import_vm))
        .routes(routes!(vm::start))
        .routes(routes!(vm::stop))
        .routes(routes!(vm::reboot))
        .routes(routes!(vm_control::control_vm))
        .routes(routes!(migration::migrate_vm, migration::cancel_migration))
        .routes(routes!(vm_snapshot::list_vm_snapshots, vm_snapshot::create_vm_snapshot))
        .routes(routes!(vm_snapshot::delete_vm_snapshot))
        .routes(routes!(vm_snapshot::revert_vm))
        .routes(routes!(vm::explain))
        .routes(routes!(probe::probe_vm))
        .routes(routes!(probe::probe_app))
        .routes(routes!(probe::probe_database))
        .routes(routes!(probe::probe_volume))
        .routes(routes!(vm::stats))
        .routes(routes!(console::open))
        .routes(routes!(console::screen))
        .routes(routes!(console::connect))
        .routes(routes!(console::log))
}
