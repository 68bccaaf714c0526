//! Converts a service's `shm_size` and `sysctls` into the [variables](scp_model::app::kernel) that its server obeys.

use scp_model::app::kernel::{
    SHM_MIB_MAX, SHM_VARIABLE, SYSCTL_SEPARATOR, SYSCTLS_VARIABLE, is_settable_sysctl, is_sysctl_value,
};

use super::{Map, Report, Variables, scalars};
use crate::texts;

pub(super) fn variables(keys: &mut Map, report: &mut Report) -> Variables {
    let mut variables = Variables::new();

    let parse_size = |text: &str| scalars::size_mib(text).filter(|mib| *mib <= SHM_MIB_MAX);
    let shm_mib = report.parsed(keys.remove("shm_size"), texts::size_of_shared_memory(), parse_size);
    // As in Docker, 0 stands for the default.
    if let Some(mib @ 1..) = shm_mib {
        variables.insert(SHM_VARIABLE.to_owned(), mib.to_string());
    }

    let mut sysctls = Vec::new();
    for (name, node) in report.map(keys.remove("sysctls")) {
        if !is_settable_sysctl(&name) {
            report.warn(&node.place, texts::sysctl_cannot_be_set(&name), "");
            continue;
        }

        match node.text().map(str::trim).filter(|value| is_sysctl_value(value)) {
            Some(value) => sysctls.push(format!("{name}={value}")),
            None => report.expected(&node.place, scp_model::texts::number_term()),
        }
    }
    if !sysctls.is_empty() {
        variables.insert(SYSCTLS_VARIABLE.to_owned(), sysctls.join(SYSCTL_SEPARATOR));
    }

    variables
}
