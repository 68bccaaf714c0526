//! The guest's kernel and initramfs.

use std::{
    fs,
    io::Write,
    os::unix::fs::{PermissionsExt, symlink},
    path::{Path, PathBuf},
    process::{Command, Stdio},
};

use anyhow::{Context, Result, bail};
use scp_servers::{output, run};

use crate::packages;

/// An unpacked kernel package.
#[derive(Debug)]
pub struct Kernel {
    pub image: PathBuf,
    /// `…/lib/modules/VERSION`.
    modules: PathBuf,
    version: String,
}

/// Kernel modules that the guest loads, in this order, with their dependencies. Modules that are built into
/// the kernel are skipped.
const MODULES: [&str; 17] = [
    "virtio_pci",
    "virtio_blk",
    "virtio_net",
    "virtio_scsi",
    "virtio_rng",
    "virtio_console",
    "sd_mod",
    "vfat",
    "ext4",
    "nls_cp437",
    "nls_ascii",
    "nls_utf8",
    "button",
    "evdev",
    "pvpanic",
    "pvpanic-mmio",
    "pvpanic-pci",
];

/// Modules that the kernel loads when a mount needs them, so that other boots do not wait for them.
const ON_DEMAND: [&str; 1] = ["nfsv4"];

const INIT: &str = include_str!("init.sh");

/// The inittab for busybox init, which runs after init.sh: a login on the serial console, a shell on the
/// screen, and the actions for a clean shutdown.
const INITTAB: &str = "\
ttyS0::respawn:/sbin/getty -L 115200 ttyS0 vt100
tty1::askfirst:-/bin/sh
::ctrlaltdel:/sbin/reboot
::shutdown:/bin/umount -a -r
";

/// Unpacks the newest kernel of one of Debian's metapackages.
pub fn kernel(package: &str, into: &Path) -> Result<Kernel> {
    packages::update_lists()?;
    let depends = output(Command::new("apt-cache").args(["depends", "--important", package]))?;
    let name = depends.lines().find_map(|line| line.trim().strip_prefix("Depends: "));
    let name = name.with_context(|| format!("Debian's package lists know no {package}"))?;
    packages::unpack(name, into)?;

    let version = name.trim_start_matches("linux-image-").to_string();
    let image = into.join(format!("boot/vmlinuz-{version}"));
    if !image.exists() {
        bail!("package {name} has no {}", image.display());
    }

    let modules = into.join("lib/modules").join(&version);
    if !modules.exists() {
        unpack_merged_modules(into)?;
    }

    Ok(Kernel { image, modules, version })
}

/// Handles Debian 13's kernel package, whose modules are below `/usr` and compressed with xz.
fn unpack_merged_modules(into: &Path) -> Result<()> {
    symlink("usr/lib", into.join("lib")).context("the link to usr/lib cannot be made")?;
    let mut find = Command::new("find");
    run(find.arg(into.join("usr/lib/modules")).args(["-name", "*.ko.xz", "-exec", "unxz", "{}", "+"]))
}

/// Fills `root` and packs it into `initrd`.
pub fn build(root: &Path, kernel: &Kernel, initrd: &Path) -> Result<()> {
    fill(root, kernel, &[&MODULES[..], &ON_DEMAND].concat(), INIT)?;
    install_program(root, "dropbear")?;
    install_program(root, "dropbearkey")?;
    install_agent(root)?;
    pack(root, initrd)
}

/// Installs the files that every guest needs into `root`: busybox, kernel modules and the init script.
pub fn fill(root: &Path, kernel: &Kernel, modules: &[&str], init: &str) -> Result<()> {
    for dir in
        ["bin", "sbin", "usr/bin", "usr/sbin", "etc/acpi/PWRF", "root", "proc", "sys", "dev", "var/log"]
    {
        fs::create_dir_all(root.join(dir)).with_context(|| format!("{dir} cannot be made"))?;
    }

    install_busybox(root)?;
    install_modules(root, kernel, modules)?;
    file(&root.join("init"), init, 0o755)?;
    file(&root.join("etc/inittab"), INITTAB, 0o644)?;
    file(&root.join("etc/passwd"), "root::0:0:root:/root:/bin/sh\n", 0o644)?;
    file(&root.join("etc/group"), "root:x:0:\n", 0o644)?;
    file(&root.join("etc/shells"), "/bin/sh\n", 0o644)?;
    file(&root.join("etc/issue"), "\n", 0o644)?;
    file(&root.join("etc/acpi/PWRF/00000080"), "#!/bin/sh\nexec poweroff\n", 0o755)
}

fn file(path: &Path, text: &str, mode: u32) -> Result<()> {
    fs::write(path, text).with_context(|| format!("{} cannot be written", path.display()))?;
    fs::set_permissions(path, fs::Permissions::from_mode(mode)).context("its mode cannot be set")
}

/// Installs busybox, and a symlink for each applet at the path that busybox lists for it. The static build's package is
/// only unpacked, because it conflicts with the `busybox` of a standard Debian.
fn install_busybox(root: &Path) -> Result<()> {
    let unpacked = root.with_file_name("busybox-static");
    packages::unpack("busybox-static", &unpacked)?;
    let own = ["bin/busybox", "usr/bin/busybox"]
        .map(|path| unpacked.join(path))
        .into_iter()
        .find(|path| path.exists());
    let own = own.context("busybox is not where its package puts it")?;
    fs::copy(&own, root.join("bin/busybox")).context("busybox cannot be copied")?;

    for applet in output(Command::new(own).arg("--list-full"))?.lines() {
        let link = root.join(applet);
        if link.exists() || applet == "bin/busybox" {
            continue;
        }
        let dir = link.parent().expect("it lies below root");
        fs::create_dir_all(dir).with_context(|| format!("{} cannot be made", dir.display()))?;
        symlink("/bin/busybox", &link).with_context(|| format!("{applet} cannot be linked"))?;
    }
    Ok(())
}

/// Copies one of the host's programs into `root`, with its shared libraries.
fn install_program(root: &Path, name: &str) -> Result<()> {
    let own =
        ["/usr/sbin", "/usr/bin"].map(|dir| Path::new(dir).join(name)).into_iter().find(|path| path.exists());
    let own = own.with_context(|| format!("{name} is not where its package puts it"))?;
    install_with_libraries(root, &own, &own)
}

/// Installs the QEMU guest agent into `root`, for user data that starts it. Its package is only unpacked,
/// because installing it would run the agent on the host.
fn install_agent(root: &Path) -> Result<()> {
    let unpacked = root.with_file_name("agent");
    packages::unpack("qemu-guest-agent", &unpacked)?;
    install_with_libraries(root, &unpacked.join("usr/sbin/qemu-ga"), Path::new("/usr/sbin/qemu-ga"))
}

fn install_with_libraries(root: &Path, program: &Path, in_guest: &Path) -> Result<()> {
    let linked = output(Command::new("ldd").arg(program))?;
    let libraries = linked.split_whitespace().filter(|word| word.starts_with('/')).map(Path::new);
    for (from, path) in libraries.map(|library| (library, library)).chain([(program, in_guest)]) {
        let to = root.join(path.strip_prefix("/").expect("both begin at the root"));
        fs::create_dir_all(to.parent().expect("it lies below root")).context("a directory cannot be made")?;
        fs::copy(from, &to).with_context(|| format!("{} cannot be copied", from.display()))?;
    }

    Ok(())
}

/// Installs the kernel modules, their dependencies, and the index that modprobe reads.
fn install_modules(root: &Path, kernel: &Kernel, modules: &[&str]) -> Result<()> {
    let base = kernel.modules.ancestors().nth(3).expect("it ends in lib/modules/VERSION");
    run(Command::new("depmod").arg("-b").arg(base).arg(&kernel.version))?;

    let index =
        fs::read_to_string(kernel.modules.join("modules.dep")).context("depmod wrote no modules.dep")?;
    let built_in = fs::read_to_string(kernel.modules.join("modules.builtin")).unwrap_or_default();

    let to = root.join("lib/modules").join(&kernel.version);
    let mut loaded = String::new();
    for name in modules {
        let file = format!("/{name}.ko");
        if built_in.lines().any(|line| line.ends_with(&file)) {
            continue;
        }

        // Skip a module that this kernel lacks. The list also covers kernels with other configurations.
        let Some(line) =
            index.lines().find(|line| line.split(':').next().is_some_and(|path| path.ends_with(&file)))
        else {
            continue;
        };

        for path in line.split([':', ' ']).filter(|path| !path.is_empty()) {
            let target = to.join(path);
            fs::create_dir_all(target.parent().expect("it lies below lib"))
                .context("a directory cannot be made")?;
            fs::copy(kernel.modules.join(path), &target)
                .with_context(|| format!("{path} cannot be copied"))?;
        }

        if !ON_DEMAND.contains(name) {
            loaded.extend([name, "\n"]);
        }
    }

    for name in ["modules.order", "modules.builtin"] {
        fs::copy(kernel.modules.join(name), to.join(name))
            .with_context(|| format!("{name} cannot be copied"))?;
    }
    run(Command::new("depmod").arg("-b").arg(root).arg(&kernel.version))?;
    file(&root.join("etc/modules"), &loaded, 0o644)
}

/// Packs the initramfs with `find | cpio | zstd`, in a fixed order and without timestamps, so that the build is reproducible.
pub fn pack(root: &Path, initrd: &Path) -> Result<()> {
    let script = "find . -mindepth 1 -exec touch -h -d @0 {} + && find . -mindepth 1 | LC_ALL=C sort \
                  | cpio --quiet --create --format=newc --owner=0:0 --reproducible";
    let packed = Command::new("sh").args(["-c", script]).current_dir(root).output();
    let packed = packed.context("the initramfs cannot be packed")?;
    if !packed.status.success() || packed.stdout.is_empty() {
        bail!("the initramfs cannot be packed: {}", String::from_utf8_lossy(&packed.stderr).trim());
    }

    let out = fs::File::create(initrd).context("the initramfs cannot be written")?;
    let mut zstd =
        Command::new("zstd").args(["-q", "-19", "-c"]).stdin(Stdio::piped()).stdout(out).spawn()?;
    zstd.stdin.take().expect("stdin was asked to be a pipe").write_all(&packed.stdout)?;

    match zstd.wait()?.success() {
        true => Ok(()),
        false => bail!("zstd could not compress the initramfs"),
    }
}
