//! The files for the recommended migration: `scp.toml` for PaaS, cloud-init for VMs, and a script with the commands.

mod guest;
mod local_database;

use std::path::{Path, PathBuf};

use scp_client::shell::quoted;
use scp_model::{app::DATABASE_MEMORY_MIB, database::Engine};

use self::local_database::LOGIN_FILE;
use super::report::{Analysis, DatabaseNeed, MigrationPath};

const HEAD: &str =
    "#!/bin/bash\n# Written by the advisor. Read it first; you can run it again after an error.\n";
const PRELUDE: &str = "set -euo pipefail\ncd \"$(dirname \"$0\")\"\n";

pub struct PlanFile {
    pub name: &'static str,
    pub text: String,
}

/// The files to write into one directory. They may contain secrets.
pub struct Plan {
    pub files: Vec<PlanFile>,
    /// Local files to copy, by their names in the directory.
    pub copies: Vec<(String, PathBuf)>,
    /// The file name under which the generated script expects the normalised package.
    pub package: Option<&'static str>,
}

impl Plan {
    /// Builds a plan. The paths of the package and the dump are absolute.
    pub fn new(analysis: &Analysis, package: &Path, dump: Option<&Path>) -> Self {
        let shell_word = |path: &Path| quoted(&path.to_string_lossy());
        let dump = if analysis.database.is_some() { dump.map(shell_word) } else { None };
        if analysis.path == MigrationPath::Paas {
            return paas(analysis, &shell_word(package), dump.as_deref());
        }

        let files = vec![
            PlanFile { name: "cloud-init.yaml", text: guest::cloud_init(analysis) },
            PlanFile { name: "deploy.sh", text: vm_script(analysis, dump.as_deref()) },
        ];
        Self { files, copies: Vec::new(), package: Some("package.tar.zst") }
    }
}

fn paas(analysis: &Analysis, package: &str, dump: Option<&str>) -> Plan {
    let mut settings = analysis.settings.clone();
    let mut copies = Vec::new();
    // Copy the overlays (local files that are added to the package) into the plan's directory, because an
    // `scp.toml` may only name files next to it.
    for (number, source) in (1..).zip(settings.overlays.values_mut()) {
        let name = format!("overlay-{number}");
        let original = std::mem::replace(source, PathBuf::from(&name));
        copies.push((name, original));
    }

    let mut script = format!("{HEAD}{PRELUDE}\n");
    if let Some(choice) = &settings.runtime
        && let Some(root) = &choice.root
        && scp_model::unit::root::Recipe::named(root.as_str()).is_none()
    {
        script +=
            &format!("# First an administrator adds the runtime, once: scpctl app runtime add {root}\n");
    }

    let stated = settings.databases.iter().flatten().next();
    if stated.is_none() && has_unknown_engine(analysis) {
        script += "# The application needs a database: add --db postgres or --db mysql.\n";
    }
    if let Some(database) = stated.filter(|database| database.engine.is_some()) {
        script +=
            &managed_database(analysis, database.name.as_ref().map_or(&analysis.name, |name| name.as_str()));
    }

    script += &format!("scpctl app push {package} --config scp.toml");
    if stated.is_some()
        && let Some(dump) = dump
    {
        script += &format!(" --import {dump}");
    }
    script.push('\n');

    let files = vec![
        PlanFile { name: "scp.toml", text: settings.to_toml() },
        PlanFile { name: "deploy.sh", text: script },
    ];
    Plan { files, copies, package: None }
}

fn has_unknown_engine(analysis: &Analysis) -> bool {
    analysis.database.as_ref().is_some_and(|database| database.product == DatabaseNeed::UNKNOWN)
}

fn managed_database(analysis: &Analysis, name: &str) -> String {
    let Some(database) = &analysis.database else { return String::new() };
    let Some(engine) = database.engine.map(Engine::word) else { return String::new() };

    let storage = analysis.database_storage_mib >> 10;
    let mut script = format!(
        "if ! scpctl db show {name} &>/dev/null; then\n    \
         scpctl db create {name} --engine {engine} --memory {DATABASE_MEMORY_MIB}MiB --storage {storage}GiB --wait >/dev/null\n\
         fi\n"
    );

    for extension in &database.extensions {
        script += &format!("scpctl db extension {name} {extension} --wait\n");
    }

    script
}

/// Returns shell commands that write the database login to `database.env`. That file also marks the import as
/// done.
fn database_login(name: &str, engine: Engine, dump: Option<&str>) -> String {
    let (scheme, variable) =
        if engine == Engine::Mysql { ("mysql", "MYSQL_PWD") } else { ("postgresql", "PGPASSWORD") };
    let port = engine.port();
    let import = dump.map(|dump| format!("    {variable}=$password scpctl db import {name} {dump}\n"));
    format!(
        r#"if [ ! -e database.env ]; then
    password=$(scpctl db user password {name} {name} --wait --output json | jq -er .password)
    url=$(scpctl db url {name})
{}    (umask 077; printf '%s\n' DB_HOST={name}.db DB_PORT={port} "DB_NAME=${{url##*/}}" DB_USER={name} "DB_PASSWORD=$password" \
        "DATABASE_URL={scheme}://{name}:$password@{name}.db:{port}/${{url##*/}}" >database.env)
fi
"#,
        import.unwrap_or_default()
    )
}

fn vm_script(analysis: &Analysis, dump: Option<&str>) -> String {
    let name = &analysis.name;
    let disk = analysis.vm_disk_mib() >> 10;
    let mut script = format!(
        r#"{HEAD}# It needs jq, an image of Debian 12 with cloud-init, and a keypair whose private key ssh finds.
{PRELUDE}: "${{IMAGE:=debian-12}}" "${{FLAVOR:=small}}" "${{KEYPAIR:=me}}" "${{SSH_USER:=debian}}" "${{DISK:={disk}GiB}}" "${{BOOT_SECONDS:=900}}"

"#
    );

    if has_unknown_engine(analysis) {
        script += "echo 'No database is created, because its engine is unknown. Analyse the package with a dump.' >&2\n";
    }

    let mut files = "package.tar.zst";
    if analysis.path == MigrationPath::IaasDbaas
        && let Some(engine) = analysis.database.as_ref().and_then(|database| database.engine)
    {
        script += &managed_database(analysis, name);
        script += &database_login(name, engine, dump);
        script.push('\n');
        files = "package.tar.zst database.env";
    }

    let vms: Vec<String> = (1..=analysis.vm_count()).map(|number| format!("{name}-{number}")).collect();
    let vms = vms.join(" ");
    let (copy_dump, dump_argument) = match dump {
        Some(dump) if guest::local_engine(analysis).is_some() => (
            format!("    in_vm test -e {LOGIN_FILE} </dev/null || in_vm 'umask 077; cat >dump' <{dump}\n"),
            " dump",
        ),
        _ => (String::new(), ""),
    };

    script += &format!(
        r#"in_vm() {{
    scpctl vm ssh "$SSH_USER@$vm" -- "$@"
}}

for vm in {vms}; do
    if ! scpctl vm show "$vm" &>/dev/null; then
        scpctl vm create $vm --image "$IMAGE" --flavor "$FLAVOR" --keypair "$KEYPAIR" --disk-size "$DISK" --user-data cloud-init.yaml --anti-affinity {name} --label app={name} --wait
    fi
done
for vm in {vms}; do
    echo "Waiting until $vm has booted and installed its packages." >&2
    deadline=$((SECONDS + BOOT_SECONDS))
    until error=$(in_vm test -e /var/lib/cloud/instance/boot-finished </dev/null 2>&1); do
        if [ $SECONDS -gt $deadline ]; then
            echo "$error" >&2
            echo "$vm has not finished booting; see: scpctl vm log $vm" >&2
            exit 1
        fi
        sleep 5
    done
{copy_dump}    tar -c {files} | in_vm "sudo install-application $vm{dump_argument}"
done
"#
    );

    if analysis.path == MigrationPath::Iaas
        && guest::local_engine(analysis).is_none()
        && let Some(dump) = dump
    {
        script += &format!(
            "in_vm 'umask 077; cat >dump' <{dump}\necho \"The dump is the file dump in $vm: load it into the database there.\"\n"
        );
    }

    script + &load_balancer(name, guest::port(analysis))
}

fn load_balancer(name: &str, port: u16) -> String {
    format!(
        r#"
if ! scpctl lb show {name} &>/dev/null; then
    scpctl lb create {name} --selector app={name} --member-port {port} --sticky >/dev/null
fi
scpctl lb show {name}
"#
    )
}
