//! Two guests that count their boots on disk and print the count on their consoles, which shows whether a disk persisted.

/// User data for our Linux guest.
pub const USER_DATA: &str =
    "#!/bin/sh\necho >> /disk/starts\nsync\necho \"start number $(wc -l < /disk/starts)\" > /dev/console\n";

/// Machine code of the boot sector. The BIOS runs it at 0x7c00, with the disk's number in `dl`.
const BOOT_SECTOR: &[&[u8]] = &[
    &[0x31, 0xc0, 0x8e, 0xd8, 0x8e, 0xc0], // xor ax, ax; mov ds, ax; mov es, ax
    &[0xfe, 0x06, 0x4d, 0x7c],             // inc byte [0x7c4d]: the digit of the text
    &[0xb8, 0x01, 0x03, 0xbb, 0x00, 0x7c], // mov ax, 0x301; mov bx, 0x7c00
    &[0xb9, 0x01, 0x00, 0xb6, 0x00],       // mov cx, 1; mov dh, 0
    &[0xcd, 0x13],                         // int 0x13: writes this sector back
    &[0xbe, 0x40, 0x7c, 0xb9, 0x0f, 0x00], // mov si, 0x7c40; mov cx, 15
    &[0xba, 0xf8, 0x03, 0xfc, 0xf3, 0x6e], // mov dx, 0x3f8; cld; rep outsb: the text, to the serial port
    &[0xfa, 0xf4],                         // cli; hlt
];

/// Builds a raw image that only counts boots. Linux takes minutes under nested emulation, so only network tests use it.
pub fn tiny_image() -> Vec<u8> {
    let mut image = BOOT_SECTOR.concat();
    image.resize(0x40, 0);
    image.extend(b"start number 0\n");
    image.resize(510, 0);
    image.extend([0x55, 0xaa]);
    image.resize(1 << 20, 0);
    image
}
