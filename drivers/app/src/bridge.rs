//! The private network of an instance's services.
//!
//! ```text
//!  a service's namespace (.2 and up) ─┬─ bridge (.1) in the instance's namespace ── NAT ── the instance's card
//!  a task's namespace (.32 and up) ───┘
//! ```
//! The databases and the router answer at `.65`, beyond the bridge's subnet. Each task has that address itself, so it can share
//! `/etc/hosts` with its service, and works while the application is stopped.

use std::{fs, io, net::Ipv4Addr, ops::Range};

use scp_host::{
    file::names,
    namespace::{NAMES, Namespace},
    process,
};
use scp_model::{
    Name,
    app::{
        InstanceKey,
        order::{EnsureInstance, Work},
        service::{INTERNAL_VARIABLE, UNREACHABLE_VARIABLE, WEB},
    },
};

use crate::{
    layout::{Spec, key_of},
    network::{self, CARD, ip},
    visitors::{self, REPLY_MARK},
};

const BRIDGE: &str = "services";
const TASK_CARD: &str = "eth1";
/// Candidate subnets for the bridge. The first that does not overlap the project's network is used. Docker's
/// range is preferred, because container images trust proxies in it and LANs avoid it.
const PREFIXES: [[u8; 3]; 3] = [[172, 17, 255], [192, 168, 255], [10, 255, 255]];
/// Host parts (last bytes) of the addresses.
const GATEWAY: u8 = 1;
const SERVICES: Range<u8> = 2..32;
const TASKS: Range<u8> = 32..63;
const RELAY: u8 = 65;
/// MTU of an instance without a NIC.
const MTU_DEFAULT: u32 = 1500;

fn address(order: &EnsureInstance, host: u8) -> Ipv4Addr {
    let at = |prefix: &[u8; 3], host: u8| Ipv4Addr::new(prefix[0], prefix[1], prefix[2], host);
    let is_taken = |address: Ipv4Addr| {
        order.card.iter().flat_map(|card| &card.addresses).any(|own| own.subnet.contains(address.into()))
    };

    // The bridge and the relay use the lower half of a prefix, which is a /25.
    let free = PREFIXES.into_iter().find(|prefix| !(0..128).any(|host| is_taken(at(prefix, host))));
    at(&free.unwrap_or(PREFIXES[0]), host)
}

fn is_needed(order: &EnsureInstance) -> bool {
    !order.program.services.is_empty() && !matches!(order.work, Work::Build(_) | Work::Stage)
}

/// The address at which an image's processes reach the databases and the router. It is not their loopback
/// address, where the relays would occupy ports that the image needs.
pub(crate) fn relay_address(order: &EnsureInstance) -> Option<Ipv4Addr> {
    (is_needed(order) && order.program.is_composed()).then(|| address(order, RELAY))
}

fn namespace(key: InstanceKey, service: &Name) -> String {
    format!("{}.{service}", key.namespace())
}

/// The namespace and address of the service, or `None` if it runs in the instance's namespace.
pub(crate) fn endpoint(order: &EnsureInstance) -> Option<(String, Ipv4Addr)> {
    if order.work != Work::Web {
        return None;
    }
    let own = order.service.as_ref()?;
    let (host, _) = SERVICES.zip(order.program.services.keys()).find(|(_, service)| *service == own)?;
    Some((namespace(order.key, own), address(order, host)))
}

/// Lines for `/etc/hosts`.
pub(crate) fn hosts(order: &EnsureInstance) -> String {
    let mut lines = String::new();
    if !is_needed(order) {
        return lines;
    }

    for (host, (name, service)) in SERVICES.zip(&order.program.services) {
        let address = address(order, host);
        for host_name in [name].into_iter().chain(&service.aliases) {
            lines += &format!("{address} {host_name}\n");
        }
    }

    match relay_address(order) {
        Some(relay) => {
            for host in &order.program.database_hosts {
                lines += &format!("{relay} {host}\n");
            }
        }
        None => lines += &format!("{} {WEB}\n", address(order, GATEWAY)),
    }

    lines
}

/// Creates the network of a web instance, or connects a task to it.
pub(crate) async fn ensure(spec: &Spec) -> io::Result<()> {
    let order = &spec.order;
    let outer = spec.order.key.namespace();

    if !is_needed(order) {
        return Ok(());
    }

    set_rules(order).await?;
    ip(&format!("-n {outer} address replace {}/32 dev lo", address(order, RELAY))).await?;
    if order.work != Work::Web {
        if let Some(service) = &order.service {
            confine(order, service, &outer).await?;
        }
        return connect_task(spec).await;
    }

    create_network(spec).await
}

/// Creates the bridge of a web instance, and a new namespace on it for each service.
async fn create_network(spec: &Spec) -> io::Result<()> {
    let order = &spec.order;
    let outer = order.key.namespace();
    if ip(&format!("-n {outer} link show {BRIDGE}")).await.is_err() {
        ip(&format!("-n {outer} link add name {BRIDGE} address {} up type bridge", mac(GATEWAY))).await?;
    }

    let gateway = address(order, GATEWAY);
    ip(&format!("-n {outer} address replace {gateway}/26 dev {BRIDGE}")).await?;
    Namespace::open(&outer)?.run(|| fs::write("/proc/sys/net/ipv4/ip_forward", "1"))??;
    visitors::route_marked_replies(order.key).await?;
    remove(order.key).await?;

    for (host, service) in SERVICES.zip(order.program.services.keys()) {
        let inner = namespace(order.key, service);
        // Delete any leftover link: the kernel removes the links of a deleted namespace asynchronously.
        // Usually there is none.
        let _ = ip(&format!("-n {outer} link delete port{host}")).await;
        ip(&format!("netns add {inner}")).await?;
        network::configure(&inner, spec.first_id).await?;
        confine(order, service, &inner).await?;
        connect(spec, &outer, &inner, CARD, host).await?;
        ip(&format!("-n {inner} route add default via {gateway}")).await?;
    }

    Ok(())
}

/// Sets the firewall rules. Services can reach the project's network, but that network can reach neither them
/// nor the relays, which need no password.
async fn set_rules(order: &EnsureInstance) -> io::Result<()> {
    let range = format!("{}/25", address(order, 0));
    let chains = [
        format!(
            r#"inbound {{ type filter hook prerouting priority -300; iifname "{CARD}" ip daddr {range} drop; }}"#
        ),
        format!(
            r#"transit {{ type filter hook forward priority 0; iifname "{CARD}" oifname "{CARD}" drop; }}"#
        ),
        // Nothing outside connects to a service, so a reply to an outer address is for a supervisor that has used a client's.
        format!(
            r#"replies {{ type filter hook prerouting priority -150; iifname "{BRIDGE}" ct direction reply ip daddr != {range} meta mark set {REPLY_MARK}; }}"#
        ),
        format!(
            r#"outbound {{ type nat hook postrouting priority 100; oifname "{CARD}" ip saddr {range} masquerade; }}"#
        ),
    ];
    network::replace_table(&order.key.namespace(), "ip services", &chains).await
}

/// Whether a service is only in networks that lead nowhere else.
fn is_internal(order: &EnsureInstance, service: &Name) -> bool {
    order.env.contains_key(&format!("{service}/{INTERNAL_VARIABLE}"))
}

/// Whether the sandbox is that of an internal service, or of one of its tasks.
pub(crate) fn is_confined(order: &EnsureInstance) -> bool {
    order.service.as_ref().is_some_and(|service| is_internal(order, service))
}

/// Limits what a service, or a task of it, reaches from its namespace. No sandbox has the capability to change such rules.
async fn confine(order: &EnsureInstance, service: &Name, namespace: &str) -> io::Result<()> {
    let listed = order.env.get(&format!("{service}/{UNREACHABLE_VARIABLE}"));
    let entries: Vec<&str> = listed.into_iter().flat_map(|list| list.split(',')).collect();
    let mut rules = Vec::new();

    for (host, other) in SERVICES.zip(order.program.services.keys()) {
        if entries.contains(&other.as_str()) {
            rules.push(format!("ip daddr {} reject;", address(order, host)));
        }
    }
    for port in entries.iter().filter_map(|entry| entry.split_once(':')?.1.parse::<u16>().ok()) {
        rules.push(format!("ip daddr {} tcp dport {port} reject;", address(order, RELAY)));
    }
    if is_internal(order, service) {
        let range = format!("{}/25", address(order, 0));
        rules.push(format!(r#"ip daddr {range} accept; oifname "{CARD}" reject;"#));
    }
    if rules.is_empty() {
        return Ok(());
    }

    // Replies pass, because a request arrives from its visitor's address.
    let chain = format!(
        "reach {{ type filter hook output priority 0; ct direction reply accept; {} }}",
        rules.join(" ")
    );
    network::replace_table(namespace, "inet networks", &[chain]).await
}

/// Returns a fixed MAC address, so that ARP caches stay valid when a link is recreated.
fn mac(host: u8) -> String {
    format!("02:00:00:00:00:{host:02x}")
}

/// Connects the namespace `inner` to the bridge in `outer`. Fails if the address is in use.
async fn connect(spec: &Spec, outer: &str, inner: &str, card: &str, host: u8) -> io::Result<()> {
    let mtu = if spec.inputs.mtu == 0 { MTU_DEFAULT } else { spec.inputs.mtu };
    let peer = format!("peer name {card} address {} mtu {mtu} netns {inner}", mac(host));
    ip(&format!("-n {outer} link add name port{host} mtu {mtu} master {BRIDGE} up type veth {peer}")).await?;
    ip(&format!("-n {inner} address add {}/26 dev {card}", address(&spec.order, host))).await?;
    ip(&format!("-n {inner} link set {card} up")).await.map(drop)
}

/// The application's instance that runs services on this node.
pub(crate) fn running_instance(spec: &Spec) -> io::Result<Option<InstanceKey>> {
    let keys = names(&spec.config.run.join("instances"))?.into_iter().filter_map(|name| key_of(&name));
    let runs_services = |key: &InstanceKey| {
        let paths = spec.config.instance(*key);
        key.app == spec.order.key.app
            && paths.service_facts().exists()
            && process::find(&paths.pid()).is_some()
    };
    Ok(keys.filter(runs_services).max())
}

/// Connects a task to the bridge of the running instance, at the first free address.
async fn connect_task(spec: &Spec) -> io::Result<()> {
    let Some(outer) = running_instance(spec)?.map(InstanceKey::namespace) else { return Ok(()) };
    let inner = spec.order.key.namespace();
    let mut result = Ok(());

    // This link exists only if an earlier attempt left it.
    let _ = ip(&format!("-n {inner} link delete {TASK_CARD}")).await;
    for host in TASKS {
        result = connect(spec, &outer, &inner, TASK_CARD, host).await;
        if result.is_ok() {
            break;
        }
    }
    result
}

/// Deletes the namespaces of an instance's services.
pub(crate) async fn remove(key: InstanceKey) -> io::Result<()> {
    let prefix = format!("{}.", key.namespace());
    for name in names(std::path::Path::new(NAMES))? {
        if name.starts_with(&prefix) {
            ip(&format!("netns delete {name}")).await?;
        }
    }
    Ok(())
}
