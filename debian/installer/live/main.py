"""The installer: takes the answers from a file or from dialogs, and runs install.sh. systemd reboots when it succeeds.

No disk is written before the confirmation, which is typed, or `erase = yes` in an answer file.
"""

import contextlib
import subprocess
import tempfile
from pathlib import Path

import dialogs
import probe
from answers import HASH, Answers, Invalid, check_disks, is_unattended, parse, require, system_files


def install(answers: Answers) -> None:
    print("\033[H\033[2J1/5 Checking the installation medium", flush=True)
    status = subprocess.call(["md5sum", "--check", "--quiet", "md5sum.txt"], cwd="/run/live/medium/scp")
    require(status == 0, "the medium is damaged; write it again")
    # Reading the medium can take minutes, so the disks are checked after it.
    check_disks(answers["disks"], probe.disks(probe.block_devices()), Path("/sys/firmware/efi").exists())
    with tempfile.TemporaryDirectory(dir="/run") as files:
        for name, text in system_files(answers, Path("/proc/cmdline").read_text()).items():
            Path(files, name).parent.mkdir(parents=True, exist_ok=True)
            Path(files, name).write_text(text)
        form = "hash" if HASH.fullmatch(answers["password"]) else "plain"
        script = [str(Path(__file__).with_name("install.sh")), files, form, *(f"/dev/{it.name}" for it in answers["disks"])]
        # Shared mounts would propagate to udev's namespace, and keep the new file system mounted there.
        subprocess.run(["unshare", "--mount", *script], input=f"{answers['password']}\n", text=True, check=True)


def attempt() -> None:
    print("Looking for disks and network interfaces...", flush=True)
    hardware, data, answers = probe.hardware(), probe.answer_file(), None
    if data is not None:
        saved = parse(data, hardware)
        if is_unattended(saved, hardware):
            install(saved)
            return
        with contextlib.suppress(dialogs.Back):
            dialogs.confirm(saved)
            answers = saved
    install(answers or dialogs.interview(hardware))
    dialogs.message("Installed", "Press Enter to restart, and then remove the installation medium.\n\n"
                    "The login screen will show an address and a code for your browser.")


def main() -> None:
    while True:
        try:
            return attempt()
        except Invalid as error:
            dialogs.message("No disk was changed", f"Cannot install: {error}.\n\nCorrect that, and press Enter to try again.")
        except (OSError, subprocess.CalledProcessError) as error:
            print(f"\n{error}\nThe installation FAILED; the cause is above.")
            if input("Press Enter to start again, or type shell to investigate: ").strip() == "shell":
                subprocess.run(["bash"], check=False)


if __name__ == "__main__":
    main()
