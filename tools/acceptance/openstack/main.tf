# The stock provider, under the address that provision.py gives its local copy.
terraform {
  required_providers {
    openstack = { source = "localhost/conda-forge/openstack" }
  }
}

data "openstack_networking_network_v2" "public" {
  name = "public"
}

resource "openstack_networking_network_v2" "office" {
  name = "office"
}

resource "openstack_networking_subnet_v2" "office" {
  name       = "office-v4"
  network_id = openstack_networking_network_v2.office.id
  cidr       = "192.168.40.0/24"
}

resource "openstack_networking_router_v2" "gateway" {
  name                = "gateway"
  external_network_id = data.openstack_networking_network_v2.public.id
}

resource "openstack_networking_router_interface_v2" "office" {
  router_id = openstack_networking_router_v2.gateway.id
  subnet_id = openstack_networking_subnet_v2.office.id
}

resource "openstack_networking_secgroup_v2" "ssh" {
  name = "ssh"
}

resource "openstack_networking_secgroup_rule_v2" "ssh" {
  security_group_id = openstack_networking_secgroup_v2.ssh.id
  direction         = "ingress"
  ethertype         = "IPv4"
  protocol          = "tcp"
  port_range_min    = 22
  port_range_max    = 22
  remote_ip_prefix  = "0.0.0.0/0"
}

resource "openstack_compute_keypair_v2" "me" {
  name       = "me"
  public_key = trimspace(file("provision.key.pub"))
}

resource "openstack_compute_instance_v2" "web" {
  count           = 2
  name            = "web-${count.index}"
  image_name      = "guest"
  flavor_name     = "test-small"
  key_pair        = openstack_compute_keypair_v2.me.name
  security_groups = [openstack_networking_secgroup_v2.ssh.name]
  metadata        = { role = "web" }
  network {
    uuid = openstack_networking_subnet_v2.office.network_id
  }
  depends_on = [openstack_networking_router_interface_v2.office]
}

resource "openstack_blockstorage_volume_v3" "data" {
  name = "data"
  size = 1
}

resource "openstack_compute_volume_attach_v2" "data" {
  instance_id = openstack_compute_instance_v2.web[0].id
  volume_id   = openstack_blockstorage_volume_v3.data.id
}

data "openstack_networking_port_v2" "web" {
  device_id = openstack_compute_instance_v2.web[0].id
}

resource "openstack_networking_floatingip_v2" "web" {
  pool    = data.openstack_networking_network_v2.public.name
  port_id = data.openstack_networking_port_v2.web.id
}
