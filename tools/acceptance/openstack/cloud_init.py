"""Checks that a Debian guest's cloud-init applies Nova's `adminPass` and `OS-DCF:diskConfig`, at creation and at a rebuild."""

import secrets
import sys
from pathlib import Path
from typing import Any

import cloud
import openstack  # type: ignore[import-not-found]
from cloud import expect, progress, scpctl

KEY = "debian-key"
# The image's root partition has 2.5 GiB.
DISK_GIB = 4
# An emulated Debian guest boots in minutes.
BOOT_S = 1200


def check_guest(address: str, password: str, *, has_grown: bool) -> None:
    def ask(script: str) -> str:
        return cloud.ssh(KEY, address, script, user="debian")

    # The image has no locales, so the status is an error of that module.
    progress(ask("cloud-init status --wait --long | tail -n 5"))
    stored = ask("sudo getent shadow root").split(":")[1]
    hashed = cloud.run("openssl", "passwd", "-6", "-salt", stored.split("$")[2], password).strip()
    expect(stored, hashed, "the hash of root's password")
    for subject, script in [("partition", "lsblk -bno SIZE /dev/vda2"), ("file system", "findmnt -bno SIZE /")]:
        size = int(ask(script))
        progress(f"the root {subject} has {size >> 20} MiB")
        expect(size > (DISK_GIB - 1) << 30, has_grown, f"whether the root {subject} has grown")


def main(image_file: str) -> None:
    cloud.prepare()
    cloud.configure_clients()
    cloud.TIMEOUT_S = BOOT_S
    image = scpctl(f"image add {image_file} --name debian --public --wait --timeout {BOOT_S}")["id"]
    flavor = scpctl(f"flavor create debian --vcpus 1 --memory 768MiB --disk {DISK_GIB}GiB")["id"]
    client: Any = openstack.connect()
    cloud.new_key(KEY)
    client.compute.create_keypair(name=KEY, public_key=Path(f"{KEY}.pub").read_text())

    progress("creating a server with a password and MANUAL")
    password = secrets.token_hex(8)
    server = client.compute.create_server(
        name="debian",
        image_id=image,
        flavor_id=flavor,
        key_name=KEY,
        admin_password=password,
        disk_config="MANUAL",
    )
    client.compute.wait_for_server(server, wait=BOOT_S)
    client.create_security_group_rule("default", 22, 22, "tcp", "0.0.0.0/0")
    (port,) = client.network.ports(device_id=server.id)
    public = client.network.find_network("public").id
    address = client.network.create_ip(floating_network_id=public, port_id=port.id).floating_ip_address
    check_guest(address, password, has_grown=False)

    progress("rebuilding it with another password and AUTO")
    password = secrets.token_hex(8)
    rebuild = {"imageRef": image, "adminPass": password, "OS-DCF:diskConfig": "AUTO"}
    client.compute.post(f"/servers/{server.id}/action", json={"rebuild": rebuild}).raise_for_status()
    client.compute.wait_for_server(client.compute.get_server(server.id), wait=BOOT_S)
    check_guest(address, password, has_grown=True)

    kept = scpctl("vm create kept --image debian --flavor debian --stopped --keep-partitions")["id"]
    expect(client.compute.get_server(kept).disk_config, "MANUAL", "Nova's view of --keep-partitions")


main(sys.argv[1])
