//! Tables of the Compose keys that are not implemented. A key that is in none of them is refused.

use scp_model::Text;

use self::Treatment::{Ignored, Refused, Warned};
use super::{Map, Report};
use crate::texts;

pub(super) enum Treatment {
    /// The key is ignored; holds the reason.
    Ignored(fn() -> Text),
    /// Ignored, although the service may behave differently.
    Warned(fn() -> Text),
    /// The key is refused; holds the remedy.
    Refused(fn() -> Text),
}

/// A table of key treatments. Each entry's keys are separated by spaces.
type Table = &'static [(&'static str, Treatment)];

const OWN_ADDRESSES: Treatment = Ignored(texts::city_gives_services_addresses);
const DOCKER_ONLY: Treatment = Ignored(texts::only_docker_uses);
const LIMITS: Treatment = Ignored(texts::service_has_only_memory_limit);

pub(super) const TOP: Table = &[
    ("version", Ignored(texts::obsolete_term)),
    ("name", Ignored(texts::application_named_by_name_or)),
    ("models", Refused(texts::remove_if_service_works_without)),
];

pub(super) const SERVICE: Table = &[
    ("labels annotations attach develop stdin_open tty isolation", DOCKER_ONLY),
    ("expose", Ignored(texts::services_reach_all_ports_each)),
    ("logging", Ignored(texts::output_goes_application_log)),
    ("pull_policy pull_refresh_after", Ignored(texts::each_push_pulls_images)),
    ("platform", Ignored(texts::images_pulled_for_servers_processors)),
    ("domainname mac_address", OWN_ADDRESSES),
    (
        "cpus cpu_count cpu_percent cpu_period cpu_quota cpu_rt_period cpu_rt_runtime cpu_shares cpuset blkio_config \
         mem_reservation mem_swappiness memswap_limit oom_kill_disable oom_score_adj pids_limit storage_opt",
        LIMITS,
    ),
    ("cap_drop security_opt ulimits group_add", Warned(texts::all_sandboxes_have_same_restrictions)),
    ("dns dns_opt dns_search", Warned(texts::services_use_dns_project_network)),
    ("external_links", Refused(texts::remove_give_service_address_or)),
    ("network_mode", Refused(texts::remove_services_reach_each_other)),
    ("pre_start post_start pre_stop", Refused(texts::move_command_into_entrypoint_or)),
    (
        "privileged devices device_cgroup_rules gpus pid ipc uts userns_mode cgroup cgroup_parent runtime \
         credential_spec use_api_socket provider models",
        Refused(texts::remove_if_service_works_without),
    ),
];

pub(super) const DEPLOY: Table =
    &[("mode labels placement update_config rollback_config endpoint_mode", DOCKER_ONLY)];
pub(super) const RESTART_POLICY: Table = &[("delay max_attempts window", DOCKER_ONLY)];
pub(super) const RESOURCES: Table = &[
    ("cpus pids memory", LIMITS),
    ("devices generic_resources", Refused(texts::remove_if_service_works_without)),
];
pub(super) const BUILD: Table = &[
    ("cache_from cache_to tags labels provenance sbom isolation", DOCKER_ONLY),
    ("platforms", Ignored(texts::images_pulled_for_servers_processors)),
    ("network extra_hosts shm_size ulimits", Warned(texts::all_sandboxes_have_same_restrictions)),
    (
        "additional_contexts secrets ssh privileged entitlements",
        Refused(texts::change_line_or_build_elsewhere),
    ),
];
pub(super) const HEALTHCHECK: Table = &[("start_interval", DOCKER_ONLY)];
pub(super) const DEPENDENCY: Table = &[("restart", Ignored(texts::each_release_restarts_all_services))];
pub(super) const ENV_FILE: Table = &[("format", Refused(texts::remove_put_file_values_in))];
pub(super) const PORT: Table = &[("name mode app_protocol", DOCKER_ONLY)];

pub(super) const NETWORK: Table = &[
    ("external", Warned(texts::containers_other_compose_files_cannot)),
    ("ipv4_address ipv6_address link_local_ips", Warned(texts::services_must_reach_each_other)),
    (
        "driver driver_opts ipam attachable enable_ipv4 enable_ipv6 labels mac_address priority gw_priority interface_name",
        OWN_ADDRESSES,
    ),
];

pub(super) const VOLUME: Table = &[
    ("labels", DOCKER_ONLY),
    ("external driver driver_opts", Refused(texts::remove_volume_then_created_on)),
];
pub(super) const MOUNT: Table = &[
    ("consistency bind labels", DOCKER_ONLY),
    ("tmpfs", Ignored(texts::tmpfs_takes_no_options)),
    ("uid gid mode", Ignored(texts::every_user_service_can_read)),
];
pub(super) const FILE: Table = &[
    ("name labels", DOCKER_ONLY),
    ("external driver driver_opts template_driver", Refused(texts::put_value_into_file_beside)),
];

impl Report {
    /// Reports the YAML keys that the parser has not consumed. `table` says whether each is ignored, warned about or refused.
    pub fn remaining(&mut self, keys: Map, table: Table) {
        for (key, node) in keys.into_iter().filter(|(key, _)| !key.starts_with("x-")) {
            let place = &node.place;
            let row = table.iter().find(|(names, _)| names.split(' ').any(|listed| listed == key));
            match row.map(|(_, treatment)| treatment) {
                Some(Refused(_) | Warned(_)) if node.is_off() => {}
                Some(Ignored(why)) => self.note(place, texts::ignored_because(&why())),
                Some(Warned(why)) => self.warn(place, texts::ignored_why(&why()), ""),
                Some(Refused(remedy)) => self.refuse(place, texts::key_not_supported(), remedy()),
                None => self.refuse(place, texts::key_not_known_here(), texts::check_spelling_indentation()),
            }
        }
    }
}
