//! Applies a Compose service's [settings of the kernel](scp_model::app::kernel).

use std::io;

use rustix::process::Pid;
use scp_host::{context::Context, program};
use scp_model::app::{
    kernel::{SHM_MIB_MAX, SHM_VARIABLE, SYSCTLS_VARIABLE, parse_sysctls},
    order::EnsureInstance,
};
use tokio::process::Command;

use crate::layout::Spec;

/// Only the services of a Compose file count, because other processes share the instance's network namespace.
fn own_variable<'a>(order: &'a EnsureInstance, name: &str) -> Option<&'a str> {
    if !order.program.is_composed() {
        return None;
    }
    let service = order.service.as_ref()?;
    order.env.get(&format!("{service}/{name}")).map(String::as_str)
}

pub(super) fn shm_mib(order: &EnsureInstance) -> io::Result<Option<u64>> {
    let Some(text) = own_variable(order, SHM_VARIABLE) else { return Ok(None) };
    match text.parse::<u64>() {
        Ok(mib @ 1..=SHM_MIB_MAX) => Ok(Some(mib)),
        _ => Err(io::Error::other(format!("{SHM_VARIABLE} must be a number from 1 to {SHM_MIB_MAX}"))),
    }
}

/// Sets the sysctls in the namespaces of `first`, before the service runs. runc cannot do that: the network namespace belongs to
/// the server.
pub(super) async fn set_sysctls(spec: &Spec, first: Pid) -> io::Result<()> {
    let text = own_variable(&spec.order, SYSCTLS_VARIABLE).unwrap_or_default();
    let sysctls = parse_sysctls(text)
        .map_err(|entry| io::Error::other(format!("a service cannot set the sysctl {entry:?}")))?;

    for (name, value) in sysctls {
        let mut written = write(first, 0, name, value).await;
        // The sysctls of an IPC namespace belong to the server's root in older kernels, and to the sandbox's in newer ones.
        if written.is_err() && !name.starts_with("net.") {
            written = write(first, spec.first_id, name, value).await;
        }
        written.context(format!("the kernel refuses {name}={value}; correct the service's sysctls"))?;
    }
    Ok(())
}

async fn write(first: Pid, uid: u32, name: &str, value: &str) -> io::Result<()> {
    let mut command = Command::new("nsenter");
    command.arg(format!("--target={}", first.as_raw_nonzero())).args(["--net", "--ipc"]);
    command.arg(format!("--setuid={uid}"));
    command.args(["/bin/sh", "-c", r#"echo "$1" >"$2""#, "sh", value]);
    command.arg(format!("/proc/sys/{}", name.replace('.', "/")));
    program::run(&mut command).await.map(drop)
}
