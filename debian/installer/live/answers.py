"""Validates the answers of the dialogs and of an answer file, and derives the server's configuration files. It does no I/O."""

import codecs
import ipaddress
import re
import shlex
from typing import Any, NamedTuple, TypeVar

LABEL = "SCP-ANSWERS"
FILE = "answers.txt"
PASSWORD_LENGTH_MIN = 12
# Only Latin layouts: with another one, nobody could type "root".
KEYBOARDS = {
    "us": "English (US), Greek", "gb": "English (UK)", "be": "Belgian", "cz": "Czech", "dk": "Danish", "fi": "Finnish",
    "fr": "French", "de": "German", "hu": "Hungarian", "it": "Italian", "no": "Norwegian", "pl": "Polish",
    "pt": "Portuguese", "br": "Portuguese (Brazil)", "ro": "Romanian", "es": "Spanish", "latam": "Spanish (Latin America)",
    "se": "Swedish", "ch": "Swiss", "tr": "Turkish",
}
# Every key with its default; None marks a required key. Keys are validated in this order, and may depend on earlier ones.
DEFAULTS = {
    "keyboard": "us", "disks": None, "name": None, "interfaces": "", "bond": "", "vlan": "", "address": None, "gateway": "",
    "dns": "", "ntp": "", "password": None, "ssh_password": "no", "ssh_key": "", "console": "", "erase": "no",
}
CHOICES = {
    "keyboard": list(KEYBOARDS), "bond": ["active-backup", "lacp"], "ssh_password": ["no", "yes"], "erase": ["no", "yes"],
    "console": ["tty0", "ttyS0", "ttyS1"],
}
QUOTES = {'"': '"', "'": "'", "“": "”", "‘": "’", "„": "“"}
HASH = re.compile(r"\$(y\$[./\w]+\$[./\w]+\$[./\w]{43}|6\$(rounds=\d+\$)?[./\w]+\$[./\w]{86})", re.ASCII)


class Invalid(Exception):
    """A wrong answer. The message never contains a password."""


class Disk(NamedTuple):
    name: str
    id: str  # The serial number.
    description: str
    is_installed: bool = False
    wwn: str | None = None
    sector_bytes: int = 512


class Interface(NamedTuple):
    name: str
    id: str  # The MAC address.
    is_connected: bool


class Hardware(NamedTuple):
    disks: list[Disk]
    interfaces: list[Interface]
    console: str = "tty0"


Address = ipaddress.IPv4Address | ipaddress.IPv6Address
Device = TypeVar("Device", Disk, Interface)
# The validated value of each key in DEFAULTS.
Answers = dict[str, Any]


def require(condition: object, message: str) -> None:
    if not condition:
        raise Invalid(message)


def words(text: str) -> list[str]:
    return re.findall(r"[^\s,;]+", text)


def select(devices: list[Device], names: list[str]) -> list[Device]:
    """Returns the devices with these names or ids."""
    selected: list[Device] = []
    for name in names:
        spellings = {name.lower().removeprefix("/dev/"), name.lower().replace("-", ":")} - {""}
        found = [it for it in devices if spellings & {it.name.lower(), it.id.lower()}]
        available = ", ".join(f"{it.name} ({it.id})" if it.id else it.name for it in devices) or "none"
        require(len(found) == 1, f"{name} is {'ambiguous' if found else 'not available'}. This server offers: {available}")
        require(found[0] not in selected, f"{name} is listed twice")
        selected += found
    return selected


def ip(text: str) -> Address:
    try:
        address = ipaddress.ip_address(text)
    except ValueError:
        raise Invalid(f"{text} is not an IP address") from None
    is_special = address.is_multicast or address.is_loopback or address.is_unspecified or address.is_reserved
    require(not is_special and "%" not in text, f"{text} is not the address of a host")
    return address


def is_host_of(address: Address, network: ipaddress.IPv4Network | ipaddress.IPv6Network) -> bool:
    is_edge = network.num_addresses > 2 and address in (network.network_address, network.broadcast_address)
    return address in network and not is_edge


def static_address(text: str) -> ipaddress.IPv4Interface | ipaddress.IPv6Interface:
    host, slash, prefix = text.partition("/")
    require(slash, "enter dhcp, or an address with its prefix length, such as 10.0.0.11/24")
    try:
        address = ipaddress.ip_interface(f"{ip(host.strip())}/{prefix.strip()}")
    except ValueError:
        raise Invalid(f"/{prefix} is not a prefix length, such as /24") from None
    require(address.network.prefixlen and is_host_of(address.ip, address.network), f"{text} is not the address of a host")
    return address


def validate(key: str, text: str, earlier: Answers, hardware: Hardware) -> object:
    """Returns the value of one answer. An address of None means DHCP."""
    require(text.replace("\t", " ").isprintable(), "the value has an invisible character; type it again")
    match key:
        case "disks":
            require(len(words(text)) in (1, 2), "select one disk, or two for a mirror")
            return select(hardware.disks, words(text))
        case "name":
            is_name = re.fullmatch(r"[a-z]([a-z0-9-]{0,61}[a-z0-9])?", text.lower()) and text.lower() != "localhost"
            require(is_name, "use a name such as n1: a letter, then letters, digits or hyphens, without a domain")
            return text.lower()
        case "interfaces":
            connected = [it for it in hardware.interfaces if it.is_connected] or hardware.interfaces
            require(words(text) or len(connected) == 1, f"select from: {', '.join(it.name for it in hardware.interfaces)}")
            return select(hardware.interfaces, words(text)) or connected
        case "bond" if len(earlier["interfaces"]) == 1:
            require(not text, "a bond needs at least two interfaces")
            return None
        case "vlan" if text:
            require(re.fullmatch("[0-9]{1,4}", text) and 1 <= int(text) <= 4094, "a VLAN ID is a number from 1 to 4094")
            return int(text)
        case "address":
            return None if text.lower() == "dhcp" else static_address(text)
        case "gateway" if text:
            gateway, own = ip(text), earlier["address"]
            require(own, "DHCP provides the gateway; remove it, or set a static address")
            is_reached = is_host_of(gateway, own.network) or (gateway.version == own.version == 6 and gateway.is_link_local)
            require(is_reached and gateway != own.ip, f"the gateway must be another host in {own.network}")
            return gateway
        case "dns":
            return [ip(word) for word in words(text)]
        case "ntp":
            return [word if re.fullmatch(r"([\w-]+\.)*[A-Za-z][\w-]*", word, re.ASCII) else ip(word) for word in words(text)]
        case "password":
            require(len(text) >= PASSWORD_LENGTH_MIN, f"use at least {PASSWORD_LENGTH_MIN} characters")
            require(HASH.fullmatch(text) or not re.match(r"\$\w{1,2}\$", text), "this hash is not usable. Run: openssl passwd -6")
            return text
        case "ssh_key" if text:
            require(re.fullmatch(r"(ssh|ecdsa|sk)-\S+ AAAA[\w+/=]{60,}( .*)?", text), "paste the one line of an OpenSSH .pub file")
            return text
        case "console" if not text:
            return hardware.console
        case _ if key in CHOICES:
            found = [it for it in CHOICES[key] if not text or it.lower() == text.lower()]
            require(found, f"use one of: {', '.join(CHOICES[key])}")
            return found[0]
    return None


def unquote(key: str, text: str) -> str:
    if closing := QUOTES.get(text[:1]):
        quoted = re.fullmatch(rf".(.*?){closing}\s*(\s#.*)?", text)
        if not quoted:
            raise Invalid("put the whole value into one pair of quotes")
        return quoted[1]
    value = re.split(r"(?:^|\s)#", text)[0].strip()
    require(key != "password" or value == text, "put the password into quotes, because # starts a comment")
    return value


def parse(data: bytes, hardware: Hardware) -> Answers:
    """Returns all answers from the bytes of an answer file."""
    is_utf16 = data.startswith((codecs.BOM_UTF16_LE, codecs.BOM_UTF16_BE))
    lines = re.split("\r\n|\r|\n", data.decode("utf-16" if is_utf16 else "utf-8-sig", "replace"))
    texts: dict[str, str] = {}
    places: dict[str, str] = {}
    answers: Answers = {}
    try:
        for number, line in enumerate(map(str.strip, lines), 1):
            if not line or line.startswith(("#", ";")):
                continue
            place = f"line {number}"
            key, equals, text = line.partition("=")
            key = key.strip().lower().replace("-", "_")
            require(equals and key in DEFAULTS, f"expected KEY = VALUE, with one of these keys: {', '.join(DEFAULTS)}")
            require(key not in texts, f"{key} is already set in {places.get(key)}")
            texts[key], places[key] = unquote(key, text.strip()), place
            require("\ufffd" not in texts[key], "save the file as UTF-8")
        for key, default in DEFAULTS.items():
            place = f"{places[key]}, {key}" if key in places else key
            require(key in texts or default is not None, f"add the line {key} = VALUE")
            answers[key] = validate(key, texts.get(key, default or ""), answers, hardware)
    except Invalid as error:
        raise Invalid(f"{FILE}, {place}: {error}") from None
    return answers


def check_disks(selected: list[Disk], current: list[Disk], is_uefi: bool) -> None:
    """Refuses disks that the user has not seen, or from which the new system would not boot reliably."""
    require(all(it in current for it in selected), "the disks have changed since you selected them")
    require(len({it.wwn or it.name for it in selected}) == len(selected), "both paths lead to one disk; select another")
    require(is_uefi or all(it.sector_bytes == 512 for it in selected), "BIOS cannot boot from 4 KiB sectors; boot by UEFI")
    old = " and ".join(it.name for it in current if it.is_installed and it not in selected)
    require(not old, f"the old server on {old} could boot instead of the new one; select or detach its disks")


def is_unattended(answers: Answers, hardware: Hardware) -> bool:
    """A forgotten answer file must not reinstall a server, whichever disks it names."""
    return answers["erase"] == "yes" and not any(disk.is_installed for disk in hardware.disks)


def network_files(answers: Answers) -> dict[str, str]:
    """Returns systemd-networkd's files for the stack of interfaces, optional bond and optional VLAN."""
    files = {}
    # Interfaces are matched by MAC address, because their names can change when a PCI device is removed.
    device, match = "ports", "PermanentMACAddress=" + " ".join(it.id for it in answers["interfaces"])
    lower = "[Match]\n{}\n\n[Link]\nRequiredForOnline=no\n\n[Network]\n{}\nLinkLocalAddressing=no\nIPv6AcceptRA=no\n"
    if answers["bond"]:
        mode = "802.3ad\nTransmitHashPolicy=layer3+4" if answers["bond"] == "lacp" else "active-backup"
        files[f"{device}.network"] = lower.format(match, "Bond=bond0")
        device, match = "bond0", "Name=bond0"
        mac = answers["interfaces"][0].id
        files["bond0.netdev"] = f"[NetDev]\nName=bond0\nKind=bond\nMACAddress={mac}\n\n[Bond]\nMode={mode}\nMIIMonitorSec=100ms\n"
    if vlan := answers["vlan"]:
        files[f"{device}.network"] = lower.format(match, f"VLAN=vlan{vlan}")
        device, match = f"vlan{vlan}", f"Name=vlan{vlan}"
        files[f"{device}.netdev"] = f"[NetDev]\nName={device}\nKind=vlan\n\n[VLAN]\nId={vlan}\n"
    address = answers["address"]
    lines = ["[Match]", match, "", "[Link]", "RequiredForOnline=routable"]
    lines += [f"RequiredFamilyForOnline=ipv{address.version if address else 4}", "", "[Network]"]
    lines += [f"DNS={it}" for it in answers["dns"]] + [f"NTP={it}" for it in answers["ntp"]]
    if address:
        lines += [f"Address={address}", "ConfigureWithoutCarrier=yes"]
        lines += [f"Gateway={answers['gateway']}"] if answers["gateway"] else []
    else:
        lines += ["DHCP=ipv4", "", "[DHCPv4]", "ClientIdentifier=mac", "UseDomains=yes"]
    files[f"{device}.network"] = "\n".join(lines) + "\n"
    return {f"etc/systemd/network/50-{name}": text for name, text in files.items()}


def system_files(answers: Answers, command_line: str = "") -> dict[str, str]:
    """Returns the text of each file that depends on the answers, by its path below the root."""
    options = [] if answers["console"] == "tty0" else ["console=tty0", f"console={answers['console']},115200"]
    # Hardware that needs a kernel option for the installer also needs it afterwards.
    options += command_line.partition(" --- ")[2].split()
    login = "yes" if answers["ssh_password"] == "yes" else "prohibit-password"
    files = network_files(answers) | {
        "etc/hostname": f"{answers['name']}\n",
        "etc/default/keyboard": f'XKBMODEL="pc105"\nXKBLAYOUT="{answers["keyboard"]}"\nBACKSPACE="guess"\n',
        "etc/default/grub": "GRUB_DISTRIBUTOR=Debian\nGRUB_TIMEOUT=3\nGRUB_TERMINAL=console\n"
        f'GRUB_CMDLINE_LINUX_DEFAULT="quiet"\nGRUB_CMDLINE_LINUX={shlex.quote(" ".join(options))}\n',
        "etc/ssh/sshd_config.d/scp.conf": f"PermitRootLogin {login}\n",
    }
    if answers["ssh_key"]:
        files["root/.ssh/authorized_keys"] = f"{answers['ssh_key']}\n"
    # scpd derives its address from the default route, which needs a gateway.
    if answers["address"] and not answers["gateway"]:
        files["etc/default/scpd"] = f"SCPD_FLAGS=--listen {answers['address'].ip}\n"
    return files
