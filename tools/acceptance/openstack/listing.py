"""Compares the time for a list of 1,000 servers with details over Nova's API and over /v1.

The only node is cordoned, so the VMs have their ports and disks in the state, but do not run.
"""

import json
import statistics
import sys
import time

import cloud
from cloud import scpctl

COUNT = 1000
BATCH = 100
ROUNDS = 21
RATIO_MAX = 2


def main() -> None:
    cloud.prepare()
    cloud.publish_image("guest")
    scpctl("node cordon n1")
    unlimited = " ".join(f"--{limit} unlimited" for limit in ("vms", "vcpus", "memory", "disk"))
    scpctl(f"project quota {cloud.PROJECT} {unlimited} --limit port=unlimited --limit volume=unlimited")
    for batch in range(COUNT // BATCH):
        scpctl(f"vm create batch{batch} --count {BATCH} --image guest --flavor test-small")
    api = cloud.Api()
    token = cloud.run("scpctl", "token", "create", "listing", "--project", cloud.PROJECT).strip()
    lists = {
        "servers": (f"{api.endpoint('compute')}/servers/detail?limit={COUNT}", api.headers),
        "items": (f"/v1/vms?limit={COUNT}", {"Authorization": f"Bearer {token}"}),
    }
    times: dict[str, list[float]] = {key: [] for key in lists}
    for _ in range(ROUNDS):
        for key, (path, headers) in lists.items():
            started = time.perf_counter()
            body = api.get(path, headers)
            times[key].append(time.perf_counter() - started)
            cloud.expect(len(json.loads(body)[key]), COUNT, f"the length of {path}")
    nova, native = (statistics.median(times[key]) * 1000 for key in lists)
    cloud.progress(f"{COUNT} servers: {nova:.0f} ms from Nova, {native:.0f} ms from /v1, ratio {nova / native:.2f}")
    if nova > RATIO_MAX * native:
        sys.exit(f"FAILED: Nova's list may take at most {RATIO_MAX} times as long")


if __name__ == "__main__":
    main()
