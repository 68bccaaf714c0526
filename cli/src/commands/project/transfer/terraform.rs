//! `main.tf`: the project's networks, disks and VMs, for the stock OpenStack provider of Terraform and OpenTofu.

use std::fmt::Write;

use scp_client::v1::{self, Resource};

use super::description::{Description, Item};

const HEAD: &str = r#"# Run it in this directory, with the OS_* variables of the target cloud:
#   tofu init && tofu apply -var external_network=NAME

terraform {
  required_providers {
    openstack = { source = "terraform-provider-openstack/openstack" }
  }
}

variable "external_network" {
  description = "The network for routers' gateways and floating IPs"
  default     = "public"
}

variable "flavors" {
  description = "The target's flavor for each exported flavor, where the names differ"
  type        = map(string)
  default     = {}
}

data "openstack_networking_network_v2" "external" {
  name = var.external_network
}
"#;
const NETWORK: &str = "openstack_networking_network_v2";
const SUBNET: &str = "openstack_networking_subnet_v2";
const ROUTER: &str = "openstack_networking_router_v2";
const INTERFACE: &str = "openstack_networking_router_interface_v2";
const GROUP: &str = "openstack_networking_secgroup_v2";
const PORT: &str = "openstack_networking_port_v2";
const IMAGE: &str = "openstack_images_image_v2";
const VOLUME: &str = "openstack_blockstorage_volume_v3";
const SERVER_GROUP: &str = "openstack_compute_servergroup_v2";
const INSTANCE: &str = "openstack_compute_instance_v2";

/// Quotes a string so that nothing in it is evaluated.
fn string(text: &str) -> String {
    let mut quoted = String::from('"');
    for c in text.replace("${", "$${").replace("%{", "%%{").chars() {
        match c {
            '"' | '\\' => quoted.extend(['\\', c]),
            c if c.is_control() => quoted.push_str(&format!("\\u{:04x}", u32::from(c))),
            c => quoted.push(c),
        }
    }
    quoted + "\""
}

fn list(items: impl IntoIterator<Item = String>) -> String {
    format!("[{}]", items.into_iter().collect::<Vec<_>>().join(", "))
}

/// Converts a name to a unique Terraform identifier, which has no dot and does not start with a digit.
fn label(name: &str) -> String {
    let start = if name.starts_with(|c: char| c.is_ascii_digit()) { "_" } else { "" };
    format!("{start}{}", name.replace('_', "__").replace('.', "_-"))
}

fn id(kind: &str, name: &str) -> String {
    format!("{kind}.{}.id", label(name))
}

/// The lines inside a Terraform block.
#[derive(Default)]
struct Body(Vec<String>);

impl Body {
    fn named(name: &str) -> Self {
        Self::default().text("name", name)
    }

    fn set(mut self, key: &str, expression: impl std::fmt::Display) -> Self {
        self.0.push(format!("{key} = {expression}"));
        self
    }

    fn text(self, key: &str, text: &str) -> Self {
        self.set(key, string(text))
    }

    fn maybe(self, key: &str, expression: Option<impl std::fmt::Display>) -> Self {
        match expression {
            Some(expression) => self.set(key, expression),
            None => self,
        }
    }

    fn blocks(mut self, key: &str, blocks: impl IntoIterator<Item = Self>) -> Self {
        for block in blocks {
            self.0.push(format!("{key} {{"));
            self.0.extend(block.0.iter().map(|line| format!("  {line}")));
            self.0.push("}".into());
        }
        self
    }
}

/// The traffic that a security group's rule allows, in Neutron's terms. For ICMP, the ports hold the type and the code.
struct Traffic<'a> {
    protocol: Option<&'a str>,
    port_min: Option<u16>,
    port_max: Option<u16>,
}

impl<'a> Traffic<'a> {
    /// Parses a text such as `tcp:80-90`, `icmp:8/0`, `ip:47` or `any`.
    fn parse(allow: &'a str, is_ipv6: bool) -> Self {
        let (protocol, range) = allow.split_once(':').unwrap_or((allow, ""));
        let (first, last) = range.split_once(['-', '/']).unzip();
        let port_min = first.unwrap_or(range).parse::<u16>().ok();
        let port_max = last.and_then(|text| text.parse::<u16>().ok());

        match protocol {
            "any" => Self { protocol: None, port_min: None, port_max: None },
            "ip" => Self { protocol: Some(range), port_min: None, port_max: None },
            "icmp" if is_ipv6 => Self { protocol: Some("ipv6-icmp"), port_min, port_max },
            "icmp" => Self { protocol: Some(protocol), port_min, port_max },
            _ => Self { protocol: Some(protocol), port_min, port_max: port_max.or(port_min) },
        }
    }
}

struct Writer<'a> {
    description: &'a Description,
    text: String,
}

pub fn configuration(description: &Description) -> String {
    let mut writer = Writer { description, text: HEAD.into() };
    writer.omissions();
    writer.networks();
    for router in &description.routers {
        writer.router(router);
    }
    for group in &description.security_groups {
        writer.security_group(group);
    }
    for port in &description.ports {
        if description.has_network(&port.spec.network) {
            writer.port(port);
        }
    }

    writer.disks();
    writer.servers();
    writer.floating_ips();
    writer.text
}

impl Writer<'_> {
    fn resource(&mut self, kind: &str, name: &str, body: Body) {
        let lines: String = body.0.iter().map(|line| format!("  {line}\n")).collect();
        let _ = write!(self.text, "\nresource \"{kind}\" \"{}\" {{\n{lines}}}\n", label(name));
    }

    /// Lists the features that have no counterpart in OpenStack's core services.
    fn omissions(&mut self) {
        let description = self.description;
        let bridged = description.networks.iter().filter(|network| network.spec.external_network.is_some());
        let forwarding =
            description.floating_ips.iter().filter(|floating_ip| !floating_ip.spec.forwards.is_empty());
        let diskless = description.vms.iter().filter(|vm| description.disks_of(vm).is_none());

        let objects = (description.apps.iter().map(|app| ("app", &app.name)))
            .chain(description.databases.iter().map(|database| ("database", &database.name)))
            .chain(description.shares.iter().map(|share| ("share", &share.name)))
            .chain(description.load_balancers.iter().map(|balancer| ("load balancer", &balancer.name)))
            .chain(bridged.map(|network| ("bridged network", &network.name)))
            .chain(forwarding.map(|floating_ip| ("the forwarded ports of floating IP", &floating_ip.name)))
            .chain(diskless.map(|vm| ("vm", &vm.name)));

        self.text.push_str(
            "\n# Not in this configuration; see project.json:\n#   users, roles, labels and user data\n",
        );

        for (kind, name) in objects {
            let _ = writeln!(self.text, "#   {kind} {name}");
        }
    }

    fn networks(&mut self) {
        let description = self.description;
        for network in description.networks.iter().filter(|network| network.spec.external_network.is_none()) {
            let v1::NetworkSettings { enabled, port_security } = network.spec.settings;
            let body = Body::named(&network.name).maybe("admin_state_up", enabled);
            self.resource(NETWORK, &network.name, body.maybe("port_security_enabled", port_security));
        }

        for subnet in
            description.subnets.iter().filter(|subnet| description.has_network(&subnet.spec.network))
        {
            let settings = &subnet.spec.settings;
            let is_ipv6 = subnet.spec.range.contains(':');
            let has_gateway = settings.default_route != Some(false) && !subnet.spec.gateway.is_empty();

            let pools = settings.pools.iter().flatten().filter_map(|pool| pool.split_once('-'));
            let pools = pools.map(|(start, end)| Body::default().text("start", start).text("end", end));
            let servers = settings.dns_servers.as_ref().filter(|servers| !servers.is_empty());
            let mode = (is_ipv6 && settings.dhcp != Some(false)).then(|| string("dhcpv6-stateful"));
            let body = Body::named(&subnet.name)
                .set("network_id", id(NETWORK, &subnet.spec.network.name))
                .text("cidr", &subnet.spec.range)
                .set("ip_version", if is_ipv6 { 6 } else { 4 })
                .maybe("ipv6_address_mode", mode.as_ref())
                .maybe("ipv6_ra_mode", mode.as_ref())
                .maybe("gateway_ip", has_gateway.then(|| string(&subnet.spec.gateway)))
                .maybe("no_gateway", (!has_gateway).then_some(true))
                .maybe("enable_dhcp", settings.dhcp)
                .maybe("dns_nameservers", servers.map(|all| list(all.iter().map(|server| string(server)))))
                .blocks("allocation_pool", pools);
            self.resource(SUBNET, &subnet.name, body);

            for (route, number) in routes(settings.routes.as_deref()).zip(1..) {
                let body = route.set("subnet_id", id(SUBNET, &subnet.name));
                let label = format!("{}-{number}", subnet.name);
                self.resource("openstack_networking_subnet_route_v2", &label, body);
            }
        }
    }

    /// The exported subnets that a router connects.
    fn interfaces<'a>(&self, router: &'a Resource<v1::Router>) -> Vec<&'a str> {
        let all = &self.description.subnets;
        let exported = |name: &&str| {
            all.iter()
                .any(|subnet| subnet.name == *name && self.description.has_network(&subnet.spec.network))
        };
        router.spec.subnets.iter().map(|subnet| subnet.name.as_str()).filter(exported).collect()
    }

    fn after_interfaces<'a>(&self, routers: impl IntoIterator<Item = &'a Resource<v1::Router>>) -> String {
        let subnets = routers.into_iter().flat_map(|router| self.interfaces(router));
        list(subnets.map(|name| format!("{INTERFACE}.{}", label(name))))
    }

    fn router(&mut self, router: &Resource<v1::Router>) {
        let gateway = router.spec.way_out.then_some("data.openstack_networking_network_v2.external.id");
        let body = Body::named(&router.name).maybe("admin_state_up", router.spec.settings.enabled);
        self.resource(ROUTER, &router.name, body.maybe("external_network_id", gateway));

        for subnet in self.interfaces(router) {
            let body = Body::default().set("router_id", id(ROUTER, &router.name));
            self.resource(INTERFACE, subnet, body.set("subnet_id", id(SUBNET, subnet)));
        }

        for (route, number) in routes(router.spec.settings.routes.as_deref()).zip(1..) {
            let body = route
                .set("router_id", id(ROUTER, &router.name))
                .set("depends_on", self.after_interfaces([router]));
            self.resource("openstack_networking_router_route_v2", &format!("{}-{number}", router.name), body);
        }
    }

    fn security_group(&mut self, security_group: &Resource<v1::SecurityGroup>) {
        // Rename the security group `default`, because OpenStack's Neutron reserves that name.
        let name = if security_group.name.eq_ignore_ascii_case("default") {
            "exported-default"
        } else {
            &security_group.name
        };
        self.resource(GROUP, &security_group.name, Body::named(name).set("delete_default_rules", true));

        for (rule, number) in security_group.spec.all_rules.iter().zip(1..) {
            let Traffic { protocol, port_min, port_max } =
                Traffic::parse(&rule.allow, rule.ipv6 == Some(true));

            let prefix = rule.peer.as_deref().filter(|peer| peer.contains(['/', ':']));
            let group = if prefix.is_none() { rule.peer.as_deref() } else { None };
            let body = Body::default()
                .set("security_group_id", id(GROUP, &security_group.name))
                .text("direction", if rule.egress { "egress" } else { "ingress" })
                .text("ethertype", if rule.ipv6 == Some(true) { "IPv6" } else { "IPv4" })
                .maybe("protocol", protocol.map(string))
                .maybe("port_range_min", port_min)
                .maybe("port_range_max", port_max)
                .maybe("remote_ip_prefix", prefix.map(string))
                .maybe("remote_group_id", group.map(|name| id(GROUP, name)))
                .maybe("description", (!rule.description.is_empty()).then(|| string(&rule.description)));
            let label = format!("{}-{number}", security_group.name);
            self.resource("openstack_networking_secgroup_rule_v2", &label, body);
        }
    }

    fn port(&mut self, resource: &Resource<v1::Port>) {
        let port = &resource.spec;
        let subnets = &self.description.subnets;
        let fixed = port.addresses.iter().filter_map(|address| {
            let subnet = subnets.iter().find(|subnet| {
                subnet.spec.network.id == port.network.id && range_contains(&subnet.spec.range, address)
            })?;
            Some(Body::default().set("subnet_id", id(SUBNET, &subnet.name)).text("ip_address", address))
        });

        let pairs = port.settings.address_pairs.iter().flatten().map(|pair| {
            let (range, mac) = pair.split_once('=').unzip();
            Body::default().text("ip_address", range.unwrap_or(pair)).maybe("mac_address", mac.map(string))
        });
        let groups = list(port.security_groups.iter().map(|group| id(GROUP, &group.name)));

        let body = Body::named(&resource.name)
            .set("network_id", id(NETWORK, &port.network.name))
            .text("mac_address", &port.mac)
            .maybe("admin_state_up", port.settings.enabled)
            .maybe("port_security_enabled", port.settings.port_security);
        let body = match port.security_groups.is_empty() {
            true => body.set("no_security_groups", true),
            false => body.set("security_group_ids", groups),
        };
        let body = body.blocks("fixed_ip", fixed).blocks("allowed_address_pairs", pairs);
        self.resource(PORT, &resource.name, body);
    }

    fn image(&mut self, label: &str, name: &str, item: Item<'_>, hardware: v1::Hardware) {
        let path = item.path();
        let properties = [
            (hardware.firmware == v1::Firmware::Uefi, "hw_firmware_type = \"uefi\""),
            (hardware.secure_boot, "os_secure_boot = \"required\""),
            (hardware.disk_bus == v1::DiskBus::Sata, "hw_disk_bus = \"sata\""),
            (hardware.nic_model == v1::NicModel::E1000e, "hw_vif_model = \"e1000e\""),
        ];

        let properties: Vec<&str> =
            properties.into_iter().filter(|(applies, _)| *applies).map(|(_, line)| line).collect();
        let properties =
            if properties.is_empty() { None } else { Some(format!("{{ {} }}", properties.join(", "))) };

        let body = Body::named(name)
            .set("local_file_path", format!("\"${{path.module}}/{path}\""))
            .text("container_format", "bare")
            .text("disk_format", if path.ends_with(".iso") { "iso" } else { "qcow2" })
            .text("visibility", "private")
            .maybe("properties", properties);
        self.resource(IMAGE, label, body);
    }

    fn disks(&mut self) {
        let description = self.description;
        for image in &description.images {
            let hardware = v1::Hardware { firmware: image.firmware, ..Default::default() };
            self.image(&format!("image-{}", image.name), &image.name, Item::Image(image), hardware);
        }

        for volume in &description.volumes {
            let vm =
                volume.spec.vm.as_ref().and_then(|vm| description.vms.iter().find(|other| other.id == vm.id));
            let image = format!("volume-{}", volume.name);
            let hardware = vm.map(|vm| vm.hardware.clone());
            self.image(&image, &image, Item::Volume(volume), hardware.unwrap_or_default());
            let body = Body::named(&volume.name).set("size", volume.spec.size_mib.div_ceil(1024));
            self.resource(VOLUME, &volume.name, body.set("image_id", id(IMAGE, &image)));
        }
    }

    fn servers(&mut self) {
        let description = self.description;
        for keypair in &description.keypairs {
            let body = Body::named(&keypair.name).text("public_key", &keypair.public_key);
            self.resource("openstack_compute_keypair_v2", &keypair.name, body);
        }

        for group in &description.server_groups {
            let policy =
                if group.spec.policy == v1::GroupPolicy::Affinity { "affinity" } else { "anti-affinity" };
            self.resource(
                SERVER_GROUP,
                &group.name,
                Body::named(&group.name).set("policies", list([string(policy)])),
            );
        }

        for vm in &description.vms {
            let Some(disks) = description.disks_of(vm) else { continue };
            let disks = disks.into_iter().map(|disk| {
                let body = Body::default().set("uuid", id(VOLUME, &disk.name)).text("source_type", "volume");
                body.text("destination_type", "volume")
                    .set("boot_index", if disk.spec.boots { 0 } else { -1 })
            });

            let ports = description
                .ports_of(vm)
                .into_iter()
                .map(|port| Body::default().set("port", id(PORT, &port.name)));

            let group = description
                .server_groups
                .iter()
                .find(|group| group.spec.members.iter().any(|member| member.id == vm.id));

            let flavor = string(&vm.flavor);
            let v1::Resources { vcpus, memory_mib, .. } = vm.resources;
            let body = Body::named(&vm.name)
                .set(
                    "flavor_name",
                    format!("lookup(var.flavors, {flavor}, {flavor}) # {vcpus} vCPUs, {memory_mib} MiB"),
                )
                .text("power_state", if vm.power == v1::Power::Running { "active" } else { "shutoff" })
                .blocks("block_device", disks)
                .blocks("network", ports)
                .blocks(
                    "scheduler_hints",
                    group.map(|group| Body::default().set("group", id(SERVER_GROUP, &group.name))),
                );
            self.resource(INSTANCE, &vm.name, body);
        }
    }

    fn floating_ips(&mut self) {
        let description = self.description;
        for floating_ip in &description.floating_ips {
            let attached = floating_ip.spec.port.as_ref();
            let port = attached.and_then(|port| description.ports.iter().find(|other| other.id == port.id));

            // Associate the floating IP with its port only if the port's network has a router with an
            // external gateway, as OpenStack's Neutron requires.
            let mut routers = description.routers.iter().filter(|router| router.spec.way_out);
            let port =
                port.filter(|port| routers.any(|router| router.spec.networks.contains(&port.spec.network)));
            if port.is_none()
                && let Some(unrouted) = attached
            {
                let _ = write!(
                    self.text,
                    "\n# Not attached to port {}, whose network has no gateway.",
                    unrouted.name
                );
            }

            let body = Body::default()
                .set("pool", "var.external_network")
                .maybe("port_id", port.map(|port| id(PORT, &port.name)))
                .set("depends_on", self.after_interfaces(&description.routers));
            self.resource("openstack_networking_floatingip_v2", &floating_ip.name, body);
        }
    }
}

fn range_contains(range: &str, address: &str) -> bool {
    let Ok(range) = range.parse::<scp_model::network::IpRange>() else { return false };
    address.parse().is_ok_and(|address| range.contains(address))
}

/// Builds routes from texts such as `10.9.0.0/16=10.1.0.5`.
fn routes(routes: Option<&[String]>) -> impl Iterator<Item = Body> {
    let routes = routes.unwrap_or_default().iter().filter_map(|route| route.split_once('='));
    routes.map(|(to, via)| Body::default().text("destination_cidr", to).text("next_hop", via))
}
