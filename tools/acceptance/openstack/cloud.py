"""What the scripts in this directory share: a prepared city, `scpctl` and OpenStack's credentials.

`src/openstack.rs` runs them on a client machine in the servers' network, in a directory of their own that holds the
guest image. `CITY_SOCKET` is the socket of `scpd` on the first server.
"""

import json
import os
import secrets
import subprocess
import sys
import time
from collections.abc import Callable
from http.client import HTTPSConnection
from pathlib import Path
from ssl import create_default_context
from typing import Any

SOURCES = Path(__file__).parent
SERVER = "10.77.0.11"
API_PORT = 8443
# This machine. It is also the gateway of the external network, which tempest pings from a guest.
CLIENT = "10.77.0.129"
FLOATING = "10.77.0.128/26"
USER = "tester"
PROJECT = "default"
GUEST = Path("cloud.qcow2")
PASSWORD = Path("password")
CA = Path("city.pem")
CLOUDS = Path("clouds.yaml")
# Generous: on an idle machine, everything takes seconds.
TIMEOUT_S = 180
STARTED = time.monotonic()


def progress(text: str) -> None:
    print(f"  openstack {time.monotonic() - STARTED:6.1f} s  {text}", file=sys.stderr, flush=True)


def expect(actual: object, expected: object, subject: str) -> None:
    if actual != expected:
        sys.exit(f"FAILED: {subject}: expected {expected!r}, got {actual!r}")


def wait_for(subject: str, is_done: Callable[[], object]) -> None:
    deadline = time.monotonic() + TIMEOUT_S
    while not is_done():
        if time.monotonic() > deadline:
            sys.exit(f"FAILED: waited {TIMEOUT_S} s for {subject}")
        time.sleep(0.5)


def attempt(*command: str) -> subprocess.CompletedProcess[str]:
    # The commands are the tests' own.
    return subprocess.run(command, stdin=subprocess.DEVNULL, capture_output=True, text=True)  # noqa: S603


def run(*command: str) -> str:
    done = attempt(*command)
    if done.returncode != 0:
        sys.exit(f"FAILED: `{' '.join(command)}` exited with {done.returncode}:\n{done.stdout}{done.stderr}")
    return done.stdout


def scpctl(line: str) -> Any:
    """Runs `scpctl` as the user of the tests, and returns its JSON."""
    return json.loads(run("scpctl", "--output", "json", *line.split()) or "null")


def names(kind: str) -> list[str]:
    return sorted(item["name"] for item in scpctl(f"{kind} list"))


def inventory() -> dict[str, list[str]]:
    """Everything that a clean-up could leave in the project, as `scpctl` lists it."""
    kinds = "vm volume image keypair db lb network subnet port router floating-ip security-group"
    found = {kind: names(kind) for kind in kinds.split()}
    # The project gets this group on first use, and keeps it.
    found["security-group"] = [name for name in found["security-group"] if name != "default"]
    return found


def expect_inventory(expected: dict[str, list[str]]) -> None:
    """Deletions finish in the background, so this waits."""
    deadline = time.monotonic() + TIMEOUT_S
    while inventory() != expected and time.monotonic() < deadline:
        time.sleep(0.5)
    expect(inventory(), expected, "what scpctl lists after the clean-up")


def prepare() -> None:
    """Does what the city's operators do before the first OpenStack user arrives, once for each city."""
    if CA.exists():
        return
    as_root = ("scpctl", "--socket", os.environ["CITY_SOCKET"])
    # A new city raises its format version by itself.
    wait_for("level 4", lambda: json.loads(run(*as_root, "status", "--output", "json"))["level"] >= 4)
    wait_for("the CA certificate", lambda: attempt(*as_root, "app", "ca").returncode == 0)
    PASSWORD.write_text(secrets.token_hex(16))
    login = f"{USER} --password-file {PASSWORD}"
    run(*as_root, *f"user create {login} --city admin --grant {PROJECT}=member".split())
    CA.write_text(run(*as_root, "app", "ca"))
    scpctl(f"login --node {SERVER} --ca {CA} --user {login}")
    scpctl(f"external-network create public --range {FLOATING} --gateway {CLIENT} --exclude {CLIENT} --reaches-servers")
    scpctl("flavor create test-small --vcpus 1 --memory 128MiB --disk 1GiB")
    scpctl("flavor create test-large --vcpus 1 --memory 192MiB --disk 1GiB")
    scpctl("overcommit set --vcpus 2000 --disk 400")


def publish_image(name: str) -> str:
    """Returns the id of a public image of the guest."""
    if name not in names("image"):
        scpctl(f"image add {GUEST} --name {name} --public --wait")
    return str(scpctl(f"image show {name}")["id"])


def configure_clients() -> None:
    """Gives OpenStack's clients the output of `scpctl openstack config`, and nothing else."""
    if not CLOUDS.exists():
        CLOUDS.write_text(run("scpctl", "openstack", "config", "--project", PROJECT))
    import yaml  # type: ignore[import-untyped]

    (cloud,) = yaml.safe_load(CLOUDS.read_text())["clouds"]
    os.environ.update(OS_CLIENT_CONFIG_FILE=str(CLOUDS.resolve()), OS_CLOUD=cloud)


def new_key(path: str) -> None:
    run("ssh-keygen", "-q", "-t", "ed25519", "-N", "", "-f", path)


def ssh(key: str, address: str, script: str, user: str = "root") -> str:
    """Runs a script in a guest, as soon as the guest accepts the key."""
    options = "StrictHostKeyChecking=no UserKnownHostsFile=/dev/null BatchMode=yes LogLevel=ERROR"
    command = ["ssh", "-F", "none", "-i", key, *(f"-o{option}" for option in options.split()), f"{user}@{address}"]
    wait_for(f"SSH at {address}", lambda: attempt(*command, "-oConnectTimeout=5", "true").returncode == 0)
    return run(*command, script).strip()


class Api:
    """One connection to the first server, with a Keystone token."""

    def __init__(self) -> None:
        self.connection = HTTPSConnection(SERVER, API_PORT, context=create_default_context(cafile=CA))
        domain = {"name": "Default"}
        user = {"name": USER, "domain": domain, "password": PASSWORD.read_text()}
        identity = {"methods": ["password"], "password": {"user": user}}
        auth = {"identity": identity, "scope": {"project": {"name": PROJECT, "domain": domain}}}
        headers = {"Content-Type": "application/json"}
        self.connection.request("POST", "/identity/v3/auth/tokens", json.dumps({"auth": auth}), headers)
        response = self.connection.getresponse()
        body = response.read()
        expect(response.status, 201, f"Keystone's answer {body!r}")
        self.catalog = json.loads(body)["token"]["catalog"]
        self.headers = {"X-Auth-Token": response.headers["X-Subject-Token"]}

    def endpoint(self, service: str) -> str:
        """The path of a service, from the catalog."""
        (entry,) = (entry for entry in self.catalog if entry["type"] == service)
        return str(entry["endpoints"][0]["url"]).split(f":{API_PORT}", 1)[1].rstrip("/")

    def get(self, path: str, headers: dict[str, str] | None = None) -> bytes:
        self.connection.request("GET", path, headers=headers or self.headers)
        response = self.connection.getresponse()
        body = response.read()
        expect(response.status, 200, f"the status of {path} ({body[:200]!r})")
        return body
