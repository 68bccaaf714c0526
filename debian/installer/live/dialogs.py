"""The installer's dialogs, drawn by whiptail. They fit a serial terminal of 80 by 24 characters."""

import subprocess
import textwrap
from collections.abc import Sequence

from answers import DEFAULTS, KEYBOARDS, PASSWORD_LENGTH_MIN, Answers, Hardware, Invalid, require, validate, words

QUESTIONS = {
    "keyboard": ("Keyboard", "Select the layout of this server's keyboard."),
    "disks": ("System disks", "Mark one disk with the space bar, or two for a mirror (RAID 1). Other disks stay unchanged."),
    "name": ("Server name", "Each server of a city needs its own name, such as n1."),
    "interfaces": ("Network interfaces", "Mark one interface with the space bar, or several for a bond."),
    "bond": ("Bond mode", "How do the interfaces work together?"),
    "vlan": ("VLAN", "If the switch port is tagged, enter the VLAN ID. Otherwise leave this empty."),
    "address": ("IP address", "Enter an address with its prefix length, such as 10.0.0.11/24. Or enter dhcp, and reserve an "
                "address in your DHCP server."),
    "gateway": ("Gateway", "Enter the router's address. Leave this empty only in an isolated network."),
    "dns": ("DNS servers", "Enter their addresses, separated by spaces. Updates need one, or a proxy."),
    "ntp": ("Time servers", "The clocks of a city must agree. Enter your NTP servers, or leave this empty to use those from "
            "DHCP or on the internet."),
    "password": ("Password of root", f"Use at least {PASSWORD_LENGTH_MIN} characters. Root on a server administers the whole city."),
    "ssh_password": ("SSH login", "May root log in over the network with this password?"),
}
MENUS = {
    "keyboard": KEYBOARDS,
    "bond": {"active-backup": "One at a time; works with any switch", "lacp": "All together; the switch must use LACP"},
    "ssh_password": {"no": "Only with an SSH key, which you add later", "yes": "Also with the password"},
}


class Back(Exception):
    """The user pressed Back or Escape."""


def show(kind: str, title: str, text: str, arguments: Sequence[str] = (), options: Sequence[str] = (), rows: int = 1) -> str:
    height = min(23, 7 + rows + sum(len(textwrap.wrap(line, 70)) or 1 for line in text.split("\n")))
    command = ["whiptail", "--backtitle", "Storm Cloud Platform", "--title", title, "--cancel-button", "Back", *options]
    done = subprocess.run([*command, kind, "--", text, str(height), "78", *arguments], stderr=subprocess.PIPE, text=True, check=False)
    if done.returncode and kind != "--msgbox":
        raise Back
    return done.stderr


def message(title: str, text: str) -> None:
    show("--msgbox", title, text)


def ask(key: str, previous: str, hardware: Hardware) -> str:
    """Returns the text of one answer, as an answer file would have it."""
    title, text = QUESTIONS[key]
    if key in MENUS:
        rows, items = min(12, len(MENUS[key])), [word for item in MENUS[key].items() for word in item]
        return show("--menu", title, text, [str(rows), *items], ["--default-item", previous], rows)
    if key in ("disks", "interfaces"):
        devices, items = getattr(hardware, key), []
        for it in devices:
            about = it.description if key == "disks" else f"{it.id}, {'connected' if it.is_connected else 'no link'}"
            items += [it.name, about[:56], "on" if it.name in words(previous) else "off"]
        rows = min(12, len(devices))
        marked = show("--checklist", title, text, [str(rows), *items], ["--separate-output"], rows).split()
        require(marked, "nothing is marked. Move with the arrow keys, and mark with the space bar")
        return " ".join(marked)
    if key == "password":
        password = show("--passwordbox", title, text)
        validate(key, password, {}, hardware)
        require(password == show("--passwordbox", title, "Repeat the password."), "the two passwords differ")
        return password
    return show("--inputbox", title, text, [previous]).strip()


def confirm(answers: Answers) -> None:
    """Returns only if the user agrees to erase the disks."""
    network = [" + ".join(it.name for it in answers["interfaces"]), answers["bond"], answers["vlan"] and f"VLAN {answers['vlan']}"]
    lines = [f"Name:    {answers['name']}", f"Network: {', '.join(filter(None, network))}"]
    lines += [f"Address: {answers['address']}, gateway {answers['gateway'] or 'none'}" if answers["address"] else "Address: DHCP"]
    lines += ["", "ALL DATA ON THESE DISKS WILL BE LOST:", *(f"  {it.name}: {it.description}" for it in answers["disks"])]
    while show("--inputbox", "Erase and install", "\n".join([*lines, "", "To continue, type: erase"])).strip().lower() != "erase":
        pass


def is_asked(key: str, answers: Answers) -> bool:
    if key == "bond":
        return len(answers["interfaces"]) > 1
    if key in ("gateway", "dns"):
        return answers["address"] is not None
    return key in QUESTIONS


def interview(hardware: Hardware) -> Answers:
    """Returns all answers after the user has confirmed them."""
    answers: Answers = {}
    keys, answered, at = list(DEFAULTS), [], 0
    texts = {"interfaces": next((it.name for it in hardware.interfaces if it.is_connected), "")}
    while True:
        try:
            if at == len(keys):
                confirm(answers)
                return answers
            key = keys[at]
            if is_asked(key, answers):
                texts[key] = ask(key, texts.get(key, ""), hardware)
                answers[key] = validate(key, texts[key], answers, hardware)
                answered.append(at)
            else:
                answers[key] = validate(key, DEFAULTS[key] or "", answers, hardware)
            if key == "keyboard" and not hardware.console.startswith("ttyS"):
                keymap = subprocess.check_output(["ckbcomp", "-compact", answers[key]], stderr=subprocess.DEVNULL)
                subprocess.run(["loadkeys", "--quiet", "--unicode"], input=keymap, check=True)
            at += 1
        except Invalid as error:
            message(QUESTIONS[key][0], f"Please correct this: {error}.")
        except Back:
            at = answered.pop() if answered else 0
