//! `scpctl vm resize` and `scpctl vm rename`: what is changed of VMs that are there.

use scp_client::{client::Client, v1};

use crate::{
    app::App,
    commands::vm::{show, size},
    error::{CliError, Result},
    wait,
};

#[derive(Debug, clap::Args)]
pub struct Resize {
    /// Name or id of the VM
    #[arg(value_name = "VM")]
    pub name: String,
    /// Its new size (name or id)
    #[arg(long, short)]
    pub flavor: String,
    /// Stop it in order and start it again, so that it has its new size at once
    #[arg(long)]
    pub restart: bool,
}

pub async fn resize(order: &Resize, app: &App) -> Result<()> {
    let (name, flavor) = (&order.name, &order.flavor);
    let client = app.client().await?;
    let change = v1::VmChange { flavor: Some(flavor.clone()), ..v1::VmChange::default() };
    let mut vm = client.change_vm(name, app.within(name).as_deref(), &change).await?;
    if order.restart && vm.resources_until_start.is_some() {
        vm = restart(&vm, app, client).await?;
        if let Some(has) = &vm.resources_until_start {
            let has = size(has);
            app.out.talk(format!(
                "warning: no server has room for {flavor} any more; {name} runs on with {has}"
            ));
        }
    } else if let Some(has) = &vm.resources_until_start {
        let has = size(has);
        app.out.talk(format!("VM {name} has its new size from its next start on; until then it has {has}."));
        app.out
            .talk(format!("Restart it when that suits: scpctl vm resize {name} --flavor {flavor} --restart"));
    } else if vm.power == v1::Power::Stopped {
        app.out.talk(format!("VM {name} has its new size. Start it: scpctl vm start {name}"));
    } else {
        app.out.talk(format!("VM {name} has its new size."));
    }
    app.out.data(&vm, show)
}

/// Stopped in order first: where its server has room, it stays there.
async fn restart(vm: &v1::Vm, app: &App, client: &Client) -> Result<v1::Vm> {
    let name = &vm.name;
    let start = format!("scpctl vm start {name}");
    let stays_stopped = |error: CliError| error.remedy(format!("have it start again: {start}"));
    app.out.talk(format!("VM {name} is stopped and starts again. If this is interrupted: {start}"));
    client.stop_vm(&vm.id, None).await?;
    wait::vm(app, client, &vm.id, wait::Goal::Stopped).await.map_err(stays_stopped)?;
    let started = client.start_vm(&vm.id, None).await.map_err(|error| stays_stopped(error.into()))?;
    if !app.global.wait {
        return Ok(started);
    }
    let running = wait::vm(app, client, &vm.id, wait::Goal::Running).await?;
    Ok(running.unwrap_or(started))
}

pub async fn rename(name: &str, to: &str, app: &App) -> Result<()> {
    let client = app.client().await?;
    let project = app.within(name);
    let change = v1::VmChange { name: Some(to.to_owned()), ..v1::VmChange::default() };
    let vm = client.change_vm(name, project.as_deref(), &change).await?;
    app.out.talk(format!(
        "VM {name} is called {to}, also in DNS. The guest's own host name stays until it is changed inside: hostnamectl set-hostname {}",
        scp_model::Name::new(to).map_or_else(|_| to.to_owned(), |name| name.hostname().to_string()),
    ));
    app.out.data(&vm, show)
}
