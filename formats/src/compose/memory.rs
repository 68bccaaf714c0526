//! Fits a service's memory limit to the heap that it states for Java or Node.js, or else to its image.
//!
//! Docker sets no limit by default, so a file that states a heap often states no limit. Here every service has one.

use std::{collections::BTreeSet, sync::LazyLock};

use regex::Regex;
use scp_client::v1;
use scp_model::app::MEMORY_MIB;

use super::{
    Project, Service,
    scalars::{size_mib, split_tag},
};
use crate::{advisor::Risk, detect::index::pattern, texts};

/// The highest memory limit of a service.
const LIMIT_MIB_MAX: u64 = 65_536;
/// The least memory beside a heap, for code, stacks and buffers.
const OVERHEAD_MIB_MIN: u64 = 256;
/// Among this many images whose memory nothing states, one probably needs more than it gets.
const MANY_IMAGES: usize = 5;
/// Endings of the variables whose whole value is a heap's size, such as `SOLR_HEAP=2g`.
const HEAP_VARIABLES: [&str; 5] = ["HEAP", "HEAP_SIZE", "HEAP_MAX__SIZE", "XMX", "MAXIMUM_MEMORY"];
/// Limits in MiB for large software, with the endings of its images' names. They are estimates.
const LARGE_IMAGES: [(u64, &str); 3] = [
    (1024, "keycloak goauthentik/server paperless-ngx n8n netbox superset chatwoot mastodon weblate tika"),
    (
        2048,
        "elasticsearch opensearch logstash kibana graylog cassandra neo4j clickhouse-server metabase xwiki geoserver \
         immich-server immich-machine-learning rocket.chat stirling-pdf collabora/code sharelatex openproject litellm \
         libretranslate",
    ),
    (
        4096,
        "gitlab-ce gitlab-ee documentserver sonarqube nexus3 mssql/server clamav jira-software confluence \
         budibase/database",
    ),
];

static JAVA_HEAP: LazyLock<Regex> =
    LazyLock::new(|| pattern(r"(?:^|[\s\x22'=,]|-J)-(?:Xm[xs]|XX:MaxHeapSize=)([0-9]+[kKmMgG]?)\b"));
/// Node.js takes the size in MiB.
static NODE_HEAP: LazyLock<Regex> = LazyLock::new(|| pattern(r"--max[-_]old[-_]space[-_]size=([0-9]+)\b"));

impl Project {
    /// Raises the limits that the file does not state, and warns of stated ones that are too low. `stated_mib` is
    /// this push's limit for the services without one.
    pub(super) fn fit_memory(&mut self, stated_mib: Option<u64>, before: Option<&v1::App>) {
        if before.is_none() && stated_mib.is_none() {
            self.report_guessed_memory();
        }

        let default_mib = stated_mib.or(before.map(|before| before.memory_mib)).unwrap_or(MEMORY_MIB);
        for (name, service) in &mut self.services {
            let Some(heap_mib) = service.heap_mib() else {
                let is_new = before.is_none_or(|before| !before.program.services.contains_key(name));
                if is_new
                    && stated_mib.is_none()
                    && service.spec.memory_mib.is_none()
                    && let Some(limit_mib) = service.limit_of_image_mib().filter(|mib| *mib > default_mib)
                {
                    service.spec.memory_mib = Some(limit_mib);
                    self.report.note(&service.place, texts::memory_follows_image(&limit_mib));
                }
                continue;
            };

            let overhead_mib = (heap_mib / 2).max(OVERHEAD_MIB_MIN);
            let needed_mib = heap_mib.saturating_add(overhead_mib).min(LIMIT_MIB_MAX);

            // A service keeps its own limit from earlier pushes, so a higher default would not reach it otherwise.
            let wanted_mib = needed_mib.max(stated_mib.unwrap_or_default());
            let earlier_mib = before.and_then(|before| before.program.services.get(name)?.memory_mib);
            if service.spec.memory_mib.is_none() && wanted_mib > earlier_mib.unwrap_or(default_mib) {
                service.spec.memory_mib = Some(wanted_mib);
                self.report.note(&service.place, texts::memory_follows_heap(&wanted_mib, &heap_mib));
            }

            if let Some(limit_mib) = service.spec.memory_mib
                && limit_mib <= heap_mib
            {
                let message = texts::limit_too_low_for_heap(&limit_mib, &heap_mib);
                self.report.risk(
                    Risk::LowMemory,
                    &service.place,
                    message,
                    texts::raise_limit_or_reduce_heap(),
                );
            }
        }
    }

    fn report_guessed_memory(&mut self) {
        let is_guessed =
            |service: &&Service| service.spec.memory_mib.is_none() && service.heap_mib().is_none();
        let guessed = self.services.values().filter(is_guessed);
        let images: BTreeSet<&str> = guessed.filter_map(|service| service.spec.image.as_deref()).collect();
        if images.len() >= MANY_IMAGES {
            let message = texts::memory_guessed(&images.len());
            self.report.risk(Risk::GuessedMemory, &self.place, message, texts::memory_state_limits());
        }
    }
}

impl Service {
    fn limit_of_image_mib(&self) -> Option<u64> {
        let (repository, _) = split_tag(self.spec.image.as_deref()?);
        let repository = format!("/{repository}");
        let is_listed =
            |names: &str| names.split_whitespace().any(|name| repository.ends_with(&format!("/{name}")));
        LARGE_IMAGES.into_iter().find(|(_, names)| is_listed(names)).map(|(limit_mib, _)| limit_mib)
    }

    /// The largest heap in the service's variables and commands.
    fn heap_mib(&self) -> Option<u64> {
        let arguments = self.spec.entrypoint.iter().chain(&self.spec.command).flatten();
        let in_options = self.env.values().chain(arguments).filter_map(|text| heap_in_options(text));
        let in_variables = self.env.iter().filter_map(|(name, value)| heap_in_variable(name, value));
        in_options.chain(in_variables).max()
    }
}

fn heap_in_options(text: &str) -> Option<u64> {
    let java = JAVA_HEAP.captures_iter(text).filter_map(|found| size_mib(&found[1]));
    let node = NODE_HEAP.captures_iter(text).filter_map(|found| found[1].parse::<u64>().ok());
    java.chain(node).max()
}

fn heap_in_variable(name: &str, value: &str) -> Option<u64> {
    let name = name.to_ascii_uppercase();
    let is_heap = HEAP_VARIABLES.iter().any(|ending| name.ends_with(ending));
    // Images disagree about the unit of a plain number.
    let has_unit = value.ends_with(|c: char| c.is_ascii_alphabetic());
    if is_heap && has_unit { size_mib(value) } else { None }
}
