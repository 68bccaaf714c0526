//! Reads from libvirt what this server's processor offers to guests.

use std::collections::BTreeSet;

use quick_xml::{Reader, events::Event};
use scp_model::node::processor::{MachineType, Processor};
use virt::{connect::Connect, error::Error};
use virt_sys as sys;

use crate::probe::Accelerator;

/// The processor details in a libvirt XML document.
#[derive(Debug, Default, PartialEq, Eq)]
struct Described {
    model: String,
    usable_models: BTreeSet<String>,
    required: BTreeSet<String>,
    disabled: BTreeSet<String>,
}

pub(super) fn read(connect: &Connect, accelerator: Accelerator) -> Result<Processor, Error> {
    let is_emulated = accelerator == Accelerator::Tcg;
    let kind = if is_emulated { "qemu" } else { "kvm" };
    let capabilities = connect.get_domain_capabilities(None, Some("x86_64"), Some("q35"), Some(kind), 0)?;
    let host = parse(&capabilities);

    // libvirt resolves the machine type `q35` to its newest version.
    let machine = capabilities.split_once("<machine>").and_then(|(_, rest)| rest.split('<').next());

    // libvirt lists only how the host's CPU differs from the closest named model, so expand that model to get all features.
    let closest = format!("<cpu><arch>x86_64</arch><model>{}</model></cpu>", host.model);
    let implied = connect.baseline_cpu(&[&closest], sys::VIR_CONNECT_BASELINE_CPU_EXPAND_FEATURES);
    let implied = implied.map(|xml| parse(&xml).required).unwrap_or_default();
    let features = implied
        .union(&host.required)
        .filter(|feature| !host.disabled.contains(*feature) && is_portable(feature));

    Ok(Processor {
        is_emulated,
        features: features.cloned().collect(),
        model: host.model,
        machine: machine.and_then(MachineType::from_name),
        usable_models: host.usable_models,
    })
}

/// Whether a CPU feature can be given to migratable guests. An invariant TSC forbids migration, and guests
/// with nested virtualisation get the host's processor. Debian 12's QEMU emulates `pcommit`, which no
/// processor has and which Debian 13's QEMU has dropped.
fn is_portable(feature: &str) -> bool {
    const OF_SVM: &str = "svm npt lbrv svm-lock nrip-save tsc-scale vmcb-clean flushbyasid decodeassists pause-filter \
        pfthreshold avic v-vmsave-vmload vgif vnmi svme-addr-chk";
    !["invtsc", "pcommit"].contains(&feature)
        && !feature.starts_with("vmx")
        && OF_SVM.split_whitespace().all(|word| word != feature)
}

/// Parses as much of the XML as is well-formed.
fn parse(xml: &str) -> Described {
    let mut reader = Reader::from_str(xml);
    let mut found = Described::default();
    loop {
        let element = match reader.read_event() {
            Ok(Event::Start(element) | Event::Empty(element)) => element,
            Ok(Event::End(element)) if element.name().as_ref() == "cpu" => return found,
            Ok(Event::Eof) | Err(_) => return found,
            Ok(_) => continue,
        };

        let value = |name: &str| Some(element.try_get_attribute(name).ok()??.value.into_owned());
        if element.name().as_ref() == "feature" {
            let is_required = value("policy").as_deref() == Some("require");
            if is_required { &mut found.required } else { &mut found.disabled }.extend(value("name"));
        } else if element.name().as_ref() == "model" {
            let rest = usize::try_from(reader.buffer_position()).ok().and_then(|at| xml.get(at..));
            let name = rest.and_then(|rest| rest.split('<').next()).unwrap_or_default().to_owned();
            match value("usable").as_deref() {
                None => found.model = name,
                Some("yes") => drop(found.usable_models.insert(name)),
                Some(_) => {}
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_hosts_model_and_the_usable_ones_are_read() {
        let found = parse(
            "<domainCapabilities><cpu><mode name='host-model'><model fallback='forbid'>EPYC</model>
            <feature policy='require' name='ssbd'/><feature policy='disable' name='sha-ni'/></mode>
            <mode name='custom'><model usable='yes'>qemu64</model><model usable='no'>Nehalem</model></mode></cpu>
            <devices><model>vga</model></devices></domainCapabilities>",
        );

        let one = |name: &str| BTreeSet::from([name.to_owned()]);
        let (model, usable_models) = ("EPYC".into(), one("qemu64"));
        assert_eq!(found, Described { model, usable_models, required: one("ssbd"), disabled: one("sha-ni") });
    }
}
