"""compose_cases.py DOCKER_COMPOSE COUNT: for each seed, prints a random project and Docker Compose's reading of it.

`services` is null for a refused project. compose_cases.jsonl is the output for 12 seeds.
"""

import json
import os
import pathlib
import subprocess
import sys
import tempfile
from random import choice, randint, random, sample, seed

NAMES = ["A", "B", "C_1", "EMPTY", "UNSET"]
PORTS = ["80", "8080:80", "22:22", "'127.0.0.1:81:82/udp'", "'[::1]:83:84'", "'9000-9002:90-92'", "'127.0.0.1::85'", "70-71",
         "'${UNSET:-86}:87'", "{target: 88}", "{target: 80, published: '89', host_ip: 127.0.0.1, protocol: udp}"]
MOUNTS = ["'%s'", "'data:%s'", "'data:%s:ro,nocopy'", "'./x/../y:%s:z,ro'", "'.:%s:rw'", "'${UNSET:-./z}:%s'",
          "{type: volume, source: data, target: %s, volume: {nocopy: true, subpath: s}}",
          "{type: bind, source: x/y, target: %s, read_only: true}", "{type: tmpfs, target: %s}"]


def some(make, most=3):
    return [make() for _ in range(randint(1, most))]


def flow(brackets, items):
    return brackets[0] + ", ".join(items) + brackets[1]


def template(depth=0):
    def part():
        name = choice(NAMES)
        if depth < 2 and random() < 0.3:
            return "${%s%s%s}" % (name, choice([":-", "-", ":+", "+"]), template(depth + 1))
        return choice(["x", "é y", "a=b", "a#b", "$$", f"${name}/", "${%s}" % name])

    return "".join(some(part, 2))


def dotenv():
    forms = ["%s=%s", "export %s = %s # c", "%s: %s", "%s='%s\\n'", '%s="%s\\n\\"\\$A" # c', '%s="%s\nz"']
    return "# c\nEMPTY=\n" + "".join(some(lambda: choice(forms) % (choice(NAMES[:3]), template()) + "\n"))


def environment():
    names = sample(NAMES, randint(1, 3))
    if random() < 0.5:
        return flow("[]", (choice([name, f"'{name}={template()}'"]) for name in names))
    plain = ["null", "''", "True", "no", "1.10", "0x1f", "-3"]
    return flow("{}", (f"{name}: " + choice([choice(plain), f'"{template()}"']) for name in names))


def command():
    words = some(lambda: choice(["run", "'a \\ b'", '"c \\" d"', "e\\ f", "''", "$$X", "${UNSET:-g h}", "i#j", "--k='l'm"]))
    return json.dumps(choice([words, " ".join(words)]))


KEYS = {
    "environment": environment,
    "env_file": lambda: choice(["a.env", "[./a.env]", "[{path: none.env, required: false}]"]),
    "command": command,
    "entrypoint": command,
    "user": lambda: f"'u{template()}'",
    "ports": lambda: flow("[]", sample(PORTS, 2)),
    "volumes": lambda: flow("[]", (choice(MOUNTS) % target for target in sample(["/aa", "/bb", "/cc/d"], 2))),
    "depends_on": lambda: choice(["[base]", "{base: {condition: service_healthy}}"]),
    "healthcheck": lambda: choice(["{test: a b}", "{test: [CMD, a]}", "{retries: 2}"]),
    "mem_limit": lambda: choice(["64m", "1.5g", "128MB", "67108864"]),
}


def keys(tags=("",)):
    return "".join(f"    {key}: {choice(tags)}{KEYS[key]()}\n" for key in sample(list(KEYS), randint(2, 5)))


def project():
    text = f"x-a: &a\n{keys()}x-b: &b\n    <<: *a\n{keys()}volumes: {{data: }}\nservices:\n  base:\n    image: i\n"
    text += "    user: u${%s%s}\n" % (choice(NAMES), choice(["?", ":?m"])) if random() < 0.2 else ""
    text += f"  one:\n    image: i\n{keys()}    <<: {choice(['*a', '*b', '[*a, *b]', '[*b, *a]'])}\n"
    text += f"  two:\n    <<: *b\n    image: i\n    profiles: [{choice(['', 'pp', 'qq'])}]\n"
    files = {"compose.yaml": text, ".env": dotenv() + choice(["", "COMPOSE_PROFILES=pp,rr"]), "a.env": dotenv()}
    if random() < 0.7:
        files["compose.override.yaml"] = "services:\n  one:\n" + keys(["", "", "", "!override ", "!reset "])
    return files


def summary(service, folder):
    def mount(it):
        options = it.get("volume", {})
        source = (it.get("source", "").removeprefix(folder) + "/" + options.get("subpath", "")).strip("/")
        kind = it["type"].replace("bind", "package")
        return dict(kind=kind, source=source, read_only=it.get("read_only", False), no_copy=options.get("nocopy", False))

    def port(it):
        return " ".join(str(it.get(key, "")) for key in ["host_ip", "published", "target", "protocol"])

    return {
        **{key: service.get(key) for key in ["command", "entrypoint", "user"]},
        "environment": {name: it for name, it in service.get("environment", {}).items() if it is not None},
        "ports": sorted({port(it) for it in service.get("ports", [])}),
        "mounts": {it["target"]: mount(it) for it in service.get("volumes", [])},
        "depends_on": {name: it["condition"] for name, it in service.get("depends_on", {}).items()},
        "test": service.get("healthcheck", {}).get("test", []),
        "memory_mib": int(service.get("mem_limit", 0)) >> 20 or None,
    }


for number in range(int(sys.argv[2])):
    seed(number)
    files, services = project(), None
    with tempfile.TemporaryDirectory() as folder:
        folder = os.path.realpath(folder)
        for name, text in files.items():
            pathlib.Path(folder, name).write_text(text)
        arguments = [sys.argv[1], "-p", "p", "config", "--format", "json"]
        done = subprocess.run(arguments, cwd=folder, env={"HOME": folder}, capture_output=True, text=True, timeout=60)
    if done.returncode == 0:
        # The output is a Compose file again, so its dollar signs are doubled.
        services = {name: summary(it, folder) for name, it in json.loads(done.stdout.replace("$$", "$"))["services"].items()}
    else:
        assert "required variable" in done.stderr, (number, files, done.stderr)
    print(json.dumps({"files": files, "services": services}))
