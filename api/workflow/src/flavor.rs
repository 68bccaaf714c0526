//! Finds or creates the flavor for an imported VM.

use scp_client::{client::collect, v1};

use crate::{Error, Exit, Host, Result};

/// Finds or creates a flavor with the wanted vCPUs and memory. Only operators may create flavors, so other users get
/// the smallest existing one that is large enough. If there is none, the error's remedy starts with the text `ask`.
pub async fn fitting_flavor(wanted: v1::Resources, ask: &str, host: &dyn Host) -> Result<String> {
    let client = host.client().await?;
    let v1::Resources { vcpus, memory_mib, .. } = &wanted;
    let flavors = collect(v1::ListQuery::default(), |query| client.list_flavors(query)).await?;

    let size = |flavor: &v1::Flavor| (flavor.resources.memory_mib, flavor.resources.vcpus);
    let fitting = flavors
        .into_iter()
        .filter(|flavor| flavor.resources.memory_mib >= *memory_mib && flavor.resources.vcpus >= *vcpus);
    let smallest = fitting.min_by_key(|flavor| (size(flavor), flavor.nested_virtualisation));
    if let Some(exact) = smallest.as_ref().filter(|flavor| size(flavor) == (*memory_mib, *vcpus)) {
        return Ok(exact.id.clone());
    }

    let name = format!("c{vcpus}-m{memory_mib}");
    let disk_mib = wanted.disk_mib.max(1);
    let resources = v1::Resources { vcpus: *vcpus, memory_mib: *memory_mib, disk_mib };
    let new = v1::FlavorCreate { id: None, name: name.clone(), resources, nested_virtualisation: None };
    let create =
        format!("scpctl flavor create {name} --vcpus {vcpus} --memory {memory_mib}MiB --disk {disk_mib}MiB");
    match (client.create_flavor(&new).await.map_err(Error::from), smallest) {
        (Ok(made), _) => {
            host.say(format!("Flavor {name} is created."));
            Ok(made.id)
        }
        (Err(error), _) if error.exit != Exit::Denied => Err(error),
        (Err(_), Some(larger)) => {
            let name = larger.name;
            host.say(format!(
                "warning: the VM gets the larger flavor {name}. An operator can add its size: {create}"
            ));
            Ok(larger.id)
        }
        (Err(_), None) => Err(Error::new(Exit::Refused, "no_flavor", "no flavor is as large as the VM")
            .remedy(format!("{ask} an operator for: {create}"))),
    }
}
