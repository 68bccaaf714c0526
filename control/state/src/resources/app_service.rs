//! Validates the services of an application.

use scp_model::{
    Name, Rejection,
    app::{
        HealthKind, Template,
        service::{self, ARGUMENT_PREFIX, MountSource, SERVICES_MAX, STOP_GRACE_S_MAX, Service, WEB},
    },
    control_character, message,
};

const FIELD: &str = "services";
/// Allowed memory of a service. runc needs some of it to start a process.
const MEMORY_MIB: std::ops::RangeInclusive<u64> = 32..=65_536;
const MOUNTS_MAX: usize = 64;

pub(super) fn services(template: &Template) -> Result<(), Rejection> {
    let program = &template.program;
    let all = &template.program.services;
    if all.is_empty() {
        return Ok(());
    }

    if all.len() > SERVICES_MAX {
        return Err(message::too_many_services(SERVICES_MAX).limit_reached());
    }
    if template.local_share().is_none() {
        return Err(message::services_need_one_instance().invalid(FIELD));
    }

    let order = service::start_order(all);
    for (name, service) in all {
        if !order.contains(&name) {
            return Err(message::service_cannot_start(name).invalid(FIELD));
        }
        if service.aliases.iter().chain([name]).any(|host| program.database_hosts.contains(host)) {
            return Err(message::service_named_like_database(name).invalid(FIELD));
        }
        settings(template, name, service)?;
        mounts(name, service)?;
    }

    if program.is_composed() { composed(template) } else { Ok(()) }
}

fn composed(template: &Template) -> Result<(), Rejection> {
    let program = &template.program;
    let unsupported = [
        ("command", program.command.is_some()),
        ("build_command", program.build_command.is_some()),
        ("release_command", program.release_command.is_some()),
        ("writable", !program.writable.is_empty()),
        ("mounts", !template.mounts.is_empty()),
        ("login_file", program.serving.as_ref().is_some_and(|serving| serving.login_file.is_some())),
    ];

    if let Some((field, _)) = unsupported.into_iter().find(|(_, is_set)| *is_set) {
        return Err(message::not_with_services().invalid(field));
    }

    let routed = program.services.values().filter(|service| service.http_port.is_some()).count();
    if routed == usize::from(program.health.kind != HealthKind::Process) {
        Ok(())
    } else {
        Err(message::one_routed_service().invalid(FIELD))
    }
}

fn settings(template: &Template, name: &Name, service: &Service) -> Result<(), Rejection> {
    let is_composed = template.program.is_composed();
    if !is_composed && !is_worker(name, service) {
        return Err(message::not_a_worker(name).invalid(FIELD));
    }

    let is_reference = |text: &str| {
        text.starts_with(|c: char| c.is_ascii_alphanumeric() || c == '[')
            && text.chars().all(|c| c.is_ascii_alphanumeric() || "._-/:@[]".contains(c))
    };

    let is_test = match &service.check.test[..] {
        [] => true,
        [kind] => kind == "NONE",
        [kind, rest @ ..] => kind == "CMD" || kind == "CMD-SHELL" && rest.len() == 1,
    };

    let rules = [
        ("image", !is_composed || service.image.as_deref().is_some_and(is_reference)),
        ("healthcheck", is_test),
        ("http_port", service.http_port != Some(0)),
        ("working_dir", service.working_dir.as_deref().is_none_or(is_plain)),
    ];

    if let Some((setting, _)) = rules.into_iter().find(|(_, is_valid)| !is_valid) {
        return Err(message::service_setting_invalid(name, setting).invalid(FIELD));
    }

    let ranges = [
        ("memory_mib", service.memory_mib, MEMORY_MIB),
        ("stop_grace_s", service.stop_grace_s.map(u64::from), 0..=u64::from(STOP_GRACE_S_MAX)),
    ];

    for (setting, value, range) in ranges {
        if let Some(value) = value.filter(|value| !range.contains(value)) {
            let field = format!("{FIELD}.{name}.{setting}");
            return Err(message::out_of_range(value, range.start(), range.end()).invalid(&field));
        }
    }

    let arguments = service.entrypoint.iter().chain(&service.command).flatten().chain(&service.check.test);
    let mut needed = arguments
        .filter(|argument| argument.starts_with(ARGUMENT_PREFIX))
        .map(|argument| format!("{name}/{argument}"));
    match needed.find(|variable| !template.env.contains_key(variable)) {
        Some(variable) => Err(message::service_needs_variable(name, variable.escape_debug()).invalid("env")),
        None => Ok(()),
    }
}

/// Whether a service is a worker: it is not the web service, has a command, and uses none of the settings
/// that need its own image.
fn is_worker(name: &Name, service: &Service) -> bool {
    let Service { command, depends_on, restart, stop_grace_s, memory_mib, .. } = service.clone();
    name.as_str() != WEB
        && command.as_ref().is_some_and(|command| !command.is_empty())
        && *service
            == Service { command, depends_on, restart, stop_grace_s, memory_mib, ..Service::default() }
}

fn is_plain(path: &str) -> bool {
    control_character(path).is_none() && path.split('/').all(|part| part != "..")
}

fn mounts(name: &Name, service: &Service) -> Result<(), Rejection> {
    if service.mounts.len() > MOUNTS_MAX {
        return Err(message::too_many_shared_directories(MOUNTS_MAX).limit_reached());
    }

    for (target, mount) in &service.mounts {
        let source = match &mount.source {
            MountSource::Volume { name: path, .. } | MountSource::Package(path) => path.as_str(),
            MountSource::Tmpfs => "",
        };

        let top = target.split('/').find(|part| !matches!(*part, "" | "."));
        let is_free = top.is_some_and(|top| !["proc", "sys", "dev"].contains(&top));
        let is_target = is_free && target.starts_with('/') && is_plain(target);
        if !is_target || source.starts_with('/') || !is_plain(source) {
            return Err(message::service_mount_invalid(name, target.escape_debug()).invalid(FIELD));
        }
    }

    Ok(())
}
