//! OVF descriptors.

use scp_formats::ovf::descriptor;

use crate::support::check;

/// Parses a row's descriptor. A row names a file in `ovf/`, followed by replacements: `NAME | OLD -> NEW`.
fn outcome(row: &str) -> String {
    let mut parts = row.split(" | ");
    let path =
        format!("{}/tests/packages/ovf/{}.ovf", env!("CARGO_MANIFEST_DIR"), parts.next().expect("a name"));
    let mut text = std::fs::read_to_string(path).expect("the file exists");
    for (old, new) in parts.map(|part| part.split_once(" -> ").expect("a replacement")) {
        assert!(text.contains(old), "{old}");
        text = text.replace(old, new);
    }

    match descriptor::read(&text, None) {
        Ok(vm) => {
            let sizes: Vec<u64> = vm.disks.iter().map(|disk| disk.size_mib).collect();
            format!("{sizes:?} {vm:?}")
        }
        Err(why) => why.into(),
    }
}

#[test]
fn each_drive_gets_its_medium_or_is_named() {
    let rows = [
        ("one-blank-disk-twice", "[8, 16, 16] & omitted_disks: []"),
        ("one-blank-disk-twice | disk/blank -> disk/system", "[8, 8, 8]"),
        ("one-blank-disk-twice | ID>5 -> ID>4", "[8, 16]"),
        ("one-blank-disk-twice | ID>4 -> ID>3", "[8, 16, 16]"),
        ("cd-as-disk", r#"[8] & cd: Some(ExportedFile { name: "cd.iso" & omitted_disks: []"#),
        ("cd-as-disk | /disk/cd -> ovf:/file/f2", "cd: Some & omitted_disks: []"),
        ("cd-as-disk | /disk/cd -> /dev/sr0", r#"cd: None & omitted_disks: ["cd.iso"]"#),
        (
            r#"cd-as-disk | >15< -> >14< | /disk/cd -> /file/f2 | fileRef="f2" -> a="b""#,
            r#"omitted_disks: ["cd.iso"]"#,
        ),
        ("nested-group", "it describes 2 VMs"),
    ];
    check(&rows, outcome);
}

#[test]
fn sizes_follow_properties_and_the_configuration() {
    const SIZES: &str = r#"<References> -> <DeploymentOptionSection><Configuration id="big"/></DeploymentOptionSection><References>"#;

    let value = format!(
        r#"size-from-property | {SIZES} | "2"/> -> "2"><Value configuration="big" value="3"/></Property>"#
    );
    let item = format!(
        "windows-xp | {SIZES} | 2^20 -> 2^30 | <VirtualHardwareSection> -> <VirtualHardwareSection><Item configuration='big'>\
         <InstanceID>2</InstanceID><ResourceType>4</ResourceType><VirtualQuantity>2</VirtualQuantity></Item>"
    );

    let rows = [
        ("size-from-property", "[8, 2048]"),
        (
            "size-from-property | <ProductSection -> <ProductSection class='a' instance='1' | {data_gib -> {a.data_gib.1",
            "[8, 2048]",
        ),
        (
            "size-from-property | \"2\" -> '${data_gib}' | </Envelope> -> </VirtualSystemCollection></Envelope> | </DiskSection> -> \
             </DiskSection><VirtualSystemCollection><ProductSection><Property key='data_gib' value='4'/></ProductSection>",
            "[8, 4096]",
        ),
        ("size-from-property | \"2\" -> ''", "blank disk blank & ${data_gib}"),
        (value.as_str(), "[8, 3072]"),
        (item.as_str(), "memory_mib: 2048,"),
    ];
    check(&rows, outcome);
}

#[test]
fn unplugged_cards_and_old_windows_are_reported() {
    let rows = [
        ("card-unplugged", "is_unplugged: true & lacks_ahci_driver: false & clock: Utc"),
        ("card-unplugged | >false< -> >true<", "is_unplugged: false"),
        (
            "card-unplugged | >false< -> >true< | </VirtualSystem> -> \
             <Machine><Hardware><Network><Adapter enabled='true' cable='false'/></Network></Hardware></Machine></VirtualSystem>",
            "is_unplugged: true",
        ),
        ("windows-xp", "lacks_ahci_driver: true & clock: Local"),
        ("windows-xp | winXPPro -> winNetStandard", "lacks_ahci_driver: true"),
        ("windows-xp | winXPProGuest -> Microsoft Windows Server 2003", "lacks_ahci_driver: true"),
        ("windows-xp | \"1\" vmw:osType -> '69' other", "lacks_ahci_driver: true & clock: Local"),
        ("windows-xp | winXPPro -> winLonghorn", "lacks_ahci_driver: false & clock: Local"),
    ];
    check(&rows, outcome);
}
