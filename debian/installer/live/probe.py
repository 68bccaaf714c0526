"""Finds the server's disks, network interfaces and answer file. It writes to no disk."""

import json
import subprocess
import tempfile
import time
from pathlib import Path
from typing import Any

from answers import FILE, LABEL, Disk, Hardware, Interface, require

DISK_GB_MIN = 16
# Time for links to negotiate, and for USB sticks to appear.
SETTLE_S = 6
# A device in lsblk's JSON output.
BlockDevice = dict[str, Any]


def block_devices() -> list[BlockDevice]:
    columns = "NAME,TYPE,SIZE,RO,MODEL,SERIAL,TRAN,FSTYPE,LABEL,PARTLABEL,MOUNTPOINT,WWN,LOG-SEC"
    return list(json.loads(subprocess.check_output(["lsblk", "--json", "--bytes", "--output", columns]))["blockdevices"])


def flatten(devices: list[BlockDevice]) -> list[BlockDevice]:
    return [part for device in devices for part in [device, *flatten(device.get("children", []))]]


def label(device: BlockDevice) -> str:
    """Some programs that write CDs replace hyphens with underscores."""
    return (device["label"] or "").upper().replace("_", "-")


def disks(devices: list[BlockDevice]) -> list[Disk]:
    """Returns the disks that may be erased, from lsblk's tree: never the medium, or the stick with the answers."""
    found = []
    for device in devices:
        parts = flatten([device])
        is_used = any(it["mountpoint"] or label(it) in ("SCP-INSTALL", LABEL) for it in parts)
        if device["type"] != "disk" or device["ro"] or device["size"] < DISK_GB_MIN * 10**9 or is_used:
            continue
        is_installed = any(it["partlabel"] == "scp-system" for it in parts)
        content = "+".join(sorted({it["fstype"] for it in parts if it["fstype"]})) or ("partitions" if parts[1:] else "")
        content = "AN INSTALLED SERVER" if is_installed else f"HAS DATA ({content})" if content else "no file system"
        serial = "_".join((device["serial"] or "").split())
        facts = [f"{device['size'] // 10**9} GB", content, serial, device["tran"], device["model"]]
        found.append(Disk(device["name"], serial, ", ".join(filter(None, facts)), is_installed, device["wwn"], device["log-sec"]))
    return found


def hardware() -> Hardware:
    # A device that never settles must not prevent the installation on others.
    subprocess.run(["udevadm", "settle"], check=False)
    ports = sorted(it.parent for it in Path("/sys/class/net").glob("*/device"))
    ports = [it for it in ports if (it / "type").read_text() == "1\n" and not (it / "wireless").exists()]
    ports = [it for it in ports if subprocess.call(["ip", "link", "set", "dev", it.name, "up"]) == 0]
    time.sleep(SETTLE_S)
    subprocess.run(["udevadm", "settle"], check=False)
    interfaces = [Interface(it.name, (it / "address").read_text().strip(), (it / "carrier").read_text() == "1\n") for it in ports]
    found = Hardware(disks(block_devices()), interfaces, Path("/sys/class/tty/console/active").read_text().split()[-1])
    require(found.disks, f"no disk of at least {DISK_GB_MIN} GB was found. Check the settings of the disk controller")
    require(found.interfaces, "no Ethernet interface was found. Check that one is enabled in the firmware")
    return found


def answer_file() -> bytes | None:
    """Returns the answer file's bytes, or None if no volume has the label."""
    volumes = [it["name"] for it in flatten(block_devices()) if label(it) == LABEL and not it.get("children")]
    if not volumes:
        return None
    require(len(volumes) == 1, f"several volumes are named {LABEL}; remove all but one")
    directory = tempfile.mkdtemp()
    require(subprocess.call(["mount", "-r", f"/dev/{volumes[0]}", directory]) == 0, f"{LABEL} is unreadable; format it as FAT")
    try:
        # Windows hides extensions, so people save the file with two.
        files = [it for it in Path(directory).iterdir() if it.name.lower() in (FILE, f"{FILE}.txt")]
        require(len(files) == 1, f"the volume {LABEL} must have one file {FILE}")
        return files[0].read_bytes()
    finally:
        subprocess.run(["umount", directory], check=True)
