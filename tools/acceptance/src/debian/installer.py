#!/usr/bin/env -S python3 -B
"""installer.py ISO DIR [STAGE...]: the scenario of `cargo xtask nightly installer`.

n1: USB, Secure Boot, serial dialogs, mirror, bond and VLAN ─ GRUB update ─ creates a city ─┬─ shop ─ boots from either disk
n2: CD, BIOS, answer file, one disk, DHCP ─ joins ──────────────────────────────────────────┘

Named stages continue with the disks that an earlier run left in DIR. With SCP_DEBIAN_HOLD=1, a failure leaves the servers running
and opens Python's debugger.
"""

import json
import os
import pdb
import re
import sys
import traceback
from pathlib import Path

from emulated import WITHIN_S, Server, progress, run

ROOT = Path(__file__).resolve().parents[4]
PASSWORD = "correct $horse: #7"
GATEWAY, VLAN = "192.0.2.254", 7
MIRROR = ["n1a", "n1b"]
DOWN = "\x1b[B"
# Emulation is several times slower with random addresses, mitigations and the BPF security module, and exceeds systemd's limits.
KERNEL_OPTIONS = (
    "norandmaps mitigations=off lsm=lockdown,yama,apparmor cryptomgr.notests nowatchdog tsc=reliable init_on_alloc=0 "
    "systemd.default_timeout_start_sec=900 systemd.default_device_timeout_sec=900"
)


def new_disk(name, size="40G", backing=None, backing_format="qcow2"):
    run("qemu-img", "create", "-f", "qcow2", *(["-b", backing, "-F", backing_format] if backing else []), name, size)
    return name


def is_blank(disk):
    return not any(it["data"] for it in json.loads(run("qemu-img", "map", "--force-share", "--output=json", disk)))


def start_installer(server, entry):
    """Adds the kernel options in GRUB's editor, whose keys are Ctrl-N for down, Ctrl-E for end and Ctrl-X for boot."""
    server.expect("COM2", "\x0e" * entry + "e")
    server.expect("installer tty", "\x0e\x0e\x05")
    server.type(f" {KERNEL_OPTIONS}\x18")
    server.expect("Starting the installer")


def wait_for_boot(server):
    server.expect(f"{server.name} login:")
    server.until("SSH", lambda: server.ssh("hostname") == server.name)
    server.ssh("systemctl is-system-running --wait || ! systemctl --failed >&2")


def log_in(server):
    """Returns false if the login exceeds its 60 seconds, as it does on a busy machine."""
    server.expect(f"{server.name} login: $", "root\r")
    if server.expect("Password:|timed out")[0] != "Password:":
        return False
    server.type(f"{PASSWORD}\r")
    return server.expect("root@|timed out|Login incorrect")[0] == "root@"


def power_on(*servers):
    """Boots those that are off. Each still has its medium, which must start the installed system."""
    for server in servers:
        if not server.is_on():
            server.power_on(*(("uefi", MIRROR, ["stick"]) if server.number == 1 else ("bios", ["n2a"], ["answers"], "scp.iso")))


def start(*servers):
    power_on(*servers)
    for server in servers:
        server.seen = 0
        wait_for_boot(server)


def dialogs(n1, _):
    # The stick is writable and as large as a disk. The third disk is not selected.
    disks = [new_disk("n1a"), new_disk("n1b", "41G"), new_disk("spare")]
    n1.power_on("uefi", disks, [new_disk("stick", backing="scp.iso", backing_format="raw")])
    start_installer(n1, 1)
    n1.expect("Keyboard.*Back", "\r")
    assert "sda" not in n1.expect("System disks.*vdc.*Back", f" {DOWN} \r")[0], "the medium is offered"
    for title, keys in [
        ("Server name", "n1"), ("Network interfaces", f"{DOWN} "), ("Bond mode", ""), ("VLAN ID", VLAN), ("IP address", n1.address),
        ("Please correct", ""), ("IP address", "/24"), ("Gateway", GATEWAY), ("DNS servers", GATEWAY), ("Time servers", GATEWAY),
        ("Password of root", PASSWORD), ("Repeat the password", PASSWORD), ("SSH login", ""), ("Erase and install", ""),
    ]:
        n1.expect(f"{title}.*Ok", f"{keys}\r")
    n1.expect("Erase and install.*Ok")
    assert all(map(is_blank, disks)), "a disk was written before the confirmation"
    n1.type("erase\r")
    n1.expect("Press Enter to restart.*Ok", "\r")
    n1.wait_for_end()
    assert is_blank("spare")


def first_boot(n1, n2):
    if n2.qemu:
        n2.wait_for_end()
    power_on(n1, n2)
    n1.expect("Start the installed server")
    n1.expect("fingerprint")
    n1.until("the login", lambda: log_in(n1))
    n1.type(f"echo '{Path('key.pub').read_text().strip()}' >.ssh/authorized_keys; exit\r")
    wait_for_boot(n1)
    n1.shows("dmesg", "Secure boot enabled")
    n1.shows("cat /proc/mdstat", "[UU]")
    n1.shows("timedatectl show-timesync", f"LinkNTPServers={GATEWAY}")
    n1.shows("cat /etc/resolv.conf", f"nameserver {GATEWAY}")
    for nic in "nic0", "nic1":
        n1.monitor(f"set_link {nic} off")
        n1.until("the bond's failover", lambda: n1.ssh("grep 'MII Status: down' /proc/net/bonding/bond0"))
        n1.monitor(f"set_link {nic} on")


def grub_update(n1, _):
    """Destroys all boot loaders, and installs a package with a file in GRUB's directory. Later boots need dpkg's trigger."""
    start(n1)
    n1.ssh("for disk in /dev/vd[ab]; do dd if=/dev/zero of=$disk bs=440 count=1 status=none && mkfs.fat -F 32 ${disk}2 || exit; done")
    control = r"Package: grub-update\nVersion: 1\nArchitecture: all\nMaintainer: test\nDescription: test\n"
    n1.ssh(f"mkdir -p new/DEBIAN new/usr/lib/grub && touch new/usr/lib/grub/new && printf '{control}' >new/DEBIAN/control")
    n1.ssh("dpkg-deb --build new && dpkg --install new.deb && sync")


def answer_file(_, n2):
    """Starts the installation, which continues beside the next stage."""
    answers = {
        "name": "n2", "disks": "n2a", "address": "dhcp", "keyboard": "pt", "ntp": GATEWAY, "console": "ttyS0", "erase": "yes",
        "password": run("openssl", "passwd", "-6", PASSWORD), "ssh_key": Path("key.pub").read_text().strip(),
    }
    Path("answers.txt").write_text("".join(f'{key} = "{text}"\r\n' for key, text in answers.items()), "utf-8-sig")
    Path("answers.fat").unlink(missing_ok=True)
    run("mkfs.fat", "-C", "-n", "SCP-ANSWERS", "answers.fat", "8192")
    run("mcopy", "-i", "answers.fat", "answers.txt", "::")
    # The clock is behind the medium's files, as with an empty CMOS battery.
    n2.power_on("bios", [new_disk("n2a")], [new_disk("answers", "8M", "answers.fat", "raw")], "scp.iso", clock="2020-01-01")
    n2.expect("executed automatically")
    n2.seen = 0
    start_installer(n2, 0)


def no_reinstallation(n1, n2):
    n1.cut_power()
    n2.power_on("bios", ["n2a"], ["answers"], "scp.iso")
    start_installer(n2, 2)
    n2.expect("AN INSTALLED SERVER.*To continue")
    n2.cut_power()


def identities(n1, n2):
    start(n1, n2)
    n2.ssh(f"grep -F '{re.search('password = .(.*).', Path('answers.txt').read_text())[1]}' /etc/shadow")
    n2.ssh("dumpkeys --keys-only </dev/tty1 | grep -iE '^keycode +39 = .*(ccedilla|00e7)'")
    command = "cat /etc/machine-id /etc/iscsi/initiatorname.iscsi && cut -d ' ' -f 2 /etc/ssh/*.pub && findmnt -no UUID /"
    command += " && md5sum /var/lib/systemd/random-seed && virsh capabilities | grep '<uuid>'"
    lines = f"{n1.ssh(command)}\n{n2.ssh(command)}".splitlines()
    assert len(set(lines)) == len(lines) == 16, lines


def set_up(server, action, *options):
    """Uses only what the login screen shows."""
    start(server)
    server.seen = 0
    url, fingerprint, code = server.expect(r"url:? +(\S+)\s+fingerprint:? +(\S+)\s+code:? +(\S+)\n").groups()
    server.until("the code on the screen", lambda: code in server.ssh("cat /dev/vcs1"))
    server.screenshot("setup")
    server.ssh("! setpriv --reuid nobody --regid nogroup --clear-groups grep -s . /etc/issue.d/scp.issue /dev/vcs1")
    assert code not in server.ssh("journalctl --all"), "the code is in the journal"
    options += ("--fingerprint", fingerprint, "--password", PASSWORD, "--timeout-s", str(WITHIN_S))
    result = run("node", "test/setup.mjs", action, url, code, *options, cwd=ROOT / "web")
    server.until("the city on the screen", lambda: "agueda" in (screen := server.ssh("cat /dev/vcs1")) and code not in screen)
    server.screenshot("member")
    return json.loads(result)


def create(n1, _):
    Path("join").write_text(set_up(n1, "create", "--city", "agueda", "--country", "PT")["join_command"])


def join(n1, n2):
    start(n1)
    set_up(n2, "join", "--command", Path("join").read_text())
    n1.until("n2 is up", lambda: n1.ssh("scpctl node list | grep 'n2 .* up'"))


def visit(server, path, *options):
    url = Path("url").read_text() + path
    return run("curl", "-sSfk", "--max-time", "300", "--noproxy", "*", "--connect-to", f"::{server.address}:", *options, url)


def shop(n1, n2):
    start(n1, n2)
    run("tar", "-cf", "shop.tar", "-C", ROOT / "examples", "shop", "shop.sql")
    with open("shop.tar", "rb") as archive:
        n1.ssh("tar -x", archive)
    progress(n1.ssh(f"scpctl app push shop --name shop --db mysql --import shop.sql --wait --timeout {WITHIN_S}"))
    Path("url").write_text(re.search(r"https://shop[\w.-]+", n1.ssh("scpctl app show shop"))[0])
    assert visit(n1, "/", "--data", "product=1&number=4711") == "ordered 4711"
    assert "4711" in visit(n2, "/?orders").split()
    for server in n1, n2:
        server.ssh("! journalctl --quiet --grep 'apparmor=.DENIED' >&2")


def boot_degraded(n1, n2, firmware, disk):
    """Boots after a power cut, from an overlay of one disk, so that the mirror's halves do not diverge."""
    n2.cut_power()
    n1.cut_power()
    n1.power_on(firmware, [new_disk("survivor", "41G" if disk == "n1b" else "40G", disk), new_disk("spare")])
    wait_for_boot(n1)
    n1.shows("cat /proc/mdstat", "[2/1]")


def without_second_disk(n1, n2):
    boot_degraded(n1, n2, "bios", "n1a")
    n1.until("the city's warning", lambda: "raid_degraded" in n1.ssh("scpctl status --output json || true"))
    n1.shows("scpctl app list", "shop")


def without_first_disk(n1, n2):
    boot_degraded(n1, n2, "uefi", "n1b")
    n1.shows("dmesg", "Secure boot enabled")
    n1.until("the city's state", lambda: "shop" in n1.ssh("scpctl app list"))


def replacement(n1, n2):
    if not n1.is_on():
        boot_degraded(n1, n2, "uefi", "n1b")
    n1.shows("! echo erase | scp-boot-disks add /dev/vda 2>&1", "is in use")
    n1.shows("! scp-boot-disks add /dev/vdb 2>&1", "was not changed")
    # GRUB's installation must not depend on the progress of the resync.
    n1.ssh("sysctl dev.raid.speed_limit_min=1 dev.raid.speed_limit_max=1")
    n1.ssh("echo erase | scp-boot-disks add /dev/vdb")
    n1.until("the resync", lambda: n1.ssh("grep recovery /proc/mdstat"))


STAGES = [
    answer_file, dialogs, first_boot, grub_update, identities, create, join, shop,
    without_second_disk, without_first_disk, replacement, no_reinstallation,
]


def prepare(iso, directory):
    directory.mkdir(parents=True, exist_ok=True)
    os.chdir(directory)
    Path("scp.iso").unlink(missing_ok=True)
    Path("scp.iso").symlink_to(iso)
    if not Path("key").exists():
        run("ssh-keygen", "-t", "ed25519", "-N", "", "-C", "test", "-f", "key")
    bridge = f"link add lan address 52:54:00:00:00:fe type bridge\naddress add {GATEWAY}/24 dev lan\nlink set lan up"
    run("ip", "-batch", "-", input=f"link set lo up\n{bridge}\n")
    dhcp = "--dhcp-range=192.0.2.0,static --dhcp-host=52:54:00:00:02:00,192.0.2.2,infinite --leasefile-ro"
    run("dnsmasq", "--conf-file=/dev/null", "--pid-file", "--no-resolv", "--no-hosts", "--interface=lan", *dhcp.split())
    return Server(1, ports=2, vlan=VLAN), Server(2, ports=1, vlan=None)


def main():
    stages = {it.__name__: it for it in STAGES}
    if len(sys.argv) < 3 or not set(sys.argv[3:]) <= set(stages):
        sys.exit(f"{__doc__}\nStages: {' '.join(stages)}")
    if os.getpid() != 1:
        os.execvp("unshare", ["unshare", "--net", "--pid", "--fork", "--kill-child", "--mount-proc", *sys.argv])
    iso, directory, names = Path(sys.argv[1]).resolve(), Path(sys.argv[2]).resolve(), sys.argv[3:] or list(stages)
    servers = prepare(iso, directory)
    try:
        for at, name in enumerate(names):
            progress(f"stage {name}")
            try:
                stages[name](*servers)
            except Exception:
                traceback.print_exc()
                for server in filter(Server.is_on, servers):
                    server.screenshot("failure")
                if os.environ.get("SCP_DEBIAN_HOLD"):
                    pdb.post_mortem()
                sys.exit(f"Logs and screenshots are in {directory}. To continue: {' '.join(sys.argv[:3] + names[at:])}")
    finally:
        for server in servers:
            server.cut_power()
    if not sys.argv[3:]:
        for disk in [*MIRROR, "n2a", "survivor", "spare", "n1.nvram"]:
            Path(disk).unlink()


if __name__ == "__main__":
    main()
