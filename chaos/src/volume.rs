//! The first VM's volume, to which the guest writes records, and the check of those records.

use anyhow::{Context, Result, ensure};
use scp_client::v1::{Resource, Volume};
use scp_servers::records::{AREA, Damage, RecordWatch, read_copy};

use crate::{city::Testbed, vms};

fn find(city: &Testbed) -> Result<Resource<Volume>> {
    let ask =
        |name: &String| city.ask(name, |client| async move { client.get_resource("v1", None).await }).ok();
    city.members.keys().find_map(ask).context("nobody knows the VM's disk")
}

/// Starts tracking the test records that the guest writes to its disk, beginning with the first.
pub fn watch(city: &Testbed) -> Result<RecordWatch> {
    let vm = find(city)?.spec.vm.context("the disk belongs to no VM")?;
    let records = RecordWatch::start(&city.servers, &vm.id)?;
    records.wait_for(1)?;
    Ok(records)
}

/// A server with a replica, other than the VM's server.
pub fn copy_node(city: &Testbed) -> Option<String> {
    let home = vms::node(city)?;
    find(city).ok()?.spec.replicas.into_iter().map(|copy| copy.node.name).find(|name| *name != home)
}

/// The volume, if all its replicas are in sync.
pub fn whole(city: &Testbed) -> Result<Resource<Volume>> {
    let volume = find(city)?;
    let current = volume.spec.replicas.iter().filter(|copy| copy.in_sync && copy.up).count();
    ensure!(
        current == usize::from(volume.spec.wanted_replicas),
        "{current} copies of the VM's disk are current"
    );
    Ok(volume)
}

/// Checks the records on each replica, and returns the violations.
pub fn verdict(city: &Testbed, records: &RecordWatch) -> Result<Vec<String>> {
    let (acknowledged, mut wrong) = (records.acknowledged(), Vec::new());
    let volume = whole(city)?;
    for server in volume.spec.replicas.iter().map(|copy| &copy.node.name) {
        let Damage { lost, late } = acknowledged.compare(&read_copy(city.server(server)?, &volume.id, AREA)?);
        if lost + late > 0 {
            wrong.push(format!(
                "the copy on {server} lacks {lost} acknowledged records, and has {late} of a replaced guest"
            ));
        }
    }

    Ok(wrong)
}
