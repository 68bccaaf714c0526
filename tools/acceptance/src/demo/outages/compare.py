"""Compares what the city reported with what its visitors got. Times are seconds since 1970.

compare.py detection OUTAGE SERVICE SINCE   waits for the reports of an outage, and prints its figures
compare.py recovery OUTAGE SERVICE SINCE    waits for their end after a repair
compare.py false_alarms SINCE SERVICE…      prints each false alarm
compare.py failures SINCE SERVICE…          prints each failed request

It reads `requests/` of visitors.py, the first lines of `scpctl status` in `first-lines`, and the mailbox.
"""

import email
import email.policy
import json
import re
import sys
import time
from pathlib import Path

MAILBOX = Path("/run/postfix/mail/ana/new")
REPORTED_WITHIN_S = 90
# A late report is still measured, up to this time.
AWAITED_S = 110
# Filling a disk takes a while.
CAUSED_WITHIN_S = 300
CLEARED_WITHIN_S = 300
# Fewer failed requests are no outage.
FAILURES_MIN = 3
# A first line may rest on a request that failed this long before.
EVIDENCE_S = 60


def lines(path):
    """Returns the complete lines of a file that is still being written."""
    return Path(path).read_text().split("\n")[:-1]


def requests(service, since):
    logged = map(json.loads, lines(f"requests/{service}"))
    return sorted((request for request in logged if request["started"] >= since), key=lambda request: request["started"])


def failed_requests(service, since):
    return [request for request in requests(service, since) if request["error"]]


def first_lines(since):
    logged = (line.split(" ", 1) for line in lines("first-lines"))
    return [(float(at), text) for at, text in logged if float(at) >= since]


def mails(since, kind):
    """Returns the arrival and the text of each mail whose subject has this kind, such as CRITICAL."""
    found = []
    for path in MAILBOX.glob("*"):
        arrival = path.stat().st_mtime
        if arrival >= since:
            mail = email.message_from_bytes(path.read_bytes(), policy=email.policy.default)
            if re.match(rf"\[agueda\] ({kind})", mail["subject"]):
                found.append((arrival, f"{mail['subject']}\n{mail.get_content()}"))
    return sorted(found)


def names(text, service):
    return re.search(rf"\b{service}\b", text) is not None


def called_down(line):
    """Returns the services in clauses such as `1 of 4 applications is down (shop)`. A share counts as its application."""
    lists = re.findall(r"\d+ of \d+ [\w ]+ (?:down|in maintenance) \(([^)]*)\)", line)
    return {name.removesuffix("-files") for names in lists for name in names.split(", ")}


def first_mail(since, kind, service):
    return next((at for at, text in mails(since, kind) if names(text, service)), None)


def print_seconds(name, at, since):
    print(name, "null" if at is None else round(at - since))


def detection(outage, service, since):
    # An advance notice of an expiry or a full disk is a warning, and must not count. A maintenance page may be intended.
    kind = "CRITICAL|Warning" if outage == "maintenance_page" else "CRITICAL"
    while True:
        time.sleep(3)
        failed = failed_requests(service, since)
        start = failed[0]["started"] if failed else since
        in_status = next((at for at, line in first_lines(since) if service in called_down(line)), None)
        in_mail = first_mail(since, kind, service)
        deadline = start + (AWAITED_S if failed else CAUSED_WITHIN_S)
        if (in_status and in_mail and len(failed) >= FAILURES_MIN) or time.time() > deadline:
            break

    print(f"{outage}: {len(failed)} of {len(requests(service, start))} requests failed", file=sys.stderr)
    if len(failed) < FAILURES_MIN:
        return print(f"{outage}_outcome", '"not caused"')

    print(f"{outage}: the last one got {failed[-1]['error']}", file=sys.stderr)
    print_seconds(f"{outage}_status_s", in_status, start)
    print_seconds(f"{outage}_alert_s", in_mail, start)
    is_reported = all(at and at - start <= REPORTED_WITHIN_S for at in (in_status, in_mail))
    print(f"{outage}_outcome", '"reported"' if is_reported else '"missed"')


def is_cleared(service, since):
    recent = requests(service, since)[-6:]
    is_served = len(recent) == 6 and not any(request["error"] for request in recent)
    line = first_lines(since)[-1:]
    began = [at for at, text in mails(0, "CRITICAL") if names(text, service)]
    has_ended = not began or first_mail(began[0], "Over", service)
    return is_served and line and service not in called_down(line[0][1]) and has_ended


def recovery(outage, service, since):
    while time.time() < since + CLEARED_WITHIN_S:
        if is_cleared(service, since):
            return print_seconds(f"{outage}_cleared_s", time.time(), since)
        time.sleep(3)
    print(f"{outage}_cleared_s null")


def false_alarms(since, *services):
    for _, text in mails(since, "CRITICAL"):
        print("mail:", text.split("\n")[0])

    failed = {service: failed_requests(service, since) for service in services}
    for at, line in first_lines(since):
        for service in called_down(line):
            if not any(request["started"] <= at <= request["ended"] + EVIDENCE_S for request in failed.get(service, [])):
                print(f"status, about {service}:", line)


def failures(since, *services):
    for service in services:
        for request in failed_requests(service, since):
            print(service, time.strftime("%T", time.gmtime(request["started"])), request["error"])


if __name__ == "__main__":
    # Several of these programs write to one file, so a line must be one write.
    for stream in (sys.stdout, sys.stderr):
        stream.reconfigure(line_buffering=True, write_through=False)

    match sys.argv[1:]:
        case ["detection", outage, service, since]:
            detection(outage, service, float(since))
        case ["recovery", outage, service, since]:
            recovery(outage, service, float(since))
        case ["false_alarms", since, *services]:
            false_alarms(float(since), *services)
        case ["failures", since, *services]:
            failures(float(since), *services)
        case _:
            sys.exit(__doc__)
