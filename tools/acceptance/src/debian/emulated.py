"""Emulated servers with firmware, disks and a screen, for installer.py. They reach only a bridge in the test's namespace."""

import base64
import contextlib
import fcntl
import os
import re
import shutil
import socket
import struct
import subprocess
import sys
import threading
import time
from pathlib import Path

# The limit of every wait. A minute of emulation takes seconds on a real server.
WITHIN_S = 3600
# With an Intel model the kernel isolates its page tables, which is very slow to emulate.
PROCESSOR = "Opteron_G3,-svm,-misalignsse,+ssse3,+sse4.1,+sse4.2,+aes,+pclmulqdq"
TUNSETIFF, TAP_WITHOUT_HEADER = 0x400454CA, 0x1002
ESCAPES = re.compile(r"\x1b(\[[0-9;?!]*[a-zA-Z]|[()].)|[\x0e\x0f\r]")
STARTED = time.monotonic()


def progress(text):
    print(f"[{time.monotonic() - STARTED:7.1f} s] {text}", file=sys.stderr, flush=True)


def run(*command, **options):
    return subprocess.run(command, check=True, stdout=subprocess.PIPE, text=True, **options).stdout.strip()


def switch_port(name, vlan):
    """Returns a socket for QEMU that leads to the bridge. It handles VLAN tags itself, because some build machines' kernels cannot."""
    tap = os.open("/dev/net/tun", os.O_RDWR)
    fcntl.ioctl(tap, TUNSETIFF, struct.pack("16sH22x", name.encode(), TAP_WITHOUT_HEADER))
    run("ip", "link", "set", "dev", name, "master", "lan", "up")
    ours, theirs = socket.socketpair(type=socket.SOCK_DGRAM)
    tag = struct.pack("!HH", 0x8100, vlan) if vlan else b""

    def inward():
        while frame := os.read(tap, 65536):
            ours.send(frame[:12] + tag + frame[12:])

    def outward():
        while frame := ours.recv(65536):
            if frame.startswith(tag, 12):
                os.write(tap, frame[:12] + frame[12 + len(tag):])

    for direction in inward, outward:
        threading.Thread(target=direction, daemon=True).start()
    return theirs


class Server:
    """Its files are in the current directory: NAME.log has the serial output, and NAME.monitor is QEMU's monitor."""

    def __init__(self, number, ports, vlan):
        self.number, self.name, self.address = number, f"n{number}", f"192.0.2.{number}"
        self.ports = [switch_port(f"{self.name}p{at}", vlan) for at in range(ports)]
        self.log, self.qemu, self.seen = Path(f"{self.name}.log"), None, 0

    def power_on(self, firmware, disks, sticks=(), cd=None, clock="utc"):
        """The CD or the first stick comes first in the boot order. A reboot ends QEMU."""
        self.cut_power()
        progress(f"{self.name} starts by {firmware} with {disks}")
        words = f"qemu-system-x86_64 -accel tcg -cpu {PROCESSOR} -m 4096 -nodefaults -no-reboot -vga std -display none -serial stdio"
        words += f" -monitor unix:{self.name}.monitor,server,nowait -device virtio-rng-pci -rtc base={clock} -M q35"
        if firmware == "uefi":
            if not Path(f"{self.name}.nvram").exists():
                shutil.copy("/usr/share/OVMF/OVMF_VARS_4M.ms.fd", f"{self.name}.nvram")
            words += ",smm=on -global driver=cfi.pflash01,property=secure,value=on"
            words += " -drive if=pflash,format=raw,readonly=on,file=/usr/share/OVMF/OVMF_CODE_4M.ms.fd"
            words += f" -drive if=pflash,format=raw,file={self.name}.nvram"
        # On a busy machine, udev needs more than the 120 seconds that the network gets to start.
        unit = "systemd-networkd-wait-online"
        patience = base64.b64encode(f"[Service]\nExecStart=\nExecStart=/usr/lib/systemd/{unit} --timeout={WITHIN_S}\n".encode())
        words += f" -smbios type=11,value=io.systemd.credential.binary:systemd.unit-dropin.{unit}.service={patience.decode()}"
        for at, disk in enumerate(disks):
            words += f" -drive if=none,id=d{at},format=qcow2,cache=unsafe,discard=unmap,detect-zeroes=unmap,file={disk}"
            words += f" -device virtio-blk-pci,drive=d{at},serial={disk}" + (f",bootindex={at + 1}" if sticks or cd else "")
        for at, port in enumerate(self.ports):
            words += f" -netdev socket,id=p{at},fd={port.fileno()}"
            words += f" -device virtio-net-pci,id=nic{at},netdev=p{at},romfile=,mac=52:54:00:00:0{self.number}:0{at}"
        words += " -device qemu-xhci" if sticks else ""
        for at, stick in enumerate(sticks):
            words += f" -drive if=none,id=s{at},file={stick} -device usb-storage,drive=s{at}" + ("" if at or cd else ",bootindex=0")
        words += f" -drive if=none,id=cd,media=cdrom,format=raw,file={cd} -device ide-cd,drive=cd,bootindex=0" if cd else ""
        with self.log.open("wb") as log:
            ports = [it.fileno() for it in self.ports]
            self.qemu = subprocess.Popen(words.split(), stdin=subprocess.PIPE, stdout=log, pass_fds=ports, start_new_session=True)
        self.seen = 0

    def is_on(self):
        return self.qemu is not None and self.qemu.poll() is None

    def cut_power(self):
        if self.is_on():
            self.qemu.terminate()
            self.qemu.wait(WITHIN_S)

    def wait_for_end(self):
        assert self.qemu.wait(WITHIN_S) == 0

    def monitor(self, command):
        with socket.socket(socket.AF_UNIX) as monitor:
            monitor.settimeout(WITHIN_S)
            monitor.connect(f"{self.name}.monitor")
            monitor.sendall(f"{command}\n".encode())
            output = b""
            while output.count(b"(qemu)") < 2 and (more := monitor.recv(4096)):
                output += more

    def screenshot(self, name):
        self.monitor(f"screendump {self.name}-{name}.png -f png")

    def until(self, subject, check, interval_s=10):
        """Returns the first true result of the check, whose commands may fail until then."""
        deadline = time.monotonic() + WITHIN_S
        while self.is_on() and time.monotonic() < deadline:
            with contextlib.suppress(subprocess.CalledProcessError):
                if result := check():
                    return result
            time.sleep(interval_s)
        raise AssertionError(f"{self.name} has stopped or timed out before: {subject}")

    def expect(self, pattern, keys=""):
        """Waits for new output on the serial console, and then types the keys."""
        def search():
            text = ESCAPES.sub("", self.log.read_bytes().decode(errors="replace"))
            assert "installation FAILED" not in text, text[-2000:]
            return re.compile(pattern, re.DOTALL).search(text, self.seen)

        found = self.until(pattern, search, 1)
        progress(f"{self.name} shows {pattern}")
        self.seen = found.end()
        self.type(keys)
        return found

    def type(self, keys):
        self.qemu.stdin.write(keys.encode())
        self.qemu.stdin.flush()

    def ssh(self, command, stdin=subprocess.DEVNULL):
        progress(f"{self.name}# {command}")
        options = "-F none -i key -o BatchMode=yes -o StrictHostKeyChecking=no -o UserKnownHostsFile=/dev/null -o LogLevel=error"
        # One connection for each boot, because a login costs many seconds.
        options += f" -o ControlMaster=auto -o ControlPersist=yes -o ControlPath={self.name}-{self.qemu.pid}.ssh"
        options += " -o ServerAliveInterval=120"
        return run("ssh", *options.split(), f"root@{self.address}", command, stdin=stdin, timeout=WITHIN_S)

    def shows(self, command, text):
        output = self.ssh(command)
        assert text in output, f"{text!r} is not in:\n{output}"
