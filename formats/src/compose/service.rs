//! The keys of one service, and the references between services.

use std::{
    collections::{BTreeMap, BTreeSet},
    net::IpAddr,
    path::Path,
};

use scp_client::v1::{AppService, AppServiceCheck};
use scp_model::{
    Name,
    app::service::{INTERNAL_VARIABLE, STOP_GRACE_S_MAX, UNREACHABLE_VARIABLE},
};

use super::{
    Map, Node, Place, Reader, Report, Service, Variables, keys, report::items, scalars,
    variables::is_variable, yaml::Value,
};
use crate::{advisor::Risk, texts};

const CONDITIONS: [&str; 3] = ["service_started", "service_healthy", "service_completed_successfully"];
/// Capabilities that the root user of every sandbox has.
const CAPABILITIES: [&str; 10] = [
    "CHOWN",
    "DAC_OVERRIDE",
    "FOWNER",
    "FSETID",
    "KILL",
    "SETGID",
    "SETUID",
    "SETPCAP",
    "NET_BIND_SERVICE",
    "SYS_CHROOT",
];
/// Without these, a program runs at the normal priority, writes no audit records, and reads all files by `DAC_OVERRIDE`.
const DISPENSABLE_CAPABILITIES: [&str; 3] = ["SYS_NICE", "AUDIT_WRITE", "DAC_READ_SEARCH"];

impl Reader<'_> {
    pub(super) fn service(&mut self, name: &str, place: Place, mut keys: Map) -> Service {
        if let Err(error) = Name::new(name) {
            self.report.refuse(&place, error, texts::rename_service());
        }

        let path_of = |item: &Node| item.text().or_else(|| item.text_of("path")).map(str::to_owned);
        let env_files = items(keys.get("env_file").cloned()).iter().filter_map(path_of).collect();
        let mut env = self.environment(&mut keys);
        let is_gateway = |item: &Node| item.text().is_some_and(|text| text.ends_with("host-gateway"));
        let (gateways, hosts): (Vec<Node>, Vec<Node>) =
            items(keys.remove("extra_hosts")).into_iter().partition(is_gateway);
        if let Some((variable, hosts)) = extra_hosts(hosts, &mut self.report) {
            env.insert(variable, hosts);
        }
        env.extend(super::kernel::variables(&mut keys, &mut self.report));

        if let Some(hostname) = keys.get("hostname").and_then(Node::text).filter(|text| !text.is_empty()) {
            env.entry("HOSTNAME".into()).or_insert_with(|| hostname.to_owned());
        }

        let (mounts, host_mounts) = self.mounts(&mut keys);
        let networks = self.report.map(keys.remove("networks"));
        if joined(&networks).all(|network| self.internal_networks.contains(network)) {
            env.insert(INTERNAL_VARIABLE.to_owned(), "true".to_owned());
        }

        let network_name = |key: &str| self.networks.get(key).cloned().unwrap_or_else(|| key.to_owned());
        let network_names = joined(&networks).map(network_name).collect();
        let fixed_addresses = networks
            .values()
            .filter_map(|network| network.text_of("ipv4_address"))
            .map(str::to_owned)
            .collect();
        let aliases = self.aliases(name, &mut keys, networks);
        let labels = self.labels(&mut keys);
        let build = self.declared_build(&mut keys);
        let report = &mut self.report;

        let image = keys.remove("image").filter(|image| !image.is_off());
        if image.is_none() && build.is_none() && !self.incomplete.contains(name) {
            report.refuse(&place, texts::service_has_no_image(), texts::add_image_registry_name_tag());
        }

        // With `build`, that key has been read already.
        if let Some(policy) = keys.get("pull_policy").filter(|policy| policy.text() == Some("never")) {
            let remedy = texts::add_image_registry_name_tag();
            report.risk(Risk::UnbuiltImage, &policy.place, texts::image_may_be_local(), remedy);
        }

        let spec = AppService {
            image: report.parsed(image, texts::name_tag_or_registry_name(), scalars::image),
            entrypoint: command(keys.remove("entrypoint"), report),
            command: command(keys.remove("command"), report),
            user: report.text(keys.remove("user")),
            working_dir: report.text(keys.remove("working_dir")),
            aliases,
            healthcheck: healthcheck(keys.remove("healthcheck"), report),
            restart: restart_policy(&mut keys, report).or(restart(keys.remove("restart"), report)),
            mounts,
            read_only: report.flag(keys.remove("read_only")).unwrap_or_default(),
            init: report.flag(keys.remove("init")).unwrap_or_default(),
            stop_signal: report.text(keys.remove("stop_signal")),
            stop_grace_s: stop_grace_s(keys.remove("stop_grace_period"), report),
            memory_mib: resources(&mut keys, report),
            ..AppService::default()
        };

        let ports = super::ports::read(keys.remove("ports"), report);
        let exposed = super::ports::exposed(keys.get("expose").cloned());
        let mut service = Service {
            spec,
            env,
            ports,
            exposed,
            host_mounts,
            env_files,
            volumes_from: items(keys.remove("volumes_from")),
            fixed_addresses,
            build,
            labels,
            networks: network_names,
            place,
            ..Service::default()
        };
        read_dependencies(&mut keys, &mut service, report);
        check_capabilities(keys.remove("cap_add"), report);
        check_gateways(&gateways, &service, report);

        if let Some(mode) = keys.get("network_mode")
            && matches!(mode.text(), Some("bridge" | "default"))
        {
            report.note(&mode.place, texts::ignored_because(&texts::city_gives_services_addresses()));
            keys.remove("network_mode");
        }

        report.remaining(keys, keys::SERVICE);
        service
    }

    fn environment(&mut self, keys: &mut Map) -> Variables {
        let mut stated = Variables::new();
        let mut unset = BTreeSet::new();
        for (name, node) in self.report.map(keys.remove("environment")) {
            if !is_variable(&name) {
                self.report.expected(&node.place, texts::variable_name_with_letters_digits());
            }

            let place = Place { key: "".into(), ..node.place.clone() };
            let value = match node.value {
                Value::Null => self.inherited(&name, &node.place),
                _ => Some(self.report.text(Some(node)).unwrap_or_default()),
            };
            if value.is_none() && super::examples::is_essential(&name) {
                let message = texts::variable_has_no_value(&name);
                self.report.risk(Risk::UnsetVariables, &place, message, texts::set_in_env_or_with());
            }

            match value {
                Some(value) => _ = stated.insert(name, value),
                None => _ = unset.insert(name),
            }
        }

        let mut variables = self.read_env_files(keys.remove("env_file"), &stated);
        variables.retain(|name, _| !unset.contains(name));
        variables.extend(stated);
        variables
    }

    fn read_env_files(&mut self, node: Option<Node>, stated: &Variables) -> Variables {
        let mut variables = Variables::new();
        let mut files = BTreeSet::new();
        for item in items(node) {
            let place = item.place.clone();
            let mut keys = self.report.long_form(item, "path");
            let file = self.report.text(keys.remove("path")).unwrap_or_default();
            let file = self.relative_to_folder(&file).unwrap_or(file);
            let text = match self.report.flag(keys.remove("required")) {
                Some(false) => self.optional_file(&file).map(Option::unwrap_or_default),
                Some(true) | None => self.file(&file),
            };

            match text {
                Ok(text) => {
                    // As in Compose, a file that is listed again is not read again.
                    let is_new = files.insert(file.clone());
                    if is_new {
                        self.dotenv(&file, &text, stated, &mut variables);
                    }
                }
                Err(error) => {
                    self.report.refuse(&place, error.message, texts::put_file_beside_compose_file())
                }
            }

            self.report.remaining(keys, keys::ENV_FILE);
        }

        variables
    }

    /// The path in the project's folder, for an absolute path that leads there.
    fn relative_to_folder(&self, file: &str) -> Option<String> {
        let inside = Path::new(file).strip_prefix(self.folder.as_ref()?).ok()?;
        inside.to_str().map(str::to_owned)
    }

    fn aliases(&mut self, name: &str, keys: &mut Map, networks: Map) -> Vec<String> {
        let mut aliases = Vec::new();
        for key in ["container_name", "hostname"] {
            aliases.extend(self.report.text(keys.remove(key)));
        }

        aliases.extend(
            joined(&networks)
                .filter_map(|network| self.networks.get(network))
                .map(|network| format!("{name}.{network}")),
        );

        for node in networks.into_values() {
            let mut keys = self.report.map(Some(node));
            aliases.extend(self.report.texts(keys.remove("aliases")));
            self.report.remaining(keys, keys::NETWORK);
        }

        aliases
    }
}

/// The keys of the networks that a service is in.
fn joined(networks: &Map) -> impl Iterator<Item = &str> {
    networks.keys().map(String::as_str).chain(networks.is_empty().then_some("default"))
}

/// Notes in each service which others share no network with it. `managed` has the ports of the services that become managed databases.
pub(super) fn separate(services: &mut BTreeMap<String, Service>, managed: &BTreeMap<String, u16>) {
    let entry = |name: &String| match managed.get(name) {
        Some(port) => format!("{name}:{port}"),
        None => name.clone(),
    };
    let memberships: Vec<(String, BTreeSet<String>)> =
        services.iter().map(|(name, service)| (entry(name), service.networks.clone())).collect();

    for service in services.values_mut() {
        let apart = memberships.iter().filter(|(_, networks)| networks.is_disjoint(&service.networks));
        let entries: Vec<&str> = apart.map(|(entry, _)| entry.as_str()).collect();
        if !entries.is_empty() {
            service.env.insert(UNREACHABLE_VARIABLE.to_owned(), entries.join(","));
        }
    }
}

fn check_capabilities(node: Option<Node>, report: &mut Report) {
    for item in items(node) {
        let name = item.text().unwrap_or_default().to_uppercase();
        let capability = name.trim_start_matches("CAP_");
        if DISPENSABLE_CAPABILITIES.contains(&capability) {
            report.warn(&item.place, texts::ignored_because(&texts::no_sandbox_has_capability(&name)), "");
        } else if capability == "IPC_LOCK" {
            // Most programs only warn if they cannot lock their memory, but some have to be told not to try.
            let message = texts::ignored_because(&texts::no_sandbox_has_capability(&name));
            report.risk(Risk::UnlockedMemory, &item.place, message, texts::turn_off_memory_locking());
        } else if !CAPABILITIES.contains(&capability) {
            report.refuse(
                &item.place,
                texts::no_sandbox_has_capability(&name),
                texts::remove_if_service_works_without(),
            );
        }
    }
}

/// Checks the entries of `extra_hosts` that lead to Docker's host. Many files have one that nothing uses.
fn check_gateways(gateways: &[Node], service: &Service, report: &mut Report) {
    for gateway in gateways {
        let name = gateway.text().unwrap_or_default().split(['=', ':']).next().unwrap_or_default();
        let arguments = service.spec.entrypoint.iter().chain(&service.spec.command).flatten();
        if arguments.chain(service.env.values()).any(|value| value.contains(name)) {
            report.expected(&gateway.place, texts::name_address_with_fixed_ip());
        } else {
            let remedy = texts::remove_give_service_address_or();
            report.risk(Risk::ServerAccess, &gateway.place, texts::gateway_ignored(&name), remedy);
        }
    }
}

/// Converts `extra_hosts` into an environment variable, whose entries the server adds to the service's
/// `/etc/hosts`.
fn extra_hosts(entries: Vec<Node>, report: &mut Report) -> Option<(String, String)> {
    fn parse(text: &str) -> Option<String> {
        let (name, address) = text.split_once(['=', ':'])?;
        let address: IpAddr = address.trim_matches(['[', ']']).parse().ok()?;
        let is_name = name.chars().all(|c| c.is_ascii_alphanumeric() || "-._".contains(c));
        (is_name && !name.is_empty()).then(|| format!("{name}={address}"))
    }

    let hosts: Vec<String> = entries
        .into_iter()
        .filter_map(|item| report.parsed(Some(item), texts::name_address_with_fixed_ip(), parse))
        .collect();
    (!hosts.is_empty()).then(|| ("SCP_EXTRA_HOSTS".to_owned(), hosts.join(" ")))
}

fn command(node: Option<Node>, report: &mut Report) -> Option<Vec<String>> {
    let node = node.filter(|node| !matches!(node.value, Value::Null))?;
    let Some(text) = node.text() else { return Some(report.texts(Some(node))) };
    let Some((arguments, operator)) = scalars::arguments(text) else {
        report.expected(&node.place, texts::closing_quotation_mark());
        return None;
    };

    if let Some(operator) = operator {
        let message = texts::no_shell_runs_so_ends(&operator);
        report.warn(&node.place, message, texts::run_all_write_sh_c());
    }

    Some(arguments)
}

fn healthcheck(node: Option<Node>, report: &mut Report) -> AppServiceCheck {
    let mut keys = report.map(node);
    let mut test = Vec::new();
    if let Some(node) = keys.remove("test") {
        let place = node.place.clone();
        if node.text().is_some() {
            test.push("CMD-SHELL".to_owned());
        }
        test.extend(report.texts(Some(node)));
        match (test.first().map(String::as_str), test.len()) {
            (None, _) | (Some("NONE"), 1) | (Some("CMD"), 2..) | (Some("CMD-SHELL"), 2) => {}
            // Docker passes the further items to the shell as its parameters.
            (Some("CMD-SHELL"), 3..) => drop(test.splice(..1, ["CMD", "/bin/sh", "-c"].map(String::from))),
            _ => report.expected(&place, texts::command_or_list_starts_with()),
        }
    }

    if report.flag(keys.remove("disable")) == Some(true) {
        test = vec!["NONE".to_owned()];
    }

    let [interval_ms, timeout_ms, start_period_ms] = ["interval", "timeout", "start_period"].map(|key| {
        report
            .parsed(keys.remove(key), texts::duration_such_as_m30s(), scalars::duration_ms)
            .unwrap_or_default()
    });
    let retries = report
        .parsed(keys.remove("retries"), scp_model::texts::number_term(), |text| text.parse::<u32>().ok())
        .unwrap_or_default();
    report.remaining(keys, keys::HEALTHCHECK);
    AppServiceCheck { test, interval_ms, timeout_ms, start_period_ms, retries }
}

fn restart(node: Option<Node>, report: &mut Report) -> Option<String> {
    let node = node?;
    if node.text().is_some_and(|text| text.starts_with("on-failure:")) {
        report.note(&node.place, texts::number_attempts_ignored());
        return Some("on-failure".to_owned());
    }

    report.parsed(Some(node), texts::always_unless_stopped_on_failure(), |text| match text {
        "unless-stopped" => Some("always".to_owned()),
        "always" | "on-failure" | "no" => Some(text.to_owned()),
        _ => None,
    })
}

/// Reads `deploy.restart_policy`, which takes precedence over `restart`.
fn restart_policy(keys: &mut Map, report: &mut Report) -> Option<String> {
    let mut policy = report.map(keys.get_mut("deploy")?.take("restart_policy"));
    let condition =
        report.parsed(policy.remove("condition"), texts::any_on_failure_or_none(), |text| match text {
            "any" | "always" | "unless-stopped" => Some("always"),
            "on-failure" => Some("on-failure"),
            "none" | "no" => Some("no"),
            _ => None,
        });
    report.remaining(policy, keys::RESTART_POLICY);
    condition.map(str::to_owned)
}

fn stop_grace_s(node: Option<Node>, report: &mut Report) -> Option<u32> {
    let place = node.as_ref()?.place.clone();
    let seconds = report.parsed(node, texts::duration_such_as_m30s(), scalars::duration_ms)?.div_ceil(1000);
    if seconds > STOP_GRACE_S_MAX {
        report.warn(&place, texts::shortened_limit_seconds(&STOP_GRACE_S_MAX), "");
    }
    Some(seconds.min(STOP_GRACE_S_MAX))
}

/// Reads `deploy` and its older equivalents. Returns the memory limit in MiB.
fn resources(keys: &mut Map, report: &mut Report) -> Option<u64> {
    let mut deploy = report.map(keys.remove("deploy"));
    for count in [keys.remove("scale"), deploy.remove("replicas")].into_iter().flatten() {
        let once = texts::each_service_runs_exactly_once();
        match count.text().and_then(|text| text.parse::<u32>().ok()) {
            Some(1) => {}
            Some(2..) => report.warn(&count.place, texts::ignored_because(&once), ""),
            Some(0) | None => report.refuse(&count.place, once, texts::remove_key_turn_service_off()),
        }
    }

    let mut resources = report.map(deploy.remove("resources"));
    let mut limits = report.map(resources.remove("limits"));
    let reservations = report.map(resources.remove("reservations"));
    let memory = limits.remove("memory").or(keys.remove("mem_limit"));
    report.remaining(deploy, keys::DEPLOY);

    for rest in [resources, limits, reservations] {
        report.remaining(rest, keys::RESOURCES);
    }

    let parse = |text: &str| scalars::size_mib(text).filter(|mib| matches!(mib, 0 | 32..=65_536));
    report.parsed(memory, texts::size_from_m_g(), parse).filter(|mib| *mib > 0)
}

fn read_dependencies(keys: &mut Map, service: &mut Service, report: &mut Report) {
    for link in report.texts(keys.remove("links")) {
        let (other, alias) = link.split_once(':').unwrap_or((&link, &link));
        service.spec.depends_on.insert(other.to_owned(), CONDITIONS[0].to_owned());
        service.links.push((other.to_owned(), alias.to_owned()));
    }

    for (other, node) in report.map(keys.remove("depends_on")) {
        let mut keys = report.map(Some(node));
        let parse = |text: &str| CONDITIONS.iter().position(|condition| *condition == text);
        let condition = report.parsed(keys.remove("condition"), CONDITIONS.join(" or "), parse);
        if report.flag(keys.remove("required")) == Some(false) {
            service.optional.insert(other.clone());
        }
        service.spec.depends_on.insert(other, CONDITIONS[condition.unwrap_or(0)].to_owned());
        report.remaining(keys, keys::DEPENDENCY);
    }
}

/// Turns links into aliases, and checks the aliases and the dependencies.
pub(super) fn connect(services: &mut BTreeMap<String, Service>, report: &mut Report) {
    let links: Vec<_> =
        services.values_mut().flat_map(|service| std::mem::take(&mut service.links)).collect();
    let names: BTreeSet<String> = services.keys().cloned().collect();
    let mut hosts: BTreeMap<String, String> = names.iter().map(|name| (name.clone(), name.clone())).collect();
    for (name, Service { spec, place, optional, .. }) in services.iter_mut() {
        let linked = links.iter().filter(|(target, _)| target == name).map(|(_, alias)| alias.clone());
        for alias in std::mem::take(&mut spec.aliases).into_iter().chain(linked) {
            match hosts.get(&alias) {
                Some(owner) if owner == name => {}
                Some(owner) => report.warn(place, texts::host_name_leads_only(&alias, &owner), ""),
                None if alias == "localhost" || Name::new(alias.as_str()).is_err() => {
                    report.note(place, texts::host_name_ignored(&format!("{alias:?}")));
                }
                None => {
                    hosts.insert(alias.clone(), name.clone());
                    spec.aliases.push(alias);
                }
            }
        }

        for other in spec
            .depends_on
            .keys()
            .filter(|dependency| !names.contains(*dependency) && !optional.contains(*dependency))
        {
            let message = texts::depends_on_which_not_active(&other);
            report.refuse(place, message, texts::correct_name_or_add_service());
        }

        spec.depends_on.retain(|other, _| names.contains(other));
    }

    refuse_cycles(services, names, report);
}

/// Refuses the services that could never start. `waiting` has the names of all services.
fn refuse_cycles(services: &BTreeMap<String, Service>, mut waiting: BTreeSet<String>, report: &mut Report) {
    // Each round starts at least one service, unless only cycles and their dependants are left.
    for _ in 0..services.len() {
        for (name, service) in services {
            if !service.spec.depends_on.keys().any(|dependency| waiting.contains(dependency)) {
                waiting.remove(name);
            }
        }
    }

    for name in &waiting {
        report.refuse(
            &services[name].place,
            texts::dependencies_form_cycle(),
            texts::remove_one_from_depends_on(),
        );
    }
}
