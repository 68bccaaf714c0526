"""A user's first day with the `openstack` client, from an image to a database and back to an empty project."""

import io
import json
import secrets
import sys
import warnings
from contextlib import redirect_stderr, redirect_stdout
from typing import Any

import cloud
from cloud import expect, progress, scpctl, wait_for
from openstack import connect  # type: ignore[import-not-found]
from openstackclient import shell  # type: ignore[import-not-found]

KEY = "client.key"
RECORD = secrets.token_hex(16)
DATABASE_PASSWORD = secrets.token_hex(16)


def openstack(line: str) -> str:
    """Runs the client's entry point in this process, because its imports take more than a second."""
    output, errors = io.StringIO(), io.StringIO()
    with redirect_stdout(output), redirect_stderr(errors):
        status = shell.main(line.split())
    if status:
        sys.exit(f"FAILED: openstack {line}\n{output.getvalue()}{errors.getvalue()}")
    return output.getvalue()


def query(line: str) -> Any:
    return json.loads(openstack(f"{line} --format json"))


def create(kind: str, native_kind: str, name: str, options: str = "") -> Any:
    """Creates an object, and checks that `scpctl` finds it under the same name and id."""
    created = query(f"{kind} create {name} {options}")
    expect(scpctl(f"{native_kind} show {name}")["id"], created["id"], f"scpctl's id of the {kind} {name}")
    return created


def wait_for_status(kind: str, name: str, status: str) -> Any:
    shown = {}

    def is_reached() -> bool:
        shown.update(query(f"{kind} show {name}"))
        if shown["status"].lower() == "error":
            sys.exit(f"FAILED: the {kind} {name} has failed: {shown}")
        return bool(shown["status"] == status)

    wait_for(f"the status {status} of the {kind} {name}", is_reached)
    return shown


def create_network() -> str:
    network = create("network", "network", "office")
    create("subnet", "subnet", "office-v4", "--network office --subnet-range 192.168.40.0/24")
    create("router", "router", "gateway", "--external-gateway public")
    openstack("router add subnet gateway office-v4")
    create("security group", "security-group", "ssh")
    openstack(f"security group rule create ssh --protocol tcp --dst-port 22 --remote-ip {cloud.CLIENT}/32")
    progress("created a network, a router and a security group")
    return str(network["id"])


def create_server() -> str:
    """Returns the server's floating IP."""
    create("image", "image", "cloud", f"--file {cloud.GUEST} --disk-format qcow2")
    cloud.new_key(KEY)
    openstack(f"keypair create me --public-key {KEY}.pub")
    options = "--image cloud --flavor test-small --key-name me --network office --security-group ssh --wait"
    expect(create("server", "vm", "web", options)["status"], "ACTIVE", "the server's status")
    address = str(query("floating ip create public")["floating_ip_address"])
    openstack(f"server add floating ip web {address}")
    expect(scpctl("vm show web")["floating_ip"], address, "scpctl's floating IP of the server")
    screen = query("console url show web")["url"].split("#")[1]
    expect(screen, f"/vms/{scpctl('vm show web')['id']}/screen", "the page of the server's screen")
    progress(f"created an image and a server at {address}")
    return address


def on_volume(address: str, volume: str, command: str) -> str:
    """Attaches a volume, and runs a command in the guest with the reported device as `$disk`."""
    wait_for_status("volume", volume, "available")
    openstack(f"server add volume web {volume}")
    (attachment,) = wait_for_status("volume", volume, "in-use")["attachments"]
    device = attachment["device"]
    wait_for(f"{device} in the guest", lambda: cloud.ssh(KEY, address, f"[ ! -b {device} ] || echo found"))
    return cloud.ssh(KEY, address, f"disk={device}; {command}")


def use_volumes(address: str) -> None:
    create("volume", "volume", "data", "--size 1")
    expect(cloud.ssh(KEY, address, "hostname"), "web", "the guest's host name")
    progress("logged in with the key from the metadata service")
    on_volume(address, "data", f"echo {RECORD} | dd of=$disk conv=fsync")
    create("volume snapshot", "image", "monday", "--volume data --force")
    wait_for_status("volume snapshot", "monday", "available")
    create("volume", "volume", "restored", "--snapshot monday")
    read = on_volume(address, "restored", f"head -c {len(RECORD)} $disk")
    expect(read, RECORD, "the content of the snapshot")
    progress("wrote to a volume, and read the data from a copy of its snapshot")


def use_load_balancer(address: str) -> None:
    """Reaches two services of the guest through the floating IP of one load balancer."""
    cloud.ssh(KEY, address, f"echo {RECORD} >/tmp/index.html; httpd -p 8080 -h /tmp >/dev/null 2>&1")
    (port,) = query("port list --server web")
    (member,) = port["Fixed IP Addresses"]
    octavia = connect().load_balancer
    balancer = octavia.create_load_balancer(name="front", vip_subnet_id=member["subnet_id"])
    for number, member_port in ((80, 8080), (22, 22)):
        listener = octavia.create_listener(load_balancer_id=balancer.id, protocol="TCP", protocol_port=number)
        pool = octavia.create_pool(listener_id=listener.id, protocol="TCP", lb_algorithm="ROUND_ROBIN")
        octavia.create_member(pool, address=member["ip_address"], protocol_port=member_port)
    public = query("floating ip create public")["floating_ip_address"]
    openstack(f"floating ip set --port {balancer.vip_port_id} {public}")
    curl = ("curl", "--silent", "--max-time", "5", f"http://{public}/")
    wait_for(f"the guest's page at {public}", lambda: cloud.attempt(*curl).stdout.strip() == RECORD)
    expect(cloud.ssh(KEY, public, "hostname"), "web", "the host name behind the second listener")
    octavia.delete_load_balancer(balancer, cascade=True)
    openstack(f"floating ip delete {public}")
    progress("connected to two listeners at a load balancer's floating IP")


def create_database(network: str) -> None:
    scpctl("flavor create test-database --vcpus 1 --memory 256MiB --disk 1GiB")
    size = "--flavor test-database --size 1 --datastore postgresql"
    access = f"--nic net-id={network} --is-public --allowed-cidr {cloud.CLIENT}/32"
    content = f"--databases permits --users clerk:{DATABASE_PASSWORD}"
    create("database instance", "db", "registry", f"{size} {access} {content}")


def use_database() -> None:
    addresses = wait_for_status("database instance", "registry", "ACTIVE")["addresses"]
    (address,) = (it["address"] for it in addresses if it["type"] == "public")
    psql = ("psql", "-XAt", f"postgresql://clerk:{DATABASE_PASSWORD}@{address}/permits?connect_timeout=5", "-c")
    wait_for(f"the database at {address}", lambda: cloud.attempt(*psql, "SELECT 1").returncode == 0)
    cloud.run(*psql, "CREATE TABLE fees AS SELECT 6 * 7 AS amount")
    expect(cloud.run(*psql, "SELECT amount FROM fees").strip(), "42", "the database's answer")
    progress("queried the database at its public address")


def clean_up(address: str) -> None:
    openstack("database instance delete registry")
    openstack(f"floating ip delete {address}")
    openstack("server delete web")
    wait_for("the server's deletion", lambda: not query("server list"))
    for volume in ("restored", "data"):
        wait_for_status("volume", volume, "available")
    openstack("volume delete restored")
    wait_for("the volume's deletion", lambda: len(query("volume list")) == 1)
    openstack("volume snapshot delete monday")
    wait_for("the snapshot's deletion", lambda: not query("volume snapshot list"))
    openstack("volume delete data")
    wait_for("the database's deletion", lambda: not query("database instance list"))
    openstack("image delete cloud")
    openstack("keypair delete me")
    openstack("security group delete ssh")
    openstack("router remove subnet gateway office-v4")
    openstack("router delete gateway")
    openstack("network delete office")


def main() -> None:
    warnings.simplefilter("ignore")
    cloud.prepare()
    cloud.configure_clients()
    before = cloud.inventory()
    network = create_network()
    address = create_server()
    create_database(network)
    use_volumes(address)
    use_load_balancer(address)
    use_database()
    clean_up(address)
    cloud.expect_inventory(before)
    progress("deleted everything; scpctl lists nothing that is left")


if __name__ == "__main__":
    main()
