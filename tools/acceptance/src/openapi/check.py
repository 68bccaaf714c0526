"""Checks the OpenAPI document of a city, makes a client of it, and works with that.

python check.py https://ADDRESS:PORT DIRECTORY; the API token is in SCP_TOKEN, the city's authority in DIRECTORY/city.pem.
"""

import json
import os
import pathlib
import ssl
import subprocess
import sys
import time
import urllib.request
import uuid

from openapi_spec_validator import validate

PACKAGE = "storm_cloud"
KEY = "ssh-ed25519 AAAAC3NzaC1lZDI1NTE5AAAAIOMqqnkVzrm0SdG6UOoqKLsabgH5C9okWi0dh2l9GKJl"

address, directory = sys.argv[1], pathlib.Path(sys.argv[2])
trust = ssl.create_default_context(cafile=directory / "city.pem")
path = directory / "openapi.json"
path.write_bytes(urllib.request.urlopen(f"{address}/v1/openapi.json", context=trust).read())

document = json.loads(path.read_text())
validate(document)
print(f"the document is valid: {len(document['paths'])} paths")

# The generator knows no other types of texts and of bytes; its hooks would lay the code out for people.
CONFIG = f"""
package_name_override: {PACKAGE}
project_name_override: {PACKAGE}
post_hooks: []
content_type_overrides:
  application/x-pem-file: text/plain
  application/x-ndjson: application/octet-stream
"""
(directory / "config.yml").write_text(CONFIG)
began = time.monotonic()
generator = pathlib.Path(sys.executable).with_name("openapi-python-client")
words = ["generate", "--path", path, "--config", directory / "config.yml", "--meta", "none"]
output = ["--output-path", directory / PACKAGE, "--overwrite", "--fail-on-warning"]
made = subprocess.run([generator, *words, *output], capture_output=True, text=True)
if made.returncode != 0:
    sys.exit(f"the generator refuses the document:\n{made.stdout}{made.stderr}")
print(f"a client is generated in {time.monotonic() - began:.0f} s")

sys.path.insert(0, str(directory))
from storm_cloud import AuthenticatedClient
from storm_cloud.api.access import whoami
from storm_cloud.api.keypairs import create_keypair, delete_keypair, list_keypairs
from storm_cloud.models import KeypairCreate

client = AuthenticatedClient(base_url=address, token=os.environ["SCP_TOKEN"], verify_ssl=trust, raise_on_unexpected_status=True)


def names():
    return [keypair.name for keypair in list_keypairs.sync(client=client).items]


me = whoami.sync(client=client)
assert (me.name, me.api_token.name) == ("admin", "generated"), me
order = KeypairCreate(name="generated", public_key=KEY, project="default")
key = str(uuid.uuid4())
created = create_keypair.sync(client=client, body=order, idempotency_key=key)
assert created.name == "generated" and names() == ["generated"], created
assert create_keypair.sync(client=client, body=order, idempotency_key=key) == created, "a repeat has the first's answer"
deleted = delete_keypair.sync_detailed("generated", client=client)
assert deleted.status_code == 204 and names() == [], deleted
print("the generated client created, listed and deleted a keypair")
