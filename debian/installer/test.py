"""Tests the installer's decisions without a server. `cargo xtask nightly installer` tests the installation itself."""

import sys
import unittest
from pathlib import Path

sys.path.insert(0, str(Path(__file__).with_name("live")))
import answers
import probe
from answers import Disk, Hardware, Interface

HARDWARE = Hardware(
    [Disk("sda", "WD-1", ""), Disk("sdb", "WD-2", ""), Disk("sdc", "same", ""), Disk("sdd", "same", ""), Disk("sde", "", "")],
    [Interface("eno1", "02:00:00:00:00:0a", False), Interface("eno2", "02:00:00:00:00:0b", True)],
)
PASSWORD = "sécret=$(id)#`x`\\"
REQUIRED = {"name": "n1", "disks": "sda", "address": "10.0.0.11/24", "password": PASSWORD}


def parse(*lines):
    """Parses these lines, followed by the required ones that they lack."""
    rest = [f"{key} = {text}" for key, text in REQUIRED.items() if not any(line.startswith(key) for line in lines)]
    return answers.parse("\n".join([*lines, *rest]).encode(), HARDWARE)


def network(*lines):
    return {path.split("50-")[1]: set(text.splitlines()) for path, text in answers.network_files(parse(*lines)).items()}


def device(name, **facts):
    empty = dict.fromkeys(["ro", "model", "serial", "tran", "fstype", "label", "partlabel", "mountpoint", "wwn"])
    return empty | {"name": name, "type": "disk", "size": 10**11, "log-sec": 512} | facts


class Tests(unittest.TestCase):
    def test_files_are_read_as_editors_save_them(self):
        self.assertEqual(parse()["password"], PASSWORD)
        lines = ["Name=N1 # rack 2", "", "; note", "\tdisks = “wd-1”", "address = '10.0.0.11/255.255.255.0' ", f'password = "{PASSWORD}" # x']
        for encoding in ["utf-8", "utf-8-sig", "utf-16"]:
            for ending in ["\n", "\r\n", "\r"]:
                self.assertEqual(answers.parse(ending.join(lines).encode(encoding), HARDWARE), parse())
        with self.assertRaisesRegex(answers.Invalid, "line 6: save the file as UTF-8"):
            answers.parse("\n".join(lines).replace("“wd-1”", "sda").encode("cp1252"), HARDWARE)

    def test_errors_name_the_line_and_never_the_password(self):
        wrong = {
            "disks": ["", "sdz", "/dev/", "sda WD-1", "same", "sda sdb sdc"], "name": ["n1.example", "1", "$(id)", "localhost"],
            "address": ["", "10.0.0.11", "10.0.0.0/24", "10.0.0.256/24", "10.0.0.1/33", "127.0.0.1/8"], "vlan": ["0", "4095", "²"],
            "gateway": ["10.0.1.1", "10.0.0.11", "fe80::1"], "dns": ["ns.example"], "ntp": ["10.0.0", "a/b"], "bond": ["lacp"],
            "interfaces": ["eth9"], "keyboard": ["xx"], "erase": ["maybe"], "ssh_key": ["ssh-rsa AAAA"], "hush": ["hush"],
            "password": ["hush", '"hush hush hush', "hush hush hush #1", "$6$hush$truncated", "hush hush\x1bhush"],
        }
        for line in [f"{key} = {text}" for key, texts in wrong.items() for text in texts] + ["password hush"]:
            with self.subTest(line), self.assertRaisesRegex(answers.Invalid, "^answers.txt, line 2(?!.*hush)"):
                parse("# comment", line)
        self.assertRaisesRegex(answers.Invalid, "line 2: vlan is already set in line 1", parse, "vlan = 1", "vlan = 2")
        self.assertRaisesRegex(answers.Invalid, "line 2, gateway: DHCP", parse, "address = dhcp", "gateway = 10.0.0.1")
        self.assertRaisesRegex(answers.Invalid, "add the line disks", answers.parse, b"", HARDWARE)

    def test_only_an_explicit_answer_erases_and_never_an_installed_server(self):
        installed = Hardware(probe.disks([device("sdz", children=[device("sdz3", partlabel="scp-system")])]), [])
        self.assertTrue(answers.is_unattended(parse("erase = Yes"), HARDWARE))
        self.assertFalse(answers.is_unattended(parse("erase = yes"), installed))
        self.assertFalse(answers.is_unattended(parse("erase ="), HARDWARE))
        self.assertFalse(answers.is_unattended(parse(), HARDWARE))

    def test_disks_that_would_not_boot_the_new_system_are_refused(self):
        a, b, twin = probe.disks([device("sda", wwn="1"), device("sdb"), device("sdc", wwn="1")])
        large, old = b._replace(sector_bytes=4096), b._replace(is_installed=True)
        refused = {"changed": ([a], [b]), "one disk": ([a, twin],) * 2, "BIOS": ([large],) * 2, "server on sdb": ([a], [a, old])}
        for cause, (selected, current) in refused.items():
            self.assertRaisesRegex(answers.Invalid, cause, answers.check_disks, selected, current, False)
        answers.check_disks([a, old], [a, old, twin], False)
        answers.check_disks([large], [large], True)

    def test_media_are_not_offered(self):
        devices = [
            device("sda", children=[device("sda1", fstype="ntfs")]), device("sdb", label="SCP-INSTALL"), device("sr0", type="rom"),
            device("sdc", children=[device("sdc1", label="scp-answers")]), device("sdd", ro=True), device("sde", size=10**9),
            device("sdf", children=[device("sdf1", children=[device("map", mountpoint="/run/live/medium")])]),
        ]
        self.assertEqual(probe.disks(devices), [Disk("sda", "", "100 GB, HAS DATA (ntfs)")])

    def test_dhcp_uses_the_connected_interface(self):
        (lines,) = network("address = DHCP").values()
        self.assertLessEqual({"PermanentMACAddress=02:00:00:00:00:0b", "DHCP=ipv4"}, lines)

    def test_only_the_vlan_on_a_bond_has_the_address(self):
        files = network("interfaces = 02-00-00-00-00-0A, eno2", "bond = lacp", "vlan = 7", "gateway = 10.0.0.1", "ntp = 0.ntp.example")
        expected = {
            "ports.network": {"PermanentMACAddress=02:00:00:00:00:0a 02:00:00:00:00:0b", "Bond=bond0"},
            "bond0.netdev": {"Mode=802.3ad"}, "bond0.network": {"Name=bond0", "VLAN=vlan7"}, "vlan7.netdev": {"Id=7"},
            "vlan7.network": {"Name=vlan7", "Address=10.0.0.11/24", "Gateway=10.0.0.1", "NTP=0.ntp.example"},
        }
        self.assertEqual({name: lines & (expected[name] | {"Address=10.0.0.11/24"}) for name, lines in files.items()}, expected)

    def test_only_added_kernel_options_are_kept(self):
        files = answers.system_files(parse("console = ttys1"), "boot=live --- nomodeset\n")
        self.assertIn("LINUX='console=tty0 console=ttyS1,115200 nomodeset'\n", files["etc/default/grub"])

    def test_scpd_gets_its_address_if_there_is_no_gateway(self):
        self.assertEqual(answers.system_files(parse())["etc/default/scpd"], "SCPD_FLAGS=--listen 10.0.0.11\n")
        self.assertNotIn("etc/default/scpd", answers.system_files(parse("address = fd00::2/64", "gateway = fe80::1")))


if __name__ == "__main__":
    unittest.main()
