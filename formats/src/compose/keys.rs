//! Tables of the Compose keys that are not implemented. A key that is in none of them is refused.

use self::Treatment::{Ignored, Refused, Warned};
use super::{Map, Report};

pub(super) enum Treatment {
    /// The key is ignored; holds the reason.
    Ignored(&'static str),
    /// Ignored, although the service may behave differently.
    Warned(&'static str),
    /// The key is refused; holds the remedy.
    Refused(&'static str),
}

/// A table of key treatments. Each entry's keys are separated by spaces.
type Table = &'static [(&'static str, Treatment)];

pub(super) const NEEDS_VM: &str = "Remove it if the service works without it, or run the software in a VM";
const OWN_ADDRESSES: Treatment = Ignored("the city gives the services their addresses");
const DOCKER_ONLY: Treatment = Ignored("only Docker uses it");
const LIMITS: Treatment = Ignored("a service has only a memory limit, and the application's --vcpus");
const FLATTEN: Treatment = Refused(
    "Push the file that this command writes: `docker compose config --no-path-resolution -o flat.yaml`",
);

pub(super) const TOP: Table = &[
    ("version", Ignored("it is obsolete")),
    ("name", Ignored("the application is named by --name, or after the folder")),
    ("include", FLATTEN),
    ("models", Refused(NEEDS_VM)),
];

pub(super) const SERVICE: Table = &[
    ("labels annotations attach develop stdin_open tty isolation", DOCKER_ONLY),
    ("expose", Ignored("services reach all ports of each other")),
    ("logging", Ignored("the output goes to the application's log")),
    ("pull_policy pull_refresh_after", Ignored("each push pulls the images")),
    ("platform", Ignored("images are pulled for the servers' processors")),
    ("domainname mac_address", OWN_ADDRESSES),
    (
        "cpus cpu_count cpu_percent cpu_period cpu_quota cpu_rt_period cpu_rt_runtime cpu_shares cpuset blkio_config \
         mem_reservation mem_swappiness memswap_limit oom_kill_disable oom_score_adj pids_limit storage_opt",
        LIMITS,
    ),
    (
        "cap_drop security_opt ulimits sysctls shm_size group_add",
        Warned("all sandboxes have the same restrictions"),
    ),
    ("dns dns_opt dns_search", Warned("services use the DNS of the project's network")),
    ("extends", FLATTEN),
    ("external_links", Refused("Remove it, and give the service an address or a name in DNS")),
    ("network_mode", Refused("Remove it: services reach each other by name")),
    ("volumes_from", Refused("Mount the same named volumes in both services")),
    (
        "pre_start post_start pre_stop",
        Refused("Move the command into the entrypoint, or into a service of its own"),
    ),
    (
        "privileged devices device_cgroup_rules gpus pid ipc uts userns_mode cgroup cgroup_parent runtime \
         credential_spec use_api_socket provider models",
        Refused(NEEDS_VM),
    ),
];

pub(super) const DEPLOY: Table = &[
    ("mode labels placement update_config rollback_config endpoint_mode", DOCKER_ONLY),
    ("restart_policy", Warned("only the service's key restart counts")),
];
pub(super) const RESOURCES: Table =
    &[("cpus pids memory", LIMITS), ("devices generic_resources", Refused(NEEDS_VM))];
pub(super) const HEALTHCHECK: Table = &[("start_interval", DOCKER_ONLY)];
pub(super) const DEPENDENCY: Table = &[("restart", Ignored("each release restarts all services"))];
pub(super) const ENV_FILE: Table =
    &[("format", Refused("Remove it, and put the file's values in single quotes"))];
pub(super) const PORT: Table = &[("name mode app_protocol", DOCKER_ONLY)];

pub(super) const NETWORK: Table = &[
    ("external", Warned("the containers of other Compose files cannot be reached by name")),
    ("ipv4_address ipv6_address link_local_ips", Warned("services must reach each other by name")),
    (
        "driver driver_opts ipam attachable enable_ipv4 enable_ipv6 labels mac_address priority gw_priority interface_name",
        OWN_ADDRESSES,
    ),
];

pub(super) const VOLUME: Table = &[
    ("name labels", DOCKER_ONLY),
    (
        "external driver driver_opts",
        Refused("Remove it: the volume is then created on the application's share"),
    ),
];
pub(super) const MOUNT: Table = &[
    ("consistency bind labels", DOCKER_ONLY),
    ("tmpfs", Ignored("a tmpfs takes no options")),
    ("uid gid mode", Ignored("every user of the service can read the file")),
];
pub(super) const FILE: Table = &[
    ("name labels", DOCKER_ONLY),
    (
        "external environment content driver driver_opts template_driver",
        Refused("Put the value into a file beside the Compose file, and write `file: ./NAME`"),
    ),
];

impl Report {
    /// Reports the YAML keys that the parser has not consumed. `table` says whether each is ignored, warned about or refused.
    pub fn remaining(&mut self, keys: Map, table: Table) {
        for (key, node) in keys.into_iter().filter(|it| !it.0.starts_with("x-")) {
            let place = &node.place;
            match table.iter().find(|row| row.0.split(' ').any(|listed| listed == key)).map(|row| &row.1) {
                Some(Refused(_) | Warned(_)) if node.is_off() => {}
                Some(Ignored(why)) => self.note(place, format!("ignored, because {why}")),
                Some(Warned(why)) => self.warn(place, format!("ignored, and {why}"), ""),
                Some(Refused(remedy)) => self.refuse(place, "this key is not supported", remedy),
                None => {
                    self.refuse(place, "this key is not known here", "Check its spelling and its indentation")
                }
            }
        }
    }
}
