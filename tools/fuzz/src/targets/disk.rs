//! A guest's disks: images, exported VMs, and what the file system tools print about a backup.

use scp_formats::ovf::{
    descriptor, manifest,
    package::{Folder, Package, PackageFile},
    vmdk,
};
use scp_workflow::backup_files::fuzz::{debugfs, ntfs_3g};

use super::{as_text, file_set::FileSet};
use crate::{Parser, Seeds, Target, seeds};

pub const TARGET: Target = Target {
    name: "disk",
    sources: &["formats/src/ovf", "drivers/vm/src/images/detect.rs", "drivers/vm/src/images/foreign.rs"],
    parsers: &[
        Parser::new("image", scp_vm::images::fuzz::image, image_seeds).accepting(20),
        Parser::new("OVF", |bytes| as_text(bytes, |text| descriptor::read(text, None).is_ok()), descriptors)
            .accepting(2),
        Parser::new("export", export, export_seeds).accepting(2),
        Parser::new(
            "manifest",
            |bytes| as_text(bytes, |text| manifest::read(text).is_ok()),
            || vec![format!("SHA1(vm.ovf)= {:040}\nSHA256 (a.vmdk) = {:064}\n", 1, 2).into_bytes()],
        ),
        Parser::new("debugfs", debugfs, || seeds::stated(&DEBUGFS)).accepting(2),
        Parser::new("ntfs-3g", |bytes| as_text(bytes, ntfs_3g), || seeds::stated(&NTFS_3G)).accepting(2),
    ],
};

const DEBUGFS: [&str; 2] = [
    "/2/040755/0/0/.//\n/12/100644/0/0/a/3/\n\n",
    "Inode: 13   Type: symlink    Mode:  0777   Flags: 0x0\nUser:     0   Size: 1\n\
     mtime: 0x6b3cefd4:00000000 -- Tue Jan  5 13:27:48 2027\nFast link dest: \"a\"\n",
];
const NTFS_3G: [&str; 2] = [
    "      3 $Volume\n     64 a\n",
    "MFT Record Flags:\t IN_USE\nDumping attribute $STANDARD_INFORMATION (0x10)\n\
     \tFile Altered Time:\t Tue Jan  5 13:27:48 2027 UTC\n\tFile attributes:\t ARCHIVE (0x00000020)\n\
     Dumping attribute $REPARSE_POINT (0xc0)\n\tReparse tag:\t 0x80000013\n\
     Dumping attribute $DATA (0x80)\n\tData size:\t\t 3 (0x3)\n",
];
const VMDK_DESCRIPTOR: &str =
    "# Disk DescriptorFile\nparentCID=ffffffff\ncreateType=\"monolithicSparse\"\nRW 1 FLAT \"vm\" 0\n";

/// A header of zeros, with fields at their offsets.
fn header(length: usize, fields: &[(usize, &[u8])]) -> Vec<u8> {
    let mut bytes = vec![0; length];
    for (at, field) in fields {
        bytes[*at..][..field.len()].copy_from_slice(field);
    }
    bytes
}

/// Valid headers of qcow2, VMDK, VHD and ISO, and the signatures of the other formats.
fn image_seeds() -> Seeds {
    let qcow2: [(usize, &[u8]); 9] = [
        (0, b"QFI\xfb\0\0\0\x03"),
        (23, &[9]),
        (30, &[0x80]),
        (39, &[1]),
        (46, &[4]),
        (54, &[2]),
        (59, &[1]),
        (99, &[4]),
        (103, &[112]),
    ];

    let mut all = vec![
        header(1536, &qcow2),
        header(1024, &[(0, b"KDMV"), (12, &[1]), (28, &[1]), (512, VMDK_DESCRIPTOR.as_bytes())]),
        header(512, &[(0, b"conectix"), (63, &[2])]),
        header(0x8200, &[(0x8000, b"\x01CD001"), (0x8050, &[1]), (0x8081, &[8])]),
    ];
    all.extend(seeds::literals("drivers/vm/src/images/detect.rs"));
    all
}

fn descriptors() -> Seeds {
    ["formats/tests/packages/ovf", "cli/tests/inputs/files/ovf"].into_iter().flat_map(seeds::files).collect()
}

/// Reads a file as an OVA, an OVF descriptor, and the descriptor of a VMDK.
fn export(bytes: &[u8]) -> bool {
    let dir = tempfile::tempdir().expect("a temporary directory is created");
    let file = dir.path().join("vm");
    std::fs::write(&file, bytes).expect("the input is written");

    let text = Package::open(&file).and_then(|package| package.descriptor.text());
    let extents = PackageFile::whole(&file).and_then(|member| vmdk::extents(&member, &Folder::beside(&file)));
    text.is_ok_and(|text| descriptor::read(&text, None).is_ok()) || matches!(extents, Ok(Some(_)))
}

fn export_seeds() -> Seeds {
    let descriptor = seeds::text("cli/tests/inputs/files/ovf/virtualbox.ovf");
    let ova = FileSet::from_iter([("a.ovf", descriptor.as_str()), ("a.vmdk", VMDK_DESCRIPTOR)]).tar();
    vec![ova, descriptor.into_bytes(), format!("{VMDK_DESCRIPTOR:512}").into_bytes()]
}
