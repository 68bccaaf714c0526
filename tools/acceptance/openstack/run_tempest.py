"""Runs tempest against the city, and prints a table of the results.

Without `SCP_TEMPEST` it runs all groups and applies the thresholds. With it, it runs the tests whose ids match that
regular expression, and all of them must pass or be skipped. `SCP_TEMPEST_WORKERS` is the number of concurrent classes.

Every test is counted once: if its class cannot be set up, it has failed or was skipped with the class. A class whose
clean-up fails counts as one more failure.
"""

import configparser
import importlib
import json
import multiprocessing
import os
import re
import sys
import traceback
import unittest
import warnings
from collections import Counter, defaultdict
from dataclasses import asdict, dataclass
from pathlib import Path
from typing import Any

import cloud

SERVICES = ["identity", "compute", "image", "network", "volume"]
# Modules of tempest.scenario, each with the test that may not be skipped.
SCENARIOS = {
    "test_network_basic_ops": "test_network_basic_ops",
    "test_minimum_basic": "test_minimum_basic_scenario",
    "test_server_basic_ops": "test_server_basic_ops",
    "test_volume_boot_pattern": "test_volume_boot_pattern",
    "test_snapshot_pattern": "test_snapshot_pattern",
}
GROUPS = ["smoke", "scenarios", *SERVICES]
OUTCOMES = ["passed", "failed", "skipped"]
# Of the API tests that are neither smoke tests nor for administrators.
PASSED_MIN = 500
PASSED_SHARE_MIN = 0.85
# Tests mostly wait, but their guests are emulated.
WORKERS = 4
MESSAGE_CHARS_MAX = 700
RESULTS = Path("results.jsonl")


@dataclass
class Result:
    test: str
    group: str
    outcome: str
    detail: str


def configure() -> None:
    cloud.prepare()
    api = cloud.Api()

    def extensions(service: str, version: str = "") -> dict[str, str]:
        advertised = json.loads(api.get(f"{api.endpoint(service)}{version}/extensions"))["extensions"]
        return {"api_extensions": ",".join(item["alias"] for item in advertised)}

    unserved = f"http://{cloud.CLIENT}/{cloud.GUEST}"
    settings = {
        "auth": {
            "admin_username": cloud.USER,
            "admin_project_name": cloud.PROJECT,
            "admin_password": cloud.PASSWORD.read_text(),
        },
        "identity": {
            "uri_v3": f"https://{cloud.SERVER}:{cloud.API_PORT}/identity/v3",
            "region": api.catalog[0]["endpoints"][0]["region"],
            "ca_certificates_file": cloud.CA.resolve(),
        },
        "compute": {
            "image_ref": cloud.publish_image("guest"),
            "image_ref_alt": cloud.publish_image("guest-alt"),
            "flavor_ref": cloud.scpctl("flavor show test-small")["id"],
            "flavor_ref_alt": cloud.scpctl("flavor show test-large")["id"],
        },
        # The defaults are on the internet.
        "image": {"http_image": unserved, "http_qcow2_image": unserved},
        "network": {"public_network_id": cloud.scpctl("external-network show public")["id"]},
        "network-feature-enabled": extensions("network", "/v2.0"),
        "volume-feature-enabled": extensions("block-storage"),
        "scenario": {"img_file": cloud.GUEST.resolve()},
    }
    config = configparser.ConfigParser(default_section="none")
    config.read(cloud.SOURCES / "tempest.conf")
    config.read_dict(settings)
    with open("tempest.conf", "w") as file:
        config.write(file)
    os.environ.update(TEMPEST_CONFIG_DIR=os.getcwd(), TEMPEST_CONFIG="tempest.conf")


def group_of(test: str) -> str | None:
    """The row of the table that a test belongs to, if any."""
    _, kind, area, *_ = test.split(".")
    if kind == "scenario" and area in SCENARIOS:
        return "scenarios"
    if re.search(r"\[.*\bsmoke\b", test):
        return "smoke"
    return area if kind == "api" and ".admin." not in test else None


def discover(pattern: str | None) -> list[list[Any]]:
    """The selected tests, class by class."""
    package = Path(importlib.import_module("tempest").__path__[0])
    directories = [package / "scenario", *(package / "api" / service for service in SERVICES)]
    classes = []
    for path in (path for directory in directories for path in sorted(directory.rglob("test_*.py"))):
        module = importlib.import_module(".".join(path.relative_to(package.parent).with_suffix("").parts))
        for item in vars(module).values():
            if isinstance(item, type) and issubclass(item, unittest.TestCase) and item.__module__ == module.__name__:
                tests = [item(name) for name in unittest.defaultTestLoader.getTestCaseNames(item)]
                classes.append([it for it in tests if group_of(it.id()) and re.search(pattern or "", it.id())])
    return [tests for tests in classes if tests]


def describe(error: Any) -> str:
    """The test's line, the request that was refused, and the exception."""
    kind, exception, trace = error
    place, request = "", ""
    for frame, line in traceback.walk_tb(trace):
        if found := re.search(r"/tempest/((api|scenario)/.*)", frame.f_code.co_filename):
            place = f"{found[1]}:{line}"
        if frame.f_code.co_name == "request" and "url" in frame.f_locals:
            method, url, body = (frame.f_locals.get(name) for name in ("method", "url", "body"))
            request = f"\n      {method} {url} {body if isinstance(body, str) else ''}"[:MESSAGE_CHARS_MAX]
    message = " ".join(str(exception).split())[:MESSAGE_CHARS_MAX]
    return f"{place}: {kind.__name__}: {message}{request}"


class Recorder(unittest.TestResult):
    """The results of one class."""

    def __init__(self, tests: list[Any]) -> None:
        super().__init__()
        self.pending = [test.id() for test in tests]
        self.group = group_of(self.pending[0]) or ""
        self.results: list[Result] = []
        # testtools passes only text to addError, so exceptions are described as they are raised.
        self.raised: list[str] = []
        for test in tests:
            test.addOnException(lambda error: self.raised.append(describe(error)))

    def record(self, test: Any, outcome: str, detail: str) -> None:
        name = test.id()
        covered = list(self.pending) if name.startswith("setUpClass") else [name]
        self.pending = [it for it in self.pending if it not in covered]
        for it in covered:
            group = self.group if it.startswith("tearDownClass") else group_of(it) or ""
            self.results.append(Result(it, group, outcome, detail))
        if outcome == "failed":
            print(f"FAILED {name.split('[')[0]}\n      {detail}", file=sys.stderr, flush=True)
        self.raised.clear()

    def addSuccess(self, test: Any) -> None:
        self.record(test, "passed", "")

    def addSkip(self, test: Any, reason: str) -> None:
        self.record(test, "skipped", reason)

    def addError(self, test: Any, err: Any) -> None:
        self.record(test, "failed", self.raised[0] if self.raised else describe(err))

    addFailure = addError


# The workers inherit it; tests cannot be pickled.
CLASSES: list[list[Any]] = []


def run_class(index: int) -> list[Result]:
    recorder = Recorder(CLASSES[index])
    unittest.TestSuite(CLASSES[index]).run(recorder)
    lost = [Result(test, group_of(test) or "", "failed", "no result") for test in recorder.pending]
    return recorder.results + lost


def table(counts: dict[str, Counter[str]]) -> str:
    rows = [["tests", *OUTCOMES], ["---", "--:", "--:", "--:"]]
    rows += [[group, *(str(counts[group][it]) for it in OUTCOMES)] for group in GROUPS if counts[group]]
    return "\n".join(f"| {' | '.join(row)} |" for row in rows)


def missed_thresholds(results: list[Result], counts: dict[str, Counter[str]]) -> list[str]:
    missed = [f"{counts[it]['failed']} failures in {it}" for it in ("smoke", "scenarios") if counts[it]["failed"]]
    passed_names = {it.test.split("[")[0].rsplit(".", 1)[1] for it in results if it.outcome == "passed"}
    missed += [f"{name} did not pass" for name in SCENARIOS.values() if name not in passed_names]
    passed, failed = (sum(counts[service][outcome] for service in SERVICES) for outcome in ("passed", "failed"))
    if passed < PASSED_MIN:
        missed.append(f"{passed} other API tests passed instead of at least {PASSED_MIN}")
    if passed < PASSED_SHARE_MIN * (passed + failed):
        missed.append(f"{passed} of {passed + failed} other API tests passed, less than {PASSED_SHARE_MIN:.0%}")
    return missed


def main() -> None:
    warnings.simplefilter("ignore")
    pattern = os.environ.get("SCP_TEMPEST")
    configure()
    CLASSES.extend(discover(pattern))
    if not CLASSES:
        sys.exit(f"FAILED: no test matches SCP_TEMPEST={pattern}")
    total = sum(map(len, CLASSES))
    cloud.progress(f"running {total} tests in {len(CLASSES)} classes")
    results: list[Result] = []
    workers = int(os.environ.get("SCP_TEMPEST_WORKERS", WORKERS))
    with multiprocessing.get_context("fork").Pool(workers) as pool, RESULTS.open("w", buffering=1) as file:
        for done in pool.imap_unordered(run_class, range(len(CLASSES))):
            file.writelines(json.dumps(asdict(result)) + "\n" for result in done)
            if (len(results) + len(done)) // 100 > len(results) // 100:
                cloud.progress(f"{len(results) + len(done)} of {total}")
            results += done
    counts: dict[str, Counter[str]] = defaultdict(Counter)
    for result in results:
        counts[result.group][result.outcome] += 1
    cloud.progress(f"finished\n{table(counts)}")
    if pattern is None:
        problems = missed_thresholds(results, counts)
    else:
        problems = [f"{counts[it]['failed']} failures in {it}" for it in GROUPS if counts[it]["failed"]]
    if problems:
        sys.exit(f"FAILED: {'; '.join(problems)}")


if __name__ == "__main__":
    main()
