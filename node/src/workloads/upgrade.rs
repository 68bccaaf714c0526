//! Passes the steps of `scpctl upgrade` to the script `debian/upgrade`, which works outside this process.

use std::{io, path::Path};

use scp_backend::{
    requests::UpgradePackages,
    upgrade::{Status, Step},
};
use scp_host::{
    file,
    outbound::{self, Url},
    program::{self, Limit},
};
use serde_json::json;
use tokio::process::Command;

const PACKAGED_SCRIPT: &str = "/usr/libexec/scpd/upgrade";
/// The copy that the script makes of itself before it installs anything.
const RUNNING_SCRIPT: &str = "/var/lib/scp-upgrade/upgrade";
const PROXY_SETTINGS: &str = "/run/scp-upgrade.conf";
const PROXY_AUTHORITIES: &str = "/run/scp-upgrade.pem";

pub(crate) async fn step(request: &UpgradePackages) -> io::Result<Status> {
    let mut script = RUNNING_SCRIPT;
    if matches!(request.step, Step::Prepare | Step::PrepareOffline) {
        // Only the packaged binary can be upgraded. This check also keeps test cities from changing their host's packages.
        let own = std::env::current_exe()?.display().to_string();
        if own.trim_end_matches(" (deleted)") != "/usr/bin/scpd" {
            return Err(io::Error::other(format!("it runs {own}, which is not from the package scpd")));
        }
        file::replace(Path::new(PROXY_SETTINGS), proxy_settings().await?.as_bytes())?;
        script = PACKAGED_SCRIPT;
    }

    // Run the script through bash, because /var can be mounted with noexec.
    let mut command = Command::new("bash");
    command.arg(script).args(json!(request.step).as_str()).arg(request.operation.to_string());

    let output = program::output(&mut command, Limit::PROGRESS).await?;
    if !output.status.success() {
        return Err(io::Error::other(String::from_utf8_lossy(&output.stderr).trim().to_owned()));
    }

    let text = String::from_utf8_lossy(&output.stdout);
    let [phase, version, reboot, message] = text.splitn(4, '\n').collect::<Vec<_>>()[..] else {
        return Err(io::Error::other(format!("{script} has printed {text:?}")));
    };

    Ok(Status {
        phase: serde_json::from_value(json!(phase))?,
        version: version.into(),
        needs_reboot: !reboot.is_empty(),
        message: message.trim().into(),
    })
}

/// apt's configuration for the city's outbound proxy. Without that proxy, apt's own settings apply.
async fn proxy_settings() -> io::Result<String> {
    let Some(proxy) = outbound::setting() else { return Ok(String::new()) };

    let list = ["indextargets", "--no-release-info", "--format", "$(REPO_URI)"];
    let sources = program::run(Command::new("apt-get").args(list)).await?;
    let sources: Vec<Url> = sources.lines().flat_map(Url::parse).collect();
    let mut lines = Vec::new();
    for scheme in ["http", "https"] {
        lines.push(format!("Acquire::{scheme}::Proxy \"{}\";\n", outbound::url_with_login(&proxy)));
        let direct = sources.iter().filter_map(Url::host_str).filter(|host| !proxy.serves(host));
        lines.extend(direct.map(|host| format!("Acquire::{scheme}::Proxy::{host} \"DIRECT\";\n")));
    }

    if let Some(trusted) = outbound::trusted_bundle(None) {
        file::replace_public(Path::new(PROXY_AUTHORITIES), trusted.as_bytes())?;
        lines.push(format!("Acquire::https::CaInfo \"{PROXY_AUTHORITIES}\";\n"));
    }
    Ok(lines.concat())
}
