//! `scpctl vm create`: builds the request from the arguments and prints the result.

use data_encoding::BASE64;
use scp_client::v1;

use super::{
    deletion,
    resource::security_group::rules,
    vm::{Create, Disk, Restart, rows, show},
};
use crate::{
    app::App,
    error::{CliError, Result},
    output::Out,
    sshkey, user_data, wait,
};

pub async fn run(order: &Create, app: &App) -> Result<()> {
    let client = app.client().await?;
    let base = request(order, app.project(), app.out)?;
    if order.protect {
        deletion::require_protection(app).await?;
    }
    let mut made = Vec::new();
    for number in 1..=order.count {
        let name = if order.count == 1 { order.name.clone() } else { format!("{}-{number}", order.name) };
        // Our id: when the answer is lost, the repeated request is the same VM.
        let id = Some(uuid::Uuid::now_v7().to_string());
        match client.create_vm(&v1::VmCreate { id, name: name.clone(), ..base.clone() }).await {
            Ok(mut vm) => {
                app.out.talk(format!("VM {} is created ({}).", vm.name, vm.id));
                tell_hostname(&vm.name, app.out);
                if order.protect {
                    deletion::protect(app, "vms", &vm.id, &vm.name, true).await?;
                    vm.protected = true;
                }
                made.push(vm);
            }
            Err(error) => return Err(ended_at(&name, order.count, error.into(), &made, app.out)),
        }
    }
    if order.keypair.is_empty() && order.user_data.is_none() {
        app.out.talk(
            "warning: without --keypair and --user-data nobody can log in, unless the image has a password of its own",
        );
    }
    if app.global.wait {
        let target = if order.stopped { wait::Goal::Stopped } else { wait::Goal::Running };
        for vm in &mut made {
            *vm = wait::vm(app, client, &vm.id, target).await?.expect("a VM that reached its phase is there");
        }
    } else if let [vm] = made.as_slice() {
        app.out.talk(match order.stopped {
            true => format!("It stays stopped until: scpctl vm start {}", vm.name),
            false => format!("It is starting; see it with: scpctl vm show {}", vm.name),
        });
    }
    match made.as_slice() {
        [vm] => app.out.data(vm, show),
        many => app.out.data(&many, |vms| rows(vms)),
    }
}

/// Of several VMs one could not be made: those before it are there, and shown.
fn ended_at(name: &str, count: u16, error: CliError, made: &[v1::Vm], out: Out) -> CliError {
    if made.is_empty() {
        return error;
    }
    if let Err(error) = out.data(&made, |vms| rows(vms)) {
        return error;
    }
    let rest = usize::from(count) - made.len();
    error.because(format!(
        "{} of {count} are made and stay; {name} and what comes after it are not ({rest})",
        made.len()
    ))
}

/// Inside a guest there are host names only: letters, digits and hyphens.
fn tell_hostname(name: &str, out: Out) {
    if let Ok(name) = scp_model::Name::new(name)
        && let inside = name.hostname()
        && inside != name
    {
        out.talk(format!("It is called {inside} inside: {name} is no host name."));
    }
}

fn request(order: &Create, project: Option<String>, out: Out) -> Result<v1::VmCreate> {
    order.keypair.iter().try_for_each(|name| is_name_of_keypair(name))?;
    let user_data = order.user_data.as_deref().map(|file| user_data::read(file, out)).transpose()?;
    Ok(v1::VmCreate {
        id: None,
        name: String::new(),
        project,
        flavor: order.flavor.clone().unwrap_or_default(),
        image: order.image.clone(),
        keypairs: order.keypair.clone(),
        user_data_base64: user_data.map(|bytes| BASE64.encode(&bytes)),
        zone: order.zone.clone(),
        anti_affinity: order.anti_affinity.clone(),
        restart: match order.restart {
            Restart::Always => v1::RestartPolicy::Always,
            Restart::OnFailure => v1::RestartPolicy::OnFailure,
            Restart::Never => v1::RestartPolicy::Never,
        },
        power: if order.stopped { v1::Power::Stopped } else { v1::Power::Running },
        ports: ports(order),
        allow: rules(&order.allow, None),
        public: order.public,
        external_network: order.external_network.clone(),
        ephemeral_disk: order.disk == Disk::Ephemeral,
        disk_replicas: order.replicas,
        disk_mib: order.disk_size.map(|size| size.mib_with_warning(out)),
        labels: order.labels.iter().filter_map(|(key, value)| Some((key.clone(), value.clone()?))).collect(),
    })
}

/// A port in each network that was named; none: as usual.
fn ports(order: &Create) -> Vec<v1::VmPort> {
    let security_groups = Some(order.security_group.clone()).filter(|groups| !groups.is_empty());
    let port = |network| v1::VmPort { network, addresses: vec![], security_groups: security_groups.clone() };
    match (order.network.as_slice(), &security_groups) {
        ([], None) => Vec::new(),
        ([], Some(_)) => vec![port(None)],
        (networks, _) => networks.iter().map(|network| port(Some(network.clone()))).collect(),
    }
}

/// Whoever knows ssh gives the key, or its file, where its name in the city is needed.
fn is_name_of_keypair(text: &str) -> Result<()> {
    let path = std::path::Path::new(text);
    if scp_model::Name::new(text).is_ok() || sshkey::read_public(path).is_err() {
        return Ok(());
    }
    Err(CliError::usage("--keypair takes the name of a key that the city knows, not the key").remedy(
        format!(
            "give the city the key once: scpctl keypair create me --public-key '{text}'; then: --keypair me"
        ),
    ))
}
