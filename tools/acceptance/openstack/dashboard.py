"""A project's member uses stock Horizon: creates keys, a volume and a server, and follows every link of the pages for users.

Horizon runs in this process, on a loopback port. No JavaScript runs, so this script sends the requests of the pages that use it.
"""

import logging
import os
import re
import secrets
import sys
from html import unescape
from pathlib import Path
from threading import Thread
from typing import Any
from wsgiref.simple_server import WSGIRequestHandler, make_server

import cloud
import requests  # type: ignore[import, unused-ignore]
from cloud import expect, progress, scpctl, wait_for
from django.core import wsgi  # type: ignore[import, unused-ignore]

MEMBER = "clerk"
KEY = "dashboard.key"
AJAX = {"X-Requested-With": "XMLHttpRequest"}
SETTINGS = {
    # Those of docs/openstack.md.
    "OPENSTACK_KEYSTONE_URL": f"https://{cloud.SERVER}:{cloud.API_PORT}/identity/v3",
    "OPENSTACK_SSL_CACERT": str(cloud.CA.resolve()),
    "LAUNCH_INSTANCE_DEFAULTS": {"create_volume": False, "hide_create_volume": True},
    "CONSOLE_TYPE": None,
    # The test has neither memcached nor style sheets.
    "SECRET_KEY": secrets.token_hex(32),
    "ALLOWED_HOSTS": ["127.0.0.1"],
    "CACHES": {"default": {"BACKEND": "django.core.cache.backends.locmem.LocMemCache"}},
    "COMPRESS_ENABLED": False,
    "COMPRESS_PRECOMPILERS": (),
}
# What the scripts of Launch Instance, Images and Server Groups request.
SCRIPTED = """
nova/availzones/ nova/flavors/?is_public=true nova/keypairs/ nova/limits/?reserved=true nova/servergroups/ nova/servers/
network/securitygroups/ neutron/networks/ neutron/extensions/ glance/version/ glance/images/
glance/images/?status=active&sort_key=name&sort_dir=asc glance/images/?status=active&visibility=community
cinder/volumes/?status=available&bootable=1 cinder/volumetypes/ cinder/volumetypes/default/ cinder/tenantabsolutelimits/
cinder/volumesnapshots/?status=available cinder/availzones/ keystone/svc-catalog/ keystone/user-session/
glance/metadefs/namespaces/?resource_type=OS::Glance::Image settings/
glance/metadefs/namespaces/?resource_type=OS::Nova::Server&properties_target=metadata
"""
PANELS = "instances images key_pairs server_groups volumes snapshots networks routers security_groups floating_ips"
# Two pages for administrators to which Horizon links for everybody, and one that needs a submitted form.
SKIPPED = ["/identity/ID/detail/", "/settings/credentials/", "/identity/application_credentials/success/"]
# A message at the top of a page or a form, or an invalid field.
ERROR = re.compile(r'(?s)<div class="(?:alert alert-danger|form-group has-error)[^>]*>(.*?)</div>')
ID = re.compile(r"[0-9a-f-]{32,36}")


class QuietHandler(WSGIRequestHandler):
    def log_message(self, format: str, *args: Any) -> None:
        pass


class Browser(logging.Handler):
    """Horizon answers most failures with the status 200, a message on the page, and a line in its log."""

    def __init__(self, port: int) -> None:
        super().__init__(logging.WARNING)
        self.origin = f"http://127.0.0.1:{port}"
        self.session = requests.Session()
        self.path = ""
        self.failed = 0
        self.failures: list[str] = []
        for name in ("horizon.exceptions", "django.request"):
            logging.getLogger(name).addHandler(self)

    def emit(self, record: logging.LogRecord) -> None:
        self.failures.append(f"{self.path}: {self.format(record)}")

    def send(self, path: str, body: dict[str, Any] | None = None) -> Any:
        self.path = path
        is_scripted = path.startswith("/api/")
        response = self.session.request(
            "GET" if body is None else "POST",
            self.origin + path,
            headers={"X-CSRFToken": self.session.cookies.get("csrftoken")} | (AJAX if is_scripted else {}),
            data=None if is_scripted else body,
            json=body if is_scripted else None,
            timeout=cloud.TIMEOUT_S,
        )
        text = re.sub(r"(?s)<(script|noscript).*?</\1>", "", response.text)
        if response.status_code >= 400:
            self.failures.append(f"{path}: {response.status_code} {text[:300]}")
        for error in ERROR.findall(text):
            self.failures.append(f"{path}: {' '.join(re.sub('<[^>]*>', ' ', error).split())}")
        return response.json() if is_scripted else text

    def check(self, done: str) -> None:
        """Continues after a failure, so that one run shows all broken pages."""
        progress("FAILED:\n" + "\n".join(self.failures) if self.failures else done)
        self.failed += len(self.failures)
        self.failures.clear()


def start() -> Browser:
    Path("local").mkdir(exist_ok=True)
    Path("local/__init__.py").touch()
    Path("local/local_settings.py").write_text("".join(f"{key} = {value!r}\n" for key, value in SETTINGS.items()))
    sys.path.insert(0, os.getcwd())
    os.environ["DJANGO_SETTINGS_MODULE"] = "openstack_dashboard.settings"
    server = make_server("127.0.0.1", 0, wsgi.get_wsgi_application(), handler_class=QuietHandler)
    Thread(target=server.serve_forever, daemon=True).start()
    browser = Browser(server.server_port)
    expect('name="password"' in browser.send("/auth/login/"), True, "a password field on the login page")
    login = {"region": "default", "username": MEMBER, "password": cloud.PASSWORD.read_text()}
    expect("Limit Summary" in browser.send("/auth/login/", login), True, f"the overview, with {browser.failures}")
    browser.check("logged in")
    return browser


def create_keys(browser: Browser) -> None:
    cloud.new_key(KEY)
    public_key = Path(f"{KEY}.pub").read_text()
    browser.send("/project/key_pairs/import/", {"name": "me", "key_type": "ssh", "public_key": public_key})
    browser.send("/project/key_pairs/create/", {"name": "generated", "key_type": "ssh"})
    browser.check("imported a key, and generated one")
    expect(cloud.names("keypair"), ["generated", "me"], "the keys that scpctl lists")


def create_volume(browser: Browser) -> None:
    fields = {"volume_source_type": "no_source_type", "type": "replicas-1", "availability_zone": "nova"}
    browser.send("/project/volumes/create/", {"name": "data", "size": 1, **fields})
    browser.check("created a volume")
    expect(cloud.names("volume"), ["data"], "the volumes that scpctl lists")


def create_server(browser: Browser, image: str) -> None:
    network = {"net_name": "office", "admin_state": "on", "with_subnet": "on", "subnet_name": "office-v4"}
    subnet = {"cidr": "192.168.40.0/24", "ip_version": 4, "enable_dhcp": "on"}
    browser.send("/project/networks/create", network | subnet)
    public = scpctl("external-network show public")["id"]
    browser.send("/project/routers/create/", {"name": "gateway", "admin_state_up": "on", "external_network": public})
    browser.send("/project/floating_ips/allocate/", {"pool": public})
    offered = {path: browser.send(f"/api/{path}") for path in SCRIPTED.split()}
    browser.check("created a network, a router and a floating IP, and loaded the lists of Launch Instance")
    office = scpctl("network show office")["id"]
    browser.send(f"/api/neutron/ports/?network_id={office}")
    (flavor,) = (it for it in offered["nova/flavors/?is_public=true"]["items"] if it["name"] == "test-small")
    # As createInstance in Horizon's launch-instance-model.service.js builds it.
    server = {
        "name": "web",
        "availability_zone": offered["nova/availzones/"]["items"][0]["name"],
        "source_id": image,
        "flavor_id": flavor["id"],
        "key_name": "me",
        "nics": [{"net-id": office, "v4-fixed-ip": ""}],
        "security_groups": [it["id"] for it in offered["network/securitygroups/"]["items"]],
        "config_drive": False,
        "disk_config": "AUTO",
        "instance_count": 1,
        "scheduler_hints": {},
        "user_data": "",
    }
    browser.send("/api/nova/servers/", server)
    browser.check("created a server")
    wait_for("the server's start", lambda: scpctl("vm show web")["phase"] == "running")


def follow_links(browser: Browser) -> None:
    """Loads each page, tab and form, for one object of each kind."""
    waiting, seen = ["/project/", "/project/network_topology/json"], set()
    while waiting:
        path = waiting.pop(0)
        if (page := ID.sub("ID", path.split("&next=")[0])) in seen or page in SKIPPED:
            continue
        seen.add(page)
        links = re.findall(r"""href=["']((?:/project/|/identity/|/settings/|\?tab=)[^"'{]*)["']""", browser.send(path))
        waiting += [path.split("?")[0] + link if link[0] == "?" else link for link in map(unescape, links)]
    browser.check(f"loaded {len(seen)} pages")
    loaded = {page.rstrip("/") for page in seen}
    expect([it for it in PANELS.split() if f"/project/{it}" not in loaded], [], "the panels that no link leads to")


def main() -> None:
    cloud.prepare()
    image = cloud.publish_image("guest")
    scpctl(f"user create {MEMBER} --password-file {cloud.PASSWORD} --grant {cloud.PROJECT}=member")
    browser = start()
    create_keys(browser)
    create_volume(browser)
    create_server(browser, image)
    follow_links(browser)
    expect(browser.failed, 0, "the number of failures")


if __name__ == "__main__":
    main()
