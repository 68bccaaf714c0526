"""OpenTofu and Ansible against the city: provision.py apply|recover|destroy|ansible.

Between `apply` and `recover`, the caller cuts the power of the server that `apply` names in the file `lost`.
`TOFU_PREFIX` is where OpenTofu and its provider are installed.
"""

import json
import os
import re
import shutil
import sys
from pathlib import Path

import cloud
from cloud import expect, progress, run, scpctl

KEY = "provision.key"
LOST = Path("lost")
BEFORE = Path("inventory.json")


def tofu(line: str) -> str:
    return run(f"{os.environ['TOFU_PREFIX']}/bin/tofu", *line.split(), "-no-color", "-input=false")


def check_servers() -> None:
    """Both servers exist, and the first answers at its floating IP and has its volume."""
    expect(cloud.names("vm"), ["web-0", "web-1"], "the VMs that scpctl lists")
    address = scpctl("vm show web-0")["floating_ip"]
    expect(cloud.ssh(KEY, address, "hostname"), "web-0", "the guest's host name")
    serial = scpctl("volume show data")["id"].replace("-", "")[:20]
    cloud.wait_for("the volume in the guest", lambda: serial in cloud.ssh(KEY, address, "cat /sys/block/vd*/serial"))


def apply() -> None:
    BEFORE.write_text(json.dumps(cloud.inventory()))
    (provider,) = Path(os.environ["TOFU_PREFIX"]).glob("plugins/*/*/openstack")
    shutil.copytree(provider, "plugins/localhost/conda-forge/openstack", copy_function=os.symlink)
    shutil.copy(cloud.SOURCES / "main.tf", ".")
    tofu("init -plugin-dir=plugins")
    # The clients' endpoint is on n1, so the server that fails must be another.
    scpctl("node cordon n1")
    tofu("apply -auto-approve")
    scpctl("node uncordon n1")
    check_servers()
    # With this option, a plan that has changes is a failure.
    tofu("plan -detailed-exitcode")
    progress("OpenTofu has applied its configuration, and the next plan is empty")
    cloud.wait_for("a city that survives a failure", lambda: scpctl("status")["survives"] >= 1)
    LOST.write_text(scpctl("vm show web-0")["node"]["name"])


def recover() -> None:
    def has_failed_over() -> bool:
        vms = scpctl("vm list")
        return all(vm["phase"] == "running" and vm["node"]["name"] != LOST.read_text() for vm in vms)

    cloud.wait_for("the failover", has_failed_over)
    check_servers()
    tofu("plan -detailed-exitcode")
    progress(f"the plan is empty after the failover from {LOST.read_text()}")


def destroy() -> None:
    tofu("destroy -auto-approve")
    cloud.expect_inventory(json.loads(BEFORE.read_text()))
    progress("destroy has left nothing")


def play() -> int:
    """Runs the playbook, and returns the number of tasks that changed something."""
    variables = {"ansible_python_interpreter": sys.executable, "public_key_file": os.path.abspath(f"{KEY}.pub")}
    output = run("ansible-playbook", "-i", "localhost,", "-e", json.dumps(variables), f"{cloud.SOURCES}/playbook.yml")
    Path("ansible.log").write_text(output)
    (changed,) = re.findall(r"ok=\d+ +changed=(\d+)", output)
    return int(changed)


def ansible() -> None:
    changed = play()
    check_servers()
    expect(play(), 0, "the changes of Ansible's second run (see ansible.log)")
    progress(f"Ansible has made {changed} changes, and none in its second run")


if __name__ == "__main__":
    cloud.prepare()
    cloud.publish_image("guest")
    cloud.configure_clients()
    if not Path(KEY).exists():
        cloud.new_key(KEY)
    {"apply": apply, "recover": recover, "destroy": destroy, "ansible": ansible}[sys.argv[1]]()
